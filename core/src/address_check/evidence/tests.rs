//! What the outcomes of one round show.

use std::net::SocketAddr;

use super::*;
use crate::address_check::probe_set::{Backend, Control};
use crate::address_check::wire::{Outcome, Probe};
use crate::net::interface::{IfIndex, MacAddress};

#[test]
fn only_a_difference_between_nodes_is_blamed() {
    use Reason::{CheckInconclusive, NotForwarded, PartlyForwarded, PortClosed};

    use PortAnswer::{Filtered, PartlyRefused, Refused, TimedOut};

    for (outcomes, reason, answer, moves) in [
        ("--- AAA A A A", NotForwarded, None, true),
        ("RRR AAA A A A", NotForwarded, None, true),
        ("--- A?A A A A", NotForwarded, None, true),
        ("--- AAA A A R", NotForwarded, None, true),
        ("--- AAA A A -A", NotForwarded, None, true),
        ("--- AAA A A A works", PartlyForwarded, None, false),
        ("A-- AAA A A A", PartlyForwarded, None, false),
        ("A-- AAA A A A vip", PartlyForwarded, None, false),
        ("--- AAA A A A vip", NotForwarded, None, true),
        ("--- AAA A A -A vip", CheckInconclusive, None, false),
        ("--- AAA A A A vip unseen", NotForwarded, Some(Filtered), true),
        ("--- AAA A A - vip unseen", NotForwarded, Some(Filtered), true),
        ("--- AAA A A A works unseen", NotForwarded, Some(Filtered), true),
        ("--- AAA - A A unseen", CheckInconclusive, None, false),
        ("--- --- A A A unseen", CheckInconclusive, Some(TimedOut), false),
        ("A-- AAA A A A unseen", PartlyForwarded, None, false),
        ("--? AAA A A A", CheckInconclusive, None, false),
        ("--- AAA - A A", CheckInconclusive, None, false),
        ("--- AAA A A -", CheckInconclusive, None, false),
        ("A-- AAA A A -A", CheckInconclusive, None, false),
        ("A-- A-A A A A", CheckInconclusive, None, false),
        ("--- RRR A A A", CheckInconclusive, None, false),
        ("--- --- - - -", CheckInconclusive, None, false),
        ("--- --- A A -", CheckInconclusive, Some(TimedOut), false),
        ("??? ??? A A ?", CheckInconclusive, Some(TimedOut), false),
        ("RRR RRR A A R", PortClosed, Some(Refused), false),
        ("ARA RAA A A A", PortClosed, Some(PartlyRefused), false),
        ("RRR AAA A A R vip", PortClosed, Some(PartlyRefused), true),
        ("RRR AAA A A RA works", PortClosed, Some(PartlyRefused), false),
    ] {
        let Evidence::Found(found) = judged(&compared_probes(), outcomes) else {
            panic!("no finding for {outcomes}");
        };
        let found_answer = found.ports.first().map(|port| port.answer);
        assert_eq!(
            (found.reason, found_answer, found.disqualifies()),
            (reason, answer, moves),
            "{outcomes}"
        );
    }
    assert_eq!(judged(&compared_probes(), "A-A AAA A A A"), Evidence::Suspect);
}

fn socket(host: u8) -> SocketAddr {
    ([192, 0, 2, host], 80).into()
}

/// The probes of a VIP with several pods.
fn compared_probes() -> ProbeSet {
    let task = |host| Task {
        prober: "n2".into(),
        probe: Probe {
            link: IfIndex(1),
            address: [192, 0, 2, host].into(),
            via: MacAddress([2; 6]),
            ports: vec![80],
            per_port: 2,
        },
    };
    ProbeSet {
        test: task(1),
        comparison: Some(Comparison {
            control: Some(Control {
                via: "n3".into(),
                task: task(2),
            }),
            link_probes: vec![task(3)],
            loss_probe: Some(task(5)),
            represents_clients: true,
        }),
        cross_checks: Some(CrossChecks {
            pod_probes: vec![task(4)],
            own_to_vip: Some(socket(1)),
            ..CrossChecks::default()
        }),
        backend: Backend::SeveralPods(0),
        stand_in_requests: Vec::new(),
    }
}

/// `outcomes` has a word each for the test, the control, and the link, loss and pod probes. Each letter is an answer,
/// and `a` is a connection that was accepted after a retransmission. Then `vip` and `pod` say that this node's own
/// connections were accepted, `unseen` that no SYN of the test reached its link, and `works` that another port
/// works. `overflow` says that this node's socket has missed frames.
fn judged(probes: &ProbeSet, outcomes: &str) -> Evidence {
    let answer = |letter| match letter {
        'A' | 'a' => Answer::Accepted,
        'R' => Answer::Refused,
        '?' => Answer::Unknown,
        _ => Answer::Silent,
    };
    let words = outcomes.split(' ').map(|word| Outcome {
        answers: word.chars().map(answer).collect(),
        retried: word.matches(['a', '-']).count() as u8,
        other: None,
    });
    let mut batch = Batch::default();
    batch.start(probes.tasks());
    batch.handle_outcomes(&"n2".into(), 0, words.collect());
    batch.own_connections.start(probes.own_connections());
    for (word, host) in [("vip", 1), ("pod", 4)] {
        if outcomes.contains(word) {
            batch.own_connections.handle_accepted(socket(host));
        }
    }
    if !outcomes.contains("unseen") {
        batch.arrivals.handle_syn(socket(1));
    }
    if outcomes.contains("overflow") {
        batch.arrivals.handle_overflow();
    }
    judge(probes, &batch, outcomes.contains("works"))
}

