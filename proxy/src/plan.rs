//! Computes one node's nftables rulesets for one IP family.

mod buckets;
mod clients;
#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod follow;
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
use crate::peers::Priority;
use crate::ruleset::Statement::{
    AllowFragments, BucketHas, Dnat, DnatToSlot, Forward, ForwardToBucket, NoteFull, Pin, Pinned, Share,
    SourceIn, Verdict,
};
use crate::ruleset::Verdict::{Accept, Drop, Goto, Jump, Return};
use crate::ruleset::{Chain, FlowHash, Forwarding, Key, Rule, Ruleset, Set, Value};
use crate::steering::{Endpoint, Frontend, Protocol, RuleLease, ServicePort, Standing, Steering};

/// The steering table.
pub(crate) fn plan(steering: Steering<'_>, forwarding: Forwarding) -> Ruleset {
    let Steering { host, ports, .. } = steering;
    let mut planner = Planner {
        node: host.address,
        steering,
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
    for (bucket, node) in groups
        .assign(|node| steering.priority(node))
        .filter(|(_, node)| *node != host.address)
    {
        ruleset.insert(Set::Buckets, Key::Number(bucket), Value::Node(node));
    }
    let is_granted = |lease: &RuleLease| *lease != RuleLease::New || steering.standing != Standing::Stale;
    for lease in RuleLease::ALL.into_iter().filter(is_granted) {
        for index in host.interfaces().map(|link| &link.index).chain(&host.away) {
            ruleset.insert(Set::RuleLease(lease), Key::Number(*index), Value::None);
        }
    }
    if steering.standing == Standing::Serving {
        // New rules would otherwise be on standby until the next heartbeat.
        ruleset.insert(Set::Heartbeats, Key::Number(node_id(host.address)), Value::None);
    }
    ruleset.chains.extend(pipeline::chains(steering, forwarding));
    clients::add(&mut ruleset, ports);
    routed::add(&mut ruleset, steering);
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
    steering: Steering<'a>,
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
        if port.searches_blocked {
            self.include(Set::SearchedEverywhere, frontend);
        }
        if port.endpoints.is_empty() || port.step == Step::KubeProxy {
            self.include(Set::Fallbacks, frontend);
            return;
        }
        self.restrict_sources(port);
        let usable = self.steering.usable(port);
        self.spread(port, &usable);
        let local = usable.iter().filter(|endpoint| endpoint.node == self.node);
        let local: Vec<SocketAddr> = local.map(|endpoint| endpoint.address).collect();
        if !local.is_empty() {
            self.include(Set::Hosted, frontend);
            if port.step == Step::Masquerade {
                self.include(Set::Masqueraded, frontend);
            }
            let is_all_local = port.endpoints.iter().all(|endpoint| endpoint.node == self.node);
            if frontend.protocol == Protocol::Udp && port.affinity.is_none() && is_all_local {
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
    fn spread(&mut self, port: &ServicePort, usable: &[&Endpoint]) {
        let mut weights = Weights::new();
        for endpoint in usable {
            *weights.entry(endpoint.node).or_default() += 1;
        }
        // UDP and affinity flows are assigned by the last node of a search, so all nodes need the same weights for them.
        let is_assigned_on_arrival = port.frontend.protocol == Protocol::Tcp && port.affinity.is_none();
        let is_up = |node: &IpAddr| self.steering.priority(*node) == Some(Priority::Up);
        let takes_share = weights.contains_key(&self.node) && is_up(&self.node);
        if port.arrives_at_endpoints && is_assigned_on_arrival && takes_share {
            weights.retain(|node, _| is_up(node));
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

    /// A pin is stored only on its endpoint's node, so a new flow searches all nodes before it is assigned. The choice
    /// depends only on the client's address, so that it also holds while there is no room for a pin.
    fn pick_pinned(&mut self, frontend: Frontend, local: &[SocketAddr], timeout: Duration) {
        let (mut find, mut pinned, mut unpinned) = (Vec::new(), Vec::new(), Vec::new());
        let mut overflow = vec![vec![NoteFull(Set::Pins)]];
        for (index, endpoint) in (0..).zip(local) {
            let share = || Share(index, local.len() as u32);
            let id = buckets::hash(buckets::hash(0, frontend.vip), endpoint.ip()) as u32;
            let rule = |condition| vec![condition, Pin(id, timeout), Dnat(frontend.protocol, *endpoint)];
            find.push(vec![Pinned(id), Verdict(Accept)]);
            pinned.push(rule(Pinned(id)));
            unpinned.push(rule(share()));
            overflow.push(vec![share(), Dnat(frontend.protocol, *endpoint)]);
        }
        find.extend([
            vec![Verdict(Jump(Chain::Search))],
            vec![Verdict(Goto(Chain::Assign))],
        ]);
        self.dispatch(Set::Affinities, frontend, Chain::Affinity(frontend), find);
        if !local.is_empty() {
            let rules = [pinned, unpinned, overflow].concat();
            self.dispatch(Set::Pickers, frontend, Chain::PickPinned(frontend), rules);
        }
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
