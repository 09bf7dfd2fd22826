//! Decides which nodes are candidates to answer ARP and NDP for a VIP, and on which interfaces.
//!
//! A candidate may serve the VIP (`eligibility`), is selected by one of the pool's `layer2` advertisements, and has an
//! interface that this advertisement allows ([`interfaces`]).
//!
//! Each speaker decides its own eligibility, by calling [`EligibilityRules::interfaces_of`] with its interfaces. Its
//! view of peers only ranks candidates and selects handover targets, and never takes a VIP from a live owner.
//! The ownership state machine checks speaker readiness and shutdown separately.
//!
//! For example, a pool's advertisement selects n1, n2 and n3, and a Service with policy Local has pods on n1 and n2.
//! If the link from n2 to the VIP's subnet is down, only n1 is a candidate. The reason ([`Withheld`]) is
//! `NoInterface` for n2, and `NoLocalEndpoint` for n3.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, Interface, Links};
use crate::placement::cluster_state::{Advertisement, ClaimInfo, ClusterState, NodeInfo};
use crate::placement::eligibility::Eligibility;
use crate::placement::interfaces;
use crate::placement::rank::Preference;
use crate::reason::Withheld;
use crate::util::small::SmallSet;

pub use crate::placement::eligibility::EXCLUDE_LABEL;

/// Evaluates the eligibility rules against one snapshot of cluster state.
#[derive(Clone, Copy, Debug)]
pub struct EligibilityRules<'a, L> {
    cluster: &'a ClusterState,
    /// Whether a node's speaker is a live member of the gossip group.
    is_live: L,
    /// See [`Self::with_substitutes`]. With `None`, every live speaker can stand in.
    substitutes: Option<&'a BTreeMap<NodeName, bool>>,
}

impl<'a, L: Fn(&NodeName) -> bool> EligibilityRules<'a, L> {
    /// Creates an evaluator. `is_live` reports whether a member is live.
    pub fn new(cluster: &'a ClusterState, is_live: L) -> Self {
        Self {
            cluster,
            is_live,
            substitutes: None,
        }
    }

    /// Sets the speakers that can stand in for an excluded or drained node. Such a node is eligible only if none of
    /// them could serve the VIP. Each value says whether that speaker's node is healthy.
    pub(crate) fn with_substitutes(self, speakers: &'a BTreeMap<NodeName, bool>) -> Self {
        Self {
            substitutes: Some(speakers),
            ..self
        }
    }

    /// The interfaces on which a node may announce a VIP; never empty.
    ///
    /// # Errors
    ///
    /// The reason why the node is ineligible.
    pub fn interfaces_of(
        &self,
        vip: IpAddr,
        node: &NodeName,
        links: Links<'_>,
    ) -> Result<SmallSet<IfIndex>, Withheld> {
        self.interfaces_given(self.cluster.node_with_address(vip), vip, node, links)
    }

    /// [`Self::interfaces_of`] for callers that ask about many nodes. `host` is the Node whose own address the VIP
    /// is, if any. [`ClusterState::node_with_address`] scans all Nodes for it, so the caller looks it up once.
    pub(crate) fn interfaces_given(
        &self,
        host: Option<&NodeName>,
        vip: IpAddr,
        node: &NodeName,
        links: Links<'_>,
    ) -> Result<SmallSet<IfIndex>, Withheld> {
        let claim = self.cluster.claims.get(&vip).ok_or(Withheld::NoHolder)?;
        match self.check(host, vip, claim, node) {
            Ok(()) => self.allowed_interfaces(vip, claim, node, links),
            // A missing interface is reported first, because a new endpoint would not help.
            Err(Withheld::NoLocalEndpoint) => {
                self.allowed_interfaces(vip, claim, node, links)?;
                Err(Withheld::NoLocalEndpoint)
            }
            Err(withheld) => Err(self.blame_pool(claim, withheld)),
        }
    }

    /// Like [`Self::interfaces_of`] for a node whose links are unknown: applies all rules but those about interfaces.
    ///
    /// # Errors
    ///
    /// The reason why the node is ineligible, whichever interfaces it has.
    pub fn check_without_links(&self, vip: IpAddr, node: &NodeName) -> Result<(), Withheld> {
        let claim = self.cluster.claims.get(&vip).ok_or(Withheld::NoHolder)?;
        let host = self.cluster.node_with_address(vip);
        self.check(host, vip, claim, node)
            .map_err(|withheld| self.blame_pool(claim, withheld))
    }

