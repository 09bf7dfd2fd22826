//! The documented migration from MetalLB and back, under traffic.
//!
//! MetalLB itself does not run. The test creates its objects and the Service status that it leaves, and a thread on
//! each node answers ARP as its speakers do. The commands come from the manual.

mod cilium;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::wire::arp::{self, ArpPacket, Operation};
use ferrolb_crds::annotation::MOVE_TO;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::objects::ingress;
use ferrolb_tests::lab::prober::ProberOptions;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{Held, Protocol};
use ferrolb_tests::timeouts::RECONCILE;
use ferrolb_tests::{chart, manual};
use futures::{TryStreamExt, stream};
use k8s_openapi::api::core::v1::Service;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::plugin::Plugin;
use crate::suite::sized;
use crate::tenant::Tenant;
use crate::workloads;

/// In the pool `shop`, which is created after the `autoAssign` pool `lan`.
const WEB: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 207);
const SHARED: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 254);
const SILENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
/// The Services in the pool `lan` that have connections.
const CONNECTED: [&str; 4] = ["s4", "s5", "s6", "s7"];

/// At its full size, the migration hands over a hundred VIPs at once and checks a time limit.
mod strict {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[expect(clippy::too_many_lines, reason = "follows the manual step by step")]
    async fn cut_over_and_way_back_keep_addresses_and_traffic() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(2)
            .keep_nodes_ready()
            .workload_controllers()
            .start()
            .await?;
        let plugin = Plugin::of(&lab);
        let [convert] = manual::commands("metallb.md", "2. Convert the configuration")?;
        let [cut_over_block] = manual::commands("metallb.md", "3. Cut over")?;
        let [convert_files] = manual::commands("migration.md", "Reading files")?;
        let [go_back] = manual::commands("metallb.md", "Go back to MetalLB")?;
        let count = sized(20, 200);
        let addresses = install_metallb(&lab, count).await?;
        let announced: Vec<_> = addresses
            .values()
            .copied()
            .filter(|it| *it != SILENT)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect();
        let speakers = Speakers::start(&lab, &announced)?;
        lab.node("n2")?.wait_forwards(&[WEB.into()]).await?;
        let client = lab.client_host()?;
        // The default suite saturates the CPUs, which can stall the stand-in and the server.
        let limit = Duration::from_secs(sized(5, 1));
        let options = ProberOptions {
            interval: Duration::from_millis(10),
            tolerance: limit,
        };
        let prober = client.probe(WEB.into(), 80, options)?;
        // With an empty cache, traffic resumes only if a node answers ARP.
        let is_served = async || {
            client.forget_neighbor(WEB.into())?;
            prober.wait_for_answers(50, RECONCILE).await
        };
        is_served().await?;
        let connections = connect(&lab, &CONNECTED.map(|name| addresses[name].into())).await?;

        let kept = format!("keep their address: {count}; that do not: 0");
        let report = [
            "default/web 192.0.2.207 192.0.2.207 Unchanged",
            "BGPPeer router (NotCarriedOver)",
            kept.as_str(),
        ];
        plugin.paste(&convert)?.expect(0, &report)?;
        let pools = fs::read_to_string(plugin.file("pools.yaml"))?;
        fs::create_dir(plugin.file("metallb"))?;
        fs::write(plugin.file("metallb/resources.yaml"), sample()?)?;
        fs::remove_file(plugin.file("pools.yaml"))?;
        plugin.paste(&convert_files)?.expect(0, &[])?;
        assert_eq!(fs::read_to_string(plugin.file("pools.yaml"))?, pools);

