//! Finds out whether this node still reaches the pods of a node that is silent on the LAN, as over a second network.
//!
//! A VIP whose pods are all on a silent node waits for that node, because a takeover would normally serve nobody. If the
//! pods answer, the wait is pointless. This node therefore sends them a SYN in each 1.5 s round of the address check. The SYNs
//! go through its own IP stack, because there may be no live peer to send them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::DISCARD_PORT;
use crate::k8s::node::NodeName;
use crate::ownership::Ownership;
use crate::reason::Reason;

/// The most pods that are probed per node and round. One is not enough, because a NetworkPolicy may hide it.
const MAX_PODS: usize = 8;

/// The consecutive rounds in which a pod must answer. One is not enough, because the pods of a node that returns may
/// answer just before its kernel does.
const ROUNDS_TO_CONFIRM: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct SilentNodes {
    nodes: BTreeMap<NodeName, Node>,
    /// The pods to which the driver has yet to send a SYN.
    pub(super) probes: Vec<SocketAddr>,
}

#[derive(Debug, Default)]
struct Node {
    /// The pods that are probed in this round. The first answer empties the list.
    awaited: Vec<SocketAddr>,
    /// The consecutive rounds in which a pod has answered.
    answered_rounds: u8,
}

impl SilentNodes {
    /// Probes one pod of each VIP that waits for a silent node.
    pub(super) fn start_round(&mut self, ownership: &Ownership) {
        // Keep only the silent nodes whose pods answered in the last round. The loop below adds the other silent nodes
        // again, with a count of zero.
        self.nodes
            .retain(|name, node| node.awaited.is_empty() && !ownership.is_live(name));
        let waits = ownership
            .waits()
            .iter()
            .filter(|(_, wait)| wait.reason == Reason::PodsNodeSilent);
        for (vip, wait) in waits {
            if let Some(target) = ownership.pods().target(*vip)
                && let Some(pod) = target.pods.iter().find(|pod| pod.node == wait.node)
            {
                let port = pod.ports.first().copied().unwrap_or(DISCARD_PORT);
                let awaited = &mut self.nodes.entry(wait.node.clone()).or_default().awaited;
                awaited.push(SocketAddr::new(pod.address, port));
                awaited.truncate(MAX_PODS);
            }
        }
        self.probes = self
            .nodes
            .values()
            .flat_map(|node| &node.awaited)
            .copied()
            .collect();
    }

    pub(super) fn note_answer(&mut self, pod: SocketAddr) {
        for node in self.nodes.values_mut().filter(|node| node.awaited.contains(&pod)) {
            node.awaited.clear();
            node.answered_rounds = node.answered_rounds.saturating_add(1);
        }
    }

    pub(super) fn reaches(&self, node: &NodeName) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|node| node.answered_rounds >= ROUNDS_TO_CONFIRM)
    }
}