    /// Replaces `NodeNotSelected` with its cause, if that is a mistake in the pool.
    fn blame_pool(&self, claim: &ClaimInfo, withheld: Withheld) -> Withheld {
        match withheld {
            Withheld::NodeNotSelected if self.advertisements_of(claim).next().is_none() => {
                Withheld::NoAdvertisement
            }
            Withheld::NodeNotSelected if self.advertisements_of(claim).any(is_invalid) => {
                Withheld::InvalidSelector
            }
            other => other,
        }
    }

    /// Whether a node would be eligible with a suitable interface.
    pub(crate) fn is_allowed(&self, vip: IpAddr, node: &NodeName) -> bool {
        let Some(claim) = self.cluster.claims.get(&vip) else {
            return false;
        };
        let host = self.cluster.node_with_address(vip);
        self.check(host, vip, claim, node).is_ok()
    }

    /// Applies the eligibility rules that do not concern interfaces. `host` is the Node whose own address the VIP is,
    /// if any.
    fn check(
        &self,
        host: Option<&NodeName>,
        vip: IpAddr,
        claim: &ClaimInfo,
        node: &NodeName,
    ) -> Result<(), Withheld> {
        let eligibility = Eligibility {
            cluster: self.cluster,
            vip,
            claim,
            host,
            substitutes: self.substitutes,
        };
        let is_selected = |node: &NodeInfo| {
            self.advertisements_of(claim)
                .any(|advertisement| selects(advertisement, node))
        };
        eligibility.check(node, is_selected, &self.is_live)
    }

    /// Whether a node is on the VIP's subnet or has explicitly configured interfaces. Other nodes would
    /// announce on their default route, where there may be no clients.
    pub fn is_near(&self, vip: IpAddr, node: &NodeName, links: Links<'_>) -> bool {
        if links.usable.iter().any(|link| interfaces::contains(link, vip)) {
            return true;
        }
        let Some(claim) = self.cluster.claims.get(&vip) else {
            return false;
        };
        let Some(info) = self.cluster.nodes.get(node) else {
            return false;
        };
        self.advertisements_of(claim)
            .filter(|advertisement| selects(advertisement, info))
            // `chooses` means that the patterns select interfaces by name.
            .any(|advertisement| interfaces::chooses(&advertisement.interfaces))
    }

    /// The interfaces from which a node that is not a candidate can probe whether a VIP works: those on the VIP's
    /// subnet that its advertisements allow. Empty if the node is drained or its network is unavailable.
    pub fn observes_on(&self, vip: IpAddr, node: &NodeName, links: Links<'_>) -> SmallSet<IfIndex> {
        let Some(claim) = self.cluster.claims.get(&vip) else {
            return SmallSet::default();
        };
        let Some(info) = self.cluster.nodes.get(node) else {
            return SmallSet::default();
        };
        if info.network_unavailable || info.is_drained {
            return SmallSet::default();
        }
        let selecting = self
            .advertisements_of(claim)
            .filter(|advertisement| selects(advertisement, info));
        let selecting: Vec<_> = selecting.collect();
        let observing = links.usable.iter().filter(|link| {
            let mut selecting = selecting.iter();
            interfaces::contains(link, vip)
                && selecting.any(|advertisement| {
                    interfaces::admits_link(&advertisement.interfaces, link, info.internal_ip)
                })
        });
        observing.map(|link| link.index).collect()
    }

    /// How strongly a node is preferred as a VIP's owner, regardless of eligibility.
    pub fn preference(&self, vip: IpAddr, node: &NodeName) -> Preference {
        let Some(claim) = self.cluster.claims.get(&vip) else {
            return Preference::default();
        };
        let info = self.cluster.nodes.get(node);
        let weights = info.into_iter().flat_map(|info| {
            self.advertisements_of(claim)
                .filter(|advertisement| selects(advertisement, info))
                .flat_map(|advertisement| &advertisement.preferred_nodes)
                .filter(|preferred| preferred.selector.matches(&info.labels))
                .map(|preferred| preferred.weight)
        });
        Preference {
            is_requested: claim.move_to.as_ref() == Some(node),
            weight: weights.sum(),
        }
    }

