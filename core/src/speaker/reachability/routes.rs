//! Finds the nodes that lack a default route that their peers have. Every speaker derives that from the gossiped interfaces.
//!
//! Those show only plain default routes by Ethernet. A node that seems to lack one asks its kernel, and corrects its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::net::address::Family;
use crate::net::interface::Interface;
use crate::ownership::Ownership;
use crate::placement::default_route;
use crate::time::Time;

/// When a router restarts, the nodes lose and regain their routes at slightly different times.
const DEBOUNCE: Duration = Duration::from_secs(2);

/// How long a router may withdraw its advertised route before the nodes with a static one count as better.
const REBOOT: Duration = Duration::from_secs(300);

/// How long a correction stands. The debounce follows, so several may be lost.
const ROUTED_LIFETIME: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct MissingRoutes {
    /// The routes that the gossiped interfaces lack.
    unlisted: BTreeSet<(NodeName, Family)>,
    /// Those that the nodes report having in another form, and when that expires.
    routed: BTreeMap<(NodeName, Family), Time>,
    /// The nodes that have an IPv6 route, or whose loss of it is not confirmed yet.
    had_ipv6: BTreeSet<NodeName>,
    found: BTreeSet<(NodeName, Family)>,
    found_at: Time,
    confirmed: BTreeSet<(NodeName, Family)>,
}

impl MissingRoutes {
    /// Nodes that lose their routes together are confirmed together, so that none hands its VIPs to another.
    pub(super) fn update(&mut self, now: Time, ownership: &Ownership) {
        self.unlisted = find(ownership);
        self.routed.retain(|_, until| now < *until);
        let mut found = self.unlisted.clone();
        found.retain(|it| !self.routed.contains_key(it));
        if found != self.found {
            self.found_at = now;
        }
        self.confirmed.retain(|it| found.contains(it));
        self.found = found;
        let is_rebooting = self.track_withdrawal(ownership) && now < self.found_at + REBOOT;
        if self.found_at + DEBOUNCE <= now {
            let is_excused =
                |node, family| is_rebooting && family == Family::V6 && self.had_ipv6.contains(node);
            let due = self
                .found
                .iter()
                .filter(|(node, family)| !is_excused(node, *family));
            self.confirmed.extend(due.cloned());
        }
    }

    /// Whether several nodes, and at least half, have lost their IPv6 routes together. The cause is then the router.
    fn track_withdrawal(&mut self, ownership: &Ownership) -> bool {
        self.had_ipv6.retain(|node| {
            let key = (node.clone(), Family::V6);
            self.found.contains(&key) && !self.confirmed.contains(&key)
        });
        let lost = self.had_ipv6.len();
        let routed = nodes(ownership)
            .filter(|(_, links)| links.iter().any(|it| it.default_routes.contains(&Family::V6)));
        self.had_ipv6.extend(routed.map(|(node, _)| node.clone()));
        lost > 1 && 2 * lost >= self.had_ipv6.len()
    }

    pub(super) fn note_routed(&mut self, now: Time, node: &NodeName, families: &[Family]) {
        for family in families {
            self.routed.insert((node.clone(), *family), now + ROUTED_LIFETIME);
        }
    }

    /// The families in which a node's interfaces lack the route.
    pub(super) fn unlisted(&self, node: &NodeName) -> impl Iterator<Item = Family> {
        self.unlisted
            .iter()
            .filter_map(move |(name, family)| (name == node).then_some(*family))
    }

    pub(super) const fn confirmed(&self) -> &BTreeSet<(NodeName, Family)> {
        &self.confirmed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unlisted.is_empty()
    }
}

fn nodes(ownership: &Ownership) -> impl Iterator<Item = (&NodeName, &[Interface])> {
    ownership
        .peer_interfaces()
        .chain([(ownership.node(), ownership.published_links())])
}

fn find(ownership: &Ownership) -> BTreeSet<(NodeName, Family)> {
    let mut found = BTreeSet::new();
    for family in Family::ALL {
        let links = nodes(ownership).flat_map(|(_, links)| links);
        let uplinks = Vec::from_iter(links.filter(|link| link.default_routes.contains(&family)));
        let lacking = nodes(ownership)
            .filter(|(_, own)| default_route::is_missing(family, own, uplinks.iter().copied()));
        found.extend(lacking.map(|(node, _)| (node.clone(), family)));
    }
    found
}
