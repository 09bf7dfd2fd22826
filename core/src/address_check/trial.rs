//! Chooses the probes of one round of a check, and interprets their outcomes.
//!
//! | Probe | Sent by | Through | Rules out |
//! |---|---|---|---|
//! | Test | A peer | This node | |
//! | Control | That peer or, with no third candidate, this node | Another candidate | A cause that a move would not cure |
//! | Witness | That peer | This node, for its own address | An isolated or congested switch port |
//! | Loss | That peer | This node, to its kubelet | Packet loss as the cause of retransmissions |
//! | Pod | That peer | This node, to a local pod's own address | A NetworkPolicy that admits clients but not nodes |

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use super::Finding;
use super::wire::{Answer, Check, MAX_CONNECTIONS, Message, Outcome, Probe, Stage};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, Interface, MacAddress};
use crate::ownership::Ownership;
use crate::placement::check_target::CheckTarget;
use crate::reason::Reason;

/// So many connections miss one pod of three in 0.15% of the trials.
const SAMPLE: usize = 16;

/// Firewalls leave it open between nodes.
const KUBELET_PORT: u16 = 10_250;

/// A probe, and the node that sends it.
pub(super) type Task = (NodeName, Probe);

/// A link, and whether the family is IPv4.
pub(super) type Network = (IfIndex, bool);

/// What one round shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    Passed,
    /// The test has needed retransmissions, for which this node is not to blame.
    Lossy,
    /// The test has failed, but that says nothing yet.
    Suspect,
    /// A prober has not replied.
    Missing,
    Found(Finding),
}

/// What a check needs of this node, and can lack for a while.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subject<'a> {
    check: Check,
    link: &'a Interface,
    /// `None` for a resolution.
    target: Option<&'a CheckTarget>,
}

#[derive(Debug)]
pub(super) struct Trial {
    test: Task,
    control: Option<(NodeName, Task)>,
    witnesses: Vec<Task>,
    pods: Vec<Task>,
    loss: Option<Task>,
    /// Whether there are several pods.
    is_balanced: bool,
    is_compared: bool,
    /// Whether a difference between test and control is one that clients would see.
    may_blame: bool,
    /// The requests to the nodes that must answer for a VIP that they do not own.
    pub(super) stand_ins: Vec<(NodeName, Message)>,
}

impl<'a> Subject<'a> {
    /// `None` unless this node could announce the VIP, and the stage should pass.
    pub(super) fn of(check: Check, ownership: &'a Ownership) -> Option<Self> {
        let link = ownership.checked_link(check.vip)?;
        let target = match check.stage {
            Stage::Resolve => None,
            // Kubernetes lists the pods of a failed node for almost a minute.
            Stage::Connect => Some(ownership.pods().target(check.vip).filter(|it| {
                !it.ports.is_empty()
                    && !ownership.pods().is_outdated()
                    && !it.pods.iter().any(|pod| ownership.has_gone(&pod.node))
            })?),
        };
        Some(Self { check, link, target })
    }

    /// Differs after a change that the service proxies may not have applied yet.
    pub(super) fn version(self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.target)
    }

    pub(super) const fn network(self) -> Network {
        (self.link.index, self.check.vip.is_ipv4())
    }

    /// `turn` selects the prober. `None` if no peer is on the network.
    pub(super) fn trial(self, turn: usize, is_compared: bool, ownership: &Ownership) -> Option<Trial> {
        let (vip, local) = (self.check.vip, (ownership.node(), self.link));
        let mut peers = ownership.check_peers(vip, self.link);
        let first = turn.checked_rem(peers.len())?;
        peers.rotate_left(first);
        let prober = *peers.first()?;
        let is_balanced = ownership.pods().of(vip).filter(|pod| pod.is_used).count() > 1;
        let ports = self.target.map_or(&[][..], |target| &target.ports);
        let per_port = match (is_balanced, is_compared) {
            (true, true) => SAMPLE.min(MAX_CONNECTIONS / ports.len().max(1)),
            (true, false) => SAMPLE.div_ceil(ports.len().max(1)),
            (false, _) => 1 + usize::from(is_compared),
        };
        let mut trial = Trial {
            test: task(prober, self.link.mac, vip, ports, per_port),
            control: None,
            witnesses: Vec::new(),
            pods: Vec::new(),
            loss: None,
            is_balanced,
            is_compared,
            may_blame: true,
            stand_ins: Vec::new(),
        };
        let mut paths = vec![(prober, local)];
        if is_compared {
            let candidates = ownership.other_candidates(vip);
            let mut others = peers
                .iter()
                .skip(1)
                .map(|via| (prober, *via))
                .chain([(local, prober)]);
            let control = others.find(|(_, via)| candidates.contains(&via.0));
            paths.extend(control);
            trial.control =
                control.map(|(from, via)| (via.0.clone(), task(from, via.1.mac, vip, ports, per_port)));
            let own = |is_ipv4| {
                self.link
                    .addresses
                    .iter()
                    .find(|it| it.addr().is_ipv4() == is_ipv4)
            };
            let own = [true, false].into_iter().filter_map(own);
            trial.witnesses = own
                .map(|it| task(prober, self.link.mac, it.addr(), &[], 1))
                .collect();
            if let Some(target) = self.target {
                let own = trial
                    .witnesses
                    .first()
                    .filter(|_| is_balanced)
                    .map(|(_, probe)| probe.address);
                trial.loss = own.map(|own| task(prober, self.link.mac, own, &[KUBELET_PORT], 2 * SAMPLE));
                let pods = target
                    .pods
                    .iter()
                    .filter(|pod| pod.node == *local.0 && !pod.ports.is_empty());
                trial.pods = pods
                    .map(|pod| task(prober, self.link.mac, pod.address, &pod.ports, 1))
                    .collect();
                // The datapath leaves the probes to kube-proxy, so they do not take the clients' path.
                trial.may_blame = !(ownership.is_protected(vip)
                    || target.has_session_affinity && is_balanced
                    || target.has_source_ranges && control.is_some_and(|(from, _)| from.0 == local.0));
            }
        }
        paths.retain(|(_, via)| self.target.is_none() && ownership.owner_of(vip) != Some(via.0));
        trial.stand_ins = Vec::from_iter(paths.into_iter().map(|((_, from), (node, link))| {
            (
                node.clone(),
                Message::StandIn {
                    vip,
                    link: link.index,
                    prober: from.mac,
                },
            )
        }));
        Some(trial)
    }
}

