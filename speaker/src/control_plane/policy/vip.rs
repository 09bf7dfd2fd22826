//! Decides how this node handles the traffic of one VIP, and whether it should own it.
//!
//! For example, the owner n1 falls silent and this node takes the control plane VIP. n1 may only have paused, so this
//! node relays the segments of unknown connections to it. If n1 recovers in time, it gets the VIP back. Otherwise it is
//! *abandoned*, and its connections are reset.
//!
//! In a migration from kube-vip or keepalived, an *unmapped port* is one on which a program such as HAProxy listens on
//! the VIP itself. It works only on a legacy owner, so no other node may take the VIP while one is alive.
//!
//! [Glossary](ferrolb_core::glossary): legacy owner, relay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::responder::plan::Announcement;
use ferrolb_core::time::Time;

use super::cluster::{Candidacy, TAKE_OVER_DELAY};
use super::health::Phase;
use super::previous::{Presence, Previous};
use crate::control_plane::links;
use crate::source::Members;

/// What this node observes about a VIP.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(crate) struct Local {
    /// Set while this node answers ARP or NDP for the VIP.
    pub(crate) announcement: Option<Announcement>,
    /// This node's address on the VIP's link; `None` without a link.
    pub(crate) node_address: Option<IpAddr>,
    /// The API server listens, but not on `node_address`.
    pub(crate) is_refused: bool,
    /// Another program has put the VIP on an interface.
    pub(crate) is_on_interface: bool,
    /// Another program listens on ports of the VIP itself.
    pub(crate) has_unmapped_ports: bool,
    /// Another host has just accepted a connection to an unmapped port. See [`Handling::probes_legacy_owner`].
    pub(crate) has_reached_legacy_owner: bool,
}

/// How this node treats the packets for a VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handling {
    pub(crate) is_owner: bool,
    /// Whether to accept, hold back or reset connections, which follows from the local API server's health.
    pub(crate) phase: Phase,
    /// Set while the owner must not reset the connections that it does not know.
    pub(crate) relay: Option<Relay>,
    /// The previous owner, if this update has given up waiting for it. It is set only once, for the log.
    pub(crate) abandoned: Option<NodeName>,
    /// Whether to try connecting to the unmapped ports. This is set when a legacy owner's speaker is gone. HAProxy
    /// may still be running on that node, and only a connection attempt can show that.
    pub(crate) probes_legacy_owner: bool,
}

/// Where the owner sends the segments of connections that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Relay {
    /// The previous owner, if its address is known.
    pub(crate) to: Option<IpAddr>,
    /// The previous owner may not come back, so its connections are recorded for a later reset.
    pub(crate) is_in_doubt: bool,
}

#[derive(Debug)]
pub(super) struct Vip {
    node: NodeName,
    address: IpAddr,
    local: Local,
    /// Tracks the previous owner, and how long to wait for it.
    previous: Previous,
    /// The live peers, and whether each owns the VIP.
    live: BTreeMap<NodeName, bool>,
    /// The last known address of each peer on the link.
    peer_addresses: BTreeMap<NodeName, IpAddr>,
    /// The peers that had the VIP on an interface when last heard. The VIP stays there while their speaker is down.
    legacy_owners: BTreeSet<NodeName>,
    /// When the legacy owners that have left the gossip count as dead.
    legacy_owners_expire_at: Option<Time>,
    /// Whether the election has reported its peers yet. Until then this node assumes that there is a legacy owner.
    /// Waiting for the report would be too late, because the election takes unowned VIPs as soon as it knows its
    /// peers.
    knows_peers: bool,
}

impl Vip {
    pub(super) fn new(node: NodeName, address: IpAddr) -> Self {
        Self {
            node,
            address,
            local: Local::default(),
            previous: Previous::default(),
            live: BTreeMap::new(),
            peer_addresses: BTreeMap::new(),
            legacy_owners: BTreeSet::new(),
            legacy_owners_expire_at: None,
            knows_peers: false,
        }
    }

    /// Takes the latest observations and gossip members, and returns how to treat the VIP's packets.
    pub(super) fn update(&mut self, now: Time, local: Local, members: &Members, phase: Phase) -> Handling {
        self.local = local;
        // `members.interfaces` has an entry for every live peer, even one that is still starting.
        // This node is alone if it has no peers, or all of them are unresponsive.
        let is_alone = members
            .interfaces
            .keys()
            .all(|peer| members.unresponsive.contains(peer));
        // A node that hears no peer, and whose API server fails too, has probably lost its own network. It must
        // not hold the silence against the previous owner.
        let is_cut_off = is_alone && phase == Phase::Failing;
        self.previous.set_cut_off(now, is_cut_off);
        self.previous
            .set_announcement(now, &self.node, self.local.announcement.as_ref());
        self.follow_peers(now, members);
        // Likewise, legacy owners do not expire while this node is alone and not serving normally.
        let may_be_cut_off = is_alone && phase != Phase::Serving;
        self.expire_legacy_owners(now, may_be_cut_off);
        if self.local.is_on_interface {
            // This node is a legacy owner, whose kernel answers for the VIP anyway. Do not give the VIP back.
            self.previous.keep_vip();
        }
        let abandoned = self.previous.update(now, |node| presence(members, node));
        Handling {
            is_owner: self.local.announcement.is_some(),
            phase,
            relay: self.relay(),
            abandoned,
            probes_legacy_owner: self.legacy_owners_expire_at.is_some() && !self.local.is_on_interface,
        }
    }

