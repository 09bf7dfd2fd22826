//! The validated contents of `BGPPeer` and `BGPAdvertisement` objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::bgp::routes::Community;
use crate::k8s::selector::Selector;
use crate::net::address::Family;
use crate::resources::selection::bgp_name;

/// The TCP port of BGP.
pub const PORT: u16 = 179;

/// The hold time of a peer that sets none.
pub const DEFAULT_HOLD_TIME: Duration = Duration::from_secs(9);

/// A router.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peer {
    /// The object's name.
    pub name: String,
    /// The object's labels.
    pub labels: BTreeMap<String, String>,
    /// The router's address and port.
    pub address: SocketAddr,
    /// The router's AS number.
    pub asn: u32,
    /// The nodes' AS number. The session is iBGP if both are equal.
    pub local_asn: u32,
    /// The address to connect from. By default, the kernel chooses.
    pub source_address: Option<IpAddr>,
    /// The BGP identifier. By default, it is derived from the node.
    pub router_id: Option<Ipv4Addr>,
    /// The hold time to propose.
    pub hold_time: Duration,
    /// The time between keepalives, if shorter than a third of the negotiated hold time.
    pub keepalive: Option<Duration>,
    /// Nodes that connect: any of these; empty = every node.
    pub node_selectors: Vec<Selector>,
    /// The key of the TCP MD5 password in the passwords Secret.
    pub password_key: Option<String>,
    /// Whether BFD is multihop even if the router is in a subnet of the node.
    pub is_multihop: bool,
    /// The IP families to advertise; never empty.
    pub families: BTreeSet<Family>,
    /// Floating next hops: spare addresses on the router's segment, which the speakers move by ARP and NDP.
    pub next_hops: BTreeSet<IpAddr>,
    /// BFD, if enabled.
    pub bfd: Option<Bfd>,
    /// Whether routes carry a MED. The surviving nodes lower it after a failure, so that the router prefers their
    /// routes to the failed node's.
    pub has_med_failover: bool,
    /// Whether to offer graceful restart.
    pub has_graceful_restart: bool,
}

/// The settings of a BFD session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bfd {
    /// The required minimum receive interval.
    pub receive_interval: Duration,
    /// The desired minimum transmit interval.
    pub transmit_interval: Duration,
    /// The number of missed packets after which the router declares the node down.
    pub multiplier: u8,
    /// Whether to wait for the router's first packet.
    pub is_passive: bool,
    /// The lowest TTL that a multihop session accepts.
    pub minimum_ttl: Option<u8>,
}

/// Which addresses are advertised, by which nodes, to which routers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Advertisement {
    /// The object's name.
    pub name: String,
    /// The pools.
    pub pools: Selection,
    /// The routers.
    pub peers: Selection,
    /// Nodes that advertise: any of these; empty = every node.
    pub node_selectors: Vec<Selector>,
    /// Services whose addresses are advertised: any of these; empty = every Service.
    pub service_selectors: Vec<Selector>,
    /// The prefix length of IPv4 routes.
    pub aggregation_length_v4: u8,
    /// The prefix length of IPv6 routes.
    pub aggregation_length_v6: u8,
    /// The `LOCAL_PREF` attribute, for iBGP sessions.
    pub local_preference: Option<u32>,
    /// Communities of either size.
    pub communities: BTreeSet<Community>,
}

/// Objects chosen by name or by label. Without names and selectors, it includes all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Selection {
    /// The names.
    pub names: BTreeSet<String>,
    /// The label selectors.
    pub selectors: Vec<Selector>,
}

impl Peer {
    /// A peer with default settings.
    pub fn new(name: &str, address: IpAddr, asn: u32, local_asn: u32) -> Self {
        Self {
            name: name.to_owned(),
            labels: BTreeMap::new(),
            address: SocketAddr::new(address, PORT),
            asn,
            local_asn,
            source_address: None,
            router_id: None,
            hold_time: DEFAULT_HOLD_TIME,
            keepalive: None,
            node_selectors: Vec::new(),
            password_key: None,
            is_multihop: false,
            families: BTreeSet::from([Family::V4, Family::V6]),
            next_hops: BTreeSet::new(),
            bfd: None,
            has_med_failover: true,
            has_graceful_restart: true,
        }
    }

    /// Whether the session is iBGP.
    pub const fn is_internal(&self) -> bool {
        self.asn == self.local_asn
    }

    /// Whether a node with these labels connects to the router.
    pub fn selects_node(&self, labels: &BTreeMap<String, String>) -> bool {
        any_or_empty(&self.node_selectors, labels)
    }
}

impl Default for Bfd {
    fn default() -> Self {
        Self {
            receive_interval: Duration::from_millis(300),
            transmit_interval: Duration::from_millis(300),
            multiplier: 3,
            is_passive: false,
            minimum_ttl: None,
        }
    }
}

impl Advertisement {
    /// An advertisement of host routes for all pools, from all nodes to all routers.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            pools: Selection::default(),
            peers: Selection::default(),
            node_selectors: Vec::new(),
            service_selectors: Vec::new(),
            aggregation_length_v4: 32,
            aggregation_length_v6: 128,
            local_preference: None,
            communities: BTreeSet::new(),
        }
    }

    /// Whether this advertisement applies to an address of its pools. The controller evaluates the Service selectors,
    /// and `listed` has the advertisements that it recorded in the address's claim.
    pub fn applies_to<'a>(&self, mut listed: impl Iterator<Item = &'a String>) -> bool {
        self.service_selectors.is_empty() || listed.any(|entry| bgp_name(entry) == Some(&self.name))
    }

    /// Whether a node with these labels advertises.
    pub fn selects_node(&self, labels: &BTreeMap<String, String>) -> bool {
        any_or_empty(&self.node_selectors, labels)
    }
}

impl Selection {
    /// Whether the object with this name and these labels is chosen.
    pub fn includes(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        (self.names.is_empty() && self.selectors.is_empty())
            || self.names.contains(name)
            || self.selectors.iter().any(|selector| selector.matches(labels))
    }
}

fn any_or_empty(selectors: &[Selector], labels: &BTreeMap<String, String>) -> bool {
    selectors.is_empty() || selectors.iter().any(|selector| selector.matches(labels))
}