fn task(
    from: (&NodeName, &Interface),
    via: MacAddress,
    address: IpAddr,
    ports: &[u16],
    per_port: usize,
) -> Task {
    let (link, ports, per_port) = (from.1.index, ports.to_vec(), per_port as u8);
    (
        from.0.clone(),
        Probe {
            link,
            address,
            via,
            ports,
            per_port,
        },
    )
}

impl Trial {
    pub(super) const fn test(&self) -> &Task {
        &self.test
    }

    /// Keeps only the test of one port.
    pub(super) fn limited_to(mut self, port: u16) -> Self {
        self.test.1.ports = vec![port];
        self
    }

    /// A port on which every connection of the test was accepted.
    pub(super) fn open_port(&self, test: &Outcome) -> Option<u16> {
        let probe = &self.test.1;
        let mut rows = probe.ports.iter().zip(test.answers.chunks(probe.per_port.into()));
        rows.find(|(_, answers)| failures(answers) == 0).map(|row| *row.0)
    }

    pub(super) const fn is_compared(&self) -> bool {
        self.is_compared
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        let control = self.control.iter().map(|(_, task)| task);
        std::iter::once(&self.test)
            .chain(control)
            .chain(&self.witnesses)
            .chain(&self.pods)
            .chain(&self.loss)
    }

    /// Those of the test and the control.
    pub(super) fn connections(&self) -> usize {
        2 * self.test.1.ports.len() * usize::from(self.test.1.per_port)
    }

    pub(super) fn judge<'a>(&self, outcome: impl Fn(&Task) -> Option<&'a Outcome>) -> Evidence {
        let answers = |task: &Task| outcome(task).map_or(&[][..], |it| &it.answers);
        let test = answers(&self.test);
        // If this node drops a SYN, as for lack of a route, it selects a pod again for the retransmission.
        let is_slow = self.is_balanced && outcome(&self.test).is_some_and(|it| it.retried > 1);
        if self.tasks().any(|task| answers(task).is_empty()) {
            return Evidence::Missing;
        } else if failures(test) == 0 && !is_slow {
            return Evidence::Passed;
        } else if !self.is_compared {
            return Evidence::Suspect;
        }
        let mut of_pods = self.pods.iter().flat_map(answers);
        let may_blame = self.may_blame
            && !test.contains(&Answer::Unknown)
            && self.witnesses.iter().any(|task| failures(answers(task)) == 0)
            && of_pods.all(|it| matches!(it, Answer::Accepted | Answer::Refused));
        let control = self.control.as_ref().map_or(&[][..], |(_, task)| answers(task));
        let is_prompt = |task: &Task| {
            outcome(task).is_some_and(|it| it.retried == 0 && !it.answers.contains(&Answer::Unknown))
        };
        let is_only_slow_here = may_blame
            && self.loss.as_ref().is_some_and(is_prompt)
            && self.control.as_ref().is_some_and(|(_, task)| is_prompt(task));
        let found = compare(&self.test.1, test, control, may_blame).filter(|_| failures(test) > 0);
        let (reason, port) = match found {
            Some(found) => found,
            None if !is_slow => return Evidence::Suspect,
            None if is_only_slow_here => (Reason::PartlyForwarded, self.test.1.ports.first().copied()),
            None => return Evidence::Lossy,
        };
        let is_different = !matches!(reason, Reason::PortClosed | Reason::CheckInconclusive);
        let passes_through = self
            .control
            .as_ref()
            .filter(|_| is_different)
            .map(|(node, _)| node.clone());
        Evidence::Found(Finding {
            reason,
            port,
            passes_through,
        })
    }
}

