//! kubeadm bootstraps a cluster through the control plane VIP, and the cluster survives the loss of its owner.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::{API_SERVER_PORT, KEY_FILE, NAME, NAMESPACE};
use ferrolb_tests::chart;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::kubeadm::{KubeadmLab, Node};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use serde_json::json;

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10));

const ENDPOINT: SocketAddr = SocketAddr::new(VIP, API_SERVER_PORT);

/// The VIP comes first. Without conflict detection, only its reservation keeps a Service from getting it.
const POOL: &str = r#"addressPools=[{"name": "home", "conflictDetection": "None",
    "addresses": ["192.0.2.10-192.0.2.10", "192.0.2.200-192.0.2.240"]}]"#;

/// The controller manager and the scheduler elect new leaders, and clients replace their dead connections.
const RECOVERY: Duration = Duration::from_secs(180);

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn bootstraps_through_the_vip_and_survives_the_loss_of_its_owner() -> Result<()> {
            let mut lab = KubeadmLab::start().await?;
            let result = scenario(&mut lab).await;
            let saved = lab.save_state();
            // A program that exited is the likelier cause, so its error comes first.
            lab.check_running().and(result).and(saved)
        }
    }
}

async fn scenario(lab: &mut KubeadmLab) -> Result<()> {
    lab.stage("installing the static pod and its key")?;
    install_static_pod(lab)?;
    bootstrap(lab).await?;

    lab.stage("waiting for the mirror pods")?;
    wait_mirror_pods(lab).await?;
    lab.stage("connecting from a pod on each node")?;
    connect_from_pods(lab).await?;
    lab.stage("waiting for the owner in kubectl ferrolb status")?;
    wait_status_shows_owner(lab).await?;

    let lost = owner(lab)?;
    let (name, address) = (lost.name(), lost.lan().ipv4());
    lab.stage(&format!("powering off the owner, {name}"))?;
    lab.power_off(&name)?;
    let successor = eventually(REACTION, "the API answers again", async || Ok(owner(lab)?.name())).await?;
    lab.stage(&format!(
        "{successor} answers; waiting until Kubernetes avoids {name}"
    ))?;
    wait_avoided(lab, &name, address).await?;

    serve_load_balancer(lab).await?;
    lab.stage("waiting for the new owner in kubectl ferrolb status")?;
    wait_status_shows_owner(lab).await?;
    lab.stage("done")
}

fn install_static_pod(lab: &KubeadmLab) -> Result<()> {
    let [key, manifest] = ["key", "pod.yaml"].map(|name| lab.home().path(name).display().to_string());
    let address = VIP.to_string();
    let printed = lab.kubectl([
        "ferrolb",
        "control-plane",
        "--address",
        &address,
        "--key-file",
        &key,
    ])?;
    fs::write(&manifest, printed)?;
    let static_pod = format!("/etc/kubernetes/manifests/{NAME}.yaml");
    for node in lab.nodes() {
        node.exec(&["install", "-D", "--mode=600", &key, KEY_FILE])?;
        node.exec(&["install", "-D", "--mode=600", &manifest, &static_pod])?;
    }
    Ok(())
}

/// Runs `kubeadm init` on n1, and the join command that it prints on the other nodes.
async fn bootstrap(lab: &mut KubeadmLab) -> Result<()> {
    lab.stage("kubeadm init on n1")?;
    let config = format!("--config={}", lab.write_configuration(ENDPOINT)?.display());
    let printed = lab
        .node("n1")?
        .kubeadm(&["init", &config, "--upload-certs"])
        .await?;
    lab.copy_kubeconfig("n1")?;
    let server = lab.kubectl([
        "config",
        "view",
        "--output=jsonpath={.clusters[*].cluster.server}",
    ])?;
    ensure!(
        server == format!("https://{ENDPOINT}"),
        "admin.conf names {server}"
    );

    let join = printed
        .split("\n\n")
        .find_map(|paragraph| paragraph.trim().strip_prefix("kubeadm "))
        .filter(|command| {
            command.starts_with(&format!("join {ENDPOINT} ")) && command.contains("--control-plane")
        })
        .context("kubeadm init printed no command that joins a control plane node through the VIP")?;
    let join: Vec<_> = join.split_whitespace().filter(|word| *word != "\\").collect();
    for name in ["n2", "n3"] {
        lab.stage(&format!("kubeadm join on {name}"))?;
        lab.node(name)?.kubeadm(&join).await?;
    }
    lab.start_kube_proxy()?;
    lab.kubectl([
        "taint",
        "nodes",
        "--all",
        "node-role.kubernetes.io/control-plane-",
    ])?;
    Ok(())
}

/// Also waits for etcd, so that it keeps its quorum after the power loss.
async fn wait_mirror_pods(lab: &KubeadmLab) -> Result<()> {
    for node in lab.nodes() {
        for static_pod in [NAME, "etcd", "kube-apiserver"] {
            let pod = format!("pod/{static_pod}-{}", node.name());
            let wait = [
                "-n",
                NAMESPACE,
                "wait",
                &pod,
                "--for=condition=Ready",
                "--timeout=10s",
            ];
            eventually(SETTLING, &format!("{pod} is Ready"), async || lab.kubectl(wait)).await?;
        }
    }
    Ok(())
}

