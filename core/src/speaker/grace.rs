//! Observes absent peers, so that the election can tell a short interruption from a failure.
//!
//! Moving a VIP can break its connections. With the failover profile `auto`, a speaker therefore asks its peers for two
//! grace periods: one for a stall, in which only the speaker is silent, and one for a pause, in which the whole node
//! is. It asks for the second only if it has paused before. `ownership::election::waits` applies the periods.
//!
//! To tell the two apart, the peers send ARP or NDP requests for the silent node's own address. A running kernel
//! answers those even if the speaker does not.
//!
//! A VM's clock may not show a pause, so the peers report it. For example, a snapshot freezes n1 for 2 s:
//!
//! 1. n2 suspects n1, and probes its kernel by ARP. No reply comes, and n1 is marked down.
//! 2. n1 returns with the same boot ID, so its speaker has not restarted. n2 reports the pause to n1.
//! 3. For the next 28 days, n1 asks its peers to wait even if its kernel is silent.
//!
//! A network fault looks like a pause. n2 therefore reports one only if it heard a third node during n1's silence, or if
//! there is no third node. Both n1 and n2 also ignore a silence during which their own links changed.
//!
//! [Glossary](crate::glossary): boot, failover profile, grace period, pause, stall.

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

/// How long after its last pause a node asks its peers to wait for it while its kernel is silent.
pub const PAUSE_MEMORY: Duration = Duration::from_secs(28 * 24 * 3_600);

/// The longest silence that counts as a pause rather than an outage.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Two reports are about the same pause if their start times are closer than this.
const SAME_PAUSE: Duration = Duration::from_secs(5);

/// If peers fail within this time of each other, this node may be the one that is isolated.
const SIMULTANEOUS_FAILURES: Duration = Duration::from_secs(1);

/// Two heartbeat intervals. If any peer was heard this recently, this node is not isolated.
const JUST_HEARD: Duration = Duration::from_millis(100);

/// How many other peers are pinged, to tell a silent node from a fault of this node's own connection.
const CONTROL_PEERS: usize = 2;

/// This node's grace periods, and those of its peers.
#[derive(Debug, Default)]
pub(super) struct Grace {
    /// Whether this node asks for grace periods. It grants its peers theirs in any case.
    is_enabled: bool,
    periods: Periods,
    /// The links on which this node can announce VIPs.
    links: Vec<IfIndex>,
    links_changed_at: Time,
    /// When this node's last pause is forgotten.
    remembers_pause_until: Option<Time>,
    /// How long ago a newly reported pause began, until the driver fetches it. The pause is stored in the NodeState,
    /// so that it survives a restart of the speaker.
    new_pause: Option<Duration>,
    peers: BTreeMap<NodeName, Peer>,
    /// The ARP and NDP requests to send to peers' kernels.
    probes: VecDeque<(IfIndex, Frame)>,
}

/// The grace periods that a speaker asks of its peers. The default asks for none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Periods {
    /// How long to wait while the speaker is silent and its kernel answers.
    pub(super) stall_ms: u16,
    /// How long to wait while its kernel is silent too.
    pub(super) pause_ms: u16,
    /// The addresses at which to probe its kernel, best first.
    pub(super) targets: Vec<Target>,
}

/// How a peer has gone.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    /// The peer's speaker said that it was exiting.
    Left,
    /// The peer has timed out.
    Failed,
    /// The peer has timed out, but until this time it is as likely that this node is cut off.
    Unconfirmed { until: Time },
}

