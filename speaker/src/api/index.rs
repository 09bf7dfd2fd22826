//! Caches claims, pools, Nodes and EndpointSlices, and builds `ClusterState` from them.
//!
//! Each `ClusterState` is a *snapshot*, and replaces the election's previous one. A *view* is the part of an object
//! that is cached.
//!
//! With policy Local, the owner must be a node with a pod, so the election needs the EndpointSlices. Snapshots do not
//! wait for that list, because that would delay all other VIPs too. Until it arrives:
//!
//! - A new claim with policy Local is left out.
//! - One that was in the last snapshot stays in, without endpoints. Its VIP does not move.
//!
//! [Glossary](ferrolb_core::glossary): holder.

mod check_targets;
mod pool_edits;
mod slices;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::address_check::coverage::MAX_REPORTED;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
use ferrolb_core::net::address::{Family, parse_claim_name};
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::net::range::AddressRange;
use ferrolb_core::ownership::NamedOwner;
use ferrolb_core::placement::address::Address;
use ferrolb_core::placement::cluster_state::{ClaimInfo, ClusterState, NodeInfo};
use ferrolb_core::placement::pods::Pods;
use ferrolb_core::speaker::Gateways;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::annotation::{REBALANCE, is_set};
use ferrolb_crds::convert::claim;
use ferrolb_crds::convert::endpoints::{pods_of, serving_nodes};
use ferrolb_crds::entry::AddressEntry;
use ferrolb_crds::pool::{AddressPool, AddressPoolSpec};
use ferrolb_runtime::index::{Change, Index, ObjectKey};

use self::check_targets::ClaimPorts;
use self::pool_edits::{Entries, PoolEdits};
pub(crate) use self::slices::{SliceView, UnreadyService, slice_view};
use super::status::Observed;

/// The IPv6 addresses that are routed on the Internet.
const GLOBAL_UNICAST: &str = "2000::/3";

/// A watch event.
#[derive(Clone, Debug)]
pub(crate) enum ApiEvent {
    Claims(Change<ClaimView>),
    Pools(Change<PoolView>),
    Nodes(Change<NodeInfo>),
    Slices(Change<SliceView>),
}

/// The cached fields of a claim.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClaimView {
    /// The address and its requirements; `None` if it must not be announced.
    info: Option<(IpAddr, Arc<ClaimInfo>)>,
    /// The claim's stored status, for the status writer.
    observed: Arc<Observed>,
    /// The TCP ports at which speakers test the VIP in the address check.
    ports: ClaimPorts,
}

/// The cached fields of a pool.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PoolView {
    /// The pool's `spec.layer2` entries, which select the announcing nodes and interfaces.
    layer2: Arc<Entries>,
    labels: Labels,
    /// The pool has the rebalance annotation.
    is_rebalanced: bool,
    addresses: AddressSet,
    /// The pool has global unicast IPv6 addresses.
    is_global: bool,
    /// `spec.followPrefix`: the pool's addresses follow the IPv6 prefix that the routers advertise.
    follows_prefix: bool,
    /// The prefix that such a pool currently uses.
    prefix: Option<Prefix>,
    gateways: Vec<IpAddr>,
    /// The addresses that are or were a Node's own.
    node_addresses: Vec<IpAddr>,
}

/// The sync state of the watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lists {
    /// Claims, pools and Nodes are listed.
    are_complete: bool,
    /// EndpointSlices are listed.
    have_endpoints: bool,
    /// A watch may have missed changes.
    are_outdated: bool,
}

/// The effect of a watch event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Absorbed {
    /// The snapshot may have changed.
    pub(crate) has_changed: bool,
    /// Added, changed and deleted claims, with their status.
    pub(crate) claims: Vec<(IpAddr, Option<Arc<Observed>>)>,
}

/// The cache of all watched objects.
#[derive(Debug, Default)]
pub(crate) struct ApiIndex {
    claims: Index<ClaimView>,
    pools: Index<PoolView>,
    nodes: Index<NodeInfo>,
    slices: Index<SliceView>,
    /// The claims in the last snapshot.
    published: BTreeSet<IpAddr>,
    pool_edits: PoolEdits,
}

