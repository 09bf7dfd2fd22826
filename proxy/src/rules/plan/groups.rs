//! Selects the node of a new flow by its hash. Ports with equal weights share a chain.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::terms::RETURN;
use crate::rules::Statement::{SelectNode, Share};
use crate::rules::{Chain, FlowHash, Rule};
use crate::steering::ids::hash;
use crate::steering::peers::Priority;
use crate::steering::{Endpoint, Protocol, ServicePort, Steering};

/// The resolution of weights that are fractions.
const PARTS: u32 = 4096;

/// Each node's share of the flows.
type Weights = BTreeMap<IpAddr, u32>;

pub(super) struct Group {
    weights: Weights,
    includes_port: bool,
}

impl Group {
    /// Spreads flows over the nodes in proportion to their endpoints.
    pub(super) fn new(steering: Steering<'_>, port: &ServicePort, usable: &[&Endpoint]) -> Self {
        let (own, mut weights) = (steering.host.address, Weights::new());
        let is_up = |node: IpAddr| steering.priority(node) == Some(Priority::Up);
        let can_wait = usable.iter().any(|pod| !pod.is_new && is_up(pod.node));
        for endpoint in usable.iter().filter(|pod| !(pod.is_new && can_wait)) {
            *weights.entry(endpoint.node).or_default() += 1;
        }
        // A UDP flow or a client that has had no notice is found only if all nodes have the same weights.
        let may_differ = port.frontend.protocol == Protocol::Tcp && port.affinity.is_none();
        if port.arrives_at_endpoints && may_differ && weights.contains_key(&own) && is_up(own) {
            weights.retain(|node, _| is_up(*node));
            weights = keep_own_share(own, &weights);
        }
        Self {
            weights,
            includes_port: port.affinity.is_none(),
        }
    }

    pub(super) fn chain(&self) -> Chain {
        let add = |seed: u64, (node, weight): (&IpAddr, &u32)| {
            hash(seed.rotate_left(32) ^ u64::from(*weight), *node)
        };
        Chain::Group(self.weights.iter().fold(self.includes_port.into(), add))
    }

    /// When a node goes down, only its own share moves: a second hash divides that among the others.
    pub(super) fn rules(&self, steering: Steering<'_>) -> Vec<Rule> {
        let best = self
            .weights
            .keys()
            .filter_map(|node| steering.priority(*node))
            .max();
        let mut usable = self.weights.clone();
        usable.retain(|node, _| best.is_some() && steering.priority(*node) == best);
        let rounds: &[&Weights] = match usable.len() {
            1 => &[&usable],
            all if all == self.weights.len() => &[&usable],
            _ => &[&self.weights, &usable],
        };
        let mut rules = Vec::new();
        for (seed, weights) in (0..).zip(rounds) {
            let (includes_port, total, mut end) = (self.includes_port, weights.values().sum(), 0);
            for (node, weight) in *weights {
                end += weight;
                let share = Share(FlowHash { includes_port, seed }, end - weight..end, total);
                rules.extend(
                    usable
                        .contains_key(node)
                        .then(|| vec![share, SelectNode(*node), RETURN]),
                );
            }
        }
        rules
    }
}

/// The weights for a node that gets as many flows as each of the others. It keeps what its endpoints' share allows, and
/// passes the rest to the nodes whose share is larger than what they get.
fn keep_own_share(own: IpAddr, weights: &Weights) -> Weights {
    // In these units, each node gets `arriving`.
    let (arriving, nodes) = (weights.values().sum::<u32>(), weights.len() as u64);
    let (arriving, share) = (u64::from(arriving), |weight: &u32| u64::from(*weight) * nodes);
    let room = |weight: &u32| share(weight).saturating_sub(arriving);
    let kept = weights.get(&own).map_or(0, share).min(arriving);
    let all_room = weights.values().map(room).sum::<u64>().max(1);
    let parts = weights.iter().map(|(node, weight)| {
        let part = if *node == own {
            kept * all_room
        } else {
            (arriving - kept) * room(weight)
        };
        (
            *node,
            (part * u64::from(PARTS)).div_ceil(arriving * all_room) as u32,
        )
    });
    parts.filter(|(_, part)| *part > 0).collect()
}
