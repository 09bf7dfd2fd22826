//! Tracks which speakers are alive, with the SWIM protocol of the foca crate.
//!
//! Speakers must agree on who is up without the API server. Heartbeats are not enough, because only the owners of
//! VIPs send them. In SWIM, every member probes one peer at a time and gossips what it learns.
//!
//! For example, n3 loses power. n1 probes it, gets no reply, and asks n2 to try. That fails too, so n1 gossips that
//! n3 is *suspect*. A live n3 would hear this and *refute* it by raising its incarnation number. No refutation comes,
//! so after 300 ms n1 declares n3 down.
//!
//! The parameters were chosen by simulation. With a 95 ms probe period, 45 ms probe timeout and 300 ms suspicion,
//! groups of up to 50 detect a failure in about 1 s and have no false positives at 5% loss.
//!
//! foca does no I/O and has no clock. This module runs its timers, with two workarounds.
//!
//! First, foca 2.0 tells a member that it is down when a suspicion's timer fires, even after a refutation. The
//! healthy member would then have to rejoin under a new identity. The timer of a refuted suspicion is therefore
//! discarded.
//!
//! Second, a stall of this process must not use up a peer's time to reply. The timers therefore run on a
//! [`RunClock`], which leaves stalls out.

use std::collections::BTreeMap;
use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use foca::{
    AccumulatingRuntime, Config, Foca, Member, NoCustomBroadcast, OwnedNotification, PeriodicParams,
    PostcardCodec, State, Timer,
};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::clock::RunClock;
use super::envelope::{MAX_DATAGRAM, OVERHEAD};
use super::identity::Identity;
use super::profile::FailoverProfile;
use crate::k8s::node::NodeName;
use crate::time::Time;

/// Subtracted from SWIM's intervals to save wake-ups. `Membership` delays a SWIM timer by up to 10 ms if it can then
/// fire together with a heartbeat timer. With heartbeats every 50 ms, a SWIM timer of 45 ms therefore needs no
/// wake-up of its own.
const HEARTBEAT_LEAD: Duration = Duration::from_millis(5);
/// The suspicion timeout. Below 300 ms, groups of 50 have false positives.
const SUSPICION_TIMEOUT: Duration = Duration::from_millis(300);
/// Members that receive updates in each heartbeat interval.
const GOSSIP_FANOUT: usize = 3;
/// Transmissions per update. foca's default for small groups loses some updates.
const TRANSMISSIONS: u8 = 20;
/// How often, and to how many members that are down, this member sends a request to join. If they were only cut off,
/// that reunites the group.
const ANNOUNCE_TO_DOWN_INTERVAL: Duration = Duration::from_secs(1);
const ANNOUNCE_TO_DOWN_FANOUT: usize = 3;
/// The anti-entropy interval: how often one member is asked for its member list.
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a Down member is remembered.
const FORGET_DOWN: Duration = Duration::from_secs(3600);

/// The overhead of a `Swim` packet: its kind and length.
const FRAMING: usize = 3;

/// foca, its timers and its clock.
pub(super) struct Swim {
    foca: Foca<Identity, PostcardCodec, StdRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<Identity>,
    /// Ordered by deadline on foca's clock, then by foca's own order of kinds, then by age.
    timers: BTreeMap<(Time, u8, u64), Timer<Identity>>,
    /// The sequence number of the next timer, which keeps the keys of `timers` unique.
    next_timer: u64,
    /// While probing is suspended, the periodic timers that have fallen due.
    suspended: Option<Vec<Timer<Identity>>>,
    clock: RunClock,
}

impl Swim {
    pub(super) fn new(identity: Identity, profile: FailoverProfile, seed: u64) -> Self {
        Self {
            foca: Foca::new(
                identity,
                config(profile),
                StdRng::seed_from_u64(seed),
                PostcardCodec,
            ),
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
            suspended: None,
            clock: RunClock::default(),
        }
    }

    /// This member's current identity.
    pub(super) const fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    /// All known members, including those that are down.
    pub(super) fn members(&self) -> impl Iterator<Item = &Member<Identity>> {
        self.foca.iter_membership_state()
    }

    /// The present identity of a member.
    pub(super) fn identity_of(&self, name: &NodeName) -> Option<&Identity> {
        self.members()
            .map(Member::id)
            .find(|identity| identity.name == *name)
    }

    /// Whether this exact identity is alive or suspect.
    pub(super) fn is_active(&self, identity: &Identity) -> bool {
        let mut members = self.members();
        members.any(|member| member.id() == identity && member.state() != State::Down)
    }

    /// Handles a SWIM message from a peer.
    pub(super) fn handle_data(&mut self, data: &[u8], now: Time) -> Result<(), foca::Error> {
        let now = self.clock(now);
        let result = self.foca.handle_data(data, &mut self.runtime);
        self.schedule(now);
        result
    }

    /// Announces this member to a peer, which replies with its member list.
    pub(super) fn join(&mut self, through: Identity, now: Time) -> Result<(), foca::Error> {
        let now = self.clock(now);
        let result = self.foca.announce(through, &mut self.runtime);
        self.schedule(now);
        result
    }

    /// Marks a member down, skipping suspicion.
    pub(super) fn mark_down(&mut self, member: Identity, now: Time) -> Result<(), foca::Error> {
        let now = self.clock(now);
        let down = std::iter::once(Member::down(member));
        let tell_peers = true;
        let result = self.foca.apply_many(down, tell_peers, &mut self.runtime);
        self.schedule(now);
        result
    }

