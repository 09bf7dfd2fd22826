//! When a move may break connections, and an outage may outlast a failover. The times are those of `docs/failover.md`,
//! and the conditions use only the script and what clients saw.

use std::collections::BTreeMap;

use super::Millis;
use super::script::{Kind, TICK, VIPS};
use super::world::{LAG, World};

/// How long an owner's speaker may stall or be down without a move, and how soon its addresses then move.
const STALL: [Millis; 2] = [4_000, 5_700];
/// The same if the node has all the pods.
const RESTART: [Millis; 2] = [7_500, 9_200];
/// How long such a node may be silent without a move.
const SILENCE: Millis = 59_000;
/// How soon addresses leave a node that has paused before.
const PAUSED_BEFORE: Millis = 3_700;
/// How long a speaker may take to sync after a start, a stall or the return of its link.
const SYNC: Millis = 4_500;
/// How long the other ports of a restarting switch may take to follow the first.
const REJOIN: Millis = 750;
/// How soon addresses leave a node without a default route, or reach a last resort.
const DEMOTION: Millis = 5_000;
/// How long a last resort waits for a speaker that has exited.
const LAST_RESORT: Millis = 30_000;
/// How long after its first use an address may still move to its pod.
const FIRST_USE: Millis = 2_000;
/// How soon the address check moves an address, and one whose pod is reachable only over a second network.
const CHECK: [Millis; 2] = [60_000, 9_700];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exemption {
    // A move broke connections.
    /// The user drained the owner or pinned the address.
    Requested,
    /// The owner could take no new connections, for longer than peers promise to wait.
    OwnerFailed,
    /// The address followed a change of its pods, and all connections were younger than [`FIRST_USE`].
    FirstUse,
    /// The older ones went to pods that had lost their label, which the owner had no means to know.
    UnlistedPod,
    /// Another node returned, and could not tell that it had been away: it has only one peer, or a second fault overlapped.
    Isolation,

    // An outage outlasted a failover.
    /// Peers waited for a speaker whose node was alive.
    SlowSpeaker,
    /// They waited for the speaker of the node with all the pods.
    PodsNode,
    /// They waited for a node that had paused before.
    PausedBefore,
    /// They lost the API server together with the pods' node or after it, and missed the new pod.
    UnseenPod,
    /// The owner lacked a default route.
    NoRoute,
    /// The nodes that could have served were syncing.
    Syncing,
    /// They were drained.
    LastResort,
    /// The owner let no client through, and the address check had not had an undisturbed minute.
    Unchecked,
}

impl Exemption {
    /// The most cases per 100 histories in a long run.
    const fn cap(self) -> u64 {
        match self {
            Self::FirstUse => 120,
            Self::PodsNode => 100,
            Self::OwnerFailed => 80,
            Self::Requested | Self::NoRoute => 40,
            Self::SlowSpeaker => 35,
            Self::Syncing | Self::Unchecked => 30,
            Self::Isolation | Self::LastResort | Self::PausedBefore | Self::UnseenPod => 2,
            Self::UnlistedPod => 1,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) ticks: u64,
    /// The ticks at which a Service had a connection to lose.
    pub(super) connected_ticks: u64,
    pub(super) harmless_moves: u64,
    pub(super) exemptions: BTreeMap<Exemption, u64>,
}

impl Tally {
    pub(super) fn count(&mut self, exemption: Exemption) {
        *self.exemptions.entry(exemption).or_default() += 1;
    }

    pub(super) fn check(&self, histories: u64) {
        assert!(
            2 * self.connected_ticks > self.ticks,
            "the clients were mostly idle"
        );
        for (exemption, count) in &self.exemptions {
            // One fault affects up to four Services, which doubles the standard deviation.
            let mean = (exemption.cap() * histories).div_ceil(100);
            let cap = mean + 3 * 2 * mean.isqrt();
            assert!(
                *count <= cap,
                "{exemption:?} applied {count} times; the cap is {cap}"
            );
        }
    }
}

pub(super) fn lacks_route(service: usize) -> impl Fn(Kind) -> bool {
    move |kind| kind == [Kind::NoIpv4Route, Kind::NoIpv6Route][usize::from(VIPS[service].is_ipv6())]
}

/// The faults of a live node that let no new client through.
pub(super) fn blocks_clients(service: usize, world: &World<'_>) -> impl Fn(Kind) -> bool + use<> {
    let uses_kube_proxy = service >= world.script.steered;
    move |kind| kind == Kind::RequestsFiltered || kind == Kind::ProxyStuck && uses_kube_proxy
}

fn is_drained(node: usize, world: &World<'_>) -> bool {
    world.had(node, LAG, |kind| kind == Kind::Drained)
}

/// Whether a speaker misses changes of the pods.
const fn blinds(kind: Kind) -> bool {
    kind.stops_replies() || matches!(kind, Kind::ApiBlocked)
}

/// A move that broke connections.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) service: usize,
    pub(super) from: usize,
    pub(super) to: usize,
    /// When the old owner last answered, and since when it has had all the pods.
    pub(super) answered_at: Millis,
    pub(super) sole_since: Option<Millis>,
    /// When the endpoints last changed.
    pub(super) changed_at: Millis,
    /// By pod, when the oldest was opened.
    pub(super) connections: BTreeMap<usize, Millis>,
}

