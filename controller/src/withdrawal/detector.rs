//! Decides when a node is dead and when it is back, without I/O.
//!
//! kube-proxy keeps using a dead node's pods until Kubernetes marks the Node NotReady. The speakers notice much
//! sooner, and each lists its silent peers in its NodeState. The controller verifies that, and marks the pods not
//! ready.
//!
//! A Ready node is a *suspect* while a majority of all speakers report it silent. In each round, the controller probes
//! the suspect and some of these witnesses by connecting to their kubelets. The suspect is dead, and its pods are
//! *withdrawn* from their Services, after [`SILENT_ROUNDS`] rounds without a sign of life:
//!
//! | Sign of life | What has happened instead of a death |
//! |---|---|
//! | It answers a probe | A pause, a failed speaker, blocked gossip |
//! | Its speaker reports a witness silent | A partition in which it reaches the API server |
//! | Its kubelet renews its Lease | Such a partition while its speaker is down too |
//!
//! A round counts only if two witnesses accept their probes, so neither a firewall nor the controller's own isolation
//! or stall looks like a death. A node is withdrawn only once while it is a suspect: if its kubelet marks the pods
//! ready again, they stay ready.
//!
//! For example, n1 and n2 report n3 silent. For 4 s both accept every probe and n3 answers none, so n3 is withdrawn
//! and the probes stop. When n1 and n2 hear n3 again, it is probed again, and its first answer restores its pods.
//!
//! [Glossary](ferrolb_core::glossary): round, witness.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use ferrolb_core::time::Time;

/// How often to call [`Detector::round`].
pub(super) const ROUND: Duration = Duration::from_millis(100);

/// The number of silent rounds after which a suspect is dead. The last probe leaves 4 s after the first, so a node
/// that pauses for up to 4 s answers it.
const SILENT_ROUNDS: u32 = 41;

/// The rounds before a failed withdrawal is repeated.
const RETRY_ROUNDS: u32 = 5;

/// How long a sign of life suspends the probes. This exceeds the 10 s between a kubelet's Lease renewals, so a
/// suspect that keeps renewing is not probed again.
const ALIVE_FOR: Duration = Duration::from_secs(15);

/// A renewal that arrives this early in a suspicion may have been sent before the failure.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// How many witnesses must accept their probe for a round to count. One is too few, because it may be on the
/// controller's own node.
const ANSWERING_WITNESSES: usize = 2;

/// The most witnesses that are probed for one suspect.
const PROBED_WITNESSES: usize = 3;

/// A node that has a NodeState.
pub(super) struct Member<'a> {
    pub(super) is_ready: bool,
    /// The peers that its speaker reports silent.
    pub(super) silent: &'a BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// Connect to the node, and call [`Detector::answered`] if it answers.
    Probe(String),
    /// Warn that too few witnesses of this suspect accept probes, so its silence or refusal proves nothing.
    Warn(String),
    /// Mark the node's withdrawn pods ready again.
    Restore(String),
    /// Mark the node's pods not ready.
    Withdraw(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Accepted,
    /// The node's kernel refused the connection, or a filter on the way did: kube-router rejects what a
    /// NetworkPolicy denies.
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
    /// The witnesses to probe. Empty if the node was withdrawn and no majority reports it silent any more.
    witnesses: Vec<String>,
    /// Whether the suspect's NodeState lists one of the witnesses as silent. In a partition each side lists the
    /// other, whereas a dead node writes nothing. So this is a sign of life.
    reports_a_witness: bool,
    /// When the last sign of life expires.
    alive_until: Time,
    /// The counted rounds since the suspect last answered. `None` before the first probe.
    silent_rounds: Option<u32>,
    /// Consecutive rounds that too few witnesses accepted.
    uncounted_rounds: u32,
}

#[derive(PartialEq, Eq)]
enum Suspicion {
    Continues,
    Ends,
}

