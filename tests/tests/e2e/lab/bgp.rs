//! BGP with Debian's FRR and BIRD, which run what `kubectl ferrolb router` prints. The BGP benchmark checks the times.

mod defaults;
mod failover;
mod last_resort;
mod routers;
mod scripted;
mod selectors;
mod traffic;

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_crds::annotation::SERVICE_ANNOUNCED;
use ferrolb_crds::node_state::{BgpError, BgpSession};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use serde_json::{Value, json};

fn address(host: LanHost, is_ipv4: bool) -> IpAddr {
    if is_ipv4 {
        host.ipv4().into()
    } else {
        host.ipv6().into()
    }
}

/// The `nodeSelectors` for one node.
fn only(node: &str) -> Value {
    json!([{"matchLabels": {"kubernetes.io/hostname": node}}])
}

/// Waits until a node's NodeState has a session with the peer that satisfies a condition.
async fn wait_session(
    lab: &Lab,
    node: &str,
    peer: &str,
    holds: impl Fn(&BgpSession) -> bool,
) -> Result<BgpSession> {
    let is_wanted = |session: &BgpSession| session.peer == peer && holds(session);
    let state = lab
        .wait_node_state(node, |report| report.bgp.iter().any(is_wanted))
        .await?;
    Ok(state.spec.bgp.into_iter().find(is_wanted).unwrap())
}

/// Waits until a session's last error has this reason.
async fn wait_error(lab: &Lab, node: &str, peer: &str, reason: &str) -> Result<BgpError> {
    let has_failed = |session: &BgpSession| session.last_error.as_ref().is_some_and(|it| it.reason == reason);
    Ok(wait_session(lab, node, peer, has_failed)
        .await?
        .last_error
        .unwrap())
}

/// Waits until a Service is reported as not announced for this reason, or is not reported.
pub(super) async fn wait_announced_condition(lab: &Lab, service: &str, reason: Option<&str>) -> Result<()> {
    let services: Api<Service> = Api::default_namespaced(lab.client());
    eventually(SETTLING, &format!("{service} reports {reason:?}"), async || {
        let status = services.get(service).await?.status;
        let conditions = status.and_then(|status| status.conditions).unwrap_or_default();
        let found = conditions.iter().find(|it| it.type_ == SERVICE_ANNOUNCED);
        ensure!(found.map(|it| it.reason.as_str()) == reason, "{conditions:?}");
        Ok(())
    })
    .await
}
