//! Runs the detector against a model of speakers, kubelets and the network, in which node `0` has faults.

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A pause, or a power loss.
    Silent,
    SpeakerDown,
    GossipBlocked,
    SwitchDown,
    /// The node reaches only the API server.
    Partitioned,
    PartitionedWithoutSpeaker,
    /// The speaker is down, and the controller reaches only its own node.
    ProbesBlocked,
    /// The same with a filter that rejects the probes.
    ProbesRejected,
    /// The speaker is down, and filters drop the probes of the node and reject the others.
    WitnessesRejected,
    /// Only the node's kernel runs.
    KubeletDown,
    /// The same, and its refusals never arrive in the same round as the witnesses' answers.
    KubeletDownWithJitter,
}

struct Model {
    detector: Detector,
    reports: BTreeMap<String, BTreeSet<String>>,
    /// How many of the other speakers report.
    voters: usize,
    is_ready: bool,
    round: u32,
    withdrawn: Vec<u32>,
    restored: Vec<u32>,
    warnings: u32,
}

impl Model {
    fn new(nodes: usize) -> Self {
        Self {
            detector: Detector::default(),
            reports: (0..nodes)
                .map(|node| (node.to_string(), BTreeSet::new()))
                .collect(),
            voters: nodes - 1,
            is_ready: true,
            round: 0,
            withdrawn: Vec::new(),
            restored: Vec::new(),
            warnings: 0,
        }
    }

    fn run(&mut self, fault: Fault, rounds: u32) -> &mut Self {
        for elapsed in 0..rounds {
            let now = Time::ZERO + ROUND * self.round;
            // Reports lag behind a recovery, but not behind a fault, which is the worst case.
            if elapsed == if fault == Fault::None { 10 } else { 0 } {
                self.report(now, fault);
            }
            if self.round.is_multiple_of(100) && renews(fault) {
                self.detector.renewed(now, "0");
            }
            for action in self.detector.round(now) {
                match action {
                    Action::Probe(node) => {
                        if let Some(answer) = answer(fault, &node, self.round) {
                            self.detector.answered(node, answer);
                        }
                    }
                    Action::Withdraw(node) => {
                        assert_eq!(node, "0");
                        self.withdrawn.push(self.round);
                    }
                    Action::Warn(_) => self.warnings += 1,
                    Action::Restore(_) => self.restored.push(self.round),
                }
            }
            self.round += 1;
        }
        self
    }

    fn report(&mut self, now: Time, fault: Fault) {
        let all: BTreeSet<_> = self.reports.keys().cloned().collect();
        for (index, silent) in self.reports.values_mut().enumerate() {
            match (fault, index) {
                (Fault::None, _) => silent.clear(),
                (Fault::GossipBlocked, _) | (Fault::Partitioned, 0) => silent.clone_from(&all),
                (Fault::SwitchDown, _) | (_, 0) => {}
                _ => {
                    *silent = (index <= self.voters)
                        .then(|| "0".to_owned())
                        .into_iter()
                        .collect();
                }
            }
        }
        let members = self.reports.iter().map(|(node, silent)| {
            let is_ready = self.is_ready || node != "0";
            (node.as_str(), Member { is_ready, silent })
        });
        self.detector.update(now, &members.collect());
    }
}

fn renews(fault: Fault) -> bool {
    !matches!(
        fault,
        Fault::Silent | Fault::SwitchDown | Fault::KubeletDown | Fault::KubeletDownWithJitter
    )
}

fn answer(fault: Fault, node: &str, round: u32) -> Option<Answer> {
    let is_odd = round % 2 == 1;
    let (accepts, refuses) = match fault {
        Fault::None | Fault::SpeakerDown | Fault::GossipBlocked => (true, false),
        Fault::Silent | Fault::Partitioned | Fault::PartitionedWithoutSpeaker => (node != "0", false),
        Fault::ProbesBlocked => (node == "1", false),
        Fault::ProbesRejected => (node == "1", true),
        Fault::WitnessesRejected => (false, node != "0"),
        Fault::KubeletDown => (node != "0", true),
        Fault::KubeletDownWithJitter => (node != "0" && is_odd, node == "0" && !is_odd),
        Fault::SwitchDown => (false, false),
    };
    accepts
        .then_some(Answer::Accepted)
        .or(refuses.then_some(Answer::Refused))
}

