//! Decides which routes a node advertises to a router, and why it withholds the others. The speaker acts on this, and
//! its conditions and the plugin report it.
//!
//! There is no election: every node that may serve a VIP advertises it. Eligibility is the same as for layer 2, and
//! considers the nodes of all routers, so that a drain also works where each node has a router of its own.
//!
//! For example, a Service with policy Local has pods on n1 and n2, and n2 is drained. n1 advertises the VIP. n2
//! withholds it with the reason `NodeDrained`, and n3 with `NoLocalEndpoint`. If n1's pod goes away, no node can
//! stand in for n2, so n2 advertises the VIP despite the drain.
//!
//! A `Peer` is a router. [`Withheld`] is the reason of one node, and [`Unannounced`] is the reason of the whole
//! cluster, which the claim's `Announced` condition shows.
//!
//! [Glossary](crate::glossary): holder.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use crate::bgp::config::{Advertisement, Peer};
use crate::bgp::failure::Failure;
use crate::bgp::routes::{Attributes, MAX_COMMUNITIES, Routes};
use crate::k8s::node::NodeName;
use crate::k8s::selector::Labels;
use crate::k8s::service::TrafficPolicy;
use crate::net::address::Family;
use crate::net::interface::Links;
use crate::placement::candidate::EligibilityRules;
use crate::placement::cluster_state::{ClaimInfo, ClusterState, NodeInfo};
use crate::placement::eligibility::Eligibility;
use crate::reason::{Unannounced, Withheld};

/// The local preference of an advertisement that sets none.
const DEFAULT_LOCAL_PREFERENCE: u32 = 100;

/// The running speakers, including the local one. The value tells whether the node's *service proxy* is healthy:
/// kube-proxy, or whatever else forwards a VIP's traffic to pods.
pub type Speakers = BTreeMap<NodeName, bool>;

/// The next hop and metric for each IP family that has a next hop.
pub type NextHops = BTreeMap<Family, Attributes>;

/// The BGP configuration of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// The routers, ordered by name.
    pub peers: Vec<Peer>,
    /// The advertisements.
    pub advertisements: Vec<Advertisement>,
    /// The labels of each pool. A pool that is not here is not advertised.
    pub pools: BTreeMap<String, Labels>,
}

/// What one node advertises to one router.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The routes.
    pub routes: Routes,
    /// The families whose VIPs are left out for lack of a next hop.
    pub without_next_hop: BTreeSet<Family>,
    /// The failure for the first route with more communities than fit in an UPDATE. The session omits the whole
    /// route, because without a community such as `no-export`, it could spread further than intended.
    pub oversized: Option<Failure>,
}

/// Plans routes from one snapshot.
#[derive(Debug)]
pub struct Planner<'a> {
    cluster: &'a ClusterState,
    speakers: &'a Speakers,
    /// See [`Self::with_substitutes`].
    substitutes: &'a Speakers,
    /// The exports that select each pool, by pool name and IP family.
    exports: BTreeMap<(&'a str, Family), Vec<Export<'a>>>,
    /// The addresses of all Nodes, to tell quickly whether a VIP is one of them.
    node_addresses: BTreeSet<IpAddr>,
}

/// An advertisement, and one of the routers that it selects.
#[derive(Clone, Copy, Debug)]
struct Export<'a> {
    advertisement: &'a Advertisement,
    peer: &'a Peer,
}

/// A VIP that an advertisement covers.
#[derive(Clone, Copy)]
struct Vip<'a> {
    eligibility: Eligibility<'a>,
    /// The exports of the VIP's pool and family, including those that select none of its Services.
    pool_exports: &'a [Export<'a>],
}

/// How ready a node's service proxy is to forward a VIP's traffic. Greater is better, and health counts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ProxyReadiness {
    is_healthy: bool,
    /// The proxy has had time to program the node's local endpoints.
    knows_endpoints: bool,
}

impl Config {
    /// Whether an advertisement selects a pool.
    pub fn advertises(&self, pool: &str) -> bool {
        self.pools.get(pool).is_some_and(|labels| {
            let mut advertisements = self.advertisements.iter();
            advertisements.any(|advertisement| advertisement.pools.includes(pool, labels))
        })
    }

    /// Whether an advertisement selects a claim's pool and one of its Services.
    pub fn covers(&self, claim: &ClaimInfo) -> bool {
        self.pools.get(&claim.pool).is_some_and(|labels| {
            let mut advertisements = self.advertisements.iter();
            advertisements.any(|advertisement| {
                advertisement.pools.includes(&claim.pool, labels) && applies(advertisement, claim)
            })
        })
    }