/// Each pod has its own network namespace, and verifies the API server's certificate.
async fn connect_from_pods(lab: &KubeadmLab) -> Result<()> {
    for node in lab.nodes() {
        let name = format!("client-{}", node.name());
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": name },
            "spec": {
                "nodeName": node.name(),
                "restartPolicy": "Never",
                "containers": [{
                    "name": "kubectl",
                    "image": "ferrolb.test/kubectl:1",
                    // Level 6 logs the URL.
                    "args": ["get", "--raw=/version", "--v=6"],
                    "env": [
                        { "name": "KUBERNETES_SERVICE_HOST", "value": VIP.to_string() },
                        { "name": "KUBERNETES_SERVICE_PORT", "value": API_SERVER_PORT.to_string() },
                    ],
                }],
            },
        });
        lab.apply(&pod.to_string())?;
        let phase = wait_field(lab, &format!("pod/{name}"), ".status.phase", |phase| {
            matches!(phase, "Succeeded" | "Failed")
        })
        .await?;
        let log = lab.kubectl(["logs", &name])?;
        ensure!(
            phase == "Succeeded" && log.contains(&format!("https://{ENDPOINT}/version")),
            "{name} did not reach the VIP: {log}"
        );
    }
    Ok(())
}

/// Reads from etcd through the VIP, and returns the node whose MAC address the client used.
fn owner(lab: &KubeadmLab) -> Result<&Node> {
    lab.kubectl(["get", "--raw=/api/v1/namespaces/default", "--request-timeout=2s"])?;
    let mac = lab.client_host().neighbor(VIP)?;
    let node = lab.nodes().iter().find(|node| Some(node.lan().mac()) == mac);
    node.with_context(|| format!("no running node has the VIP's MAC address, {mac:?}"))
}

/// Ignores the exit code, which also reports a node that is down.
async fn wait_status_shows_owner(lab: &KubeadmLab) -> Result<()> {
    eventually(SETTLING, "the status shows the owner", async || {
        let owner = owner(lab)?.name();
        let done = lab.cli("kubectl")?.args(["ferrolb", "status"]).output()?;
        let status = String::from_utf8(done.stdout)?;
        let row = [VIP.to_string(), owner.clone()];
        let shows_owner = |line: &str| line.split_whitespace().eq(row.iter().map(String::as_str));
        ensure!(
            status.lines().any(shows_owner),
            "the owner is {owner}:\n{status}{}",
            String::from_utf8_lossy(&done.stderr)
        );
        Ok(())
    })
    .await
}

/// Waits until a dead node gets no new pods, and no connections to the Service `kubernetes`.
async fn wait_avoided(lab: &KubeadmLab, node: &str, address: Ipv4Addr) -> Result<()> {
    let taints = r#".spec.taints[?(@.effect=="NoSchedule")].key"#;
    wait_field(lab, &format!("node/{node}"), taints, |keys| {
        keys.contains("node.kubernetes.io/unreachable")
    })
    .await?;
    wait_field(
        lab,
        "endpointslice/kubernetes",
        ".endpoints[*].addresses[*]",
        |addresses| !addresses.contains(&address.to_string()),
    )
    .await
    .map(drop)
}

async fn serve_load_balancer(lab: &KubeadmLab) -> Result<()> {
    lab.stage("installing the chart")?;
    // Without --wait, because the dead node's speaker never becomes Ready.
    let mut install = chart::documented_install()?;
    install.extend(["--set-json", POOL].map(str::to_owned));
    lab.helm(install)?;

    lab.stage("deploying a LoadBalancer Service")?;
    lab.kubectl("create deployment web --image=ferrolb.test/testapp:1 -- /testapp serve".split(' '))?;
    lab.kubectl("expose deployment web --type=LoadBalancer --port=80 --target-port=8080".split(' '))?;
    let ingress = ".status.loadBalancer.ingress[*].ip";
    let address = wait_field(lab, "service/web", ingress, |address| !address.is_empty()).await?;
    ensure!(address == "192.0.2.200", "the Service got {address}");

    lab.stage(&format!("requesting a page from {address}"))?;
    let (client, address) = (lab.client_host(), address.parse::<IpAddr>()?);
    let served = eventually(RECOVERY, "the Service answers", || client.http_get(address, 80)).await?;
    ensure!(served.pod.starts_with("web-"), "{served:?}");
    Ok(())
}

/// Waits until `is_expected` accepts the value at a JSONPath of an object, and returns the value.
async fn wait_field(
    lab: &KubeadmLab,
    object: &str,
    path: &str,
    is_expected: impl Fn(&str) -> bool,
) -> Result<String> {
    let output = format!("--output=jsonpath={{{path}}}");
    eventually(
        RECOVERY,
        &format!("{object} has the expected {path}"),
        async || {
            let value = lab.kubectl(["get", object, &output, "--request-timeout=5s"])?;
            ensure!(is_expected(&value), "it is {value:?}");
            Ok(value)
        },
    )
    .await
}
