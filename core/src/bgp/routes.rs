//! The routes that a node advertises to one router.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;

/// The most communities on one route. Even if all are large, an UPDATE has room for the other attributes and one
/// prefix.
pub(crate) const MAX_COMMUNITIES: usize = 330;

/// Routes by prefix. Routes with equal attributes share them.
pub type Routes = BTreeMap<IpNet, Arc<Attributes>>;

/// The path attributes that differ between routes. The session adds `AS_PATH`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Attributes {
    /// The next hop, of the prefix's family.
    pub next_hop: IpAddr,
    /// The link-local address of an IPv6 next hop on the router's segment (RFC 2545, section 3).
    pub link_local: Option<Ipv6Addr>,
    /// The route has `ORIGIN` INCOMPLETE and the lowest `LOCAL_PREF`, so that a router prefers any other. Unlike the MED,
    /// that also works between AS numbers.
    pub is_last_resort: bool,
    /// `MULTI_EXIT_DISC`. Routers prefer the lowest.
    pub metric: Option<u32>,
    /// `LOCAL_PREF`, sent only in iBGP sessions, where it defaults to 100.
    pub local_preference: Option<u32>,
    /// Communities of either size.
    pub communities: BTreeSet<Community>,
}

/// A tag on a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Community {
    /// RFC 1997.
    Standard(u32),
    /// RFC 8092.
    Large(u32, u32, u32),
}

impl Attributes {
    /// Attributes with only a next hop.
    pub const fn via(next_hop: IpAddr) -> Self {
        Self {
            next_hop,
            link_local: None,
            is_last_resort: false,
            metric: None,
            local_preference: None,
            communities: BTreeSet::new(),
        }
    }
}