    /// The advertisements that a node sends to a router.
    pub fn advertisements_of<'a>(
        &'a self,
        node: &'a NodeInfo,
        peer: &'a Peer,
    ) -> impl Iterator<Item = &'a Advertisement> {
        self.exports_to(peer)
            .filter(move |export| export.selects(node))
            .map(|export| export.advertisement)
    }

    fn exports_to<'a>(&'a self, peer: &'a Peer) -> impl Iterator<Item = Export<'a>> {
        let advertisements = self.advertisements.iter();
        advertisements
            .filter(move |advertisement| advertisement.peers.includes(&peer.name, &peer.labels))
            .map(move |advertisement| Export { advertisement, peer })
    }
}

impl<'a> Planner<'a> {
    /// Creates a planner. It uses the claims, Nodes and endpoints of `cluster`.
    pub fn new(config: &'a Config, cluster: &'a ClusterState, speakers: &'a Speakers) -> Self {
        let mut exports = BTreeMap::<_, Vec<_>>::new();
        for export in config.peers.iter().flat_map(|peer| config.exports_to(peer)) {
            for (pool, labels) in &config.pools {
                if export.advertisement.pools.includes(pool, labels) {
                    for family in &export.peer.families {
                        exports.entry((pool.as_str(), *family)).or_default().push(export);
                    }
                }
            }
        }
        let addresses = cluster.nodes.values().flat_map(|node| &node.addresses);
        Self {
            cluster,
            speakers,
            substitutes: speakers,
            exports,
            node_addresses: addresses.copied().collect(),
        }
    }

    /// Sets the speakers that count as available to replace an excluded or drained node. Such a node advertises a VIP
    /// only if no substitute can. The default is the running speakers.
    #[must_use]
    pub fn with_substitutes(self, substitutes: &'a Speakers) -> Self {
        Self { substitutes, ..self }
    }

    /// The routes of a node for a router.
    pub fn plan(&self, node: &NodeName, peer: &Peer, next_hops: &NextHops) -> Plan {
        let mut plan = Plan::default();
        let mut interned = BTreeSet::new();
        for vip in self.vips() {
            let family = Family::of(vip.eligibility.vip);
            for advertisement in self.advertised(vip, node, |to| to.name == peer.name) {
                let Some(next_hop) = next_hops.get(&family) else {
                    plan.without_next_hop.insert(family);
                    continue;
                };
                for prefix in vip.prefixes(advertisement) {
                    let merged = merge(next_hop, advertisement, plan.routes.get(&prefix));
                    if merged.communities.len() > MAX_COMMUNITIES && plan.oversized.is_none() {
                        plan.oversized =
                            Some(Failure::TooManyCommunities(prefix, advertisement.name.clone()));
                    }
                    plan.routes.insert(prefix, intern(&mut interned, merged));
                }
            }
        }
        plan
    }

    /// Removes the routes that the router also gets from another running speaker. Peers with the same address are one
    /// router.
    #[deprecated(note = "set `Attributes::is_last_resort`; the other speaker may have no session")]
    pub fn remove_redundant(&self, node: &NodeName, peer: &Peer, routes: &mut Routes) {
        let is_same_router = |to: &Peer| to.address.ip() == peer.address.ip();
        for vip in self.vips() {
            for other in self.speakers.keys().filter(|other| *other != node) {
                let mut prefixes = vip
                    .exports()
                    .flat_map(|export| vip.prefixes(export.advertisement));
                // Stop once all of this VIP's routes are removed.
                if !prefixes.any(|prefix| routes.contains_key(&prefix)) {
                    break;
                }
                let advertised = self.advertised(vip, other, is_same_router);
                for prefix in advertised
                    .into_iter()
                    .flat_map(|advertisement| vip.prefixes(advertisement))
                {
                    routes.remove(&prefix);
                }
            }
        }
    }

    /// Why a node advertises an address to no router, even with all its sessions up.
    pub fn withheld(&self, address: IpAddr, node: &NodeName) -> Option<Withheld> {
        self.vip(address).and_then(|vip| self.check(vip, node)).err()
    }

    /// Why no running speaker advertises an address.
    ///
    /// Returns `None` if a speaker advertises it, and also in these cases:
    ///
    /// - Its Services have no endpoints.
    /// - The node selectors match no running speaker. There is no session then, which the controller reports itself.
    pub fn unannounced(&self, address: IpAddr) -> Option<Unannounced> {
        let vip = self.vip(address).ok()?;
        let reason = self.why_all_withhold(vip)?;
        // All running speakers withhold the VIP, so a Node that is eligible must lack a speaker.
        let is_eligible = |node| self.check_eligible(vip, node).is_ok();
        if self.cluster.nodes.keys().any(is_eligible) {
            return Some(Unannounced::SpeakerDown);
        }
        Some(reason)
    }

