//! Selects the node of a new flow by a hash of its client.
//!
//! A [`Group`] is the nodes of a Service port, weighted by their numbers of pods. Ports with equal groups share a
//! chain.
//!
//! For example, with one pod on n1, two on n2 and one on n3, the hash has four values: 0 selects n1, 1 and 2 select n2,
//! and 3 selects n3. If n2 dies, 0 and 3 keep their nodes, and a second hash divides the rest between n1 and n3.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::terms::RETURN;
use crate::rules::Statement::{SelectNode, Share};
use crate::rules::{Chain, FlowHash, Rule};
use crate::steering::ids::hash;
use crate::steering::peers::Priority;
use crate::steering::{Endpoint, Protocol, ServicePort, Steering};

/// The sum to which fractional weights are scaled.
const PARTS: u32 = 4096;

/// The seeds of the two independent hashes.
const FIRST_SEED: u8 = 0;
const SECOND_SEED: u8 = 1;

/// Each node's share of the flows.
type Weights = BTreeMap<IpAddr, u32>;

pub(super) struct Group {
    weights: Weights,
    /// Whether the client's port is hashed along with its address. With session affinity, it is not.
    includes_port: bool,
}

impl Group {
    /// Spreads flows over the nodes in proportion to their `usable` endpoints.
    pub(super) fn new(steering: Steering<'_>, port: &ServicePort, usable: &[&Endpoint]) -> Self {
        let own = steering.host.address;
        let is_up = |node: IpAddr| steering.priority(node) == Some(Priority::Up);
        // A node that has only just got a pod waits until its peers know that, unless no other node can serve.
        let skips_new_nodes = usable.iter().any(|pod| !pod.is_new && is_up(pod.node));
        let mut weights = Weights::new();
        for pod in usable {
            if pod.is_new && skips_new_nodes {
                continue;
            }
            *weights.entry(pod.node).or_default() += 1;
        }
        if prefers_local_pods(port) && weights.contains_key(&own) && is_up(own) {
            weights.retain(|node, _| is_up(*node));
            weights = keep_own_share(own, &weights);
        }
        Self {
            weights,
            includes_port: port.affinity.is_none(),
        }
    }

    /// The group's chain, which is named after a hash of the group.
    pub(super) fn chain(&self) -> Chain {
        let mut id = u64::from(self.includes_port);
        for (&node, &weight) in &self.weights {
            id = hash(id.rotate_left(32) ^ u64::from(weight), node);
        }
        Chain::Group(id)
    }

    /// The rules of the group's chain. When a node goes down, only its own share of the flows moves.
    pub(super) fn rules(&self, steering: Steering<'_>) -> Vec<Rule> {
        // Only the healthiest nodes are eligible. A dead node has no priority, and one without a working proxy a low
        // one.
        let Some(best) = self
            .weights
            .keys()
            .filter_map(|node| steering.priority(*node))
            .max()
        else {
            return Vec::new();
        };
        let mut eligible = self.weights.clone();
        eligible.retain(|node, _| steering.priority(*node) == Some(best));
        if eligible.len() == 1 || eligible.len() == self.weights.len() {
            return self.select_by_hash(FIRST_SEED, &eligible, &eligible);
        }
        // The first hash keeps the eligible nodes' usual shares. The second spreads the other nodes' flows over them.
        let mut rules = self.select_by_hash(FIRST_SEED, &self.weights, &eligible);
        rules.extend(self.select_by_hash(SECOND_SEED, &eligible, &eligible));
        rules
    }

    /// Divides a hash's values by `weights`. Only `eligible` nodes get a rule, so the others' flows fall through.
    fn select_by_hash(&self, seed: u8, weights: &Weights, eligible: &Weights) -> Vec<Rule> {
        let hash = FlowHash {
            includes_port: self.includes_port,
            seed,
        };
        let total = weights.values().sum();
        let mut rules = Vec::new();
        let mut start = 0;
        for (node, weight) in weights {
            let end = start + weight;
            if eligible.contains_key(node) {
                rules.push(vec![Share(hash, start..end, total), SelectNode(*node), RETURN]);
            }
            start = end;
        }
        rules
    }
}

/// Whether a node should keep the flows that it gets, because a BGP router has already spread them over the pods'
/// nodes.
///
/// Each node then has its own weights, so two nodes may choose differently for the same packet. That is safe for TCP,
/// where only a SYN starts a flow. A UDP flow or a client with session affinity could move to another pod, if the
/// router switches it to a node that has not yet been told where it is.
fn prefers_local_pods(port: &ServicePort) -> bool {
    port.arrives_at_endpoints && port.frontend.protocol == Protocol::Tcp && port.affinity.is_none()
}

/// The weights for node `own` if a router sends each node equally many flows. The node keeps its pods' fair share, and
/// passes the excess to the nodes that get less than theirs.
///
/// For example, n1 has one pod and n2 has three. Of eight flows, four arrive on each node, but the fair shares are two
/// and six. So n1 passes half of its flows to n2, and n2 keeps all of its own.
fn keep_own_share(own: IpAddr, pods_by_node: &Weights) -> Weights {
    // Assume a total of (nodes × pods) flows, which makes all of these whole numbers.
    let node_count = pods_by_node.len() as u64;
    let arriving_per_node = u64::from(pods_by_node.values().sum::<u32>());
    let fair_share = |pods: &u32| u64::from(*pods) * node_count;
    let shortfall = |pods: &u32| fair_share(pods).saturating_sub(arriving_per_node);
    let total_shortfall = pods_by_node.values().map(shortfall).sum::<u64>().max(1);
    let local = pods_by_node
        .get(&own)
        .map_or(0, fair_share)
        .min(arriving_per_node);
    let excess = arriving_per_node - local;

    let mut weights = Weights::new();
    let denominator = arriving_per_node * total_shortfall;
    for (&node, pods) in pods_by_node {
        let numerator = if node == own {
            local * total_shortfall
        } else {
            excess * shortfall(pods)
        };
        let weight = (numerator * u64::from(PARTS)).div_ceil(denominator) as u32;
        if weight > 0 {
            weights.insert(node, weight);
        }
    }
    weights
}