/// Extracts the cached fields of a claim.
pub(crate) fn claim_view(object: &AddressClaim) -> ClaimView {
    ClaimView {
        info: claim::claim_info(object).map(|(vip, info)| (vip, info.into())),
        observed: Observed::of(object).into(),
        ports: ClaimPorts::of(object),
    }
}

/// Extracts the cached fields of a pool.
pub(crate) fn pool_view(object: &AddressPool) -> PoolView {
    let addresses = addresses(&object.spec);
    PoolView {
        is_global: GLOBAL_UNICAST
            .parse()
            .is_ok_and(|range| addresses.first_in(range).is_some()),
        follows_prefix: object.spec.follow_prefix,
        prefix: object.prefix(),
        gateways: object.spec.gateways.clone(),
        node_addresses: object.node_addresses().into_keys().collect(),
        layer2: Entries::of(&object.spec).into(),
        labels: object.metadata.labels.clone().unwrap_or_default(),
        is_rebalanced: is_set(&object.metadata, REBALANCE),
        addresses,
    }
}

impl ApiIndex {
    /// Applies a watch event.
    pub(crate) fn absorb(&mut self, event: ApiEvent) -> Absorbed {
        let lists = self.lists();
        let mut claims = Vec::new();
        let is_different = match event {
            ApiEvent::Claims(change) => {
                let different = self.claims.absorb(change);
                claims = different
                    .iter()
                    .filter_map(|difference| self.status(&difference.key))
                    .collect();
                !different.is_empty()
            }
            ApiEvent::Pools(change) => !self.pools.absorb(change).is_empty(),
            ApiEvent::Nodes(change) => !self.nodes.absorb(change).is_empty(),
            ApiEvent::Slices(change) => !self.slices.absorb(change).is_empty(),
        };
        Absorbed {
            has_changed: is_different || self.lists() != lists,
            claims,
        }
    }

    /// Whether EndpointSlices must be watched. They are not needed if all VIPs use only BGP and traffic policy
    /// Cluster.
    pub(crate) fn needs_slices(&self) -> bool {
        self.pools().any(|(.., has_layer2)| has_layer2) || self.has_local_claim()
    }

    /// The pods behind the VIPs of a snapshot. They are marked as outdated while a watch is incomplete or failing.
    pub(crate) fn pods(&self, cluster: &ClusterState) -> Pods {
        let lists = self.lists();
        let is_listed = lists.are_complete && (lists.have_endpoints || !self.needs_slices());
        pods_of(cluster, self.slices.iter().map(|(_, slice)| &slice.info))
            .outdated(!is_listed || lists.are_outdated)
    }

    /// Adds to `pods` the ports and pods that the address check, in which speakers probe each other's VIPs, needs
    /// for each VIP. Without `checks_ports`, the TCP ports are left out.
    pub(crate) fn add_check_targets(&self, pods: &mut Pods, checks_ports: bool) {
        let mut slices = Vec::from_iter(self.slices.iter().map(|(_, slice)| &slice.info));
        slices.sort_by_key(|slice| slice.service());
        for (_, view) in self.claims.iter() {
            if let Some((vip, claim)) = &view.info
                && let Some(mut target) = view.ports.target(*vip, claim, &slices)
            {
                if !checks_ports {
                    target.ports.clear();
                }
                pods.set_target(*vip, target);
            }
        }
    }

    /// The Services that hold a claim, and whose clients reach no ready pod: all pods are unready, or the `local` node
    /// announces the VIP under policy Local without one. Empty while the cache may be outdated.
    pub(crate) fn unready_services(
        &self,
        cluster: &ClusterState,
        local: &NodeName,
    ) -> BTreeSet<UnreadyService> {
        let mut unready = slices::unready_services(self.slices.iter().map(|(_, slice)| slice), |node| {
            self.nodes
                .get(&ObjectKey::cluster(node.as_str()))
                .is_some_and(|node| node.ready)
        });
        unready.extend(services_without_endpoint_on_owner(cluster, local));
        if unready.is_empty() || self.lists().are_outdated {
            return BTreeSet::new();
        }
        let holders = self.holders();
        unready.retain(|entry| holders.contains(&entry.service));
        unready
    }

