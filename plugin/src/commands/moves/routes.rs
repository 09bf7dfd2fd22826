//! The BGP part of `kubectl ferrolb drain`: waits until the node has withdrawn its routes.
//!
//! The command only annotates the Node. The speaker then withdraws its routes, and publishes each session's number of
//! routes in its NodeState. The plugin waits for those numbers to reach zero.

use std::net::IpAddr;

use anyhow::Result;
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::BgpSession;
use tokio::time::{Instant, sleep};

use crate::args::Wait;
use crate::client::{Client, Selector};
use crate::commands::wait::POLL_INTERVAL;
use crate::finding::{Finding, Reason};
use crate::routing::Routing;
use crate::snapshot::Snapshot;

/// The addresses that the node will keep advertising, because no other node can serve them. If there are any, its
/// number of routes never reaches zero, so the command must not wait. `snapshot` must already show the node as
/// drained.
pub(super) fn last_resort(snapshot: &Snapshot, node: &str) -> Vec<IpAddr> {
    let routing = Routing::of(snapshot);
    let addresses = snapshot.claims.keys().copied();
    addresses
        .filter(|address| routing.advertises(*address, node))
        .collect()
}

/// Whether there is a withdrawal to wait for: the node's NodeState lists routes. False for an unreachable node, whose
/// speaker may be unable to update that object.
pub(super) fn has_any(snapshot: &Snapshot, node: &str) -> bool {
    let report = snapshot.node_states.current.get(node);
    snapshot.is_reachable(node) && report.is_some_and(|report| report.bgp.iter().any(has_routes))
}

/// Polls the node's NodeState until it lists no routes. Returns a finding if the time is up first.
pub(super) async fn wait_for_withdrawal(client: &Client, node: &str, wait: Wait) -> Result<Option<Finding>> {
    let started = Instant::now();
    let fields = format!("metadata.name={node}");
    let selector = Selector::ALL.fields(&fields);
    loop {
        let states = client.readable::<NodeState>(selector).await?;
        if !states.iter().any(|state| state.spec.bgp.iter().any(has_routes)) {
            return Ok(None);
        }
        if started.elapsed() >= wait.timeout {
            let message = format!("It did not withdraw its BGP routes within {:?}.", wait.timeout);
            let finding = Finding::new(Reason::Timeout, format!("Node {node}"), message);
            return Ok(Some(
                finding.with_fix("See its sessions with: kubectl ferrolb status"),
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn has_routes(session: &BgpSession) -> bool {
    session.is_established() && session.routes > 0
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::annotation::DRAIN;
    use serde_json::json;

    use super::*;
    use crate::snapshot::fixture::bgp::{ROUTED_VIP, local, routed, set_sessions};
    use crate::snapshot::fixture::{annotated, healthy, node};

    #[test]
    fn a_drained_node_keeps_only_the_routes_that_no_other_can_serve() {
        let drained = annotated(node("n1"), DRAIN, "true");
        let mut snapshot = routed(&[drained]);
        assert!(last_resort(&snapshot, "n1").is_empty());
        local(&mut snapshot);
        assert_eq!(
            last_resort(&snapshot, "n1"),
            [ROUTED_VIP.parse::<IpAddr>().unwrap()]
        );
    }

    #[test]
    fn waits_only_for_a_node_with_routes() {
        let mut snapshot = routed(&[]);
        set_sessions(
            &mut snapshot,
            [json!({}), json!({"routes": 0}), json!({"state": "Idle"})],
        );
        assert_eq!(
            ["n1", "n2", "n3"].map(|it| has_any(&snapshot, it)),
            [true, false, false]
        );
        assert!(!has_any(&healthy(), "n1"));
    }
}