fn blamed(reason: Reason) -> Evidence {
    Evidence::Found(Finding {
        reason,
        port: Some(80),
        passes_through: Some("n3".into()),
        ports: Vec::new(),
    })
}

#[test]
fn a_round_needs_the_outcome_of_every_probe() {
    assert_eq!(judged(&compared_probes(), "AA AA A A"), Evidence::Missing);
    assert_eq!(judged(&compared_probes(), "AA -- - - -"), Evidence::Passed);
}

#[test]
fn after_an_overflow_unseen_syns_prove_no_filter() {
    for (outcomes, expected) in [
        ("-- AA A A - unseen overflow", blamed(Reason::CheckInconclusive)),
        (
            "-- AA A A A works unseen overflow",
            blamed(Reason::PartlyForwarded),
        ),
        ("-- AA A A A unseen overflow", blamed(Reason::NotForwarded)),
        ("AA AA A A A overflow", Evidence::Passed),
    ] {
        assert_eq!(judged(&compared_probes(), outcomes), expected, "{outcomes}");
    }
}

#[test]
fn a_filter_in_front_of_this_node_moves_even_a_vip_whose_clients_take_another_path_on_it() {
    let mut probes = compared_probes();
    probes.comparison.as_mut().unwrap().represents_clients = false;
    for (outcomes, moves) in [("-- AA A A A unseen", true), ("-- AA A A A", false)] {
        let evidence = judged(&probes, outcomes);
        assert!(
            matches!(evidence, Evidence::Found(found) if found.disqualifies() == moves),
            "{outcomes}"
        );
    }
}

#[test]
fn a_failure_without_a_comparison_is_only_suspect() {
    let probes = ProbeSet {
        comparison: None,
        cross_checks: None,
        ..compared_probes()
    };
    assert_eq!(judged(&probes, "--"), Evidence::Suspect);
}

#[test]
fn connections_that_return_to_the_prober_do_not_fail_a_test() {
    assert_eq!(judged(&compared_probes(), "A?A AAA A A A"), Evidence::Passed);
}

#[test]
fn a_network_policy_or_a_pod_that_limits_this_node_clears_it() {
    let mut probes = compared_probes();
    probes.backend = Backend::OnePod(0);
    probes.comparison = None;
    probes.cross_checks.as_mut().unwrap().own_to_pod = vec![socket(4)];
    for outcomes in [
        "- A pod",
        "- A pod vip",
        "- A pod vip unseen",
        "- - pod vip unseen",
    ] {
        assert_eq!(judged(&probes, outcomes), Evidence::Corroborated, "{outcomes}");
    }
    for outcomes in ["R A pod vip", "- - pod", "- A"] {
        assert_eq!(judged(&probes, outcomes), Evidence::Cleared, "{outcomes}");
    }
    // The way to a pod on another node may be broken, unless a reset has come back.
    probes.cross_checks.as_mut().unwrap().pod_probes.clear();
    assert_eq!(judged(&probes, "-"), Evidence::Corroborated);
    assert_eq!(judged(&probes, "R"), Evidence::Cleared);
}

#[test]
fn the_only_pod_must_accept_the_control_at_once() {
    let mut probes = compared_probes();
    probes.backend = Backend::OnePod(0);
    probes.cross_checks = None;
    assert_eq!(judged(&probes, "- A A A"), blamed(Reason::NotForwarded));
    assert_eq!(judged(&probes, "- a A A"), Evidence::Missing);
}

#[test]
fn one_retransmission_passes_and_any_number_does_with_one_pod() {
    let mut probes = compared_probes();
    assert_eq!(judged(&probes, "aA AA A A A"), Evidence::Passed);
    probes.backend = Backend::OnePod(0);
    assert_eq!(judged(&probes, "aa AA A A A"), Evidence::Passed);
}

#[test]
fn retransmissions_are_blamed_only_without_packet_loss() {
    let probes = compared_probes();
    assert_eq!(judged(&probes, "aa AA A A A"), blamed(Reason::PartlyForwarded));
    assert_eq!(judged(&probes, "aa aA A A A"), Evidence::Lossy);
    assert_eq!(judged(&probes, "aa AA A a A"), Evidence::Lossy);
}

#[test]
fn a_vip_is_unanswered_only_if_it_resolves_through_another_node() {
    let mut probes = compared_probes();
    probes.test.probe.ports.clear();
    probes.backend = Backend::Speaker;
    for (outcomes, reason) in [
        ("- A A A A", Reason::Unanswered),
        ("- A - A A", Reason::CheckInconclusive),
        ("- - A A A", Reason::CheckInconclusive),
    ] {
        let evidence = judged(&probes, outcomes);
        assert!(
            matches!(evidence, Evidence::Found(found) if found.reason == reason),
            "{outcomes}"
        );
    }
}
