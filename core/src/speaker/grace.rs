//! Observes absent peers for the profile `auto`. `ownership::election::waits` decides how long their VIPs wait.
//!
//! A speaker sends its grace periods to each peer in a notice. While that speaker is suspected or has recently gone,
//! the peer probes its node's kernel.
//!
//! A VM's clock may not show a pause, so peers report one: the node was marked down with a silent kernel, and returned
//! without having restarted.
//!
//! A peer reports a pause only if another member answered while it probed, or if it has no other peer. Neither side
//! counts a silence during which its own link changed.

mod kernel;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use self::kernel::KernelProbe;
pub(super) use self::kernel::Target;
use crate::k8s::node::{Boot, NodeName};
use crate::membership::{Departure, Membership};
use crate::net::interface::IfIndex;
use crate::ownership::{LONGEST_WAIT, Ownership, PAUSE_GRACE, PeerState, STALL_GRACE};
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::neighbor::Reply;

/// How long after its last pause a node gets the longer wait.
pub const PAUSE_MEMORY: Duration = Duration::from_secs(28 * 24 * 3_600);

/// A longer silence is an outage rather than a pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Reports that are closer together are about the same pause.
const SAME_PAUSE: Duration = Duration::from_secs(5);

/// If peers fail within this time of each other, this node may be the one that is isolated.
const TOGETHER: Duration = Duration::from_secs(1);

/// A peer that was heard this recently is still there. It is two heartbeat intervals.
const JUST_HEARD: Duration = Duration::from_millis(100);

/// The peers that are pinged to tell a silent node from a fault of this node's own connection.
const WITNESSES: usize = 2;

/// This node's grace periods, and those of its peers.
#[derive(Debug, Default)]
pub(super) struct Grace {
    /// Whether this node asks for grace periods. It grants its peers theirs in any case.
    is_enabled: bool,
    periods: Periods,
    links: Vec<IfIndex>,
    links_changed_at: Time,
    /// When this node's last pause is forgotten.
    remembers_pause_until: Option<Time>,
    /// The age of a pause that the driver has yet to store.
    new_pause: Option<Duration>,
    peers: BTreeMap<NodeName, Peer>,
    probes: VecDeque<(IfIndex, Frame)>,
}

/// What a speaker asks of its peers. The default asks for nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Periods {
    pub(super) stall_ms: u16,
    pub(super) pause_ms: u16,
    /// Where its kernel answers, best first.
    pub(super) targets: Vec<Target>,
}

/// How a peer has gone.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    Left,
    Failed,
    /// The peer has timed out, but until this time it is as likely that this node is cut off.
    Unconfirmed {
        until: Time,
    },
}

#[derive(Debug, Default)]
struct Peer {
    boot: Boot,
    presence: Presence,
    periods: Periods,
    /// The periods are those of an earlier boot, whose VIPs may still wait.
    are_inherited: bool,
    probe: Option<KernelProbe>,
    state: PeerState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Absent,
    Up,
    /// `silent_since` is the start of a silence of the kernel, which is a pause if this boot returns.
    TimedOut {
        at: Time,
        silent_since: Option<Time>,
    },
}

