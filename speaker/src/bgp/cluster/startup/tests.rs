//! The start of n1, one of two speakers, whose session with the peer `router` is down.

use ferrolb_core::bgp::config::Peer;
use ferrolb_core::bgp::session::State;
use ferrolb_crds::node_state::NodeReport;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::testing::{Answer, Script};
use serde_json::json;

use super::*;
use crate::bgp::{Credentials, Status, Target};

const OWN: &str = "GET /apis/ferrolb.io/v1alpha1/nodestates/n1";
const OTHER: &str = "GET /apis/ferrolb.io/v1alpha1/nodestates/n2";

const UP: (&str, &str) = ("router", "Established");
const DOWN: (&str, &str) = ("router", "Connect");

struct Fixture {
    script: Script,
    readiness: Readiness,
    snapshot: watch::Sender<Arc<Snapshot>>,
    statuses: watch::Sender<Statuses>,
}

/// A NodeState with sessions of these peers and states.
fn stored(sessions: &[(&str, &str)]) -> Answer {
    let mut report = NodeReport::default();
    for &(peer, state) in sessions {
        let mut session = BgpSession::default();
        peer.clone_into(&mut session.peer);
        state.clone_into(&mut session.state);
        report.bgp.push(session);
    }
    Answer::Object(json!(NodeState::new("node", report)))
}

impl Fixture {
    fn start(own: Answer, other: Answer) -> Self {
        let fixture = Self {
            script: Script::new().whenever(OWN, own).whenever(OTHER, other),
            readiness: Readiness::new(),
            snapshot: watch::Sender::default(),
            statuses: watch::Sender::default(),
        };
        let startup = Startup {
            node: "n1".into(),
            node_states: Api::all(fixture.script.client()),
            guard: fixture.readiness.guard("BGP sessions"),
            snapshot: fixture.snapshot.subscribe(),
            statuses: fixture.statuses.subscribe(),
            members: watch::Sender::new(Members {
                speakers: [("n1".into(), true), ("n2".into(), true)].into(),
                ..Members::default()
            }),
        };
        tokio::spawn(startup.run());
        let target = Target {
            peer: Peer::new("router", [192, 0, 2, 1].into(), 64512, 64513),
            credentials: Credentials::Known(None),
        };
        fixture.snapshot.send_replace(Arc::new(Snapshot {
            targets: [("router".to_owned(), target)].into(),
            ..Snapshot::default()
        }));
        fixture
    }

    async fn waiting() -> Self {
        let fixture = Self::start(stored(&[UP]), stored(&[UP]));
        assert!(!fixture.is_ready_after(600).await);
        fixture
    }

    async fn is_ready_after(&self, seconds: u64) -> bool {
        sleep(Duration::from_secs(seconds)).await;
        self.readiness.is_ready()
    }
}

#[tokio::test(start_paused = true)]
async fn waits_only_for_a_session_that_this_node_had_and_that_others_could_lose() {
    let second = ("second", "Established");
    let cases = [
        (stored(&[UP]), stored(&[UP]), false),
        (stored(&[UP]), stored(&[second]), false),
        (stored(&[UP]), Answer::Broken, false),
        (Answer::Broken, stored(&[UP]), false),
        (Answer::Broken, stored(&[DOWN]), true),
        (stored(&[UP]), stored(&[DOWN, second]), true),
        (stored(&[UP]), stored(&[]), true),
        (stored(&[DOWN]), stored(&[UP]), true),
        (stored(&[second]), stored(&[UP, second]), true),
        (Answer::Refusal(404, "NotFound"), stored(&[UP]), true),
        (Answer::Refusal(403, "Forbidden"), stored(&[UP]), true),
    ];
    for (number, (own, other, is_ready)) in cases.into_iter().enumerate() {
        let fixture = Fixture::start(own, other);
        assert_eq!(fixture.is_ready_after(6).await, is_ready, "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeats_a_failed_read_of_the_previous_sessions() {
    let fixture = Fixture::start(stored(&[DOWN]), stored(&[UP]));
    let _shared = fixture.script.clone().then(OWN, Answer::Broken);
    assert!(fixture.is_ready_after(6).await);
    fixture.script.played().await.expect("the first read failed");
}

#[tokio::test(start_paused = true)]
async fn names_the_peer_until_its_session_has_sent_the_routes() {
    let fixture = Fixture::waiting().await;
    let report = fixture.readiness.report();
    assert!(report.contains("had a session with BGPPeer router"), "{report}");
    let status = Status {
        state: State::Established,
        families: Vec::new(),
        routes: 1,
        is_synced: true,
        bfd: None,
        failure: None,
    };
    fixture
        .statuses
        .send_replace([("router".to_owned(), status)].into());
    assert!(fixture.is_ready_after(1).await);
}

#[tokio::test(start_paused = true)]
async fn stops_waiting_for_a_deleted_peer() {
    let fixture = Fixture::waiting().await;
    fixture.snapshot.send_replace(Arc::default());
    assert!(fixture.is_ready_after(1).await);
}

#[tokio::test(start_paused = true)]
async fn stops_waiting_once_the_router_is_down_for_all_nodes() {
    let fixture = Fixture::waiting().await;
    let _shared = fixture.script.clone().whenever(OTHER, stored(&[DOWN]));
    assert!(fixture.is_ready_after(11).await);
}
