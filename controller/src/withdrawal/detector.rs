//! Decides when a node is dead and when it is back, without I/O.
//!
//! A Ready node is a *suspect* while a majority of all speakers report it silent. They are its *witnesses*. It is dead
//! after [`SILENT_ROUNDS`] rounds of probes without a sign of life:
//!
//! | Sign of life | Rules out |
//! |---|---|
//! | It answers a probe | A pause, a failed speaker, blocked gossip |
//! | Its speaker reports a witness silent | A partition in which it reaches the API server |
//! | Its kubelet renews its Lease | The same without a speaker |
//!
//! A round counts only if two witnesses accept the same probe, so neither a firewall nor the controller's own isolation
//! or stall looks like a death. A node is withdrawn once per suspicion, so the controller never fights its kubelet.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use ferrolb_core::time::Time;

/// How often to call [`Detector::round`].
pub(super) const ROUND: Duration = Duration::from_millis(100);

/// The last probe leaves 4 s after the first, so a pause of that length is over.
const SILENT_ROUNDS: u32 = 41;

/// The rounds before a failed withdrawal is repeated.
const RETRY_ROUNDS: u32 = 5;

/// How long a sign of life counts. Kubelets renew their Lease every 10 s, so a live suspect is not probed again.
const ALIVE_FOR: Duration = Duration::from_secs(15);

/// A renewal that arrives this early in a suspicion may have been sent before the failure.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// Two witnesses must accept, because one may be the controller's own node.
const ANSWERING_WITNESSES: usize = 2;
const PROBED_WITNESSES: usize = 3;

/// A node that has a NodeState.
pub(super) struct Member<'a> {
    pub(super) is_ready: bool,
    /// The peers that its speaker has lost.
    pub(super) silent: &'a BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// Connect to the node, and call [`Detector::answered`] if it answers.
    Probe(String),
    /// The witnesses of this suspect accept no probe, so its silence or refusal proves nothing.
    Warn(String),
    Restore(String),
    Withdraw(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Accepted,
    /// By the node's kernel, or by a filter on the way: kube-router rejects what a NetworkPolicy denies.
    Refused,
}

#[derive(Default)]
pub(super) struct Detector {
    suspects: BTreeMap<String, Suspect>,
    /// The nodes that have answered since the last round.
    answers: BTreeMap<String, Answer>,
}

#[derive(Default)]
struct Suspect {
    since: Time,
    /// Empty once the majority is gone. Only a withdrawn node remains a suspect then.
    witnesses: Vec<String>,
    reports_a_witness: bool,
    alive_until: Time,
    /// `None` before the first probe.
    silent_rounds: Option<u32>,
    /// Consecutive rounds that too few witnesses accepted.
    uncounted_rounds: u32,
}

impl Detector {
    /// Takes the current reports. A NotReady node is left to Kubernetes.
    pub(super) fn update(&mut self, now: Time, members: &BTreeMap<&str, Member<'_>>) {
        let ready = || members.iter().filter(|(_, member)| member.is_ready);
        let is_majority = |voters: &Vec<&str>| voters.len() * 2 > members.len();
        let mut votes = BTreeMap::<&str, Vec<&str>>::new();
        for (voter, member) in ready() {
            for peer in member.silent.iter().filter(|peer| peer != voter) {
                votes.entry(peer).or_default().push(voter);
            }
        }
        votes.retain(|_, voters| is_majority(voters));

        let mut known = mem::take(&mut self.suspects);
        for (&node, member) in ready() {
            let mut voters = votes.get(node).cloned().unwrap_or_default();
            // A suspect's own report may be stale.
            voters.retain(|voter| !votes.contains_key(voter));
            if !is_majority(&voters) {
                voters.clear();
            }
            let mut suspect = known.remove(node).unwrap_or_else(|| Suspect {
                since: now,
                ..Suspect::default()
            });
            if !voters.is_empty() || suspect.is_withdrawn() {
                suspect.reports_a_witness = voters.iter().any(|voter| member.silent.contains(*voter));
                suspect.witnesses = voters
                    .into_iter()
                    .take(PROBED_WITNESSES)
                    .map(str::to_owned)
                    .collect();
                self.suspects.insert(node.to_owned(), suspect);
            }
        }
    }

    /// Records that a kubelet has renewed its Lease.
    pub(super) fn renewed(&mut self, now: Time, node: &str) {
        if let Some(suspect) = self
            .suspects
            .get_mut(node)
            .filter(|it| now >= it.since + IN_FLIGHT)
        {
            suspect.alive_until = now + ALIVE_FOR;
        }
    }

    pub(super) fn answered(&mut self, node: String, answer: Answer) {
        self.answers.insert(node, answer);
    }

    /// Evaluates the last round of probes and starts the next.
    pub(super) fn round(&mut self, now: Time) -> BTreeSet<Action> {
        let answers = mem::take(&mut self.answers);
        let accepts = |node: &String| answers.get(node) == Some(&Answer::Accepted);
        let mut actions = BTreeSet::new();
        self.suspects.retain(|node, suspect| {
            // An answer before the first probe is left over from an earlier suspicion.
            let has_answered = suspect.silent_rounds.is_some() && answers.contains_key(node);
            if suspect.witnesses.is_empty() {
                // Either the node is back, or its witnesses have restarted.
                let action = if has_answered {
                    Action::Restore
                } else {
                    Action::Probe
                };
                actions.insert(action(node.clone()));
                return !has_answered;
            }
            if suspect.is_withdrawn() {
                return true;
            }
            let is_counted = suspect.witnesses.iter().filter(|it| accepts(it)).count() >= ANSWERING_WITNESSES;
            if has_answered && (is_counted || accepts(node)) || suspect.reports_a_witness {
                suspect.alive_until = now + ALIVE_FOR;
            }
            if now < suspect.alive_until {
                (suspect.silent_rounds, suspect.uncounted_rounds) = (None, 0);
                return true;
            }
            // A refusal that may be a filter's still interrupts the silence.
            let silent_rounds = suspect.silent_rounds.filter(|_| !has_answered);
            suspect.silent_rounds = Some(silent_rounds.map_or(0, |rounds| rounds + u32::from(is_counted)));
            if is_counted {
                suspect.uncounted_rounds = 0;
            } else {
                suspect.uncounted_rounds = suspect.uncounted_rounds.saturating_add(1);
                actions
                    .extend((suspect.uncounted_rounds == SILENT_ROUNDS).then(|| Action::Warn(node.clone())));
            }
            if suspect.is_withdrawn() {
                actions.insert(Action::Withdraw(node.clone()));
            } else {
                actions.extend(suspect.witnesses.iter().chain([node]).cloned().map(Action::Probe));
            }
            true
        });
        actions
    }

    /// Repeats a withdrawal that wrote nothing, if the node stays silent.
    pub(super) fn retry(&mut self, node: &str) {
        if let Some(suspect) = self.suspects.get_mut(node) {
            suspect.silent_rounds = Some(SILENT_ROUNDS - RETRY_ROUNDS);
        }
    }

    /// Whether rounds are needed.
    pub(super) fn is_active(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(super) fn suspects(&self) -> BTreeSet<&str> {
        self.suspects.keys().map(String::as_str).collect()
    }
}

impl Suspect {
    fn is_withdrawn(&self) -> bool {
        self.silent_rounds == Some(SILENT_ROUNDS)
    }
}

#[cfg(test)]
mod simulation;
