//! Endpoint withdrawal and the ingress example, with the default timers of Kubernetes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::node_state::{NodeState, SILENT_PEERS};
use ferrolb_tests::chart;
use ferrolb_tests::ingress::requests::Requests;
use ferrolb_tests::ingress::{self, Remedy};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, clock, eventually, throughout};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::time::sleep;

use super::fixtures::{install, is_ready};

/// Longer than a withdrawal takes.
const FAULT: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_secs(4);
const READY_AGAIN: Duration = Duration::from_secs(15);

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn requests_recover_when_the_leaders_node_loses_power() -> Result<()> {
            let (lab, paths) = ingress::start(&[Remedy::Retries, Remedy::Withdrawal]).await?;
            let outcomes =
                ingress::cut_power(ingress::leader(&lab)?, &paths, Duration::from_secs(12)).await?;
            for (path, outcome) in paths.iter().zip(outcomes) {
                let summary = format!("{} with {}: {outcome:?}", path.name, path.remedy.name());
                println!("{summary}");
                ensure!(Some(outcome.last_failure) < path.remedy.limit(), "{summary}");
            }
            let pods = withdrawals(&lab).await?;
            let are_listed = pods.iter().all(|pod| pod.starts_with("withdrawal/"));
            ensure!(
                pods.len() == 4 && are_listed,
                "expected one Event per Deployment of the listed namespace: {pods:?}"
            );
            Ok(())
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn retries_need_no_control_plane() -> Result<()> {
            let (lab, mut paths) = ingress::start(&[Remedy::Retries, Remedy::Withdrawal]).await?;
            paths.retain(|path| path.remedy == Remedy::Retries);
            let leader = ingress::leader(&lab)?;
            lab.api_server().stop()?;
            let outcome = ingress::cut_power(leader, &paths, FAULT).await?.remove(0);
            ensure!(
                Some(outcome.last_failure) < Remedy::Retries.limit() && !outcome.pods.is_empty(),
                "{outcome:?}"
            );
            lab.api_server().start().await
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn pods_of_a_live_node_stay_ready_or_recover() -> Result<()> {
            let lab = Lab::builder().pod_nodes(3).default_node_timers().start().await?;
            install(&lab, &["--set=withdrawEndpoints={*}"])?;
            let web = deploy(&lab).await?;
            let (n1, n2, client) = (lab.node("n1")?, lab.node("n2")?, lab.node("n3")?.as_host()?);

            let (since, requests) = (clock::now(), Requests::start(&client, web));
            n2.freeze_speaker()?;
            is_ignored(&lab, "a speaker that is down", FAULT).await?;
            lab.close_all_gossip()?;
            is_ignored(&lab, "blocked gossip", FAULT).await?;
            let outcome = requests.stop(since)?;
            ensure!(outcome.failed == 0, "{outcome:?}");
            lab.block_port("n2")?;
            is_ignored(&lab, "a partition", FAULT).await?;
            disconnect(&lab, n2)?;
            is_ignored(&lab, "a pause", PAUSE).await?;
            n1.freeze_speaker()?;
            disconnect(&lab, n2)?;
            is_ignored(&lab, "one speaker's word", FAULT).await?;
            lab.disrupt_lan(100)?;
            is_ignored(&lab, "a switch restart", FAULT).await?;

            println!(
                "returned: ready after {:?}",
                recovers(&lab, async || heal(&lab).await).await?
            );
            // Only the kubelet comes back, so the node still looks dead.
            let kubelet_only = async || n2.freeze_speaker().and_then(|()| n2.restore_management());
            println!(
                "taken for dead: ready after {:?}",
                recovers(&lab, kubelet_only).await?
            );
            let pods = withdrawals(&lab).await?;
            ensure!(
                pods == ["default/web-n2"; 2],
                "expected one Event per outage, and none for the last endpoint: {pods:?}"
            );
            let logs = lab.kubectl([
                "logs",
                "-n",
                chart::NAMESPACE,
                "-l=app.kubernetes.io/component=controller",
                "--tail=-1",
            ])?;
            ensure!(
                logs.contains("node_returned") && !logs.contains("pod_write_failed"),
                "{logs}"
            );
            Ok(())
        }
    }
}