    /// The Services that hold a claim, and whose ready pods have none of the ports that the Service names.
    pub(crate) fn services_without_ports(&self) -> Vec<String> {
        let found = slices::services_without_ports(self.slices.iter().map(|(_, slice)| slice));
        if found.is_empty() {
            return Vec::new();
        }
        found
            .intersection(&self.holders())
            .take(MAX_REPORTED)
            .map(ToString::to_string)
            .collect()
    }

    /// Whether the EndpointSlices cannot be read although the claims can, as with a missing permission.
    pub(crate) fn lacks_endpoints(&self) -> bool {
        let are_current = self.slices.is_listed() && !self.slices.is_outdated();
        !are_current && !self.claims.is_outdated() && self.needs_slices()
    }

    fn holders(&self) -> BTreeSet<&ServiceKey> {
        let claims = self.claims.iter().filter_map(|(_, view)| view.info.as_ref());
        claims
            .flat_map(|(_, claim)| claim.holders.iter())
            .map(|holder| &holder.service)
            .collect()
    }

    fn has_local_claim(&self) -> bool {
        self.claims
            .iter()
            .any(|(_, view)| view.info.as_ref().is_some_and(|(_, info)| is_local(info)))
    }

    /// Drops the cached EndpointSlices after their watch stopped.
    pub(crate) fn forget_slices(&mut self) {
        self.slices = Index::new();
    }

    /// The claims for the next snapshot.
    fn claims_to_publish(&self, lists: Lists) -> BTreeMap<IpAddr, Arc<ClaimInfo>> {
        let mut claims: BTreeMap<IpAddr, Arc<ClaimInfo>> = self
            .claims
            .iter()
            .filter_map(|(_, view)| view.info.as_ref())
            .filter(|(vip, info)| {
                let awaits_endpoints = !lists.have_endpoints && is_local(info);
                !awaits_endpoints || self.published.contains(vip)
            })
            .cloned()
            .collect();
        // A pool may consist of the Nodes' own addresses. The Node's kernel answers ARP and NDP for such a VIP, which
        // must not count as a conflict.
        for address in self.current_node_addresses() {
            if let Some(claim) = claims.get_mut(&address)
                && self.is_node_pool(&claim.pool, Family::of(address))
            {
                Arc::make_mut(claim).detects_conflicts = false;
            }
        }
        // If a Node loses its address, DHCP may give it to another host, so no other node may take it over. The
        // pool's status lists all current and former Node addresses. Restrict each to a Node that has it now.
        for address in self.pools.iter().flat_map(|(_, pool)| &pool.node_addresses) {
            claims
                .entry(*address)
                .and_modify(|claim| Arc::make_mut(claim).set_node_address());
        }
        claims
    }

    /// Builds a snapshot, without the node-local fields.
    pub(crate) fn cluster_state(&mut self) -> ClusterState {
        let lists = self.lists();
        let claims = self.claims_to_publish(lists);
        self.published = claims.keys().copied().collect();
        let services: BTreeSet<&ServiceKey> = claims.values().flat_map(|info| local_services(info)).collect();
        let mut state = ClusterState {
            complete: lists.are_complete,
            is_outdated: lists.are_outdated,
            pools: self
                .pools
                .iter()
                .map(|(key, pool)| (key.name.clone(), pool.layer2.advertisements.clone()))
                .collect(),
            rebalanced: self
                .pools
                .iter()
                .filter(|(_, pool)| pool.is_rebalanced)
                .map(|(key, _)| key.name.clone())
                .collect(),
            nodes: self
                .nodes
                .iter()
                .map(|(key, node)| (key.name.as_str().into(), node.clone()))
                .collect(),
            are_endpoints_listed: lists.have_endpoints || !self.has_local_claim(),
            ..ClusterState::default()
        };
        let slices = Vec::from_iter(self.slices.iter().map(|(_, slice)| &slice.info));
        state.local_endpoints = serving_nodes(&services, &slices, &state.nodes.keys());
        for (vip, claim) in claims {
            state.insert(vip, Address::Service(claim));
        }
        let pools = self
            .pools
            .iter()
            .map(|(key, pool)| (key.name.as_str(), &pool.layer2));
        // A claim refers to its pool's `layer2` entries by name, so renaming an entry would withdraw the VIP. Keep
        // using the old entries until the controller has updated the claim.
        self.pool_edits.bridge(&mut state, &pools.collect());
        state
    }