    /// The reason to report for an address that has no owner on layer 2, given the election's reason `layer2`.
    ///
    /// A claim has one reason for both layer 2 and BGP. The controller sees BGP sessions but not their routes, so it
    /// infers the routes from this reason:
    /// - `NoLocalEndpoint` and `NoEligibleNode` mean that no speaker advertises the address.
    /// - Any other reason means that a speaker with a session advertises it.
    ///
    /// This method replaces `layer2` where the controller would draw the wrong conclusion from it.
    pub fn combined_reason(&self, address: IpAddr, layer2: Unannounced) -> Unannounced {
        let Ok(vip) = self.vip(address) else {
            return layer2;
        };
        let implies_advertised = !layer2.covers_bgp();
        if implies_advertised {
            // If all speakers in fact withhold the VIP, report their reason instead.
            return self.why_all_withhold(vip).unwrap_or(layer2);
        }
        // From `layer2`, the controller would conclude that there are no routes. If a node does advertise the VIP,
        // report instead why that node cannot own it on layer 2. It is eligible and has a speaker, so only the pool's
        // node selectors or a missing interface can be the cause.
        let rules = EligibilityRules::new(self.cluster, |node| self.speakers.contains_key(node));
        // The nodes' links are unknown here. They are not needed, because the selectors are checked first.
        let no_links = Links {
            usable: &[],
            away: &[],
        };
        let advertisers = self.speakers.keys().filter(|node| self.check(vip, node).is_ok());
        let reasons = advertisers.map(|node| match rules.interfaces_of(address, node, no_links) {
            Err(Withheld::NodeNotSelected) => Unannounced::NodeNotSelected,
            Err(Withheld::InvalidSelector) => Unannounced::InvalidSelector,
            _ => Unannounced::NoInterface,
        });
        // `Unannounced` is ordered by precedence, so the minimum is the reason to report.
        reasons.min().unwrap_or(layer2)
    }

    /// Why the selected speakers withhold a VIP. `None` if one advertises it, or none is selected.
    fn why_all_withhold(&self, vip: Vip<'_>) -> Option<Unannounced> {
        let mut reasons = BTreeSet::new();
        for node in self.speakers.keys() {
            let reason = match self.check(vip, node) {
                Ok(()) => return None,
                Err(Withheld::NodeUnknown | Withheld::NodeNotSelected) => continue,
                Err(Withheld::NoLocalEndpoint) => Unannounced::NoLocalEndpoint,
                Err(_) => Unannounced::NoEligibleNode,
            };
            reasons.insert(reason);
        }
        reasons.pop_first()
    }

    /// The VIPs that some node may advertise.
    fn vips(&self) -> impl Iterator<Item = Vip<'_>> {
        let claims = self.cluster.claims.iter();
        claims.filter_map(|(vip, claim)| self.vip_of_claim(*vip, claim).ok())
    }

    fn vip(&self, vip: IpAddr) -> Result<Vip<'_>, Withheld> {
        let claim = self.cluster.claims.get(&vip).ok_or(Withheld::NoHolder)?;
        self.vip_of_claim(vip, claim)
    }

    /// Looks up a VIP's exports, or returns the reason why all nodes withhold it.
    fn vip_of_claim<'v>(&'v self, vip: IpAddr, claim: &'v ClaimInfo) -> Result<Vip<'v>, Withheld> {
        let exports = self.exports.get(&(claim.pool.as_str(), Family::of(vip)));
        let exports = exports.ok_or(Withheld::NoAdvertisement)?;
        if claim.holders.is_empty() {
            return Err(Withheld::NoHolder);
        }
        if !exports.iter().any(|export| applies(export.advertisement, claim)) {
            return Err(Withheld::NoAdvertisement);
        }
        // A VIP without endpoints stays announced on layer 2. BGP withdraws it, because the router may have another
        // route to the address, as with anycast.
        if self.cluster.lacks_endpoints(vip) {
            return Err(Withheld::NoLocalEndpoint);
        }
        // The VIP may be a Node's own address. That Node is then its `host`.
        let node_address = self.node_addresses.get(&vip);
        let eligibility = Eligibility {
            cluster: self.cluster,
            vip,
            claim,
            host: node_address.and_then(|address| self.cluster.node_with_address(*address)),
            substitutes: Some(self.substitutes),
        };
        Ok(Vip {
            eligibility,
            pool_exports: exports,
        })
    }

    /// The advertisements under which a node sends a VIP to some of the routers.
    fn advertised<'v>(
        &self,
        vip: Vip<'v>,
        node: &NodeName,
        is_receiver: impl Fn(&Peer) -> bool,
    ) -> Vec<&'v Advertisement> {
        let Some(info) = self.cluster.nodes.get(node) else {
            return Vec::new();
        };
        if self.check(vip, node).is_err() {
            return Vec::new();
        }
        vip.exports()
            .filter(|export| is_receiver(export.peer) && export.selects(info))
            .map(|export| export.advertisement)
            .collect()
    }

    /// Checks that a node should advertise a VIP. An eligible node still leaves the VIP to a better one, if any,
    /// while its service proxy is unhealthy or may not have programmed a new local endpoint yet.
    fn check(&self, vip: Vip<'_>, node: &NodeName) -> Result<(), Withheld> {
        self.check_eligible(vip, node)?;
        let rank = |node: &NodeName| ProxyReadiness {
            is_healthy: self.speakers.get(node) == Some(&true),
            knows_endpoints: !vip.eligibility.is_fresh(node),
        };
        let own = rank(node);
        if own.is_healthy && own.knows_endpoints {
            return Ok(());
        }
        let is_better = |other: &NodeName| rank(other) > own && self.check_eligible(vip, other).is_ok();
        if !self.speakers.keys().any(is_better) {
            return Ok(());
        }
        // A better node exists. If this node is healthy, it lost because its endpoint is too new to count.
        if own.is_healthy {
            Err(Withheld::NoLocalEndpoint)
        } else {
            Err(Withheld::ProxyUnhealthy)
        }
    }

    /// Checks the node selectors, and the eligibility rules that BGP shares with layer 2.
    fn check_eligible(&self, vip: Vip<'_>, node: &NodeName) -> Result<(), Withheld> {
        let is_selected = |node: &NodeInfo| vip.exports().any(|export| export.selects(node));
        // With policy Local, a node whose pod is terminating keeps its route until a *live* node has a ready pod.
        // That node must be able to replace the route, so it needs a speaker and must match the selectors.
        let is_live = |node: &NodeName| {
            self.speakers.contains_key(node) && self.cluster.nodes.get(node).is_some_and(is_selected)
        };
        match self.cluster.nodes.get(node) {
            Some(info) if !is_selected(info) => Err(Withheld::NodeNotSelected),
            _ => vip.eligibility.check(node, is_selected, is_live),
        }
    }
}

