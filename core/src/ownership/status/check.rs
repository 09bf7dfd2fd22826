//! What the address check needs to know of the election.

use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::net::interface::{Interface, MacAddress};
use crate::ownership::{Ownership, conflict};
use crate::placement::pods::Pods;
use crate::placement::{interfaces, rank};

impl Ownership {
    pub(crate) fn pods(&self) -> &Pods {
        self.cluster.pods.pods()
    }

    pub(crate) fn owner_of(&self, vip: IpAddr) -> Option<&NodeName> {
        Some(&self.vips.history(vip)?.owner()?.node)
    }

    pub(crate) fn node_with_mac(&self, mac: MacAddress) -> Option<&NodeName> {
        self.peers.with_mac(mac)
    }

    /// Whether a node's speaker has been live, and is not now.
    pub(crate) fn has_gone(&self, node: &NodeName) -> bool {
        self.peers.get(node).is_some() && !self.is_live(node)
    }

    pub(crate) fn is_protected(&self, vip: IpAddr) -> bool {
        self.candidates(vip).is_steered(vip)
    }

    pub(crate) fn other_candidates(&self, vip: IpAddr) -> Vec<&NodeName> {
        self.candidates(vip).others(vip)
    }

    pub(crate) fn conflict_lifetime(&self) -> Duration {
        conflict::checks::host_lifetime(self.vips.len(), self.timers.timing())
    }

    /// The link on which this node announces a VIP, or could. A node's own address cannot move, and is not checked.
    pub(crate) fn checked_link(&self, vip: IpAddr) -> Option<&Interface> {
        let eligible = self.candidates(vip).local_eligibility(vip).ok()?;
        let used = self
            .plan()
            .announcements
            .get(&vip)
            .map_or(&eligible, |it| &it.interfaces);
        let links = self.announcing_links().filter(|link| used.contains(&link.index));
        let link = links.min_by_key(|link| !interfaces::contains(link, vip));
        link.filter(|_| self.cluster_state().node_with_address(vip).is_none())
    }

    /// The peers on a VIP's network, with their links. Those without a pod come first, being most like a client.
    pub(crate) fn check_peers(&self, vip: IpAddr, own: &Interface) -> Vec<(&NodeName, &Interface)> {
        let rules = self.candidates(vip).rules();
        let mut peers = Vec::from_iter(self.peers.ready().filter_map(|(node, profile)| {
            let usable = rules.interfaces_of(vip, node, profile.links());
            let usable = usable.unwrap_or_else(|_| rules.observes_on(vip, node, profile.links()));
            let shared = |link: &&Interface| {
                own.addresses
                    .iter()
                    .filter(|it| interfaces::contains(link, it.addr()))
                    .count()
            };
            let links = profile
                .interfaces
                .iter()
                .filter(|link| usable.contains(&link.index));
            Some((node, links.rev().max_by_key(shared)?))
        }));
        peers.sort_by_cached_key(|(node, _)| (self.pods().on(vip, node).is_some(), rank::hash(vip, node)));
        peers
    }
}
