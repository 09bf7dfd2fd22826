//! When a move may break connections.

use std::collections::BTreeMap;

use super::{DEMOTION, Exemption, NodeHistory, SYNC, blocks_clients, lacks_route};
use crate::clients::Millis;
use crate::clients::script::{Fault, Kind, TICK, VIPS};
use crate::clients::world::{LAG, World};
use crate::group::Input;

/// How long an owner's speaker may stall or be down without a move.
const STALL: Millis = 4_000;
/// The same if the node has all the pods.
const RESTART: Millis = 7_500;
/// How long such a node may be silent without a move.
const SILENCE: Millis = 59_000;
/// How long after its first use an address may still move to its pod.
const FIRST_USE: Millis = 2_000;
/// How long an owner's Node may be NotReady without a move.
const NOT_READY: Millis = 12_000;
/// The age of the address check's last round when its verdict moves an address.
const LAST_ROUND: Millis = 3_000;

/// A move that broke connections.
#[derive(Debug)]
pub(in crate::clients) struct Move {
    pub(crate) service: usize,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) owner: NodeHistory,
    pub(crate) destination: NodeHistory,
    /// When the endpoints last changed.
    pub(crate) changed_at: Millis,
    /// By pod, when the oldest was opened.
    pub(crate) connections: BTreeMap<usize, Millis>,
}

impl Move {
    pub(crate) fn exemption(&self, world: &World<'_>) -> Option<Exemption> {
        if self.is_requested(world) {
            return Some(Exemption::Requested);
        }
        if self.has_owner_failed(world) {
            return Some(Exemption::OwnerFailed);
        }
        self.for_fault(world)
            .or_else(|| self.for_pod(world))
            .or_else(|| self.follows_isolation(world).then_some(Exemption::Isolation))
    }

    /// A speaker without API access acts on the last request that it saw.
    fn is_requested(&self, world: &World<'_>) -> bool {
        let age = world.view_age(self.from).max(world.view_age(self.to));
        world.had(self.to, age, |kind| kind == Kind::Pinned(self.service))
            || world.had(self.from, age, |kind| kind == Kind::Drained)
    }

    /// Judges a move away from a live owner that has a fault.
    fn for_fault(&self, world: &World<'_>) -> Option<Exemption> {
        let is_recent = |at: Millis| world.now <= at + 2 * LAG;
        let is_in_view = |at: Millis| world.now <= at + world.view_age(self.from);
        // Only a speaker that has remained the owner waits.
        let age = world.now - self.owner.not_ready_since;
        let is_confirmed = NOT_READY <= age || world.had(self.from, age + SYNC, Kind::stops_election);
        let is_not_ready =
            is_confirmed && is_in_view(self.owner.not_ready_at) && is_in_view(self.owner.ready_elsewhere_at);
        let exemption = if self.has_owner_fault(world) {
            Exemption::Gain
        } else if is_not_ready {
            Exemption::NotReady
        } else {
            return None;
        };
        if is_recent(self.destination.could_serve_at) {
            return Some(exemption);
        }
        if !is_in_view(self.owner.reachable_pod_at) {
            return None;
        }
        // The address check tests only owners, and a missing route takes time to confirm. A move for nothing but a route
        // needs a destination with one.
        let blocks = blocks_clients(self.service, world);
        let is_for_route = !is_not_ready && !world.had(self.from, LAST_ROUND, &blocks);
        let mut faults = world.script.during(self.to, world.now + 1, world.now);
        let Some(loss) = faults.find(|it| lacks_route(self.service)(it.kind)) else {
            return Some(Exemption::HiddenFault);
        };
        let is_unconfirmed = loss.kind == Kind::NoIpv6Route
            || world.now < loss.from + DEMOTION
            || world.had(self.to, DEMOTION, Kind::stops_election);
        (!is_for_route && is_unconfirmed).then_some(Exemption::HiddenFault)
    }

    fn has_owner_fault(&self, world: &World<'_>) -> bool {
        let blocks = blocks_clients(self.service, world);
        if world.had(self.from, LAST_ROUND, |kind| {
            blocks(kind) || kind == Kind::SecondNetwork
        }) {
            return true;
        }
        let absence = world.now - self.owner.answered_at;
        if !world.had(self.from, absence + 1_000, lacks_route(self.service)) {
            return false;
        }
        // Only a speaker that saw the IPv6 routes go can blame the router.
        let mut losses = world.begun_faults().filter(|it| it.kind == Kind::NoIpv6Route);
        VIPS[self.service].is_ipv4()
            || losses.any(|it| world.had(self.from, world.now - it.from + SYNC, Kind::stops_election))
    }

