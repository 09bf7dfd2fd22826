//! What the protocol thread observes about this node. The cluster source, which runs on the API thread, reads it and
//! publishes it in the NodeState.
//!
//! Every collection is bounded, so a source may leave the observations unread.
//!
//! [Glossary](ferrolb_core::glossary): address check, cluster source, observations, protocol thread, wait.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ferrolb_core::address_check::coverage;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::membership::Departure;
use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::ownership::{Ownership, Wait};
use ferrolb_core::speaker::Speaker;
use ferrolb_crds::node_state::AddressCheck;

use crate::netlink::Interfaces;

/// Maximum entries of a collection that is keyed by address, because any host on the LAN can cause them.
const MAX_ADDRESSES: usize = 256;

/// Maximum number of waits that a sample lists.
const MAX_WAITS: usize = 128;

/// The former members that timed out, rather than announcing their exit.
pub(crate) type SilentPeers = BTreeSet<NodeName>;

/// The latest sample, and the events since the source last read them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    pub(crate) sample: Option<Sample>,
    /// Each peer's last departure before the sample.
    pub(crate) departures: BTreeMap<NodeName, Departure>,
    /// Members whose gossip failed to decode.
    pub(crate) unreadable: BTreeSet<NodeName>,
    /// The unauthenticated senders of rejected datagrams.
    pub(crate) rejected: BTreeMap<IpAddr, Rejection>,
    /// Pool addresses that a DHCP server leased.
    pub(crate) leased: BTreeSet<IpAddr>,
}

/// The state of the protocol thread at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// The address at which peers reach this speaker.
    pub(crate) advertised: SocketAddr,
    pub(crate) members: BTreeSet<NodeName>,
    /// Members whose UDP gossip does not arrive. They are heard only through the fallback, raw Ethernet frames.
    pub(crate) without_udp: BTreeSet<NodeName>,
    /// Members that lack a default route.
    pub(crate) unrouted: Vec<(NodeName, Family)>,
    pub(crate) interfaces: Arc<Interfaces>,
    /// The interfaces that have no working packet sockets.
    pub(crate) unserved: BTreeSet<IfIndex>,
    /// The links that do not reach their network.
    pub(crate) cut_off: BTreeSet<IfIndex>,
    pub(crate) is_proxy_unhealthy: bool,
    /// The VIPs whose move the election is delaying, and why.
    pub(crate) waits: Vec<(IpAddr, Wait)>,
    /// The VIPs that have not passed the address check through this node.
    pub(crate) checks: Vec<AddressCheck>,
}

/// The findings of the address check, failures first.
pub(crate) fn reported_checks(speaker: &Speaker) -> Vec<AddressCheck> {
    let findings = speaker.check_findings().into_iter();
    let mut checks = Vec::from_iter(findings.map(|(vip, finding)| AddressCheck::new(vip, finding)));
    checks.sort_by_key(AddressCheck::is_merely_inconclusive);
    checks.truncate(coverage::MAX_REPORTED);
    checks
}

/// The waits to list in this speaker's NodeState, those with a deadline first.
///
/// Each speaker lists the waits of the VIPs that it announces. A VIP without an owner waits on every speaker. To avoid
/// duplicates, only one designated speaker, the *reporter*, lists those waits.
pub(crate) fn reported_waits(ownership: &Ownership) -> Vec<(IpAddr, Wait)> {
    let is_reporter = ownership.is_reporter();
    let announced = &ownership.plan().announcements;
    let mut waits = Vec::from_iter(ownership.waits());
    waits.retain(|(vip, _)| is_reporter || announced.contains_key(vip));
    waits.sort_by_key(|(_, wait)| wait.until.is_none());
    waits.truncate(MAX_WAITS);
    waits
        .into_iter()
        .map(|(vip, wait)| (*vip, wait.clone()))
        .collect()
}

/// Why a gossip datagram could not be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Key,
    Version,
}

impl Observations {
    pub(crate) fn add_rejected(&mut self, sender: IpAddr, rejection: Rejection) {
        if self.rejected.len() < MAX_ADDRESSES {
            self.rejected.insert(sender.to_canonical(), rejection);
        }
    }

    pub(crate) fn add_leased(&mut self, address: IpAddr) {
        if self.leased.len() < MAX_ADDRESSES {
            self.leased.insert(address);
        }
    }

    /// Adds later observations.
    pub(crate) fn extend(&mut self, later: Self) {
        self.sample = later.sample.or(self.sample.take());
        self.departures.extend(later.departures);
        self.unreadable.extend(later.unreadable);
        for (sender, rejection) in later.rejected {
            self.add_rejected(sender, rejection);
        }
        for address in later.leased {
            self.add_leased(address);
        }
    }
}