    /// The owner in each claim's status, including claims without holders.
    pub(crate) fn named_owners(&self) -> BTreeMap<IpAddr, NamedOwner> {
        let named = |(key, view): (&ObjectKey, &ClaimView)| {
            let vip = parse_claim_name(&key.name)?;
            let owner = view.observed.named_owner()?;
            Some((vip, owner))
        };
        self.claims.iter().filter_map(named).collect()
    }

    /// The addresses of all pools, except the Nodes' own, which a DHCP server may lease.
    pub(crate) fn pool_addresses(&self) -> AddressSet {
        let mut all = AddressSet::default();
        for (_, pool) in self.pools.iter() {
            all.extend(&pool.addresses);
        }
        for address in self.pools.iter().flat_map(|(_, pool)| &pool.node_addresses) {
            all.remove(AddressRange::single(*address));
        }
        all
    }

    /// Whether a layer 2 pool has global IPv6 addresses.
    pub(crate) fn has_global_pool(&self) -> bool {
        self.pools
            .iter()
            .any(|(_, pool)| pool.is_global && !pool.layer2.advertisements.is_empty())
    }

    /// The prefix of each pool with `followPrefix`, if it has chosen one.
    pub(crate) fn followed_prefixes(&self) -> Vec<Option<Prefix>> {
        let following = self.pools.iter().filter(|(_, pool)| pool.follows_prefix);
        following.map(|(_, pool)| pool.prefix).collect()
    }

    pub(crate) fn gateways(&self) -> Gateways {
        let pools = self.pools.iter().filter(|(_, pool)| !pool.gateways.is_empty());
        pools
            .map(|(key, pool)| (key.name.clone(), pool.gateways.clone()))
            .collect()
    }

    /// The name and the labels of each pool, and whether it has `layer2` entries.
    pub(crate) fn pools(&self) -> impl Iterator<Item = (&str, &Labels, bool)> {
        let pools = self.pools.iter();
        pools.map(|(key, pool)| {
            (
                key.name.as_str(),
                &pool.labels,
                !pool.layer2.advertisements.is_empty(),
            )
        })
    }

    /// The claims that match `is_wanted`, have no owner, and have a condition that a speaker wrote.
    pub(crate) fn with_speaker_conditions(&self, is_wanted: impl Fn(&ClaimInfo) -> bool) -> BTreeSet<IpAddr> {
        let views = self.claims.iter().map(|(_, view)| view);
        let found = views.filter(|view| view.observed.has_speaker_conditions());
        let claims = found.filter_map(|view| view.info.as_ref());
        claims
            .filter(|(_, claim)| is_wanted(claim))
            .map(|(vip, _)| *vip)
            .collect()
    }

    /// The VIPs whose claims match `is_wanted`, and have a holder or a conflict. Node addresses are omitted, because
    /// the kernel is expected to answer for those.
    pub(crate) fn vips(&self, is_wanted: impl Fn(&ClaimInfo) -> bool) -> BTreeSet<IpAddr> {
        let vips = self.claims.iter().filter_map(|(_, view)| view.info.as_ref());
        let of_nodes: BTreeSet<_> = self.current_node_addresses().collect();
        vips.filter(|(_, claim)| is_wanted(claim))
            .map(|(vip, _)| *vip)
            .filter(|vip| !of_nodes.contains(vip))
            .collect()
    }

    pub(crate) fn has_vip(&self, family: Family) -> bool {
        self.published.iter().any(|vip| Family::of(*vip) == family)
    }

    /// Whether claims, pools and Nodes are listed.
    pub(crate) fn is_complete(&self) -> bool {
        self.lists().are_complete
    }