    /// Judges a move by an owner that knew of no pod with older connections.
    fn for_pod(&self, world: &World<'_>) -> Option<Exemption> {
        let is_new =
            world.now <= self.changed_at + LAG + FIRST_USE || world.had(self.from, SYNC, Kind::stops_watches);
        let mut older = self
            .connections
            .iter()
            .filter(|(_, at)| !is_new || **at + FIRST_USE < world.now)
            .peekable();
        if older.peek().is_none() {
            let has_pod = world.now <= self.destination.pod_at + world.view_age(self.to);
            return has_pod.then_some(Exemption::FirstUse);
        }
        let is_unknown = |pod: usize| {
            let unlabeled_at = world.workloads.pods[pod].unlabeled_at;
            unlabeled_at <= world.now
                && world.had(self.from, world.now - unlabeled_at + SYNC, Kind::stops_watches)
        };
        older
            .all(|(pod, _)| is_unknown(*pod))
            .then_some(Exemption::UnlistedPod)
    }

    fn follows_isolation(&self, world: &World<'_>) -> bool {
        // A returning node answers until it has heard the owner. The move that drew the clients to it was judged before.
        let returned_at = self.owner.unheard_at;
        if world.now < returned_at + 1_000 && self.connections.values().all(|at| returned_at < *at) {
            return true;
        }

        let outages = || world.begun_faults().filter(|it| it.kind.stops_replies());
        let has_just_ended =
            |it: &&Fault| it.until <= world.now + TICK && self.owner.answered_at < it.until + SYNC;
        // The returning node draws the clients, and may lose them again once it has heard the owner.
        let explains_move =
            |it: &&Fault| it.node != self.from || self.connections.values().all(|at| it.until <= *at);
        let mut returns = outages()
            .filter(|it| !it.kind.ends_speaker())
            .filter(has_just_ended)
            .filter(explains_move);
        returns.any(|it| {
            let overlapping = outages().filter(|other| it.from < other.until + SYNC);
            world.script.nodes == 2 || overlapping.count() > 1
        })
    }

    fn has_owner_failed(&self, world: &World<'_>) -> bool {
        // A node that returns can answer for a moment before it hears of its successor.
        let faults = world
            .script
            .during(self.from, self.owner.answered_at.saturating_sub(1_000), world.now);
        let outages = Vec::from_iter(faults.filter(|it| it.kind.stops_replies()));
        let Some(since) = outages.iter().map(|it| it.from).min() else {
            return false;
        };
        since + self.promised_wait(&outages, since, world) <= world.now
    }

    /// How long peers must wait for an owner with these outages, of which the first began at `since`.
    fn promised_wait(&self, outages: &[&Fault], since: Millis, world: &World<'_>) -> Millis {
        let absence = world.now - since;
        let lacked_api = [self.from, self.to]
            .into_iter()
            .any(|node| world.had(node, absence + LAG, |kind| kind == Kind::ApiBlocked));
        // A new speaker knows an absent owner only from the claim's status.
        if lacked_api && world.had(self.to, absence + LAG, Kind::ends_speaker) {
            return 0;
        }
        // The failover from a silent node does not wait for a list of the pods.
        let lacks_pods = world.had(self.to, LAG, |kind| {
            matches!(kind, Kind::Late(Input::Claims | Input::EndpointSlices))
        });
        if lacks_pods && outages.iter().any(|it| it.kind.silences_node()) {
            return 0;
        }
        let has_all_pods = self.owner.sole_since.is_some_and(|sole| sole + LAG < since);
        // Peers do not wait for the pods' node while the user wants the address elsewhere.
        let mut others = (0..world.script.nodes).filter(|node| *node != self.from);
        let is_pinned_elsewhere = others.any(|node| {
            world.had(node, world.view_age(self.to), |kind| {
                kind == Kind::Pinned(self.service)
            })
        });
        if has_all_pods && !lacked_api && !is_pinned_elsewhere {
            let was_watched = !world.had(self.to, absence + SYNC, Kind::stops_replies);
            if was_watched && outages.iter().all(|it| it.kind.silences_node()) {
                return SILENCE;
            }
            return RESTART;
        }
        if outages
            .iter()
            .all(|it| matches!(it.kind, Kind::SpeakerCrash | Kind::SpeakerStall))
        {
            return STALL;
        }
        0
    }
}