    fn relay(&self) -> Option<Relay> {
        if let Some((node, is_in_doubt)) = self.previous.relay() {
            return Some(Relay {
                to: self.peer_addresses.get(node).copied(),
                is_in_doubt,
            });
        }
        if self.previous.is_contested() {
            // This owner has just lost contact with a peer, which may have taken the VIP and accepted connections.
            // A relay without a destination drops their segments instead of resetting them.
            return Some(Relay {
                to: None,
                is_in_doubt: true,
            });
        }
        None
    }

    /// Whether this node could serve the VIP as its owner.
    pub(super) fn can_deliver(&self) -> bool {
        let local = &self.local;
        let may_have_legacy_owner = !self.knows_peers || !self.legacy_owners.is_empty();
        // In a failover, the election takes the VIP without checking whether another host answers for it. That
        // would draw the clients away from a legacy owner, to a node where the unmapped ports do not work.
        let would_cut_off = !local.is_on_interface && local.has_unmapped_ports && may_have_legacy_owner;
        local.node_address.is_some() && !local.is_refused && !would_cut_off
    }

    /// The election's input for this VIP. A legacy owner is preferred: its kernel answers for the VIP anyway, so
    /// clients would alternate between it and any other owner.
    pub(super) fn candidacy(&self) -> Candidacy {
        let legacy_owners = self
            .legacy_owners
            .iter()
            .filter(|node| self.live.contains_key(*node));
        let legacy_owners = legacy_owners.chain(self.local.is_on_interface.then_some(&self.node));
        Candidacy {
            node_address: self.local.node_address,
            is_on_interface: self.local.is_on_interface,
            has_unmapped_ports: self.local.has_unmapped_ports,
            // Prefer the first legacy owner by name. Without one, return the VIP to a recovered previous owner.
            move_to: legacy_owners.min().or(self.previous.return_to()).cloned(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.previous
            .poll_timeout()
            .into_iter()
            .chain(self.legacy_owners_expire_at)
            .min()
    }

    /// Forgets the legacy owners that have neither gossiped nor served for [`TAKE_OVER_DELAY`]. Otherwise no other
    /// node would ever take the VIP. Their silence proves nothing while this node is cut off.
    fn expire_legacy_owners(&mut self, now: Time, is_cut_off: bool) {
        // Restart the countdown if the silence proves nothing, or a legacy owner has just accepted a connection.
        if is_cut_off || self.local.has_reached_legacy_owner {
            self.legacy_owners_expire_at = None;
        }
        let deadline = self.legacy_owners_expire_at.unwrap_or(now + TAKE_OVER_DELAY);
        let is_live = |node: &NodeName| self.live.contains_key(node);
        if deadline <= now {
            self.legacy_owners.retain(is_live);
        }
        self.legacy_owners_expire_at = if self.legacy_owners.iter().all(is_live) {
            None
        } else {
            Some(deadline)
        };
    }

    /// Updates the peers' addresses and the legacy owners, and tells `previous` of the peers that have disappeared.
    fn follow_peers(&mut self, now: Time, members: &Members) {
        let Members {
            interfaces, owners, ..
        } = members;
        self.knows_peers = !members.speakers.is_empty();
        // A starting peer has not listed its interfaces yet.
        for (node, interfaces) in interfaces.iter().filter(|(_, all)| !all.is_empty()) {
            if let Some(own) = self.local.node_address
                && let Some(address) = links::neighbor(interfaces, own, self.address)
            {
                self.peer_addresses.insert(node.clone(), address);
            }
            if links::has_address(interfaces, self.address) {
                self.legacy_owners.insert(node.clone());
            } else {
                self.legacy_owners.remove(node);
            }
        }
        let live = interfaces
            .keys()
            .map(|node| (node.clone(), owners.contains(&(node.clone(), self.address))));
        let previously_live = std::mem::replace(&mut self.live, live.collect());
        for (node, was_owner) in previously_live {
            if !interfaces.contains_key(&node) {
                self.previous.note_lost_peer(now, &node, was_owner);
            }
        }
    }
}

/// The state of a peer according to gossip.
fn presence(members: &Members, node: &NodeName) -> Presence {
    let is_healthy = members.speakers.get(node).copied().unwrap_or(false);
    let is_live = members.interfaces.contains_key(node);
    if is_healthy {
        Presence::Healthy
    } else if is_live {
        Presence::Unready
    } else {
        Presence::Absent
    }
}