    /// Whether all known members are alive, and there is nothing to gossip about.
    pub(super) fn is_converged(&self) -> bool {
        self.foca.updates_backlog() == 0 && self.members().all(|member| member.state() == State::Alive)
    }

    /// Stops probing and gossiping, or resumes at once. The peers' probes are still answered.
    ///
    /// The caller suspends SWIM to save CPU while other traffic shows that all members are alive.
    pub(super) fn set_suspended(&mut self, is_suspended: bool, now: Time) {
        if is_suspended {
            self.suspended.get_or_insert_default();
        } else if let Some(held) = self.suspended.take() {
            let now = self.clock(now);
            for timer in held {
                self.insert(now, timer);
            }
        }
    }

    /// Fires due timers.
    pub(super) fn handle_timeout(&mut self, now: Time) -> Result<(), foca::Error> {
        let now = self.clock(now);
        let mut result = Ok(());
        while let Some(entry) = self.timers.first_entry() {
            let (deadline, ..) = *entry.key();
            if deadline > now {
                break;
            }
            let timer = entry.remove();
            if let Some(held) = &mut self.suspended
                && matches!(timer, Timer::ProbeRandomMember(_) | Timer::PeriodicGossip(_))
            {
                held.push(timer);
            } else if !self.is_refuted(&timer) {
                result = result.and(self.foca.handle_timer(timer, &mut self.runtime));
            }
            // Schedule from now rather than from the deadline, so that a late probe still gets its full timeout.
            self.schedule(now);
        }
        result
    }

    /// When to call `handle_timeout`.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.deadline().map(|deadline| self.clock.driver_time(deadline))
    }

    /// The next encoded SWIM message and its destination.
    pub(super) fn poll_send(&mut self) -> Option<(Identity, Vec<u8>)> {
        let (to, bytes) = self.runtime.to_send()?;
        Some((to, bytes.to_vec()))
    }

    /// The next change that foca reports.
    pub(super) fn poll_notification(&mut self) -> Option<OwnedNotification<Identity>> {
        self.runtime.to_notify()
    }

    /// Converts the caller's time to foca's clock, which leaves out stalls of this process.
    fn clock(&mut self, now: Time) -> Time {
        let deadline = self.deadline();
        self.clock.read(now, deadline)
    }

    fn deadline(&self) -> Option<Time> {
        self.timers.first_key_value().map(|((deadline, ..), _)| *deadline)
    }

    /// Whether a timer is the end of a suspicion that its member has refuted meanwhile.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown {
            member_id,
            incarnation,
            ..
        } = timer
        else {
            return false;
        };
        !self.members().any(|member| {
            member.id() == member_id
                && member.incarnation() == *incarnation
                && member.state() == State::Suspect
        })
    }

    /// Starts the timers that foca has requested.
    fn schedule(&mut self, now: Time) {
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.insert(now + after, timer);
        }
    }

    fn insert(&mut self, at: Time, timer: Timer<Identity>) {
        self.timers
            .insert((at, firing_order(&timer), self.next_timer), timer);
        self.next_timer += 1;
    }
}

fn config(profile: FailoverProfile) -> Config {
    let interval = profile.interval();
    // foca recommends starting from `new_lan`. Its group size affects only fields that are overridden below.
    let lan = Config::new_lan(NonZeroU32::MIN);
    Config {
        probe_period: interval * 2 - HEARTBEAT_LEAD,
        probe_rtt: interval - HEARTBEAT_LEAD,
        max_transmissions: NonZeroU8::new(TRANSMISSIONS).unwrap_or(NonZeroU8::MAX),
        suspect_to_down_after: SUSPICION_TIMEOUT * profile.factor(),
        remove_down_after: Some(FORGET_DOWN),
        max_packet_size: NonZeroUsize::new(MAX_DATAGRAM - OVERHEAD - FRAMING).unwrap_or(NonZeroUsize::MAX),
        notify_down_members: true,
        periodic_announce: periodic(ANTI_ENTROPY_INTERVAL, 1),
        periodic_announce_to_down_members: periodic(ANNOUNCE_TO_DOWN_INTERVAL, ANNOUNCE_TO_DOWN_FANOUT),
        periodic_gossip: periodic(interval - HEARTBEAT_LEAD, GOSSIP_FANOUT),
        ..lan
    }
}

fn periodic(frequency: Duration, members: usize) -> Option<PeriodicParams> {
    let num_members = NonZeroUsize::new(members)?;
    Some(PeriodicParams {
        frequency,
        num_members,
    })
}

/// foca's order of timers that are due at the same time. A `Timer` cannot itself be a map key, because its `Ord`
/// disagrees with its `Eq`.
const fn firing_order(timer: &Timer<Identity>) -> u8 {
    match timer {
        Timer::SendIndirectProbe { .. } => 0,
        Timer::ProbeRandomMember(_) => 1,
        Timer::ChangeSuspectToDown { .. } => 2,
        Timer::PeriodicAnnounce(_) => 3,
        Timer::PeriodicGossip(_) => 4,
        Timer::RemoveDown(_) => 5,
        Timer::PeriodicAnnounceDown(_) => 6,
    }
}

#[cfg(test)]
mod tests;
