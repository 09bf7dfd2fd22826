//! The rules of a case, with one letter for the evidence of each round.

use super::*;

/// Plays one round per letter. `None` if the case has ended.
fn play(rounds: &str) -> Option<Case> {
    let mut case = Case::default();
    let found = |reason| Evidence::Found(Finding::new(reason));
    for letter in rounds.chars() {
        let evidence = match letter {
            '+' => Evidence::Passed,
            'L' => Evidence::Lossy,
            '-' => Evidence::Suspect,
            'N' => found(Reason::NotForwarded),
            'P' => found(Reason::PartlyForwarded),
            'U' | 'u' => found(Reason::Unanswered),
            '?' => found(Reason::CheckInconclusive),
            _ => Evidence::Missing,
        };
        case.resume(0);
        if case.record(evidence, letter == 'u') == Disposition::Close {
            return None;
        }
    }
    Some(case)
}

#[test]
fn a_verdict_needs_agreement_and_ends_with_its_evidence() {
    for (rounds, expected) in [
        ("-NNNNNNN", "open"),
        ("-NNNN..NNNN", "NotForwarded"),
        ("-NNNN?NNNN", "open"),
        ("-NNNNNNNN+", "ended"),
        ("-NNNNNNNN???????????????????", "NotForwarded"),
        ("-NNNNNNNN????????????????????", "ended"),
        ("-PPPP++PPPP++", "PartlyForwarded"),
        ("-PPPPPPPP+++", "ended"),
        ("-PPPPPPPL", "ended"),
        ("-U", "open"),
        ("-u-.-", "Unanswered"),
        ("-???", "CheckInconclusive"),
        ("........................", "CheckInconclusive"),
        // During the backoff, only the open port passes or fails.
        ("-????+", "CheckInconclusive"),
        ("-????-NNNNNNNN", "NotForwarded"),
        ("-????++", "ended"),
    ] {
        let result = play(rounds).map_or("ended", |it| it.reason().map_or("open", Reason::as_str));
        assert_eq!(result, expected, "{rounds}");
    }
}

fn verdict(rounds: &str) -> Option<Reason> {
    play(rounds).unwrap().reason()
}

fn is_under_review(rounds: &str) -> bool {
    play(rounds).unwrap().review_rounds().is_some()
}

#[test]
fn a_failed_test_starts_a_review_with_a_comparison() {
    assert!(is_under_review("-"));
    assert!(play("-").unwrap().needs_comparison());
    assert!(!play(".").unwrap().needs_comparison());
}

#[test]
fn unanswered_is_only_retested_once_per_cycle() {
    assert!(!play("-u").unwrap().needs_comparison());
    assert!(!is_under_review("-u-"));
    assert!(!is_under_review("-u."));
}

#[test]
fn only_unanswered_is_confirmed_faster_on_a_filtered_network() {
    assert_eq!(rounds_to_confirm(Reason::Unanswered, true), 1);
    assert_eq!(rounds_to_confirm(Reason::Unanswered, false), 8);
    assert_eq!(rounds_to_confirm(Reason::NotForwarded, true), 8);
}

#[test]
fn missing_and_inconclusive_rounds_change_the_prober() {
    assert_eq!(play("-NP").unwrap().prober_index(), 0);
    assert_eq!(play("-.?").unwrap().prober_index(), 2);
}

#[test]
fn a_partial_fault_needs_three_consecutive_passes() {
    assert!(play("-N+").is_none());
    assert!(play("-P++.++").is_some());
    assert!(play("-P+++").is_none());
}

#[test]
fn packet_loss_counts_as_a_pass_after_a_verdict() {
    assert!(play("-PPPPPPPPLL").is_some());
    assert!(play("-PPPPPPPPLLL").is_none());
}

#[test]
fn a_verdict_stands_until_eight_rounds_agree_on_another() {
    assert_eq!(verdict("-PPPPPPPP???????"), Some(Reason::PartlyForwarded));
    assert_eq!(verdict("-PPPPPPPP????????"), Some(Reason::CheckInconclusive));
    assert!(!is_under_review("-PPPPPPPP???????P"));
}

#[test]
fn only_a_failure_survives_an_exhausted_review() {
    let missing = ".".repeat(24);
    assert_eq!(
        verdict(&format!("-PPPPPPPP{missing}")),
        Some(Reason::CheckInconclusive)
    );
    assert_eq!(
        verdict(&format!("-NNNNNNNN{missing}")),
        Some(Reason::NotForwarded)
    );
    assert!(!is_under_review(&format!("-NNNNNNNN{missing}")));
}

#[test]
fn only_a_failure_survives_suspension_and_for_twenty_cycles() {
    assert_eq!(play("-PPPPPPPP").unwrap().suspend(), Disposition::Close);
    let mut case = play("-NNNNNNNN").unwrap();
    for _ in 1..20 {
        assert_eq!(case.suspend(), Disposition::Keep);
        assert!(case.disqualifies());
        assert_eq!(case.finding(), None);
    }
    assert_eq!(case.suspend(), Disposition::Close);
}

#[test]
fn an_inconclusive_check_backs_off_exponentially() {
    let mut case = play("-???").unwrap();
    for skipped in [0, 1, 3, 7, 15, 31, 63, 63] {
        for _ in 0..skipped {
            assert_eq!(case.resume(0), Scope::OpenPortOnly);
        }
        assert_eq!(case.resume(0), Scope::Full);
        let evidence = Evidence::Found(Finding::new(Reason::CheckInconclusive));
        assert_eq!(case.record(evidence, false), Disposition::Keep);
    }
}

#[test]
fn new_pods_end_the_backoff_and_restart_the_streak() {
    assert_eq!(play("-????").unwrap().resume(1), Scope::Full);
    let mut case = play("-NNNNNNN").unwrap();
    case.resume(1);
    assert_eq!(case.review.unwrap().streak, 0);
}

#[test]
fn only_port_closed_follows_the_latest_port() {
    for (reason, expected) in [(Reason::PortClosed, 443), (Reason::NotForwarded, 80)] {
        let mut verdict = Finding::on_port(reason, Some(80));
        update_details(&mut verdict, Finding::on_port(reason, Some(443)));
        assert_eq!(verdict.port, Some(expected));
    }
}