/// Starts `web` on `n1` and `n2`, and `single` on `n2`. Returns the ClusterIP of `web`.
async fn deploy(lab: &Lab) -> Result<SocketAddr> {
    for (app, node) in [("web", "n1"), ("web", "n2"), ("single", "n2")] {
        let container = json!({"name": app, "image": "ferrolb.test/testapp:1", "args": ["serve"]});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": format!("{app}-{node}"), "labels": {"app": app}},
            "spec": {"nodeName": node, "containers": [container]},
        });
        lab.apply(&pod.to_string())?;
    }
    for app in ["web", "single"] {
        lab.kubectl(["create", "service", "clusterip", app, "--tcp=80:8080"])?;
    }
    lab.kubectl(["wait", "pods", "--all", "--for=condition=Ready", "--timeout=1m"])?;
    let address = lab
        .kubectl(["get", "service/web", "-o=jsonpath={.spec.clusterIP}"])?
        .parse()?;
    let client = lab.node("n3")?.as_host()?;
    eventually(SETTLING, "web answers", || client.http_get(address, 80)).await?;
    heal(lab).await?;
    Ok(SocketAddr::new(address, 80))
}

fn disconnect(lab: &Lab, node: &Node) -> Result<()> {
    lab.block_port(&node.name())?;
    node.cut_management()
}

/// Ends all faults, and waits until no speaker reports a silent peer.
async fn heal(lab: &Lab) -> Result<()> {
    lab.heal_lan()?;
    for node in lab.nodes() {
        node.restore_management()?;
        node.thaw_speaker()?;
    }
    eventually(REACTION, "the speakers hear each other", async || {
        let reports = reports(lab).await?;
        ensure!(reports == ["", "", ""], "{reports:?}");
        Ok(())
    })
    .await
}

/// Keeps the current fault for a while. A speaker must report it, and no pod may be withdrawn.
async fn is_ignored(lab: &Lab, fault: &str, duration: Duration) -> Result<()> {
    let end = sleep(duration);
    eventually(duration, &format!("{fault} is reported"), async || {
        let reports = reports(lab).await?;
        ensure!(reports.iter().any(|peers| peers.contains("n2")), "{reports:?}");
        Ok(())
    })
    .await?;
    end.await;
    heal(lab).await?;
    let pods = withdrawals(lab).await?;
    ensure!(pods.is_empty(), "{fault} withdrew {pods:?}");
    Ok(())
}

/// Disconnects `n2` until its pod is withdrawn. Returns how long after `reconnect` it is ready for good.
async fn recovers(lab: &Lab, reconnect: impl AsyncFnOnce() -> Result<()>) -> Result<Duration> {
    let pods = Api::<Pod>::default_namespaced(lab.client());
    let has_readiness = async |expected: bool| {
        let pod = pods.get("web-n2").await?;
        ensure!(is_ready(&pod) == expected, "{:?}", pod.status);
        Ok(())
    };
    disconnect(lab, lab.node("n2")?)?;
    eventually(FAULT, "the pod is withdrawn", || has_readiness(false)).await?;
    let since = clock::now();
    reconnect().await?;
    eventually(
        READY_AGAIN.saturating_sub(since.elapsed()),
        "the pod is ready again",
        || has_readiness(true),
    )
    .await?;
    let took = since.elapsed();
    throughout(FAULT, "the pod stays ready", || has_readiness(true)).await?;
    Ok(took)
}

/// The silent peers of each speaker.
async fn reports(lab: &Lab) -> Result<Vec<String>> {
    let states = Api::<NodeState>::all(lab.client())
        .list(&ListParams::default())
        .await?;
    Ok(states
        .iter()
        .map(|state| state.annotations().get(SILENT_PEERS).cloned().unwrap_or_default())
        .collect())
}

/// The pod of each withdrawal Event.
async fn withdrawals(lab: &Lab) -> Result<Vec<String>> {
    let params = ListParams::default().fields("reason=EndpointWithdrawn");
    let events = Api::<Event>::all(lab.client()).list(&params).await?;
    let pods = events.into_iter().map(|event| event.involved_object);
    Ok(pods
        .map(|pod| [pod.namespace, pod.name].map(Option::unwrap_or_default).join("/"))
        .collect())
}