impl Move {
    pub(super) fn exemption(&self, world: &World<'_>) -> Option<Exemption> {
        // A speaker without API access acts on the last request that it saw.
        let is_stale = |node| world.had(node, SYNC, blinds);
        let ago = if is_stale(self.from) || is_stale(self.to) {
            world.now
        } else {
            2 * LAG
        };
        let others = || (0..world.script.nodes).filter(|node| *node != self.from);
        let is_pinned = others().any(|node| world.had(node, ago, |kind| kind == Kind::Pinned(self.service)));
        let is_new = world.now <= self.changed_at + LAG + FIRST_USE || is_stale(self.from);
        let older = self
            .connections
            .iter()
            .filter(|(_, at)| !is_new || **at + FIRST_USE < world.now);
        let is_unknown = |pod: usize| {
            let unlabeled_at = world.workloads.pods[pod].unlabeled_at;
            unlabeled_at <= world.now && world.had(self.from, world.now - unlabeled_at + SYNC, blinds)
        };
        if is_pinned || world.had(self.from, ago, |kind| kind == Kind::Drained) {
            Some(Exemption::Requested)
        } else if self.has_owner_failed(world) {
            Some(Exemption::OwnerFailed)
        } else if older.clone().next().is_none() {
            Some(Exemption::FirstUse)
        } else if older.clone().all(|(pod, _)| is_unknown(*pod)) {
            Some(Exemption::UnlistedPod)
        } else {
            self.follows_isolation(world).then_some(Exemption::Isolation)
        }
    }

    fn follows_isolation(&self, world: &World<'_>) -> bool {
        let faults = world.script.faults.iter().filter(|it| {
            it.from <= world.now && !matches!(it.kind, Kind::Loss | Kind::ApiBlocked | Kind::NoIpv6Route)
        });
        let mut returns = faults.clone().filter(|it| {
            it.node != self.from
                && it.kind.stops_replies()
                && !it.kind.ends_speaker()
                && it.until <= world.now + TICK
                && self.answered_at < it.until + SYNC
        });
        returns.any(|it| {
            let overlapping = faults.clone().filter(|other| it.from < other.until + SYNC);
            world.script.nodes == 2 || overlapping.count() > 1
        })
    }

    fn has_owner_failed(&self, world: &World<'_>) -> bool {
        let blocks = blocks_clients(self.service, world);
        // The check's last round may predate the end of the fault.
        if world.had(self.from, 3_000, |kind| {
            blocks(kind) || kind == Kind::SecondNetwork
        }) {
            return true;
        }
        // A node that returns can answer for a moment before it hears of its successor.
        let faults = world
            .script
            .during(self.from, self.answered_at.saturating_sub(1_000), world.now);
        let kinds = Vec::from_iter(faults.filter(|it| it.kind.stops_replies()));
        // Only a speaker that saw the IPv6 routes go can blame the router.
        let mut losses = world
            .script
            .faults
            .iter()
            .filter(|it| it.kind == Kind::NoIpv6Route && it.from <= world.now);
        let has_missed_it =
            losses.any(|it| world.had(self.from, world.now - it.from + SYNC, Kind::stops_replies));
        if (VIPS[self.service].is_ipv4() || has_missed_it)
            && world.had(
                self.from,
                world.now - self.answered_at + 1_000,
                lacks_route(self.service),
            )
        {
            return true;
        }
        let Some(since) = kinds.iter().map(|it| it.from).min() else {
            return false;
        };
        let absence = world.now - since;
        let lacked_api = |node| world.had(node, absence + LAG, |kind| kind == Kind::ApiBlocked);
        let has_all_pods = self.sole_since.is_some_and(|sole| sole + LAG < since);
        // A new speaker knows an absent owner only from the claim's status.
        let is_unnamed = world.had(self.to, absence + LAG, Kind::ends_speaker)
            && (lacked_api(self.to) || lacked_api(self.from));
        let promised = if is_unnamed {
            0
        } else if has_all_pods && !lacked_api(self.to) && !lacked_api(self.from) {
            let was_watched = !world.had(self.to, absence + SYNC, Kind::stops_replies);
            match was_watched && kinds.iter().all(|it| it.kind.silences_node()) {
                true => SILENCE,
                false => RESTART[0],
            }
        } else if kinds
            .iter()
            .all(|it| matches!(it.kind, Kind::SpeakerCrash | Kind::SpeakerStall))
        {
            STALL[0]
        } else {
            0
        };
        absence >= promised
    }
}

/// A moment at which no node serves new clients.
#[derive(Debug)]
pub(super) struct Outage<'a> {
    pub(super) service: usize,
    /// When the outage began, or the endpoints changed after that.
    pub(super) changed_at: Millis,
    /// The nodes that could.
    pub(super) able: Vec<usize>,
    /// By node, when it last answered, and when it last had all the pods.
    pub(super) answered_at: &'a [Millis],
    pub(super) sole_at: &'a [Millis],
}

