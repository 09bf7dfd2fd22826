//! Connects to an owned VIP through the node to which it should move, for the election's preflights.
//!
//! For example, the owner n2 is NotReady, and cannot see whether n1 has a pod to forward to. Every 30 s, n2 sends a SYN for
//! the VIP to n1's MAC address, and the first SYN-ACK ends the preflight. Silence alone proves nothing, because a NetworkPolicy
//! may hide the pod from the nodes.
//!
//! Before the preflight times out, n1 therefore also connects through n2, as a control.
//!
//! [Glossary](crate::glossary): control, preflight.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::rounds::Rounds;
use super::wire::{Answer, Message, Outcome, PREFLIGHT_FLAG, Probe};
use crate::k8s::node::NodeName;
use crate::net::interface::Interface;
use crate::ownership::{Ownership, Preflight, PreflightResult};
use crate::time::Time;

/// The time between the attempts for one VIP.
const INTERVAL: Duration = Duration::from_secs(30);

/// How long before the end of a preflight its attempts include the control. Earlier controls would change nothing.
const CONTROL_PERIOD: Duration = Duration::from_secs(120);

const MAX_ATTEMPTS_PER_ROUND: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Destinations {
    /// The latest attempt of each running preflight.
    attempts: BTreeMap<IpAddr, Attempt>,
    last_number: u32,
}

#[derive(Debug)]
struct Attempt {
    destination: NodeName,
    at: Time,
    /// The number of both probes, which have different probers.
    number: u32,
    /// Each attempt takes the VIP's next port, because some may be unused.
    port_index: usize,
    test: Option<Answer>,
    control: Option<Answer>,
}

impl Destinations {
    /// Starts the attempts that are due, the longest overdue first. Returns the requests to their probers.
    pub(super) fn start_round(
        &mut self,
        now: Time,
        rounds: &Rounds,
        ownership: &Ownership,
    ) -> Vec<(NodeName, Message)> {
        let preflights = BTreeMap::from_iter(ownership.running_preflights(now));
        self.attempts.retain(|vip, _| preflights.contains_key(vip));
        let due_at = |vip: &IpAddr| {
            self.attempts
                .get(vip)
                .map_or(Time::ZERO, |last| last.at + INTERVAL)
        };
        let mut due = Vec::from_iter(preflights.into_iter().filter(|(vip, _)| due_at(vip) <= now));
        due.sort_by_key(|(vip, _)| due_at(vip));
        due.into_iter()
            .filter_map(|(vip, preflight)| self.start_attempt(now, vip, preflight, rounds, ownership))
            .take(MAX_ATTEMPTS_PER_ROUND)
            .flatten()
            .collect()
    }

    /// Returns `None` if the VIP has no TCP port with a ready pod, or the two nodes share no link.
    fn start_attempt(
        &mut self,
        now: Time,
        vip: IpAddr,
        preflight: &Preflight,
        rounds: &Rounds,
        ownership: &Ownership,
    ) -> Option<Vec<(NodeName, Message)>> {
        let target = ownership.pods().target(vip)?;
        let ports = ports_to_try(&target.ports, |port| rounds.has_case(vip, port));
        let next_index = self.attempts.get(&vip).map_or(0, |last| last.port_index + 1);
        let port_index = next_index.checked_rem(ports.len())?;
        let port = *ports.get(port_index)?;
        let own_link = ownership.checked_link(vip)?;
        let mut peers = ownership.check_peers(vip, own_link).into_iter();
        let (destination, peer_link) = peers.find(|(node, _)| **node == preflight.destination)?;

        self.last_number = self.last_number.wrapping_add(1) | PREFLIGHT_FLAG;
        let attempt = Attempt {
            destination: destination.clone(),
            at: now,
            number: self.last_number,
            port_index,
            test: None,
            control: None,
        };
        self.attempts.insert(vip, attempt);

        let request = |from: &Interface, via: &Interface| Message::Probes {
            first: self.last_number,
            probes: vec![Probe {
                link: from.index,
                address: vip,
                via: via.mac,
                ports: vec![port],
                per_port: 1,
            }],
        };
        let mut requests = vec![(ownership.node().clone(), request(own_link, peer_link))];
        // Source ranges may admit the sender of the control, and not the sender of the test.
        if preflight.until <= now + CONTROL_PERIOD && !target.has_source_ranges {
            requests.push((destination.clone(), request(peer_link, own_link)));
        }
        Some(requests)
    }

    pub(super) fn handle_outcomes(&mut self, from: &NodeName, first: u32, outcomes: &[Outcome]) {
        let Some(attempt) = self.attempts.values_mut().find(|attempt| attempt.number == first) else {
            return;
        };
        let answer = outcomes
            .first()
            .and_then(|outcome| outcome.answers.first())
            .copied();
        if *from == attempt.destination {
            attempt.control = answer;
        } else {
            attempt.test = answer;
        }
    }

    /// Returns each conclusive attempt once, with its VIP and destination.
    pub(super) fn poll_result(&mut self) -> Option<(IpAddr, NodeName, PreflightResult)> {
        for (vip, attempt) in &mut self.attempts {
            let result = match (attempt.test, attempt.control) {
                (Some(Answer::Accepted), _) => PreflightResult::Serves,
                (Some(Answer::Silent | Answer::Refused), Some(Answer::Accepted)) => {
                    PreflightResult::OnlyOwnerServes
                }
                _ => continue,
            };
            attempt.test = None;
            return Some((*vip, attempt.destination.clone(), result));
        }
        None
    }
}

/// The ports that are not known to fail through the owner, or else all ports.
fn ports_to_try(ports: &[u16], is_failing: impl Fn(u16) -> bool) -> Vec<u16> {
    let working = Vec::from_iter(ports.iter().copied().filter(|port| !is_failing(*port)));
    if working.is_empty() {
        ports.to_vec()
    } else {
        working
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Accepted, Refused, Silent, Unknown};
    use super::PreflightResult::{OnlyOwnerServes, Serves};
    use super::*;
    use crate::simulator::fixtures::mk_vip;

    #[test]
    fn a_failing_port_is_tried_only_if_all_fail() {
        assert_eq!(ports_to_try(&[79, 80], |port| port == 79), [80]);
        assert_eq!(ports_to_try(&[79, 80], |_| true), [79, 80]);
    }

    #[test]
    fn a_failure_counts_only_beside_an_accepted_control() {
        for (test, control, expected) in [
            (Accepted, Silent, Some(Serves)),
            (Silent, Accepted, Some(OnlyOwnerServes)),
            (Silent, Silent, None),
            (Unknown, Accepted, None),
            (Refused, Accepted, Some(OnlyOwnerServes)),
        ] {
            let attempt = Attempt {
                destination: "n2".into(),
                at: Time::ZERO,
                number: PREFLIGHT_FLAG,
                port_index: 0,
                test: None,
                control: None,
            };
            let mut destinations = Destinations::default();
            destinations.attempts.insert(mk_vip(0), attempt);
            for (prober, answer) in [("n1", test), ("n2", control)] {
                let outcome = Outcome {
                    answers: vec![answer],
                    ..Outcome::default()
                };
                destinations.handle_outcomes(&prober.into(), PREFLIGHT_FLAG, &[outcome]);
            }
            assert_eq!(destinations.poll_result().map(|(_, _, result)| result), expected);
            assert_eq!(destinations.poll_result(), None);
        }
    }
}