        let tenant = Tenant::new(&lab, "default").await?;
        let since = tenant.version().await?;
        lab.install_crds().await?;
        let controllers = lab.start_controller(1, &["--leader-elect=false"]).await?;
        lab.start_speakers(&["--failover-profile=balanced"]).await?;
        plugin.expect(
            "migrate metallb --cut-over",
            1,
            &["scale deployment controller --replicas=0", "Nothing was changed"],
        )?;
        let set_selectors = |selectors: Value| {
            let patch = json!({"spec": {"serviceSelectors": selectors}}).to_string();
            lab.kubectl([
                "-n",
                "metallb-system",
                "patch",
                "l2advertisement/by-name",
                "--type=merge",
                "-p",
                &patch,
            ])
        };
        set_selectors(json!([{"tier": "edge"}]))?;
        let refusal = ["serviceSelectors[0]: unknown field"];
        plugin.paste(&cut_over_block)?.expect(2, &refusal)?;
        ensure!(
            workloads::metallb_speakers_run(&lab).await?,
            "a refused cut-over stopped MetalLB's speakers"
        );
        is_served().await?;
        ensure!(
            tenant
                .pools()
                .list(&ListParams::default())
                .await?
                .items
                .is_empty(),
            "a refused cut-over created a pool"
        );
        let writes = tenant.services().list(&ListParams::default()).await?;
        ensure!(
            writes.iter().all(|it| crate::tenant::condition(it).is_none()),
            "FerroLB wrote a status before the cut-over"
        );

        let all = json!({"key": "hidden", "operator": "DoesNotExist"});
        set_selectors(json!([{"matchExpressions": [all]}]))?;
        let done = format!("now announces: {}. Stop MetalLB's speakers", announced.len());
        let cut_over = plugin.paste(&cut_over_block)?.expect(0, &[&done])?;
        ensure!(
            !workloads::metallb_speakers_run(&lab).await?,
            "MetalLB's speakers still run"
        );
        is_served().await?;
        drop(speakers);
        is_served().await?;
        let lost = connections.lost(RECONCILE).await;
        ensure!(lost.is_empty(), "{lost:#?}\n{}", cut_over.stderr);
        drop(connections);
        cut_over.expect(
            0,
            &["192.0.2.207 of default/web (NodeChanged)", "(NodeNotSelected)"],
        )?;
        plugin.expect("migrate metallb --cut-over", 0, &[&done])?;
        for address in &announced {
            let claim = tenant.claim(&address.to_string()).await?.context("no claim")?;
            ensure!(
                !claim.annotations().contains_key(MOVE_TO),
                "{address} is still pinned"
            );
            if *address != WEB {
                let status = claim.status.context("no status")?;
                assert_eq!(
                    status.owner.context("no owner")?.node,
                    metallb_node(*address),
                    "{address}"
                );
                assert_eq!(
                    status.last_move.and_then(|it| it.from),
                    None,
                    "{address} had another owner first"
                );
            }
        }
        assert_eq!(
            client.neighbor(WEB.into())?,
            Some(lab.node("n2")?.lan().mac()),
            "the node selector applies"
        );
        // The printed pools are the ones that the cut-over created.
        plugin.run("diff -f -", &pools)?.expect(0, &[])?;
        lab.apply(&pools)?;
        // Only the pool without an advertisement has a problem; MetalLB's replies did not count as conflicts.
        let of_this_lab = ["NotInstalled", "NoEndpoints", "OutsideSubnet"];
        for finding in plugin.json("status")?["findings"]
            .as_array()
            .context("findings")?
        {
            ensure!(
                of_this_lab.iter().any(|reason| finding["reason"] == *reason)
                    || finding.to_string().contains(&SILENT.to_string()),
                "{finding}"
            );
        }

        // No pod can run here. The test does to the processes what the block does to the workloads, and leaves the
        // DaemonSet no node to wait for.
        workloads::install_ferrolb(&lab)?;
        lab.kubectl(["label", "nodes", "--all", "metallb-"])?;
        let speakers = Speakers::start(&lab, &announced)?;
        is_served().await?;
        drop(controllers);
        for node in lab.nodes() {
            node.term_speaker().await?;
        }
        plugin.paste(&go_back)?.expect(0, &[])?;
        ensure!(
            workloads::metallb_speakers_run(&lab).await?,
            "MetalLB's speakers are still stopped"
        );
        assert_eq!(
            workloads::replicas(&lab, "metallb-system", "controller").await?,
            1
        );
        let crds = lab.kubectl(["get", "crds", "-o", "name"])?;
        ensure!(!crds.contains("ferrolb.io"), "{crds}");
        is_served().await?;
        let traffic = prober.stop()?;
        drop(speakers);
        println!(
            "{} of {} datagrams lost; longest pause {:?}",
            traffic.lost(),
            traffic.sent(),
            traffic.longest_outage()
        );
        ensure!(traffic.longest_outage() < limit, "{:?}", traffic.outages());

