//! BGP with Debian's FRR and BIRD, which run what `kubectl ferrolb router` prints. The BGP benchmark checks the times.

mod routers;
mod scripted;
mod traffic;

use anyhow::Result;
use ferrolb_crds::node_state::{BgpError, BgpSession};
use ferrolb_tests::lab::Lab;
use serde_json::{Value, json};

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
