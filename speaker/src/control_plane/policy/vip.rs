//! Decides how this node handles the traffic of one VIP, and whether it should own it.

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
    /// `None` without a link.
    pub(crate) node_address: Option<IpAddr>,
    /// The API server listens, but not on that address.
    pub(crate) is_refused: bool,
    /// Another program has put the VIP on an interface.
    pub(crate) is_on_interface: bool,
    /// Another program listens on ports of the VIP itself.
    pub(crate) has_unmapped_ports: bool,
    /// Another host has just accepted a connection to such a port. See [`Handling::probes_holder`].
    pub(crate) has_reached_holder: bool,
}

/// How this node treats the packets for a VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handling {
    pub(crate) is_owner: bool,
    pub(crate) phase: Phase,
    pub(crate) relay: Option<Relay>,
    /// The previous owner, in the one update that stops waiting for it.
    pub(crate) abandoned: Option<NodeName>,
    /// A holder has left the gossip, so only a connection to an unmapped port can tell whether it still serves.
    pub(crate) probes_holder: bool,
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
    previous: Previous,
    /// The live peers, and whether each owns the VIP.
    live: BTreeMap<NodeName, bool>,
    /// The last known address of each peer on the link.
    peers: BTreeMap<NodeName, IpAddr>,
    /// The peers that had the VIP on an interface when last heard. It stays there while their program is down.
    holders: BTreeSet<NodeName>,
    /// When the holders that have left the gossip count as dead.
    holders_expire_at: Option<Time>,
    /// The election reports the peers only once it has synced, and takes unowned VIPs in that same step.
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
            peers: BTreeMap::new(),
            holders: BTreeSet::new(),
            holders_expire_at: None,
            knows_peers: false,
        }
    }

    pub(super) fn update(&mut self, now: Time, local: Local, members: &Members, phase: Phase) -> Handling {
        self.local = local;
        let is_alone = members
            .interfaces
            .keys()
            .all(|peer| members.unresponsive.contains(peer));
        self.previous
            .set_cut_off(now, is_alone && phase == Phase::Failing);
        self.previous
            .set_announcement(now, &self.node, self.local.announcement.as_ref());
        self.follow_peers(now, members);
        self.expire_holders(now, is_alone && phase != Phase::Serving);
        if self.local.is_on_interface {
            self.previous.keep_vip();
        }
        let abandoned = self
            .previous
            .update(now, |node| match members.speakers.get(node) {
                Some(true) => Presence::Healthy,
                _ if members.interfaces.contains_key(node) => Presence::Unready,
                _ => Presence::Absent,
            });
        let relay = self.previous.relay().map(|(node, is_in_doubt)| Relay {
            to: self.peers.get(node).copied(),
            is_in_doubt,
        });
        let hold = Relay {
            to: None,
            is_in_doubt: true,
        };
        Handling {
            is_owner: self.local.announcement.is_some(),
            phase,
            relay: relay.or(self.previous.is_contested().then_some(hold)),
            abandoned,
            probes_holder: self.holders_expire_at.is_some() && !self.local.is_on_interface,
        }
    }

    pub(super) fn can_deliver(&self) -> bool {
        let local = &self.local;
        let may_have_holder = !self.knows_peers || !self.holders.is_empty();
        // A failover does not probe for other hosts, and would cut a holder's unmapped ports off.
        let would_cut_off = !local.is_on_interface && local.has_unmapped_ports && may_have_holder;
        local.node_address.is_some() && !local.is_refused && !would_cut_off
    }

    /// A node whose kernel answers for the VIP is preferred, because clients would otherwise alternate between it and
    /// the owner.
    pub(super) fn candidacy(&self) -> Candidacy {
        let holders = self.holders.iter().filter(|node| self.live.contains_key(*node));
        let holders = holders.chain(self.local.is_on_interface.then_some(&self.node));
        Candidacy {
            node_address: self.local.node_address,
            is_on_interface: self.local.is_on_interface,
            has_unmapped_ports: self.local.has_unmapped_ports,
            move_to: holders.min().or(self.previous.claimant()).cloned(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.previous
            .poll_timeout()
            .into_iter()
            .chain(self.holders_expire_at)
            .min()
    }

    /// Forgets the holders that neither gossip nor serve, or no survivor would ever take the VIP. Their silence proves
    /// nothing while this node is cut off.
    fn expire_holders(&mut self, now: Time, is_cut_off: bool) {
        if is_cut_off || self.local.has_reached_holder {
            self.holders_expire_at = None;
        }
        let deadline = self.holders_expire_at.unwrap_or(now + TAKE_OVER_DELAY);
        let is_live = |node: &NodeName| self.live.contains_key(node);
        if deadline <= now {
            self.holders.retain(is_live);
        }
        self.holders_expire_at = (!self.holders.iter().all(is_live)).then_some(deadline);
    }

    fn follow_peers(&mut self, now: Time, members: &Members) {
        let Members {
            interfaces, owners, ..
        } = members;
        self.knows_peers = !members.speakers.is_empty();
        // A starting peer has not listed its interfaces yet.
        for (node, interfaces) in interfaces.iter().filter(|(_, all)| !all.is_empty()) {
            let address = self
                .local
                .node_address
                .and_then(|own| links::neighbor(interfaces, own, self.address));
            self.peers.extend(address.map(|address| (node.clone(), address)));
            match links::has_address(interfaces, self.address) {
                true => self.holders.insert(node.clone()),
                false => self.holders.remove(node),
            };
        }
        let live = interfaces
            .keys()
            .map(|node| (node.clone(), owners.contains(&(node.clone(), self.address))));
        for (node, was_owner) in std::mem::replace(&mut self.live, live.collect()) {
            if !interfaces.contains_key(&node) {
                self.previous.note_lost_peer(now, &node, was_owner);
            }
        }
    }
}