        let last = tenant
            .change("web", json!({"metadata": {"labels": {"done": "yes"}}}))
            .await?;
        let history = tenant.versions(&since, &last).await?;
        let now = Api::<Service>::all(lab.client())
            .list(&ListParams::default().fields("spec.type=LoadBalancer"))
            .await?;
        ensure!(
            history.len() >= count - 1 && now.items.len() == count,
            "{} versions",
            history.len()
        );
        for service in history.iter().chain(&now) {
            assert_eq!(
                ingress(service)?,
                [IpAddr::from(addresses[&service.name_any()])],
                "{}",
                service.name_any()
            );
        }
        Ok(())
    }
}

/// An uneven spread, which FerroLB would not choose. The pool of [`WEB`] does not select its node.
fn metallb_node(address: Ipv4Addr) -> &'static str {
    match address == WEB || address.octets()[3].is_multiple_of(4) {
        true => "n1",
        false => "n2",
    }
}

/// Opens TCP connections that are in constant use.
async fn connect(lab: &Lab, vips: &[IpAddr]) -> Result<Held> {
    let client = lab.client_host()?;
    client.exec("ip", &["route", "add", "198.18.0.0/24", "dev", "eth0"])?;
    for vip in vips {
        eventually(RECONCILE, "kube-proxy forwards", async || {
            client.http_get(*vip, 80).await
        })
        .await?;
    }
    Held::open(&client, vips, &[Protocol::Tcp]).await
}

fn sample() -> Result<String> {
    Ok(fs::read_to_string(
        chart::source().join("tests/samples/metallb/resources.yaml"),
    )?)
}

