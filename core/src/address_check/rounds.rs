//! Decides which checks of this node run in each round, and collects their results.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound::{self, Excluded, Unbounded};

use super::case::Case;
use super::trial::{Evidence, Network, Subject, Task, Trial};
use super::wire::{Check, Message, Outcome, PER_MESSAGE, Stage};
use super::{CYCLE, Finding, ROUND, WrongReply};
use crate::k8s::node::NodeName;
use crate::ownership::Ownership;
use crate::reason::Reason;

/// The VIPs that the whole cluster starts to check in a round. With more than 100, the cycle grows.
const VIPS_PER_ROUND: usize = 5;

/// The connections per round with which this node's failures are repeated.
const REPEATED_CONNECTIONS: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Rounds {
    cases: BTreeMap<Check, Case>,
    /// The last VIP whose turn has come.
    cursor: Option<IpAddr>,
    /// Grows by the number of VIPs in each round. A turn costs the number of rounds in a cycle.
    credit: usize,
    trials: BTreeMap<Check, Trial>,
    /// The probes of this round, which are numbered from `first`.
    tasks: Vec<(Task, Option<Outcome>)>,
    first: u32,
}

impl Rounds {
    /// The verdict about each VIP: a failure if there is one, and otherwise that of the first stage.
    pub(super) fn findings(&self) -> BTreeMap<IpAddr, &Finding> {
        let mut all = Vec::from_iter(
            self.cases
                .iter()
                .rev()
                .filter_map(|(check, case)| Some((check.vip, case.finding()?))),
        );
        all.sort_by_key(|(_, finding)| finding.reason != Reason::CheckInconclusive);
        let mut findings = BTreeMap::new();
        findings.extend(all);
        findings
    }

    pub(super) fn failed(&self) -> impl Iterator<Item = Check> {
        self.cases
            .iter()
            .filter(|(_, case)| case.disqualifies())
            .map(|(check, _)| *check)
    }

    /// Adopts a failure that an earlier speaker on this node found.
    pub(super) fn restore(&mut self, check: Check) {
        let reason = match check.stage {
            Stage::Resolve => Reason::Unanswered,
            Stage::Connect => Reason::NotForwarded,
        };
        self.cases
            .entry(check)
            .or_insert_with(|| Case::decided(Finding::new(reason)));
    }

    pub(super) fn handle_outcomes(&mut self, from: &NodeName, first: u32, outcomes: Vec<Outcome>) {
        let tasks = self
            .tasks
            .iter_mut()
            .skip(first.wrapping_sub(self.first) as usize);
        for ((_, slot), outcome) in tasks.zip(outcomes).filter(|((task, _), _)| task.0 == *from) {
            *slot = Some(outcome);
        }
    }

    /// Discards the current round.
    pub(super) fn cancel(&mut self) {
        self.trials.clear();
    }

    /// Judges the last round.
    pub(super) fn finish(&mut self, ownership: &Ownership) -> Vec<WrongReply> {
        let outcome = |task: &Task| self.tasks.iter().find(|(it, _)| it == task)?.1.as_ref();
        let (mut wrong, filtered) = (Vec::new(), self.filtered(ownership));
        for (check @ Check { vip, stage }, trial) in std::mem::take(&mut self.trials) {
            let evidence = trial.judge(outcome);
            let mac = outcome(trial.test())
                .and_then(|it| it.other)
                .filter(|_| !trial.is_compared());
            // The control plane VIP is only reported. Nodes are its clients, so none may stand in for it.
            let is_unanswered = if ownership.has_stance(vip) {
                evidence == Evidence::Suspect
            } else {
                let mut case = self.cases.remove(&check).unwrap_or_default();
                if let Some(test) = outcome(trial.test()) {
                    case.open_port = trial.open_port(test);
                }
                let is_filtered = filtered.iter().any(|it| Some(*it) == network(check, ownership));
                case.record(evidence, is_filtered)
                    && self.cases.entry(check).or_insert(case).disqualifies()
                    && stage == Stage::Resolve
            };
            if mac.is_some() || is_unanswered {
                wrong.push(WrongReply {
                    vip,
                    prober: trial.test().0.clone(),
                    mac,
                });
            }
        }
        self.cases
            .retain(|Check { vip, .. }, case| match case.disqualifies() {
                true => ownership.cluster_state().claims.contains_key(vip),
                false => ownership.plan().announcements.contains_key(vip),
            });
        wrong
    }

    /// The networks on which some VIP is known not to resolve.
    fn filtered(&self, ownership: &Ownership) -> BTreeSet<Network> {
        let unanswered = self.failed().filter(|check| check.stage == Stage::Resolve);
        unanswered.filter_map(|check| network(check, ownership)).collect()
    }

