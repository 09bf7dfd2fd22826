//! Computes one node's nftables rulesets for one IP family.

mod buckets;
#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod interpreter;
mod pipeline;
pub(crate) mod probes;
#[cfg(test)]
mod properties;
mod routed;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_crds::datapath::Step;

pub(crate) use self::buckets::node_id;
use self::buckets::{Groups, Weights};
use crate::peers::{PeerState, Peers};
use crate::ruleset::Statement::{
    AllowFragments, BucketHas, Dnat, DnatToSlot, Forward, ForwardToBucket, OneIn, Pin, Pinned, SourceIn,
    Verdict,
};
use crate::ruleset::Verdict::{Accept, Drop, Goto, Jump, Return};
use crate::ruleset::{Chain, FlowHash, Forwarding, Key, Rule, Ruleset, Set, Value};
use crate::steering::{Frontend, Protocol, RuleLease, ServicePort, Steering};

/// The steering table.
pub(crate) fn plan(steering: Steering<'_>, forwarding: Forwarding) -> Ruleset {
    let Steering {
        host, peers, ports, ..
    } = steering;
    let mut planner = Planner {
        node: host.address,
        peers,
        forwarding,
        ruleset: Ruleset::EMPTY,
        groups: Groups::default(),
    };
    for port in ports {
        planner.add(port);
    }
    let Planner {
        mut ruleset, groups, ..
    } = planner;
    let is_up = |node| node == host.address || peers.get(&node) == Some(&PeerState::Up);
    let is_joining = |node| peers.get(&node) == Some(&PeerState::Joining);
    for (bucket, node) in groups
        .assign(is_up, is_joining)
        .filter(|(_, node)| *node != host.address)
    {
        ruleset.insert(Set::Buckets, Key::Number(bucket), Value::Node(node));
    }
    for lease in RuleLease::ALL {
        for link in host.interfaces() {
            ruleset.insert(Set::RuleLease(lease), Key::Number(link.index), Value::None);
        }
    }
    ruleset.chains.extend(pipeline::chains(steering, forwarding));
    routed::add(&mut ruleset, host, steering.routed);
    ruleset
}

/// The ingress table. Forwarding sets Don't Fragment, which would lose a datagram that exceeds the pod's MTU.
/// Newer kernels let only the netdev family clear it.
pub(crate) fn ingress() -> Ruleset {
    Ruleset {
        chains: [(Chain::Ingress, vec![vec![AllowFragments]])].into(),
        ..Ruleset::EMPTY
    }
}

struct Planner<'a> {
    node: IpAddr,
    peers: &'a Peers,
    forwarding: Forwarding,
    ruleset: Ruleset,
    groups: Groups,
}