impl Export<'_> {
    fn selects(self, node: &NodeInfo) -> bool {
        self.peer.selects_node(&node.labels) && self.advertisement.selects_node(&node.labels)
    }
}

impl<'a> Vip<'a> {
    fn exports(self) -> impl Iterator<Item = &'a Export<'a>> {
        self.pool_exports
            .iter()
            .filter(move |export| applies(export.advertisement, self.eligibility.claim))
    }

    /// The prefixes to advertise for this VIP: the aggregate and, with policy Local, also the host route. The host
    /// route keeps the traffic away from nodes that advertise the aggregate but have no endpoint.
    fn prefixes(self, advertisement: &Advertisement) -> impl Iterator<Item = IpNet> + use<> {
        let Eligibility { vip, claim, .. } = self.eligibility;
        let length = match Family::of(vip) {
            Family::V4 => advertisement.aggregation_length_v4,
            Family::V6 => advertisement.aggregation_length_v6,
        };
        let host = IpNet::from(vip);
        let aggregate = IpNet::new(vip, length).map_or(host, |prefix| prefix.trunc());
        let needs_host_route = aggregate != host && is_local(claim);
        std::iter::once(aggregate).chain(needs_host_route.then_some(host))
    }
}

/// Whether an advertisement selects one of a claim's Services. The controller evaluates the Service selectors, and
/// lists the matching advertisements in the claim.
fn applies(advertisement: &Advertisement, claim: &ClaimInfo) -> bool {
    advertisement.applies_to(claim.holders.iter().flat_map(|holder| &holder.advertisements))
}

fn is_local(claim: &ClaimInfo) -> bool {
    let mut holders = claim.holders.iter();
    holders.any(|holder| holder.traffic_policy == TrafficPolicy::Local)
}

/// The attributes of an advertisement's route, combined with those that the prefix already has: the highest local
/// preference, and all communities.
fn merge(
    next_hop: &Attributes,
    advertisement: &Advertisement,
    known: Option<&Arc<Attributes>>,
) -> Attributes {
    // An unset preference is compared as the default value, and stays unset if it wins.
    let preferences = known.map(|known| known.local_preference).into_iter();
    let communities = known.into_iter().flat_map(|known| &known.communities);
    Attributes {
        local_preference: preferences
            .chain([advertisement.local_preference])
            .max_by_key(|preference| preference.unwrap_or(DEFAULT_LOCAL_PREFERENCE))
            .flatten(),
        communities: communities.chain(&advertisement.communities).copied().collect(),
        ..*next_hop
    }
}

/// Returns a shared copy of the attributes, so that routes with equal ones need one allocation.
fn intern(interned: &mut BTreeSet<Arc<Attributes>>, attributes: Attributes) -> Arc<Attributes> {
    if let Some(known) = interned.get(&attributes) {
        return Arc::clone(known);
    }
    let attributes = Arc::new(attributes);
    interned.insert(Arc::clone(&attributes));
    attributes
}

#[cfg(test)]
mod tests;