#[test]
fn no_sequence_of_three_faults_withdraws_a_live_node_or_hides_a_later_death() {
    let faults = [
        Fault::None,
        Fault::SpeakerDown,
        Fault::GossipBlocked,
        Fault::SwitchDown,
        Fault::Partitioned,
        Fault::ProbesBlocked,
        Fault::ProbesRejected,
        Fault::KubeletDown,
    ];
    let steps = Vec::from_iter(faults.iter().flat_map(|fault| [(*fault, 3), (*fault, 170)]));
    let pairs = steps
        .iter()
        .flat_map(|first| steps.iter().map(move |second| (*first, *second)));
    for (first, second) in pairs {
        for third in steps.iter().chain(&[(Fault::Silent, 40)]) {
            let (history, mut model) = ([first, second, *third], Model::new(3));
            for (fault, rounds) in history {
                model.run(fault, rounds);
            }
            let died = model.run(Fault::None, 11).round;
            model.run(Fault::Silent, 60).run(Fault::None, 12);
            assert_eq!(model.withdrawn, [died + 41], "{history:?}");
            assert_eq!(model.restored, [died + 71], "{history:?}");
            assert!(!model.detector.is_active(), "{history:?}");
        }
    }
}

#[test]
fn needs_a_majority_of_all_speakers() {
    for (nodes, needed) in [(1, 2), (2, 2), (3, 2), (4, 3), (5, 3), (8, 5)] {
        for voters in 0..nodes {
            let mut model = Model {
                voters,
                ..Model::new(nodes)
            };
            let withdrawals = model.run(Fault::Silent, 500).withdrawn.len();
            assert_eq!(withdrawals, usize::from(voters >= needed), "{voters} of {nodes}");
        }
    }
}

#[test]
fn a_lease_renewal_prevents_a_mistake_and_no_mistake_is_repeated() {
    for until_renewal in 1..80 {
        let mut model = Model::new(3);
        model
            .run(Fault::None, 100 - until_renewal)
            .run(Fault::PartitionedWithoutSpeaker, 600);
        let expected = usize::from(!(10..=41).contains(&until_renewal));
        assert_eq!(model.withdrawn.len(), expected, "{until_renewal}");
    }
}

#[test]
fn withdraws_a_node_that_dies_after_its_speaker() {
    let mut model = Model::new(3);
    model.run(Fault::SpeakerDown, 101).run(Fault::Silent, 300);
    assert_eq!(model.withdrawn, [100 + 150 + 41]);
}

#[test]
fn restores_only_a_ready_node_whose_speaker_and_kernel_are_back() {
    for (voters, is_ready, fault) in [
        (0, true, Fault::Silent),
        (2, true, Fault::SpeakerDown),
        (2, false, Fault::None),
    ] {
        let mut model = Model::new(3);
        model.run(Fault::Silent, 50);
        (model.voters, model.is_ready) = (voters, is_ready);
        model.run(fault, 300);
        assert_eq!((model.withdrawn.len(), model.restored.len()), (1, 0), "{fault:?}");
    }
}

#[test]
fn retries_only_while_the_node_is_silent() {
    for (fault, attempts) in [(Fault::Silent, 2), (Fault::SpeakerDown, 1)] {
        let mut model = Model::new(3);
        model.run(Fault::Silent, 42).detector.retry("0");
        assert_eq!(model.run(fault, 10).withdrawn.len(), attempts);
    }
}

#[test]
fn warns_once_if_the_witnesses_do_not_accept() {
    for (fault, warnings) in [
        (Fault::ProbesBlocked, 1),
        (Fault::ProbesRejected, 1),
        (Fault::WitnessesRejected, 1),
        (Fault::KubeletDown, 0),
        (Fault::KubeletDownWithJitter, 0),
        (Fault::Silent, 0),
        (Fault::SpeakerDown, 0),
    ] {
        assert_eq!(Model::new(3).run(fault, 99).warnings, warnings, "{fault:?}");
    }
}

#[test]
fn refusals_never_lead_to_a_withdrawal() {
    for fault in [Fault::WitnessesRejected, Fault::KubeletDownWithJitter] {
        assert!(Model::new(3).run(fault, 600).withdrawn.is_empty(), "{fault:?}");
    }
}