fn failures(answers: &[Answer]) -> usize {
    answers.iter().filter(|it| **it != Answer::Accepted).count()
}

/// Explains a failed test, with the first port concerned. `None` if chance explains it too.
fn compare(
    probe: &Probe,
    test: &[Answer],
    control: &[Answer],
    may_blame: bool,
) -> Option<(Reason, Option<u16>)> {
    if probe.ports.is_empty() {
        let differs = may_blame && control == [Answer::Accepted];
        return Some((
            if differs {
                Reason::Unanswered
            } else {
                Reason::CheckInconclusive
            },
            None,
        ));
    }
    let (size, mut controls) = (probe.per_port.into(), control.chunks(probe.per_port.into()));
    let rows = probe.ports.iter().zip(test.chunks(size));
    let rows = Vec::from_iter(rows.map(|(port, test)| (*port, test, controls.next().unwrap_or_default())));
    // A port that fails through both nodes says nothing about this one.
    let open = rows
        .iter()
        .filter(|(.., control)| control.contains(&Answer::Accepted));
    let first = open
        .clone()
        .find(|(_, test, _)| failures(test) > 0)
        .map(|row| row.0);
    let is_closed = |(_, test, control): &&(u16, &[Answer], &[Answer])| {
        test.contains(&Answer::Refused) && (control.is_empty() || control.contains(&Answer::Refused))
    };
    if may_blame && first.is_some() && open.clone().all(|(.., control)| failures(control) == 0) {
        match open.map(|(_, test, _)| failures(test)).sum::<usize>() {
            _ if failures(test) == test.len() => Some((Reason::NotForwarded, first)),
            1 => None,
            _ => Some((Reason::PartlyForwarded, first)),
        }
    } else if let Some((port, ..)) = rows.iter().find(is_closed) {
        Some((Reason::PortClosed, Some(*port)))
    } else {
        let port = rows.iter().find(|(_, test, _)| failures(test) > 0);
        Some((Reason::CheckInconclusive, port.map(|row| row.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_difference_between_nodes_is_blamed() {
        use Reason::{CheckInconclusive, NotForwarded, PartlyForwarded, PortClosed};

        let (link, via) = (IfIndex(1), MacAddress([2; 6]));
        let probe = Probe {
            link,
            address: [192, 0, 2, 1].into(),
            via,
            ports: vec![80, 443],
            per_port: 3,
        };
        let answers = |text: &str| {
            let all = [Answer::Accepted, Answer::Refused, Answer::Silent];
            Vec::from_iter(text.chars().filter_map(|it| Some(all["AR-".find(it)?])))
        };
        for (test, control, may_blame, expected) in [
            ("--- ---", "AAA AAA", true, Some((NotForwarded, 80))),
            ("RRR RRR", "AAA AAA", true, Some((NotForwarded, 80))),
            ("--- ---", "RRR AAA", true, Some((NotForwarded, 443))),
            ("--- ---", "AAA AAA", false, Some((CheckInconclusive, 80))),
            ("RRR RRR", "AAA AAA", false, Some((CheckInconclusive, 80))),
            ("--- ---", "--- ---", true, Some((CheckInconclusive, 80))),
            ("--- ---", "", true, Some((CheckInconclusive, 80))),
            ("AAA ---", "AAA ---", true, Some((CheckInconclusive, 443))),
            ("A-- AAA", "AAA A-A", true, Some((CheckInconclusive, 80))),
            ("AAA ---", "AAA AAA", true, Some((PartlyForwarded, 443))),
            ("A-A -AA", "AAA AAA", true, Some((PartlyForwarded, 80))),
            ("A-A AAA", "AAA AAA", true, None),
            ("AAA RRR", "AAA RRR", false, Some((PortClosed, 443))),
            ("AAA ARA", "AAA RAA", true, Some((PortClosed, 443))),
            ("RRR AAA", "", true, Some((PortClosed, 80))),
        ] {
            let found = compare(&probe, &answers(test), &answers(control), may_blame);
            assert_eq!(
                found,
                expected.map(|(reason, port)| (reason, Some(port))),
                "{test} and {control}"
            );
        }
    }
}