impl Detector {
    /// Updates the suspects from the silent peers in each NodeState. A NotReady node is left to Kubernetes.
    pub(super) fn update(&mut self, now: Time, members: &BTreeMap<&str, Member<'_>>) {
        let ready = || members.iter().filter(|(_, member)| member.is_ready);
        let is_majority = |voters: &Vec<&str>| voters.len() * 2 > members.len();
        // For each node, the Ready nodes that report it silent.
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
            // The votes of nodes that are themselves reported silent may be stale, and do not count.
            voters.retain(|voter| !votes.contains_key(voter));
            if !is_majority(&voters) {
                voters.clear();
            }
            let mut suspect = known.remove(node).unwrap_or_else(|| Suspect {
                since: now,
                ..Suspect::default()
            });
            // A withdrawn node stays a suspect even without a majority, so that its pods can be restored.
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
        if let Some(suspect) = self.suspects.get_mut(node)
            && now >= suspect.since + IN_FLIGHT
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
        let mut actions = BTreeSet::new();
        self.suspects
            .retain(|node, suspect| suspect.round(now, node, &answers, &mut actions) == Suspicion::Continues);
        actions
    }

    /// Repeats a withdrawal that wrote nothing, by winding the count back by [`RETRY_ROUNDS`].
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
    /// Evaluates the last round's `answers` for this suspect, whose name is `node`, and adds the next actions.
    fn round(
        &mut self,
        now: Time,
        node: &str,
        answers: &BTreeMap<String, Answer>,
        actions: &mut BTreeSet<Action>,
    ) -> Suspicion {
        // An answer before the first probe is left over from an earlier suspicion.
        let has_answered = self.silent_rounds.is_some() && answers.contains_key(node);
        if self.witnesses.is_empty() {
            // The node was withdrawn, and no majority reports it silent any more. Either it is back, or its witnesses
            // have restarted and forgotten it. Only an answer tells which.
            if has_answered {
                actions.insert(Action::Restore(node.to_owned()));
                return Suspicion::Ends;
            }
            actions.insert(Action::Probe(node.to_owned()));
            return Suspicion::Continues;
        }
        // The node is withdrawn and still reported silent, so there is nothing to probe for.
        if self.is_withdrawn() {
            return Suspicion::Continues;
        }

        let accepts = |node: &str| answers.get(node) == Some(&Answer::Accepted);
        let accepting_witnesses = self.witnesses.iter().filter(|witness| accepts(witness)).count();
        let is_counted = accepting_witnesses >= ANSWERING_WITNESSES;
        // A refusal is a sign of life only if the witnesses accept. Otherwise a filter may refuse every probe.
        let answer_proves_life = has_answered && (is_counted || accepts(node));
        if answer_proves_life || self.reports_a_witness {
            self.alive_until = now + ALIVE_FOR;
        }
        // A recent sign of life suspends the probes, and the count starts over afterwards.
        if now < self.alive_until {
            self.silent_rounds = None;
            self.uncounted_rounds = 0;
            return Suspicion::Continues;
        }

        self.silent_rounds = match self.silent_rounds {
            None => Some(0),
            // A refusal restarts the count, even though it may come from a filter.
            Some(_) if has_answered => Some(0),
            Some(rounds) if is_counted => Some(rounds + 1),
            Some(rounds) => Some(rounds),
        };
        if is_counted {
            self.uncounted_rounds = 0;
        } else {
            self.uncounted_rounds = self.uncounted_rounds.saturating_add(1);
            if self.uncounted_rounds == SILENT_ROUNDS {
                actions.insert(Action::Warn(node.to_owned()));
            }
        }

        let has_reached_limit = self.silent_rounds == Some(SILENT_ROUNDS);
        if has_reached_limit {
            actions.insert(Action::Withdraw(node.to_owned()));
        } else {
            actions.extend(self.witnesses.iter().cloned().map(Action::Probe));
            actions.insert(Action::Probe(node.to_owned()));
        }
        Suspicion::Continues
    }

    fn is_withdrawn(&self) -> bool {
        self.silent_rounds == Some(SILENT_ROUNDS)
    }
}

#[cfg(test)]
mod simulation;