/// Creates MetalLB's objects and `count` Services, and returns the address of each.
async fn install_metallb(lab: &Lab, count: usize) -> Result<BTreeMap<String, Ipv4Addr>> {
    lab.create_namespace("metallb-system").await?;
    let crds = [
        crd("IPAddressPool", "v1beta1"),
        crd("L2Advertisement", "v1beta1"),
        crd("BGPPeer", "v1beta2"),
        crd("ServiceL2Status", "v1beta1"),
    ];
    lab.apply(&json!({"apiVersion": "v1", "kind": "List", "items": crds}).to_string())?;
    lab.kubectl(["label", "nodes", "--all", "metallb=yes"])?;
    workloads::create_metallb(lab, &json!({"metallb": "yes"}))?;
    eventually(RECONCILE, "MetalLB's CRDs are served", async || {
        lab.apply(&sample()?)
    })
    .await?;

    let (home, shop) = (
        Tenant::new(lab, "default").await?,
        Tenant::new(lab, "shop").await?,
    );
    lab.run_app("web", &["n1"]).await?;
    lab.create_load_balancer("web", json!({"ipFamilyPolicy": "SingleStack"}))
        .await?;
    home.change("web", json!({"metadata": {"labels": {"tier": "edge"}}}))
        .await?;
    let annotated = |key: &str, value: &str, port: u16| json!({"metadata": {"annotations": {key: value}}, "spec": {"ports": [{"port": port}]}});
    let mut services = vec![
        (&home, "web".to_owned(), WEB, Value::Null),
        (
            &home,
            "dns".to_owned(),
            SHARED,
            annotated("metallb.io/allow-shared-ip", "key", 53),
        ),
        (
            &shop,
            "mail".to_owned(),
            SHARED,
            annotated("metallb.universe.tf/allow-shared-ip", "key", 25),
        ),
        (
            &home,
            "silent".to_owned(),
            SILENT,
            annotated("metallb.io/address-pool", "silent", 80),
        ),
    ];
    // In descending order, so that a new allocation would differ.
    for (number, last) in (services.len()..count).zip((1..250).rev()) {
        let name = format!("s{number}");
        let mut fields = annotated("metallb.io/ip-allocated-from-pool", "lan", 80);
        if CONNECTED.contains(&name.as_str()) {
            fields["spec"] = json!({"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]});
        }
        services.push((&home, name, Ipv4Addr::new(198, 18, 0, last), fields));
    }
    stream::iter(services.iter().map(anyhow::Ok))
        .try_for_each_concurrent(8, async |(tenant, name, address, fields)| {
            if !fields.is_null() {
                tenant.service(name, fields.clone()).await?;
            }
            tenant
                .change_status(name, json!({"loadBalancer": {"ingress": [{"ip": address}]}}))
                .await?;
            Ok(())
        })
        .await?;
    let announced = services.iter().filter(|(_, _, address, _)| *address != SILENT);
    let statuses: Vec<_> = announced
        .map(|(tenant, name, address, _)| l2_status(tenant, name, *address))
        .collect();
    let statuses = json!({"apiVersion": "v1", "kind": "List", "items": statuses}).to_string();
    eventually(RECONCILE, "ServiceL2Status is served", async || {
        lab.apply(&statuses)
    })
    .await?;
    Ok(services
        .into_iter()
        .map(|(_, name, address, _)| (name, address))
        .collect())
}

fn l2_status(tenant: &Tenant, name: &str, address: Ipv4Addr) -> Value {
    json!({
        "apiVersion": "metallb.io/v1beta1", "kind": "ServiceL2Status",
        "metadata": {"name": format!("l2-{name}"), "namespace": "metallb-system"},
        "status": {"node": metallb_node(address), "serviceName": name, "serviceNamespace": tenant.namespace},
    })
}

fn crd(kind: &str, version: &str) -> Value {
    let suffix = if kind.ends_with('s') { "es" } else { "s" };
    let plural = format!("{}{suffix}", kind.to_lowercase());
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.metallb.io")},
        "spec": {
            "group": "metallb.io", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
        },
    })
}

/// Stand-ins for MetalLB's speakers, which stop when dropped.
struct Speakers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Speakers {
    fn start(lab: &Lab, addresses: &[Ipv4Addr]) -> Result<Self> {
        let (stop, mut threads) = (Arc::new(AtomicBool::new(false)), Vec::new());
        for address in addresses {
            lab.oracle()?.leave_alone((*address).into());
        }
        for node in lab.nodes() {
            let own: Vec<_> = addresses
                .iter()
                .copied()
                .filter(|it| metallb_node(*it) == node.name())
                .collect();
            let bytes = u64::from_str_radix(&node.lan().mac().replace(':', ""), 16)?.to_be_bytes();
            let mac = MacAddress(bytes[2..].try_into()?);
            let (port, stop) = (FramePort::open(&node.netns()?, "eth0")?, Arc::clone(&stop));
            threads.push(std::thread::spawn(move || answer(&port, mac, &own, &stop)));
        }
        Ok(Self { stop, threads })
    }
}

fn answer(port: &FramePort, mac: MacAddress, addresses: &[Ipv4Addr], stop: &AtomicBool) -> Result<()> {
    for address in addresses {
        port.send(arp::gratuitous_reply(mac, *address).as_bytes())?;
    }
    while !stop.load(Ordering::Relaxed) {
        let frame = port.next(Duration::from_millis(50))?;
        let frame = frame.filter(|frame| frame.bytes.get(12..14) == Some(&[0x08, 0x06]));
        if let Some(request) = frame.and_then(|frame| ArpPacket::parse(&frame.bytes[14..]).ok())
            && request.operation == Operation::Request
            && addresses.contains(&request.target_ip)
        {
            port.send(arp::reply(mac, request.target_ip, &request).as_bytes())?;
        }
    }
    Ok(())
}

impl Drop for Speakers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let result = thread.join();
            assert!(
                std::thread::panicking() || matches!(result, Ok(Ok(()))),
                "{result:?}"
            );
        }
    }
}