    /// Starts a round, and returns its requests.
    pub(super) fn start(&mut self, ownership: &Ownership) -> Vec<(NodeName, Message)> {
        let mut urgent = Vec::from_iter(
            self.cases
                .iter()
                .filter_map(|(check, case)| Some((Reverse(case.urgency()?), *check))),
        );
        urgent.sort_unstable();
        let (mut connections, mut resolutions, filtered) = (0, BTreeMap::new(), self.filtered(ownership));
        for (_, check) in urgent {
            let has_room = match network(check, ownership).filter(|_| check.stage == Stage::Resolve) {
                // Resolutions are broadcast, so one VIP goes first. If it fails, the others need only one round.
                Some(network) => {
                    let count: &mut usize = resolutions.entry(network).or_default();
                    *count += 1;
                    *count == 1 || filtered.contains(&network) && *count <= VIPS_PER_ROUND
                }
                None => connections < REPEATED_CONNECTIONS,
            };
            if has_room {
                connections += self.add(check, ownership).unwrap_or(0);
            }
        }
        for vip in self.next_vips(ownership) {
            for check in [Stage::Resolve, Stage::Connect].map(|stage| Check { vip, stage }) {
                let is_wanted =
                    ownership.plan().announcements.contains_key(&vip) || self.cases.contains_key(&check);
                if is_wanted && !self.trials.contains_key(&check) {
                    self.add(check, ownership);
                }
            }
        }
        self.requests()
    }

    /// The owned and failed VIPs whose turn it is.
    fn next_vips(&mut self, ownership: &Ownership) -> Vec<IpAddr> {
        let owned = &ownership.plan().announcements;
        let away = BTreeSet::from_iter(
            self.failed()
                .map(|it| it.vip)
                .filter(|vip| !owned.contains_key(vip)),
        );
        // A conflict must not expire between two checks.
        let shortest = CYCLE
            .min(ownership.conflict_lifetime() / 3)
            .div_duration_f32(ROUND) as usize;
        let rounds = shortest
            .max(ownership.cluster_state().claims.len().div_ceil(VIPS_PER_ROUND))
            .max(1);
        let after = |start: Bound<IpAddr>| {
            let own = owned.range((start, Unbounded)).next().map(|(vip, _)| vip);
            own.into_iter()
                .chain(away.range((start, Unbounded)).next())
                .min()
                .copied()
        };
        self.credit += owned.len() + away.len();
        let count = VIPS_PER_ROUND.min(self.credit / rounds);
        self.credit %= rounds;
        Vec::from_iter((0..count).filter_map(|_| {
            self.cursor = self
                .cursor
                .and_then(|last| after(Excluded(last)))
                .or_else(|| after(Unbounded));
            self.cursor
        }))
    }

    /// Adds a check to this round if it can and should run, and returns its connections.
    fn add(&mut self, check: Check, ownership: &Ownership) -> Option<usize> {
        let Some(subject) = Subject::of(check, ownership) else {
            if !self.cases.get_mut(&check)?.suspend() {
                self.cases.remove(&check);
            }
            return None;
        };
        let trial = if let Some(case) = self.cases.get_mut(&check) {
            match case.resume(subject.version()) {
                true => subject.trial(case.turn(), case.needs_control(), ownership)?,
                false => subject
                    .trial(case.turn(), false, ownership)?
                    .limited_to(case.open_port?),
            }
        } else if let Some(trial) = subject.trial(0, false, ownership) {
            trial
        } else {
            // No peer is on the network. While some are down, that is not worth a write.
            let (speakers, nodes) = (
                ownership.speakers().count(),
                ownership.cluster_state().nodes.len(),
            );
            if speakers >= nodes.max(2) && !ownership.has_stance(check.vip) {
                self.cases
                    .insert(check, Case::decided(Finding::new(Reason::CheckInconclusive)));
            }
            return None;
        };
        Some(self.trials.entry(check).or_insert(trial).connections())
    }

    fn requests(&mut self) -> Vec<(NodeName, Message)> {
        self.first = self.first.wrapping_add(self.tasks.len() as u32);
        self.tasks.clear();
        for task in self.trials.values().flat_map(Trial::tasks) {
            if self.tasks.iter().all(|(it, _)| it != task) {
                self.tasks.push((task.clone(), None));
            }
        }
        self.tasks.sort_by(|(a, _), (b, _)| a.0.cmp(&b.0));
        let mut requests = Vec::from_iter(
            self.trials
                .values_mut()
                .flat_map(|trial| trial.stand_ins.drain(..)),
        );
        let mut first = self.first;
        for tasks in self
            .tasks
            .chunk_by(|(a, _), (b, _)| a.0 == b.0)
            .flat_map(|it| it.chunks(PER_MESSAGE))
        {
            let probes = tasks.iter().map(|((_, probe), _)| probe.clone()).collect();
            requests.extend(
                tasks
                    .first()
                    .map(|((node, _), _)| (node.clone(), Message::Probes { first, probes })),
            );
            first = first.wrapping_add(tasks.len() as u32);
        }
        requests
    }
}

fn network(check: Check, ownership: &Ownership) -> Option<Network> {
    Subject::of(check, ownership).map(Subject::network)
}
