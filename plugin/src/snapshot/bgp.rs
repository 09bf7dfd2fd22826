//! The BGPPeers and BGPAdvertisements, and the addresses and sessions that they concern.
//!
//! An address passes three stages. It *uses* BGP if a BGPAdvertisement *covers* it, by selecting its pool and one of
//! its Services. It is *exported* to that advertisement's routers of its IP family. It counts as *advertised* once a
//! node has an established session for it.
//!
//! [Glossary](ferrolb_core::glossary): holder.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::bgp::config::{Advertisement, Peer};
use ferrolb_core::net::address::Family;
use ferrolb_core::net::subnet;
use ferrolb_core::reason::Unannounced;
use ferrolb_core::serving::{Address, Owner};
use ferrolb_crds::annotation::{ADVERTISED_EXTERNALLY, is_set};
use ferrolb_crds::bgp::advertising_nodes;
use ferrolb_crds::convert::bgp as convert;
use ferrolb_crds::convert::claim::ANNOUNCED;
use ferrolb_crds::node_state::BgpSession;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{AddressClaim, BGPAdvertisement, BGPPeer};
use futures::future::join;
use ipnet::IpNet;
use kube::ResourceExt;

use super::{Snapshot, claim_condition};
use crate::client::{Client, Parsed, Selector};

/// The cluster's BGP configuration. Empty if the BGP CRDs are not installed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bgp {
    pub(crate) peers: BTreeMap<String, Peer>,
    pub(crate) advertisements: BTreeMap<String, Advertisement>,
    /// The validation error of each invalid BGPPeer, by name.
    pub(crate) invalid_peers: BTreeMap<String, String>,
    /// The validation error of each invalid BGPAdvertisement, by name.
    pub(crate) invalid_advertisements: BTreeMap<String, String>,
    /// The routers' addresses and the next hops, which no pool allocates.
    pub(crate) reserved: BTreeSet<IpAddr>,
    /// Why the objects could not be listed.
    pub(crate) unread: Option<String>,
}

impl Bgp {
    pub(super) async fn read(client: &Client) -> Self {
        let listed = join(
            client.list::<BGPPeer>(Selector::ALL),
            client.list::<BGPAdvertisement>(Selector::ALL),
        );
        let mut bgp = Self::default();
        match listed.await {
            (Ok(peers), Ok(advertisements)) => {
                for peer in peers {
                    bgp.add_peer(peer);
                }
                for advertisement in advertisements {
                    bgp.add_advertisement(advertisement);
                }
            }
            (Err(error), _) | (_, Err(error)) => bgp.unread = Some(format!("{error:#}")),
        }
        bgp
    }

    pub(crate) fn add_peer(&mut self, object: Parsed<BGPPeer>) {
        self.reserved
            .extend(object.iter().flat_map(convert::peer_addresses));
        match validate(object, convert::peer) {
            (name, Ok(peer)) => _ = self.peers.insert(name, peer),
            (name, Err(error)) => _ = self.invalid_peers.insert(name, error),
        }
    }

    pub(crate) fn add_advertisement(&mut self, object: Parsed<BGPAdvertisement>) {
        match validate(object, convert::advertisement) {
            (name, Ok(advertisement)) => _ = self.advertisements.insert(name, advertisement),
            (name, Err(error)) => _ = self.invalid_advertisements.insert(name, error),
        }
    }

    /// The names of all BGPPeers, including the invalid ones.
    pub(crate) fn peer_names(&self) -> BTreeSet<&str> {
        let names = self.peers.keys().chain(self.invalid_peers.keys());
        names.map(String::as_str).collect()
    }

    /// The advertisements that select a pool.
    fn selecting(&self, pool: &AddressPool) -> impl Iterator<Item = &Advertisement> {
        let all = self.advertisements.values();
        all.filter(|advertisement| advertisement.pools.includes(&pool.name_any(), pool.labels()))
    }

    /// The peers that are meant to get an address of a pool, each with the advertisement that says so.
    pub(crate) fn exports(&self, pool: &AddressPool, address: IpAddr) -> Vec<(&Advertisement, &Peer)> {
        let mut exports = Vec::new();
        for advertisement in self.selecting(pool) {
            let peers = self.peers_of(advertisement).into_iter();
            let peers = peers.filter(|peer| peer.families.contains(&Family::of(address)));
            exports.extend(peers.map(|peer| (advertisement, peer)));
        }
        exports
    }

    pub(crate) fn peers_of(&self, advertisement: &Advertisement) -> Vec<&Peer> {
        let peers = self.peers.values();
        peers
            .filter(|peer| advertisement.peers.includes(&peer.name, &peer.labels))
            .collect()
    }
}