impl Grace {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self {
            is_enabled,
            ..Self::default()
        }
    }

    pub(super) const fn periods(&self) -> &Periods {
        &self.periods
    }

    pub(super) fn knows(&self, node: &NodeName) -> bool {
        self.peers.contains_key(node)
    }

    /// The current state of each peer.
    pub(super) fn states(&mut self, now: Time) -> impl Iterator<Item = (&NodeName, PeerState)> {
        self.peers.iter_mut().map(move |(node, peer)| {
            let is_alive = peer
                .is_up()
                .then_some(true)
                .or(peer.probe.as_ref().map(KernelProbe::is_answered));
            if (peer.state.is_alive, is_alive) == (Some(false), Some(true)) {
                peer.state.returned_at = now;
            }
            peer.state.is_alive = is_alive;
            peer.state.stall = Duration::from_millis(peer.periods.stall_ms.into());
            peer.state.pause = Duration::from_millis(peer.periods.pause_ms.into());
            (node, peer.state)
        })
    }

    /// Records a pause of this node that began `age` ago.
    pub(super) fn remember_pause(&mut self, now: Time, age: Duration) {
        let until = PAUSE_MEMORY.checked_sub(age).map(|left| now + left);
        self.remembers_pause_until = self.remembers_pause_until.max(until);
    }

    pub(super) const fn poll_pause(&mut self) -> Option<Duration> {
        self.new_pause.take()
    }

    pub(super) fn poll_probe(&mut self) -> Option<(IfIndex, Frame)> {
        self.probes.pop_front()
    }

    pub(super) fn probed_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let probes = self.peers.values().filter_map(|peer| peer.probe.as_ref());
        probes.map(KernelProbe::address)
    }

    /// Follows this node's interfaces, and forgets dead peers whose Node was deleted.
    pub(super) fn handle_cluster_state(&mut self, now: Time, ownership: &Ownership) {
        let links = Vec::from_iter(ownership.announcing_links().map(|link| link.index));
        if self.links != links {
            (self.links, self.links_changed_at) = (links, now);
        }
        if self.is_enabled {
            self.periods.targets = Target::of_node(ownership);
        }
        let nodes = &ownership.cluster_state().nodes;
        self.peers
            .retain(|node, peer| peer.is_up() || peer.probe.is_some() || nodes.contains_key(node));
    }

    /// Records a message or membership event from a peer. Returns whether the boot is new.
    pub(super) fn note_contact(&mut self, node: &NodeName, boot: Boot) -> bool {
        let peer = self.peers.entry(node.clone()).or_default();
        let is_new = peer.boot < boot;
        if is_new {
            if !peer.is_up() {
                peer.presence = Presence::Absent;
            }
            (peer.boot, peer.are_inherited) = (boot, true);
        }
        is_new
    }

    /// Returns the start of the peer's silence, if that was a pause.
    pub(super) fn handle_up(&mut self, now: Time, node: &NodeName) -> Option<Time> {
        let peer = self.peers.get_mut(node)?;
        peer.probe = None;
        let Presence::TimedOut { silent_since, .. } = std::mem::replace(&mut peer.presence, Presence::Up)
        else {
            return None;
        };
        silent_since.filter(|since| now < *since + LONGEST_PAUSE && self.links_changed_at < *since)
    }

    /// Returns `None` for a replaced boot.
    pub(super) fn handle_down(
        &mut self,
        now: Time,
        (node, boot, departure): (&NodeName, Boot, Departure),
        membership: &Membership,
    ) -> Option<Loss> {
        let had_others_within = |time: Duration| {
            let mut others = self.peers.iter().filter(|(other, _)| *other != node);
            others.any(|(_, peer)| match peer.presence {
                Presence::TimedOut { at, .. } => now < at + time,
                presence => presence == Presence::Up,
            })
        };
        let had_other_peers = had_others_within(LONGEST_PAUSE);
        let may_be_cut_off = self.is_enabled
            && (had_others_within(TOGETHER) || self.remembers_pause_until.is_some())
            && !membership.has_heard_member_after(Time::ZERO + (now - Time::ZERO).saturating_sub(JUST_HEARD));
        let peer = self.peers.get_mut(node)?;
        if boot < peer.boot {
            return None;
        }
        (peer.presence, peer.state.down_at) = (Presence::Absent, now);
        if departure == Departure::Left {
            return Some(Loss::Left);
        }
        // If no other peer was heard either, this node or the switch was at fault.
        let is_witnessed = |since: &Time| !had_other_peers || membership.has_heard_member_after(*since);
        let unanswered = peer.probe.as_ref().filter(|probe| !probe.is_answered());
        peer.presence = Presence::TimedOut {
            at: now,
            silent_since: unanswered.map(KernelProbe::since).filter(is_witnessed),
        };
        Some(match may_be_cut_off {
            true => Loss::Unconfirmed {
                until: now + PAUSE_GRACE,
            },
            false => Loss::Failed,
        })
    }

    /// Records the periods that a peer asks for.
    pub(super) fn handle_periods(&mut self, node: &NodeName, periods: Periods) {
        if let Some(peer) = self.peers.get_mut(node) {
            (peer.periods, peer.are_inherited) = (periods, false);
        }
    }

    /// Handles a peer's report of a pause of this node that began `age` ago.
    pub(super) fn handle_pause(&mut self, now: Time, age: Duration) {
        let is_known = |until: Time| now + PAUSE_MEMORY < until + age + SAME_PAUSE;
        // A node whose link was down meanwhile was unplugged, not paused.
        if self.links_changed_at + age < now && !self.remembers_pause_until.is_some_and(is_known) {
            self.remember_pause(now, age);
            self.new_pause = Some(age);
        }
    }

    /// Handles a received ARP or NDP frame.
    pub(super) fn handle_frame(&mut self, frame: &[u8], ownership: &Ownership) {
        let Some(reply) = Reply::parse(frame) else {
            return;
        };
        for (node, peer) in &mut self.peers {
            let Some(probe) = &mut peer.probe else {
                continue;
            };
            if probe.address() != reply.address {
                continue;
            }
            // The probed MAC counts too, because a peer that exited while this speaker started may have published none.
            let is_published = ownership
                .macs_of(node)
                .is_some_and(|macs| macs.contains(&reply.source_mac));
            if is_published || probe.mac() == reply.source_mac {
                probe.note_reply();
            }
        }
    }

    /// Sends the probes that are due. Call it in every turn, after membership's timers.
    pub(super) fn advance(&mut self, now: Time, membership: &mut Membership, ownership: &Ownership) {
        self.remembers_pause_until.take_if(|until| *until <= now);
        if self.is_enabled {
            self.periods.stall_ms = STALL_GRACE.as_millis() as u16;
            self.periods.pause_ms = self
                .remembers_pause_until
                .map_or(0, |_| PAUSE_GRACE.as_millis() as u16);
        }
        let suspects = Vec::from_iter(membership.suspects().cloned());
        let group = self.peers.len();
        for (node, peer) in &mut self.peers {
            let is_suspected = suspects.contains(node);
            // A boot with another profile sends no notice.
            if peer.are_inherited && ownership.is_owner(node) {
                peer.periods = Periods::default();
            }
            if !is_suspected && (peer.is_up() || peer.state.down_at + LONGEST_WAIT < now) {
                peer.probe = None;
            } else if peer.probe.is_none() {
                peer.probe = KernelProbe::new(now, &peer.periods.targets, ownership);
                // The node of a speaker that has just left is not silent. Otherwise each exit would restart its wait.
                if let (Some(probe), Presence::Absent) = (&mut peer.probe, peer.presence) {
                    probe.note_reply();
                }
            }
            let probe = peer.probe.as_mut();
            if let Some(frame) = probe.and_then(|probe| probe.poll(now, is_suspected, group)) {
                self.probes.push_back(frame);
                if is_suspected {
                    membership.ping_others(&suspects, WITNESSES);
                }
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let probes = self.peers.values().filter_map(|peer| peer.probe.as_ref());
        probes
            .map(KernelProbe::due)
            .chain(self.remembers_pause_until)
            .min()
    }
}

impl Peer {
    fn is_up(&self) -> bool {
        self.presence == Presence::Up
    }
}
