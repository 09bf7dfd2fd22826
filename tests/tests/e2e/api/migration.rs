//! The documented migration from kube-vip, from Cilium and from MetalLB with BGP. None of them runs: the tests
//! create their objects, and the Service status that they leave. The commands come from the manual.

mod interrupted;

use std::fs;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::node_state::NodeReport;
use ferrolb_crds::{BGPPeer, NodeState};
use ferrolb_tests::lab::network::API_SERVER;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use ferrolb_tests::{chart, manual};
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use serde_json::{Value, json};

use crate::plugin::Plugin;
use crate::tenant::Tenant;
use crate::workloads;

/// The product, and the namespace, name and address of each Service in its sample.
type Sample = (&'static str, &'static [[&'static str; 3]]);

const SAMPLES: [Sample; 2] = [
    (
        "kube-vip",
        &[
            ["default", "web", "192.0.2.17"],
            ["shop", "cart", "192.0.2.22"],
            ["default", "mail", "192.0.2.24"],
            ["default", "dns", "192.0.2.53"],
        ],
    ),
    (
        "cilium",
        &[
            ["default", "dns", "198.51.100.200"],
            ["shop", "cart", "203.0.113.21"],
        ],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn services_of_kube_vip_and_cilium_keep_their_addresses() -> Result<()> {
    let lab = Lab::builder().crds().workload_controllers().start().await?;
    workloads::install_ferrolb(&lab)?;
    let plugin = Plugin::of(&lab);
    let (home, shop) = (
        Tenant::new(&lab, "default").await?,
        Tenant::new(&lab, "shop").await?,
    );
    let tenant = |namespace: &str| if namespace == "shop" { &shop } else { &home };
    plugin.expect("migrate cilium", 2, &["found no CiliumLoadBalancerIPPool"])?;
    workloads::create_cilium_crds(&lab)?;

    for (product, services) in SAMPLES {
        let sample = create_sample(&lab, (product, services)).await?;
        let kept = format!("keep their address: {}; that do not: 0", services.len());
        let pools = plugin.expect(&format!("migrate {product}"), 0, &[&kept])?.stdout;
        let offline = plugin
            .run(&format!("migrate {product} -f -"), &sample)?
            .expect(0, &[&kept])?;
        ensure!(
            offline.stdout == pools,
            "files give {} but the cluster {pools}",
            offline.stdout
        );

        match product {
            "kube-vip" => {
                cut_over_from_kube_vip(&lab).await?;
                assert_eq!(fs::read_to_string(plugin.file("pools.yaml"))?, pools);
            }
            // Its cut-over waits for speakers, so a lab test runs it.
            _ => lab.apply(&pools)?,
        }
        assert_eq!(
            workloads::replicas(&lab, chart::NAMESPACE, "ferrolb-controller").await?,
            2
        );
        let controllers = lab.start_controller(1, &["--leader-elect=false"]).await?;
        for [namespace, name, address] in services {
            tenant(namespace).claim_is(address, "Held").await?;
            tenant(namespace).wait_for_ingress(name, &[address]).await?;
        }
        drop(controllers);
        for [namespace, name, _] in services {
            tenant(namespace).delete(name).await?;
        }
        lab.kubectl(["delete", "addresspools,addressclaims", "--all", "--wait=false"])?;
    }
    Ok(())
}

/// Creates a product's objects and its Services' status, and returns the manifests.
async fn create_sample(lab: &Lab, (product, services): Sample) -> Result<String> {
    lab.create_namespace("shop").await?;
    let path = chart::source().join(format!("tests/samples/{product}/resources.yaml"));
    let sample = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    eventually(RECONCILE, "the CRDs are served", async || lab.apply(&sample)).await?;
    for [namespace, name, address] in services {
        let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
        Tenant::new(lab, namespace)
            .await?
            .change_status(name, status)
            .await?;
    }
    Ok(sample)
}

/// Creates kube-vip's cloud provider or Cilium's operator, with a number of replicas that is the default of neither.
fn create_controller(lab: &Lab, name: &str) -> Result<()> {
    let pod = json!({"containers": [{"name": name, "image": format!("example.org/{name}")}]});
    workloads::create(lab, "Deployment", ["kube-system", name], "name", &pod)?;
    lab.kubectl(["-n", "kube-system", "scale", "deployment", name, "--replicas=3"])
        .map(drop)
}

async fn cut_over_from_kube_vip(lab: &Lab) -> Result<()> {
    let provider = "kube-vip-cloud-provider";
    create_controller(lab, provider)?;
    let [cut_over] = manual::commands("kube-vip.md", "3. Cut over")?;
    // The last command is `status`, which reports that FerroLB's pods do not run here.
    Plugin::of(lab)
        .paste(&cut_over)?
        .expect(1, &["successfully rolled out", "(PodsNotReady)"])?;
    assert_eq!(workloads::replicas(lab, "kube-system", provider).await?, 0);
    let variables = lab.kubectl([
        "-n",
        "kube-system",
        "set",
        "env",
        "daemonset/kube-vip-ds",
        "--list",
    ])?;
    ensure!(variables.contains("svc_enable=false"), "{variables}");
    Ok(())
}

/// The router is imitated by the NodeState that a speaker with a session would write.
#[tokio::test(flavor = "multi_thread")]
async fn bgp_peers_are_created_once_metallbs_speakers_are_gone() -> Result<()> {
    let lab = Lab::builder()
        .crds()
        .keep_nodes_ready()
        .workload_controllers()
        .start()
        .await?;
    let plugin = Plugin::of(&lab);
    let [prepare, finish] = manual::commands("metallb.md", "Cut over with BGP")?;
    let sample = install_metallb_with_bgp(&lab).await?;
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    lab.apply(
        &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": ready}).to_string(),
    )?;
    workloads::create_metallb(&lab, &json!({}))?;
    let objects = plugin
        .expect("migrate metallb", 0, &["keep their address: 1; that do not: 0"])?
        .stdout;
    let offline = plugin.run("migrate metallb -f -", &sample)?.expect(0, &[])?;
    ensure!(objects.contains("kind: BGPPeer"), "{objects}");
    for document in offline.stdout.split("---\n") {
        ensure!(objects.contains(document), "the cluster does not give {document}");
    }

    let _controllers = lab.start_controller(1, &["--leader-elect=false"]).await?;
    let refused = plugin
        .paste(&prepare)?
        .expect(1, &["(SecretNeeded)", "Nothing was changed"])?;
    let command = refused
        .stderr
        .lines()
        .find_map(|line| line.split_once("In bash or zsh, run: "));
    plugin
        .run_tool("/bin/bash", ["-c", command.context("no command")?.1], "")?
        .expect(0, &[])?;
    ensure!(
        lab.home().path("plugin-user/.kube").exists(),
        "kubectl wrote its cache outside the lab"
    );
    let secret = Api::<Secret>::namespaced(lab.client(), chart::NAMESPACE)
        .get("ferrolb-bgp")
        .await?;
    let passwords = secret.data.context("no data")?;
    assert_eq!(passwords["edge"].0, b"inline-hunter2");
    assert_eq!(passwords["core"].0, b"stored-hunter2");

    let peers = Api::<BGPPeer>::all(lab.client());
    let prepared = plugin.paste(&prepare)?.expect(1, &["(SpeakersRunning)"])?;
    ensure!(
        workloads::metallb_speakers_run(&lab).await?,
        "the first block stopped MetalLB's speakers"
    );
    let printed = fs::read_to_string(plugin.file("pools.yaml"))?;
    ensure!(
        !format!("{objects}{printed}{refused:?}{prepared:?}").contains("hunter2"),
        "a password was printed"
    );
    ensure!(
        peers.get_opt("edge").await?.is_none(),
        "both products would connect"
    );
    Tenant::new(&lab, "default")
        .await?
        .claim_is("198.51.100.7", "Held")
        .await?;

    let session = |peer| json!({"peer": peer, "address": "", "state": "Established", "routes": 1, "families": ["IPv4"], "advertisements": ["public"]});
    let mut state = json!(NodeState::new("n1", NodeReport::default()));
    state["bgp"] = json!([session("edge"), session("core")]);
    lab.apply(&state.to_string())?;
    lab.kubectl(["-n", "metallb-system", "delete", "pod", "speaker"])?;
    plugin.paste(&finish)?.expect(0, &["now advertises by BGP: 1"])?;
    assert_eq!(peers.get("edge").await?.spec.hold_time_seconds, Some(90));

    let cut_over = "migrate metallb --cut-over --timeout 1s";
    lab.kubectl(["delete", "nodestate", "n1"])?;
    plugin.expect(cut_over, 1, &["No FerroLB speaker advertised it by BGP"])?;
    lab.apply(&speaker_pod().to_string())?;
    plugin.expect(
        cut_over,
        1,
        &["did not stop within 1s: Pod metallb-system/speaker"],
    )?;
    Ok(())
}

/// A Service has the address at which the node reaches the lab's API server.
#[tokio::test(flavor = "multi_thread")]
async fn cut_over_does_not_lock_out_its_kubectl() -> Result<()> {
    let lab = Lab::builder().bare_nodes(1).crds().start().await?;
    // No controller manager runs that would create it.
    lab.create_namespace("metallb-system").await?;
    lab.kubectl(["-n", "metallb-system", "create", "serviceaccount", "default"])?;
    install_metallb_with_bgp(&lab).await?;
    let metadata = json!({"name": "ferrolb-bgp", "namespace": chart::NAMESPACE});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"edge": "a", "core": "b"}});
    lab.apply(&secret.to_string())?;
    let patch = json!({"spec": {"addresses": [format!("{API_SERVER}/32")]}}).to_string();
    lab.kubectl([
        "-n",
        "metallb-system",
        "patch",
        "ipaddresspool/routed",
        "--type=merge",
        "-p",
        &patch,
    ])?;
    let status = json!({"loadBalancer": {"ingress": [{"ip": API_SERVER}]}});
    Tenant::new(&lab, "default")
        .await?
        .change_status("web", status)
        .await?;

    Plugin::of(&lab).expect("migrate metallb", 0, &[])?;
    let plugin = Plugin::inside(&lab, &lab.node("n1")?.netns()?);
    let (cut_over, refusal) = (
        "migrate metallb --cut-over --timeout 1s",
        "kubectl (ControlPlaneAddress)",
    );
    plugin.expect("migrate metallb", 1, &[refusal])?;
    plugin.expect(cut_over, 1, &[refusal, "Nothing was changed"])?;
    assert_eq!(lab.kubectl(["get", "addresspools", "-o", "name"])?.trim(), "");

    // Once MetalLB's sessions have ended, only the peers can restore the routes.
    lab.kubectl(["-n", "metallb-system", "delete", "pod", "speaker"])?;
    plugin.run(cut_over, "")?;
    Api::<BGPPeer>::all(lab.client()).get("edge").await?;
    Ok(())
}

/// Release 0.2.0-early cuts such a configuration over in one run, and exits with 0.
#[tokio::test(flavor = "multi_thread")]
async fn bgp_does_not_fail_the_cut_over_of_layer2_pools() -> Result<()> {
    let lab = Lab::builder().crds().keep_nodes_ready().start().await?;
    let plugin = Plugin::of(&lab);
    install_metallb_with_bgp(&lab).await?;
    // No speaker runs that could announce its address.
    Tenant::new(&lab, "default").await?.delete("web").await?;
    let metadata = json!({"name": "lan", "namespace": "metallb-system"});
    let layer2 = json!({"apiVersion": "metallb.io/v1beta1", "kind": "L2Advertisement", "metadata": metadata, "spec": {}});
    eventually(RECONCILE, "L2Advertisement is served", async || {
        lab.apply(&layer2.to_string())
    })
    .await?;

    let cut_over = "migrate metallb --cut-over --timeout 1s";
    plugin.expect(cut_over, 0, &["(SecretNeeded)", "BGP (NotCarriedOver)"])?;
    lab.kubectl(["get", "addresspools.ferrolb.io", "routed"])?;

    let metadata = json!({"name": "ferrolb-bgp", "namespace": chart::NAMESPACE});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"edge": "a", "core": "b"}});
    lab.apply(&secret.to_string())?;
    let remaining = ["did not stop within 1s", "The BGP cut-over is incomplete"];
    plugin.expect(cut_over, 0, &remaining)?;
    let peer = Api::<BGPPeer>::all(lab.client()).get_opt("edge").await?;
    ensure!(peer.is_none(), "both products would connect");

    lab.kubectl(["-n", "metallb-system", "delete", "pod", "speaker"])?;
    plugin.expect(cut_over, 0, &["No node has a session"])?;
    lab.apply(&speaker_pod().to_string())?;
    plugin.expect(cut_over, 1, &["(BothConnect)"])?;
    Ok(())
}