    /// The Nodes by name.
    pub(crate) fn nodes(&self) -> BTreeMap<&str, &NodeInfo> {
        self.nodes
            .iter()
            .map(|(key, node)| (key.name.as_str(), node))
            .collect()
    }

    /// The distinct `interfaces` of all advertisements.
    pub(crate) fn interface_patterns(&self) -> BTreeSet<&[String]> {
        let advertisements = self
            .pools
            .iter()
            .flat_map(|(_, pool)| &pool.layer2.advertisements);
        advertisements
            .map(|advertisement| advertisement.interfaces.as_slice())
            .collect()
    }

    fn current_node_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.nodes.iter().flat_map(|(_, node)| &node.addresses).copied()
    }

    /// Whether a pool lists only Node addresses. In a wider pool, a Node's address is a conflict.
    fn is_node_pool(&self, name: &str, family: Family) -> bool {
        let pool = self.pools.get(&ObjectKey::cluster(name));
        pool.is_some_and(|pool| {
            pool.addresses.consists_of(
                family,
                self.current_node_addresses()
                    .chain(pool.node_addresses.iter().copied()),
            )
        })
    }

    /// How many objects of each kind are known, for the debug page.
    pub(crate) fn counts(&self) -> [(&'static str, usize); 4] {
        [
            ("addressclaims", self.claims.len()),
            ("addresspools", self.pools.len()),
            ("nodes", self.nodes.len()),
            ("endpointslices", self.slices.len()),
        ]
    }

    fn lists(&self) -> Lists {
        let Self {
            claims,
            pools,
            nodes,
            slices,
            published: _,
            pool_edits: _,
        } = self;
        Lists {
            are_complete: claims.is_listed() && pools.is_listed() && nodes.is_listed(),
            have_endpoints: slices.is_listed(),
            are_outdated: claims.is_outdated()
                || pools.is_outdated()
                || nodes.is_outdated()
                || slices.is_outdated(),
        }
    }

    /// A claim's address and stored status. The status is `None` if the claim was deleted.
    fn status(&self, key: &ObjectKey) -> Option<(IpAddr, Option<Arc<Observed>>)> {
        let vip = parse_claim_name(&key.name)?;
        Some((vip, self.claims.get(key).map(|view| Arc::clone(&view.observed))))
    }
}

/// A pool's addresses minus its exclusions. Skips invalid entries, which the controller reports.
fn addresses(spec: &AddressPoolSpec) -> AddressSet {
    let ranges = |entries: &[AddressEntry]| -> Vec<AddressRange> {
        entries.iter().filter_map(|entry| entry.0.parse().ok()).collect()
    };
    let mut listed = AddressSet::default();
    for range in ranges(&spec.addresses) {
        listed.insert(range);
    }
    for range in ranges(&spec.exclude) {
        listed.remove(range);
    }
    listed
}

fn is_local(info: &ClaimInfo) -> bool {
    local_services(info).next().is_some()
}

fn local_services(info: &ClaimInfo) -> impl Iterator<Item = &ServiceKey> {
    info.holders
        .iter()
        .filter(|holder| holder.traffic_policy == TrafficPolicy::Local)
        .map(|holder| &holder.service)
}

/// The Services with policy Local whose VIP `owner` announces, although only other nodes have a serving endpoint. If
/// none of those nodes can take over, the owner keeps the VIP for its open connections, and new clients fail.
fn services_without_endpoint_on_owner(cluster: &ClusterState, owner: &NodeName) -> Vec<UnreadyService> {
    let mut found = Vec::new();
    for (vip, claim) in &cluster.claims {
        if claim.status_owner.as_ref() != Some(owner) {
            continue;
        }
        for service in local_services(claim) {
            let hosts = cluster.hosts_of(service, *vip);
            if hosts.is_some_and(|hosts| !hosts.is_empty() && !hosts.contains_key(owner)) {
                found.push(UnreadyService {
                    service: service.clone(),
                    down_node: None,
                });
            }
        }
    }
    found
}

#[cfg(test)]
mod tests;
