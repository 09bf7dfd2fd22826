//! Tests of what the cut-over reports about the sessions.

use serde_json::{Value, from_value, json};

use super::*;
use crate::commands::migrate::collect;
use crate::commands::migrate::metallb::PRODUCT;
use crate::finding::reasons;
use crate::manifests;
use crate::output::plain;
use crate::snapshot::fixture::{healthy, merged, reporting, state};

const SAMPLE: &str = include_str!("../../../../../../tests/samples/metallb/bgp.yaml");
const WAIT: Wait = Wait {
    timeout: Duration::from_secs(1),
};

fn migration() -> Migration {
    let (objects, findings) = manifests::parse("f", SAMPLE.as_bytes()).unwrap();
    let mut migration = Migration::of(
        &PRODUCT,
        &mut collect::of_files(&PRODUCT, objects, findings, None).unwrap(),
    )
    .unwrap();
    migration.findings.clear();
    migration
}

#[test]
fn fails_until_metallbs_speakers_are_gone() {
    let running = || Speakers::Running(vec!["stop it".to_owned()]);
    for (speakers, existing, is_prepared, expected) in [
        (running(), None, true, &["SpeakersRunning"][..]),
        (running(), Some("edge"), true, &["SpeakersRunning", "BothConnect"]),
        (running(), None, false, &[]),
        (
            Speakers::Stopping(vec!["Pod p".to_owned()]),
            None,
            true,
            &["Timeout"],
        ),
        (Speakers::Stopped, Some("edge"), true, &[]),
        (Speakers::Absent, None, true, &["SpeakersNotFound"]),
    ] {
        let is_gone = matches!(speakers, Speakers::Stopped | Speakers::Absent);
        let existing = Vec::from_iter(existing.map(str::to_owned));
        let mut migration = migration();
        assert_eq!(
            Sessions { speakers, existing }.report(&mut migration, is_prepared, WAIT),
            is_gone
        );
        assert_eq!(reasons(&migration.findings), expected);
        assert_eq!(has_errors(&migration.findings), !is_gone && is_prepared);
    }
}

#[test]
fn an_empty_key_counts_as_a_missing_password() {
    let check = |data: Value| {
        let secret: Secret = from_value(json!({"data": data})).unwrap();
        missing_passwords(&migration().bgp, Some(&secret), &healthy())
    };
    assert_eq!(check(json!({"edge": "YQ==", "core": "Yg=="})), None);
    let finding = check(json!({"edge": ""})).unwrap();
    assert_eq!(finding.message, "These keys are missing or empty: edge, core.");
    assert!(finding.fix.unwrap().contains("kubectl -n system create secret"));
}

#[test]
fn succeeds_once_a_session_carries_each_address() {
    let up = json!({"peer": "edge", "address": "", "state": "Established", "routes": 1, "families": ["IPv4"], "advertisements": ["public"]});
    let error = json!({"reason": "WrongPassword", "message": "m", "fix": "f"});
    let down = merged(up.clone(), json!({"state": "Idle", "lastError": error}));
    for (session, expected, conclusion) in [
        (up, &["NoBGPSession"][..], "now advertises by BGP: 1."),
        (
            down,
            &["WrongPassword", "NoBGPSession", "Timeout"],
            "speakers are stopped",
        ),
    ] {
        let mut migration = migration();
        let mut snapshot = reporting(&[merged(state("n1", &[]), json!({"bgp": [session]}))]);
        snapshot.add(&migration.pools[0]);
        let routes = migration.coverage.routes.clone();
        conclude(&snapshot, &routes, &mut migration, WAIT);
        assert_eq!(reasons(&migration.findings), expected);
        assert!(plain(&migration).contains(conclusion), "{}", plain(&migration));
    }
}
