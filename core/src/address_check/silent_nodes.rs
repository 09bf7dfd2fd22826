//! Finds out whether this node still reaches the pods of a node that is silent on the LAN, as over a second network.
//!
//! No peer may be left to ask, so these SYNs go through this node's own IP stack.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::DISCARD_PORT;
use crate::k8s::node::NodeName;
use crate::ownership::Ownership;
use crate::reason::Reason;

/// The pods that are tried per node and round. A NetworkPolicy may hide some.
const PODS: usize = 8;

/// The pods of a node that returns may answer just before its kernel does, so one round is not enough.
const ANSWERS: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct SilentNodes {
    nodes: BTreeMap<NodeName, Node>,
    pub(super) probes: Vec<SocketAddr>,
}

#[derive(Debug, Default)]
struct Node {
    tried: Vec<SocketAddr>,
    /// The consecutive rounds in which a pod has answered.
    answers: u8,
}

impl SilentNodes {
    pub(super) fn start_round(&mut self, ownership: &Ownership) {
        self.nodes
            .retain(|name, node| node.tried.is_empty() && !ownership.is_live(name));
        let waits = ownership
            .waits()
            .iter()
            .filter(|(_, wait)| wait.reason == Reason::PodsNodeSilent);
        for (vip, wait) in waits {
            let mut pods = ownership.pods().target(*vip).into_iter().flat_map(|it| &it.pods);
            if let Some(pod) = pods.find(|pod| pod.node == wait.node) {
                let tried = &mut self.nodes.entry(wait.node.clone()).or_default().tried;
                tried.push((pod.address, pod.ports.first().copied().unwrap_or(DISCARD_PORT)).into());
                tried.truncate(PODS);
            }
        }
        self.probes = self
            .nodes
            .values()
            .flat_map(|node| &node.tried)
            .copied()
            .collect();
    }

    pub(super) fn note_answer(&mut self, pod: SocketAddr) {
        for node in self.nodes.values_mut().filter(|node| node.tried.contains(&pod)) {
            node.tried.clear();
            node.answers = node.answers.saturating_add(1);
        }
    }

    pub(super) fn reaches(&self, node: &NodeName) -> bool {
        self.nodes.get(node).is_some_and(|node| node.answers >= ANSWERS)
    }
}