impl Planner<'_> {
    fn add(&mut self, port: &ServicePort) {
        let frontend = port.frontend;
        self.ruleset
            .insert(Set::Vips, Key::Address(frontend.vip), Value::None);
        self.include(Set::Frontends, frontend);
        let is_udp = frontend.protocol == Protocol::Udp;
        if port.endpoints.is_empty() || port.step == Step::KubeProxy {
            if is_udp {
                self.include(Set::Fallbacks, frontend);
            }
            return;
        }
        self.restrict_sources(port);
        self.spread(port);
        let local = port.usable().filter(|endpoint| endpoint.node == self.node);
        let local: Vec<SocketAddr> = local.map(|endpoint| endpoint.address).collect();
        if !local.is_empty() {
            self.include(Set::Hosted, frontend);
            if port.step == Step::Masquerade {
                self.include(Set::Masqueraded, frontend);
            }
            if is_udp && port.affinity.is_none() && port.endpoints.len() == 1 {
                self.ruleset
                    .insert(Set::Affinities, Key::Frontend(frontend), Value::Verdict(Accept));
            }
        }
        match port.affinity {
            Some(timeout) => self.pick_pinned(frontend, &local, timeout),
            None => self.pick_randomly(frontend, &local),
        }
    }

    /// Our DNAT precedes kube-proxy's, which therefore cannot enforce the ranges.
    fn restrict_sources(&mut self, port: &ServicePort) {
        if port.sources.is_empty() {
            return;
        }
        let allow = port
            .sources
            .iter()
            .map(|range| vec![SourceIn(*range), Verdict(Return)]);
        let rules = allow.chain([vec![Verdict(Drop)]]).collect();
        self.dispatch(
            Set::Firewalls,
            port.frontend,
            Chain::Sources(port.frontend),
            rules,
        );
    }

    /// Spreads flows over the nodes in proportion to their endpoints.
    fn spread(&mut self, port: &ServicePort) {
        let mut weights = Weights::new();
        for endpoint in port.usable() {
            *weights.entry(endpoint.node).or_default() += 1;
        }
        // UDP and affinity flows are assigned by the last node of a search, so all nodes need the same weights for them.
        let is_assigned_on_arrival = port.frontend.protocol == Protocol::Tcp && port.affinity.is_none();
        if port.arrives_at_endpoints && is_assigned_on_arrival && weights.contains_key(&self.node) {
            weights.retain(|node, _| *node == self.node || self.peers.get(node) == Some(&PeerState::Up));
            weights = buckets::keep_own_share(self.node, &weights);
        }
        let peers: Vec<IpAddr> = weights
            .keys()
            .copied()
            .filter(|node| *node != self.node)
            .collect();
        let group = self.groups.id(weights);
        let hash = match port.affinity {
            Some(_) => FlowHash::Source,
            None => FlowHash::SourceAndPort,
        };
        let to = |node| vec![BucketHas(group, hash, node), Forward(node)];
        let rules = match self.forwarding {
            Forwarding::Dup => vec![vec![ForwardToBucket(group, hash)]],
            Forwarding::Tee => peers.into_iter().map(to).collect(),
        };
        self.dispatch(Set::Groups, port.frontend, Chain::Group(group, hash), rules);
    }

    fn pick_randomly(&mut self, frontend: Frontend, local: &[SocketAddr]) {
        if local.is_empty() {
            return;
        }
        for (slot, endpoint) in (0..).zip(local) {
            self.ruleset.insert(
                Set::Endpoints,
                Key::Slot(frontend, slot),
                Value::Endpoint(*endpoint),
            );
        }
        let slots = local.len() as u32;
        self.dispatch(
            Set::Pickers,
            frontend,
            Chain::Pick(slots),
            vec![vec![DnatToSlot(slots)]],
        );
    }

    /// A pin is stored only on its endpoint's node, so a new flow searches all nodes before it is assigned.
    fn pick_pinned(&mut self, frontend: Frontend, local: &[SocketAddr], timeout: Duration) {
        let (mut find, mut pinned, mut unpinned) = (Vec::new(), Vec::new(), Vec::new());
        for (endpoint, remaining) in local.iter().zip((1..=local.len() as u32).rev()) {
            let id = buckets::hash(buckets::hash(0, frontend.vip), endpoint.ip()) as u32;
            let rule = |condition| vec![condition, Pin(id, timeout), Dnat(frontend.protocol, *endpoint)];
            find.push(vec![Pinned(id), Verdict(Accept)]);
            pinned.push(rule(Pinned(id)));
            unpinned.push(rule(OneIn(remaining)));
        }
        find.extend([
            vec![Verdict(Jump(Chain::Search))],
            vec![Verdict(Goto(Chain::Assign))],
        ]);
        self.dispatch(Set::Affinities, frontend, Chain::Affinity(frontend), find);
        self.dispatch(
            Set::Pickers,
            frontend,
            Chain::PickPinned(frontend),
            [pinned, unpinned].concat(),
        );
    }

    fn include(&mut self, set: Set, frontend: Frontend) {
        self.ruleset.insert(set, Key::Frontend(frontend), Value::None);
    }

    /// Adds a chain, and the map element that jumps to it.
    fn dispatch(&mut self, map: Set, frontend: Frontend, chain: Chain, rules: Vec<Rule>) {
        self.ruleset
            .insert(map, Key::Frontend(frontend), Value::Verdict(Jump(chain)));
        self.ruleset.chains.insert(chain, rules);
    }
}