impl Outage<'_> {
    pub(super) fn exemption(&self, world: &World<'_>) -> Option<Exemption> {
        let last = *self.answered_at.iter().max()?;
        let mut owners = (0..world.script.nodes).filter(|node| self.answered_at[*node] == last);
        let of_others = || {
            self.able
                .iter()
                .map(|node| Self::of_successor(*node, world))
                .min()?
        };
        owners
            .find_map(|node| self.of_owner(node, world))
            .or_else(of_others)
    }

    fn of_owner(&self, node: usize, world: &World<'_>) -> Option<Exemption> {
        let (now, is_steered) = (world.now, self.service < world.script.steered);
        let absence = now - self.answered_at[node];
        let faults = || world.script.during(node, 0, now);
        if absence == 0 && world.has(node, blocks_clients(self.service, world)) {
            let begun = world.script.faults.iter().filter(|it| it.from <= now);
            let events = begun.map(|it| {
                if blocks_clients(self.service, world)(it.kind) {
                    it.from
                } else {
                    it.until
                }
            });
            return (now < events.max()?.max(self.changed_at) + CHECK[0]).then_some(Exemption::Unchecked);
        } else if world.has(node, |kind| kind == Kind::SecondNetwork) {
            return (absence < CHECK[1]).then_some(Exemption::PodsNode);
        } else if absence == 0 && self.able.iter().all(|node| is_drained(*node, world)) {
            return Some(Exemption::LastResort);
        } else if absence == 0 {
            let loss = faults().find(|it| lacks_route(self.service)(it.kind))?;
            // The time starts when the node can compare itself with a peer.
            let was_away = |node: &usize| world.had(*node, DEMOTION, Kind::stops_replies);
            let is_recent = now < loss.from + DEMOTION || was_away(&node) || self.able.iter().all(was_away);
            return (loss.kind == Kind::NoIpv6Route || is_recent).then_some(Exemption::NoRoute);
        }
        let had_all_pods = now < self.sole_at[node] + 1_000;
        let was_silent = world.had(node, RESTART[1].min(absence), Kind::silences_node);
        let is_blind = |node: &usize| world.had(*node, LAG, blinds);
        if !world.had(node, absence + LAG, Kind::stops_replies) {
            None
        } else if had_all_pods && (was_silent || !is_steered && absence < RESTART[1]) {
            Some(Exemption::PodsNode)
        } else if !is_steered && absence < STALL[1] && self.was_alive(node, world) {
            Some(Exemption::SlowSpeaker)
        } else if !is_steered && absence < PAUSED_BEFORE && world.group.pauses.contains_key(&node) {
            Some(Exemption::PausedBefore)
        } else {
            let had_them_then = self.answered_at[node] <= self.sole_at[node] + LAG
                || world.had(node, absence + LAG, |kind| kind == Kind::ApiBlocked);
            (had_them_then
                && self
                    .able
                    .iter()
                    .any(|it| Self::of_successor(*it, world).is_none())
                && self
                    .able
                    .iter()
                    .all(|it| is_blind(it) || Self::of_successor(*it, world).is_some()))
            .then_some(Exemption::UnseenPod)
        }
    }

    /// Whether the node's kernel has answered in the last second, and after its speaker stopped.
    fn was_alive(&self, node: usize, world: &World<'_>) -> bool {
        let since = (self.answered_at[node] + 20).max(world.now.saturating_sub(1_100));
        let mut faults = world.script.during(node, world.now + 1, world.now);
        !faults.any(|it| it.kind.silences_node() && it.from < since)
    }

    fn of_successor(node: usize, world: &World<'_>) -> Option<Exemption> {
        let others = || (0..world.script.nodes).filter(|other| *other != node);
        // A speaker that was away itself starts to wait for the owner only when it returns.
        let time = if others().any(|other| world.had(other, SYNC, Kind::stops_replies)) {
            RESTART[1]
        } else {
            SYNC
        };
        // A node that heard no peer stops answering when the first one returns, in case the switch has restarted.
        let was_alone = others().all(|other| world.had(other, REJOIN, Kind::stops_replies));
        let is_rejoining = was_alone && others().any(|other| !world.has(other, Kind::stops_replies));
        if world.now < SYNC || is_rejoining || world.had(node, time, Kind::stops_replies) {
            return Some(Exemption::Syncing);
        }
        let is_in_service = |other| !is_drained(other, world) && !world.has(other, Kind::stops_replies);
        let is_awaited = |other| {
            world.script.during(other, 0, world.now).any(|it| match it.kind {
                Kind::SpeakerExit => world.now < it.until.min(it.from + LAST_RESORT) + DEMOTION,
                kind => kind.stops_replies() && world.now < it.from + DEMOTION,
            })
        };
        (is_drained(node, world) && others().any(|other| is_awaited(other) || is_in_service(other)))
            .then_some(Exemption::LastResort)
    }
}