#[derive(Debug, Default)]
struct Peer {
    /// Identifies the latest run of the peer's speaker. It rises with each restart.
    boot: Boot,
    presence: Presence,
    periods: Periods,
    /// The peer has restarted, and has not asked for grace periods since. Its old `periods` still apply, because the
    /// election may still be waiting for it before moving its VIPs.
    has_inherited_periods: bool,
    probe: Option<KernelProbe>,
    /// The summary of the other fields that the election gets.
    state: PeerState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Presence {
    /// The peer has left, or its current boot has not joined yet.
    #[default]
    Absent,
    Up,
    /// The peer was marked down without having left.
    TimedOut {
        at: Time,
        /// When the peer's kernel fell silent. If the same boot returns, the silence may be reported as a pause.
        /// `None` if the kernel answered or was not probed, or if this node's own network may have been at fault.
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

    /// The state of each peer, which the iterator updates as it goes.
    pub(super) fn states(&mut self, now: Time) -> impl Iterator<Item = (&NodeName, PeerState)> {
        self.peers.iter_mut().map(move |(node, peer)| {
            peer.update_state(now);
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
            self.links = links;
            self.links_changed_at = now;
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
            peer.boot = boot;
            peer.has_inherited_periods = true;
        }
        is_new
    }

    /// Records that a peer is up. Returns the start of its silence, if that was a pause.
    pub(super) fn handle_up(&mut self, now: Time, node: &NodeName) -> Option<Time> {
        let peer = self.peers.get_mut(node)?;
        peer.probe = None;
        let Presence::TimedOut { silent_since, .. } = std::mem::replace(&mut peer.presence, Presence::Up)
        else {
            return None;
        };
        // The silence was a pause if it was short, and this node's own links were stable throughout.
        silent_since.filter(|since| now < *since + LONGEST_PAUSE && self.links_changed_at < *since)
    }

    /// Returns how the peer has gone; `None` if the peer is unknown or a newer boot has replaced this one.
    pub(super) fn handle_down(
        &mut self,
        now: Time,
        node: &NodeName,
        boot: Boot,
        departure: Departure,
        membership: &Membership,
    ) -> Option<Loss> {
        let had_other_peers = self.had_other_peer_within(now, LONGEST_PAUSE, node);
        let may_be_isolated = self.may_be_isolated(now, node, membership);
        let peer = self.peers.get_mut(node)?;
        if boot < peer.boot {
            return None;
        }
        peer.state.down_at = now;
        if departure == Departure::Left {
            peer.presence = Presence::Absent;
            return Some(Loss::Left);
        }
        // The silence is the peer's fault if a third node was heard meanwhile, or if there is no third node.
        let is_peers_fault = |since: &Time| !had_other_peers || membership.has_heard_member_after(*since);
        let unanswered = peer.probe.as_ref().filter(|probe| !probe.is_answered());
        peer.presence = Presence::TimedOut {
            at: now,
            silent_since: unanswered.map(KernelProbe::since).filter(is_peers_fault),
        };
        if may_be_isolated {
            return Some(Loss::Unconfirmed {
                until: now + PAUSE_GRACE,
            });
        }
        Some(Loss::Failed)
    }

    /// Whether a peer besides `except` is up, or has timed out less than `period` ago.
    fn had_other_peer_within(&self, now: Time, period: Duration, except: &NodeName) -> bool {
        let mut others = self.peers.iter().filter(|(node, _)| *node != except);
        others.any(|(_, peer)| peer.was_up_within(now, period))
    }

    /// Whether a peer's timeout may be this node's own fault: it has not just heard any other peer either.
    ///
    /// With three or more nodes, a third node should have been heard. In a cluster of two there is no such evidence,
    /// so this node doubts itself only if it has paused before.
    fn may_be_isolated(&self, now: Time, lost_peer: &NodeName, membership: &Membership) -> bool {
        if !self.is_enabled {
            return false;
        }
        let a_moment_ago = Time::from_origin(now.since_origin().saturating_sub(JUST_HEARD));
        if membership.has_heard_member_after(a_moment_ago) {
            return false;
        }
        self.had_other_peer_within(now, SIMULTANEOUS_FAILURES, lost_peer)
            || self.remembers_pause_until.is_some()
    }

    /// Records the periods that a peer asks for.
    pub(super) fn handle_periods(&mut self, node: &NodeName, mut periods: Periods) {
        if let Some(peer) = self.peers.get_mut(node) {
            // A speaker that has just started may not know its addresses yet.
            if periods.stall_ms > 0 && periods.targets.is_empty() {
                periods.targets = std::mem::take(&mut peer.periods.targets);
            }
            peer.periods = periods;
            peer.has_inherited_periods = false;
        }
    }

    /// Handles a peer's report of a pause of this node that began `age` ago.
    pub(super) fn handle_pause(&mut self, now: Time, age: Duration) {
        if now <= self.links_changed_at + age {
            // A link changed during the silence, so this node was unplugged rather than paused.
            return;
        }
        // Several peers report the same pause. Ignore a report unless its pause began at least `SAME_PAUSE` after the
        // remembered one.
        //
        // The test is `now - age < (until - PAUSE_MEMORY) + SAME_PAUSE`. It is rearranged to avoid subtraction,
        // because either pause may have begun before the clock's origin.
        let is_known = |until: Time| now + PAUSE_MEMORY < until + age + SAME_PAUSE;
        if self.remembers_pause_until.is_some_and(is_known) {
            return;
        }
        self.remember_pause(now, age);
        self.new_pause = Some(age);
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
            // The reply must come from one of the MAC addresses that the peer has gossiped, or from the probed one. The
            // gossiped list may be missing if the peer exited while this speaker was starting.
            let is_published = ownership
                .macs_of(node)
                .is_some_and(|macs| macs.contains(&reply.source_mac));
            if is_published || probe.mac() == reply.source_mac {
                probe.note_reply();
            }
        }
    }

    /// Updates this node's grace periods, and queues the kernel probes that are due. Call it in every turn of the
    /// event loop, after membership's timers.
    pub(super) fn advance(&mut self, now: Time, membership: &mut Membership, ownership: &Ownership) {
        self.remembers_pause_until.take_if(|until| *until <= now);
        if self.is_enabled {
            self.periods.stall_ms = STALL_GRACE.as_millis() as u16;
            self.periods.pause_ms = if self.remembers_pause_until.is_some() {
                PAUSE_GRACE.as_millis() as u16
            } else {
                0
            };
        }
        let suspects = Vec::from_iter(membership.suspects().cloned());
        let peer_count = self.peers.len();
        // A peer that has timed out still counts as a control, because this node may be the one that is cut off.
        let is_control = |peer: &Peer| peer.was_up_within(now, STALL_GRACE);
        let controls = self.peers.values().filter(|peer| is_control(peer)).count();
        for (node, peer) in &mut self.peers {
            let is_suspected = suspects.contains(node);
            // A speaker asks for its grace periods when it joins. A restarted peer that owns VIPs has finished
            // joining. If its periods still date from the earlier boot, it now wants none.
            if peer.has_inherited_periods && ownership.is_owner(node) {
                peer.periods = Periods::default();
            }
            peer.update_probe(now, is_suspected, ownership);
            let has_third_node = controls > usize::from(is_control(peer));
            let has_link_worked = |since| !has_third_node || membership.has_heard_member_after(since);
            if let Some(probe) = &mut peer.probe
                && let Some(frame) = probe.poll(now, is_suspected, peer_count, has_link_worked)
            {
                self.probes.push_back(frame);
                if is_suspected || probe.is_answered() {
                    // A reply from a third node proves that this node's own network works.
                    membership.ping_others(&suspects, CONTROL_PEERS);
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

    /// Whether the peer is up, or has timed out less than `period` ago.
    fn was_up_within(&self, now: Time, period: Duration) -> bool {
        match self.presence {
            Presence::Up => true,
            Presence::TimedOut { at, .. } => now < at + period,
            Presence::Absent => false,
        }
    }

    fn update_state(&mut self, now: Time) {
        // `None` means unknown: the speaker is down, and its kernel is not being probed.
        let is_alive = if self.is_up() {
            Some(true)
        } else {
            self.probe.as_ref().map(KernelProbe::is_answered)
        };
        if self.state.is_alive == Some(false) && is_alive == Some(true) {
            self.state.returned_at = now;
        }
        self.state.is_alive = is_alive;
        self.state.stall = Duration::from_millis(self.periods.stall_ms.into());
        self.state.pause = Duration::from_millis(self.periods.pause_ms.into());
    }

    /// Probes the peer's kernel while its speaker is suspected, and for as long as a VIP may wait for it.
    fn update_probe(&mut self, now: Time, is_suspected: bool, ownership: &Ownership) {
        let has_gone_recently = !self.is_up() && now <= self.state.down_at + LONGEST_WAIT;
        if !is_suspected && !has_gone_recently {
            self.probe = None;
            return;
        }
        if self.probe.is_some() {
            return;
        }
        self.probe = KernelProbe::new(now, &self.periods.targets, ownership);
        // A speaker that announced its exit was on a running node, so the probe starts out as answered. Otherwise
        // the first reply would look like the end of a pause, for which the election extends its wait.
        if self.presence == Presence::Absent
            && let Some(probe) = &mut self.probe
        {
            probe.note_reply();
        }
    }
}
