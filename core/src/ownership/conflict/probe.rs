//! Probes a new VIP for an existing user before announcing it (RFC 5227 section 2.1, RFC 4862 section 5.4).
//!
//! For example, a printer replies to the probe for a new VIP, so the VIP is not announced. The owner repeats the probe
//! in rounds, until a round on each of its links gets no reply. If the Service gets a different address meanwhile, the
//! claim stays without holders, only so that probing continues.
//!
//! Only a VIP that was never announced is probed, so a failover does not wait. Two things show an earlier
//! announcement: the peers' gossip, and an epoch (the count of owners) above 0 in the claim's status.
//!
//! A speaker first becomes the owner and then probes, so that no other speaker takes the VIP meanwhile.
//!
//! The user enables probing on the pool, but speakers read `detects_conflicts` from the claim. This lets the
//! controller exempt an address that its Service already had, which only the controller knows.
//!
//! [Glossary](crate::glossary): holder, round.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::host::ConflictingHost;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::peers::Peers;
use crate::placement::cluster_state::{ClaimInfo, ClusterState};
use crate::util::small::SmallSet;

/// How many replies a round stores, which bounds the memory that spoofed ones can use. There is rarely more than one.
const MAX_HOSTS: usize = 8;

/// The results of probing one VIP.
#[derive(Clone, Debug, Default)]
pub(crate) struct Probe {
    /// Links whose last round got no reply.
    clear: SmallSet<IfIndex>,
    /// Replies in the current round.
    replies: BTreeSet<(IfIndex, MacAddress)>,
    host: Option<MacAddress>,
}

impl Probe {
    /// Whether a new owner must probe. `was_used` is whether gossip has shown the VIP announced under this claim.
    pub(crate) const fn is_needed(claim: &ClaimInfo, was_used: bool) -> bool {
        // A claim without Services exists only so that probing continues.
        if claim.holders.is_empty() {
            return true;
        }
        let is_new = claim.status_epoch == 0 && !was_used;
        claim.detects_conflicts && is_new
    }

    /// One of the hosts that use the address.
    pub(crate) const fn host(&self) -> Option<MacAddress> {
        self.host
    }

    /// Whether the VIP has interfaces, and the last round on each got no reply.
    pub(crate) fn is_clear(&self, interfaces: &SmallSet<IfIndex>) -> bool {
        !interfaces.is_empty() && interfaces.is_subset(&self.clear)
    }

    /// Records a conflicting reply.
    pub(crate) fn note_reply(&mut self, link: IfIndex, mac: MacAddress) {
        self.clear.remove(&link);
        if self.replies.len() < MAX_HOSTS {
            self.replies.insert((link, mac));
        }
        self.host.get_or_insert(mac);
    }

    /// Ends a round of probes on one link. The result of [`configured_on`] counts as one more reply.
    pub(crate) fn end_round(&mut self, link: IfIndex, configured_on: Option<MacAddress>) {
        let replies = self.replies.extract_if(.., |(on, _)| *on == link);
        let hosts: BTreeSet<_> = replies.map(|(_, mac)| mac).chain(configured_on).collect();
        let Some(first) = hosts.first() else {
            self.clear.insert(link);
            return;
        };
        self.clear.remove(&link);
        // The reported host stays the same while it replies, so that the claim's status does not flap.
        if self.host.is_none_or(|host| !hosts.contains(&host)) {
            self.host = Some(*first);
        }
    }

    /// Forgets a host that is gone. Returns whether the VIP may be announced.
    pub(crate) fn try_finish(&mut self, claim: &ClaimInfo, interfaces: &SmallSet<IfIndex>) -> bool {
        let is_clear = self.is_clear(interfaces);
        if is_clear {
            self.host = None;
        }
        !claim.holders.is_empty() && (is_clear || !claim.detects_conflicts)
    }
}

/// Whether a reply to a probe shows that the VIP is in use. A reply from outside the cluster always does.
///
/// A reply from a node is normally harmless. Its speaker may be probing too, or its kernel may answer for an address
/// that it forwards. Such a reply is a conflict only if a Node lists the VIP as its own address.
pub(crate) fn is_conflict(
    vip: IpAddr,
    host: &ConflictingHost,
    cluster: &ClusterState,
    peers: &Peers,
) -> bool {
    let is_node = host.node.is_some() || peers.with_mac(host.mac).is_some();
    !is_node || cluster.nodes.values().any(|node| node.addresses.contains(&vip))
}

/// The MAC address of an interface, on this node or a peer, to which a program such as keepalived has added the VIP.
/// Probes cannot find that conflict: the local kernel does not receive them, and `is_conflict` ignores peers'
/// replies.
pub(crate) fn configured_on(vip: IpAddr, cluster: &ClusterState, peers: &Peers) -> Option<MacAddress> {
    // A pool may deliberately contain this node's own address, and the controller then turns `detects_conflicts` off.
    // A conflict may have been recorded before it did so. Returning `None` clears that conflict.
    if cluster
        .claims
        .get(&vip)
        .is_some_and(|claim| !claim.detects_conflicts)
        && cluster.node_with_address(vip) == Some(peers.local())
    {
        return None;
    }
    let own = cluster.interfaces.iter();
    let own = own.filter(|link| link.addresses.iter().any(|address| address.addr() == vip));
    let others = peers.profiles().filter_map(|(_, profile)| profile.link_with(vip));
    own.chain(others).map(|link| link.mac).next()
}