    /// Whether any node is preferred as the owner of a VIP.
    pub fn has_preferences(&self, vip: IpAddr) -> bool {
        let claim = self.cluster.claims.get(&vip);
        claim.is_some_and(|claim| {
            claim.move_to.is_some()
                || self
                    .advertisements_of(claim)
                    .any(|advertisement| !advertisement.preferred_nodes.is_empty())
        })
    }

    /// The interfaces that the advertisements of a node allow.
    fn allowed_interfaces(
        &self,
        vip: IpAddr,
        claim: &ClaimInfo,
        node: &NodeName,
        links: Links<'_>,
    ) -> Result<SmallSet<IfIndex>, Withheld> {
        let info = self.cluster.nodes.get(node).ok_or(Withheld::NodeUnknown)?;
        // Speakers also elect owners for floating BGP next hops. A router resolves a next hop only on that address's
        // own subnet, so the interface must be there. Other addresses can use any interface.
        let is_usable = |index: &IfIndex| {
            let mut usable = links.usable.iter();
            !claim.needs_subnet()
                || usable.any(|link| link.index == *index && interfaces::contains(link, vip))
        };
        let allowed: SmallSet<_> = self
            .advertisements_of(claim)
            .filter(|advertisement| selects(advertisement, info))
            .flat_map(|advertisement| {
                interfaces::allowed_on_node(&advertisement.interfaces, vip, links, info.internal_ip)
            })
            .filter(is_usable)
            .collect();
        if allowed.is_empty() {
            return Err(Withheld::NoInterface);
        }
        Ok(allowed)
    }

    /// The `layer2` advertisements of a claim's pool that apply to the claim.
    fn advertisements_of<'b>(
        &self,
        claim: &'b ClaimInfo,
    ) -> impl Iterator<Item = &'a Advertisement> + use<'a, 'b, L> {
        let pool = self.cluster.pools.get(&claim.pool);
        pool.into_iter()
            .flatten()
            .filter(|advertisement| applies(advertisement, claim))
    }
}

/// A node's link to the network of a VIP: an allowed link on the VIP's subnet, or else the link that the pool's
/// interface patterns name. `None` if they name several.
pub fn network_link<'a>(cluster: &ClusterState, vip: IpAddr, links: Links<'a>) -> Option<&'a Interface> {
    let claim = cluster.claims.get(&vip)?;
    let advertisements = cluster.pools.get(&claim.pool)?;
    // `chooses` means that the patterns select interfaces by name, and `admits` that they allow this name.
    let leads_to_vip = |advertisement: &Advertisement, link: &Interface| {
        let patterns = &advertisement.interfaces;
        let is_on_subnet_or_named = interfaces::contains(link, vip) || interfaces::chooses(patterns);
        is_on_subnet_or_named && interfaces::admits(patterns, &link.name)
    };
    let mut allowed = links.usable.iter().filter(|link| {
        advertisements
            .iter()
            .any(|advertisement| applies(advertisement, claim) && leads_to_vip(advertisement, link))
    });
    if let Some(on_subnet) = allowed.clone().find(|link| interfaces::contains(link, vip)) {
        return Some(on_subnet);
    }
    let named = allowed.next()?;
    let is_only_one = allowed.next().is_none();
    is_only_one.then_some(named)
}

/// Whether an advertisement applies to any of the claim's holders (Services). A claim without holders records that
/// another host uses the address. Its owner only probes that host, and may do so under any advertisement.
fn applies(advertisement: &Advertisement, claim: &ClaimInfo) -> bool {
    let mut holders = claim.holders.iter();
    holders.any(|holder| holder.advertisements.contains(&advertisement.name)) || claim.holders.is_empty()
}

fn selects(advertisement: &Advertisement, node: &NodeInfo) -> bool {
    advertisement.node_selectors.is_empty()
        || advertisement
            .node_selectors
            .iter()
            .any(|selector| selector.matches(&node.labels))
}

fn is_invalid(advertisement: &Advertisement) -> bool {
    advertisement
        .node_selectors
        .iter()
        .any(|selector| !selector.is_valid())
}

#[cfg(test)]
mod tests;