/// Creates the sample's objects and a speaker pod, and returns the sample.
async fn install_metallb_with_bgp(lab: &Lab) -> Result<String> {
    for (kind, plural, version) in [
        ("IPAddressPool", "ipaddresspools", "v1beta1"),
        ("L2Advertisement", "l2advertisements", "v1beta1"),
        ("BGPPeer", "bgppeers", "v1beta2"),
        ("BGPAdvertisement", "bgpadvertisements", "v1beta1"),
        ("BFDProfile", "bfdprofiles", "v1beta1"),
        ("Community", "communities", "v1beta1"),
    ] {
        workloads::create_crd(lab, "metallb.io", "Namespaced", [kind, plural, version])?;
    }
    lab.create_namespace("metallb-system").await?;
    lab.create_namespace(chart::NAMESPACE).await?;
    let sample = fs::read_to_string(chart::source().join("tests/samples/metallb/bgp.yaml"))?;
    let manifests = format!("{sample}---\n{}\n", speaker_pod());
    eventually(RECONCILE, "MetalLB's CRDs are served", async || {
        lab.apply(&manifests)
    })
    .await?;
    let status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.7"}]}});
    Tenant::new(lab, "default")
        .await?
        .change_status("web", status)
        .await?;
    Ok(sample)
}

fn speaker_pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "speaker", "namespace": "metallb-system"},
        "spec": {"containers": [{"name": "speaker", "image": "metallb/speaker"}], "nodeSelector": {"no": "node"}},
    })
}