/// Returns an object's name, with either its converted contents or its validation error.
fn validate<K: ResourceExt, T>(
    object: Parsed<K>,
    check: impl Fn(&K) -> Result<T, convert::Invalid>,
) -> (String, Result<T, String>) {
    // The message starts with the object, which findings name separately.
    let mistake = |error: convert::Invalid| {
        let text = error.to_string();
        text.split_once(": ")
            .map_or(text.as_str(), |(_, rest)| rest)
            .to_owned()
    };
    match object {
        Ok(object) => (object.name_any(), check(&object).map_err(mistake)),
        Err(unreadable) => (
            unreadable.metadata.name.unwrap_or_default(),
            Err(unreadable.error),
        ),
    }
}

impl Snapshot {
    /// The BGPAdvertisements that select a pool.
    pub(crate) fn advertisements_of(&self, pool: &str) -> Vec<&Advertisement> {
        let pool = self.pools.get(pool).into_iter();
        pool.flat_map(|pool| self.bgp.selecting(pool)).collect()
    }

    /// The BGPAdvertisements that apply to an address that a Service holds.
    pub(crate) fn covering(&self, address: IpAddr) -> Vec<&Advertisement> {
        let pool = self
            .allocated_claim(address)
            .and_then(|claim| claim.spec.pool.as_ref());
        let mut covering = pool.map(|pool| self.advertisements_of(pool)).unwrap_or_default();
        covering.retain(|advertisement| self.applies(advertisement, address));
        covering
    }

    /// [`Bgp::exports`] for an address that a Service holds.
    pub(crate) fn bgp_exports(&self, address: IpAddr) -> Vec<(&Advertisement, &Peer)> {
        let pool = self
            .allocated_claim(address)
            .and_then(|claim| self.pool_of(claim));
        let mut exports = pool
            .map(|pool| self.bgp.exports(pool, address))
            .unwrap_or_default();
        exports.retain(|(advertisement, _)| self.applies(advertisement, address));
        exports
    }

    /// Whether an advertisement selects one of the address's Services, as the controller has recorded in the claim.
    fn applies(&self, advertisement: &Advertisement, address: IpAddr) -> bool {
        let holders = self
            .allocated_claim(address)
            .into_iter()
            .flat_map(|claim| &claim.spec.holders);
        advertisement.applies_to(holders.flat_map(|holder| &holder.advertisements))
    }

    /// Whether the speakers' BGP configuration may differ from the snapshot's. That happens if the objects could
    /// not be listed, or if a session still uses the last valid version of an object that is now invalid.
    pub(crate) fn is_bgp_unknown(&self) -> bool {
        let Bgp {
            invalid_peers,
            invalid_advertisements,
            unread,
            ..
        } = &self.bgp;
        let is_outdated = |session: &BgpSession| {
            invalid_peers.contains_key(&session.peer)
                || session
                    .advertisements
                    .iter()
                    .any(|name| invalid_advertisements.contains_key(name))
        };
        unread.is_some()
            || self
                .sessions()
                .any(|(_, session)| is_outdated(session) && session.is_established())
    }

    /// Whether BGP covers an address. If the configuration is unknown, this is a guess from the sessions and the
    /// claim.
    pub(crate) fn uses_bgp(&self, address: IpAddr) -> bool {
        if !self.covering(address).is_empty() {
            // During a migration, the previous load balancer advertises the pool until the first BGPPeer exists.
            let is_left_to_previous = self.is_external(address) && self.bgp.peer_names().is_empty();
            return !is_left_to_previous;
        }
        let Some(claim) = self.allocated_claim(address) else {
            return false;
        };
        self.is_bgp_unknown() && self.probably_uses_bgp(claim)
    }

    /// Guesses whether a claim's address uses BGP, while the BGP configuration is unknown.
    fn probably_uses_bgp(&self, claim: &AddressClaim) -> bool {
        if self.has_layer2(claim) {
            // Assume that the address uses BGP too if any speaker has a session.
            return self.sessions().next().is_some();
        }
        match claim_condition(claim, ANNOUNCED) {
            // The address is unannounced. Only the reason `NoBGPSession` shows that it is meant for BGP.
            Some(condition) if condition.status == "False" => {
                condition.reason == Unannounced::NoBGPSession.as_str()
            }
            // The address seems to work without layer 2, which leaves BGP.
            _ => true,
        }
    }

    /// Whether an address uses BGP and not layer 2. Such an address has no owner.
    pub(crate) fn is_bgp_only(&self, address: IpAddr) -> bool {
        self.uses_bgp(address)
            && self
                .allocated_claim(address)
                .is_some_and(|claim| !self.has_layer2(claim))
    }

    /// The nodes with an established session for an address, although some may withhold it. `None` if that is unknown.
    pub(crate) fn connected_nodes(&self, address: IpAddr) -> Option<Vec<&str>> {
        if self.health.is_stopped {
            // No speaker is running.
            return Some(Vec::new());
        }
        let reports = &self.node_states.current;
        if self.is_bgp_unknown() || reports.is_empty() {
            return None;
        }
        let covering: Vec<_> = self
            .covering(address)
            .into_iter()
            .map(|advertisement| advertisement.name.as_str())
            .collect();
        let sessions = reports
            .iter()
            .map(|(node, report)| (node.as_str(), report.bgp.as_slice()));
        Some(advertising_nodes(address, &covering, sessions))
    }

    /// How an address is configured to be announced, and why its claim says that it is not. This is the input of
    /// the rules in [`ferrolb_core::serving`], which the controller uses too.
    pub(crate) fn address(&self, ip: IpAddr) -> Address {
        let claim = self.claims.get(&ip);
        let condition = claim.and_then(|claim| claim_condition(claim, ANNOUNCED));
        let mut address = Address::default();
        address.has_layer2 = self
            .allocated_claim(ip)
            .is_none_or(|claim| self.has_layer2(claim));
        address.has_bgp = self.uses_bgp(ip);
        address.is_external = self.is_external(ip);
        address.reported = condition
            .filter(|condition| condition.status != "True")
            .map(|condition| Unannounced::from_code(&condition.reason));
        address
    }

    /// Whether BGP or another program serves an address, so that it needs no layer 2 owner.
    pub(crate) fn is_served_without_owner(&self, ip: IpAddr) -> bool {
        let has_session = self.connected_nodes(ip).map(|nodes| !nodes.is_empty());
        let verdict = self.address(ip).overall_verdict(Owner::Absent, has_session);
        // With unknown sessions, the verdict is open and only repeats the failure that the claim reports, if any.
        let claim_reports_no_failure = verdict.reason.is_none();
        verdict.is_served.unwrap_or(claim_reports_no_failure)
    }

    /// Whether the speakers advertise an address by BGP.
    pub(crate) fn is_advertised(&self, address: IpAddr) -> bool {
        self.uses_bgp(address) && self.is_served_without_owner(address)
    }

    /// Whether the address's pool is marked as advertised by another program.
    fn is_external(&self, address: IpAddr) -> bool {
        let pool = self
            .allocated_claim(address)
            .and_then(|claim| self.pool_of(claim));
        pool.is_some_and(|pool| is_set(&pool.metadata, ADVERTISED_EXTERNALLY))
    }

    /// The sessions of the running speakers, with their nodes.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = (&str, &BgpSession)> {
        let reports = self.node_states.current.iter();
        reports.flat_map(|(node, report)| report.bgp.iter().map(move |session| (node.as_str(), session)))
    }

    /// The nodes that a peer selects.
    pub(crate) fn nodes_of(&self, peer: &Peer) -> Vec<&str> {
        let selected = self
            .nodes
            .iter()
            .filter(|(_, node)| peer.selects_node(node.labels()));
        selected.map(|(name, _)| name.as_str()).collect()
    }

    /// The subnets that a node's speaker reports.
    pub(crate) fn lans(&self, node: &str) -> Vec<IpNet> {
        let links = self
            .node_states
            .current
            .get(node)
            .into_iter()
            .flat_map(|report| &report.network.interfaces);
        let subnets: Vec<IpNet> = links
            .flat_map(|link| &link.subnets)
            .filter_map(|subnet| subnet.parse().ok())
            .collect();
        subnet::of_lans(&subnets).collect()
    }

    /// The claim of an address, if it is allocated to at least one Service.
    fn allocated_claim(&self, address: IpAddr) -> Option<&AddressClaim> {
        self.claims
            .get(&address)
            .filter(|claim| !claim.spec.holders.is_empty())
    }

    /// Whether one of the pool's `layer2` entries applies to a holder. A claim whose pool is missing counts as
    /// layer 2, because BGP cannot apply to it either.
    fn has_layer2(&self, claim: &AddressClaim) -> bool {
        let pool = self.pool_of(claim);
        pool.is_none_or(|pool| {
            let entries = pool.spec.advertisements();
            let mut names = claim
                .spec
                .holders
                .iter()
                .flat_map(|holder| &holder.advertisements);
            names.any(|name| entries.iter().any(|entry| entry.name == *name))
        })
    }
}
