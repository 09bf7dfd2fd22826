//! Tests which BGP watches run, and what they send.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrolb_runtime::index::Change;
use ferrolb_runtime::testing::{Answer, Script, event};
use ferrolb_runtime::watch::WatchMetrics;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::bgp::{BgpChange, BgpWatches, PodState};

const PEERS: &str = "GET /apis/ferrolb.io/v1alpha1/bgppeers";
const ADVERTISEMENTS: &str = "GET /apis/ferrolb.io/v1alpha1/bgpadvertisements";
const NODE_STATES: &str = "GET /apis/ferrolb.io/v1alpha1/nodestates";
const PODS: &str = "GET /api/v1/namespaces/ferrolb-system/pods";

/// Longer than several retries, and shorter than a watch.
const QUIET: Duration = Duration::from_secs(15);

fn start(script: &Script) -> mpsc::Receiver<BgpChange> {
    let (sink, changes) = mpsc::channel(8);
    let watches = BgpWatches {
        client: script.client(),
        namespace: "ferrolb-system".to_owned(),
        metrics: WatchMetrics::default(),
    };
    tokio::spawn(watches.run(sink));
    changes
}

async fn next(changes: &mut mpsc::Receiver<BgpChange>) -> BgpChange {
    let change = timeout(QUIET, changes.recv()).await.expect("a change");
    change.expect("the watches are running")
}

fn mk_list(items: &[Value]) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": "7"}, "items": items})
}

fn mk_object(name: &str, mut fields: Value) -> Value {
    fields["metadata"] = json!({"name": name, "resourceVersion": "7"});
    fields
}

/// A peer that lacks its AS numbers and has an invalid next hop.
fn mk_peer() -> Value {
    let spec = json!({"address": "192.0.2.1", "nextHops": ["word", "2001:DB8::7"]});
    mk_object("router", json!({"spec": spec}))
}

fn peers(addresses: &[&str]) -> BgpChange {
    let addresses = addresses.iter().map(|text| text.parse().expect("an address"));
    BgpChange::Peers(addresses.collect())
}

/// The objects of a list, by name.
fn listed<V>(change: Change<V>) -> BTreeMap<String, V> {
    let Change::Reset { objects, .. } = change else {
        panic!("not a list");
    };
    objects
        .into_iter()
        .map(|(key, value)| (key.name, value))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn watches_nothing_else_without_a_peer() {
    let script = Script::new()
        .then(PEERS, Answer::Object(mk_list(&[])))
        .then(PEERS, Answer::OpenEvents(vec![]));
    let mut changes = start(&script);
    assert_eq!(next(&mut changes).await, peers(&[]));
    assert!(timeout(QUIET, changes.recv()).await.is_err());
    script.played().await.expect("the script is followed");
}

#[tokio::test(start_paused = true)]
async fn a_missing_crd_or_permission_counts_as_no_peers_until_it_is_added() {
    for refusal in [
        Answer::Refusal(404, "NotFound"),
        Answer::Refusal(403, "Forbidden"),
    ] {
        let script = Script::new()
            .then(PEERS, refusal.clone())
            .then(PEERS, refusal)
            .then(PEERS, Answer::Object(mk_list(&[mk_peer()])))
            .whenever(PEERS, Answer::OpenEvents(vec![]));
        let others = [ADVERTISEMENTS, NODE_STATES, PODS].into_iter();
        let script = others.fold(script, |script, line| script.whenever(line, Answer::Silence));
        let mut changes = start(&script);
        assert_eq!(next(&mut changes).await, peers(&[]));
        assert_eq!(next(&mut changes).await, peers(&["192.0.2.1", "2001:db8::7"]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_count_as_no_peers() {
    let script = Script::new().whenever(PEERS, Answer::Broken);
    assert!(timeout(QUIET, start(&script).recv()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn lists_advertisements_sessions_and_pods_for_a_peer() {
    let advertisements = [
        mk_object(
            "invalid",
            json!({"spec": {"pools": ["home"], "communities": ["word"]}}),
        ),
        mk_object("malformed", json!({"spec": {"pools": 7}})),
    ];
    let sessions = ["Idle", "Established"]
        .map(|state| json!({"peer": state, "address": "", "state": state, "routes": 1}));
    let state = mk_object("n1", json!({"speaker": {"pod": "True"}, "bgp": sessions}));
    let pods = ["True", "False"].map(|status| {
        let conditions =
            json!([{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": status}]);
        let containers = json!([{"state": {"running": {}}}]);
        mk_object(
            status,
            json!({"status": {"conditions": conditions, "containerStatuses": containers}}),
        )
    });
    // The delays order the lists, and hold back the watches, which get the same answers.
    let late = |seconds, items: &[Value]| Answer::Late(Duration::from_secs(seconds), mk_list(items));
    let script = Script::new()
        .then(PEERS, Answer::Object(mk_list(&[mk_peer()])))
        .whenever(PEERS, Answer::OpenEvents(vec![]))
        .whenever(ADVERTISEMENTS, late(10, &advertisements))
        .whenever(NODE_STATES, late(11, &[state]))
        .whenever(PODS, late(12, &pods));
    let mut changes = start(&script);
    assert_eq!(next(&mut changes).await, peers(&["192.0.2.1", "2001:db8::7"]));

    let BgpChange::Advertisements(change) = next(&mut changes).await else {
        panic!("not the advertisements");
    };
    let found = listed(change);
    assert_eq!(found["malformed"], None);
    let names = found["invalid"].as_ref().map(|it| &it.pools.names);
    assert_eq!(names, Some(&BTreeSet::from(["home".to_owned()])));

    let BgpChange::Reports(change) = next(&mut changes).await else {
        panic!("not the NodeStates");
    };
    let found = listed(change);
    assert_eq!(found["n1"].pod.as_deref(), Some("True"));
    let names: Vec<&str> = found["n1"].sessions.iter().map(|it| it.peer.as_str()).collect();
    assert_eq!(names, ["Established"]);
    assert!(found["n1"].lacks_session);

    let BgpChange::Pods(change) = next(&mut changes).await else {
        panic!("not the pods");
    };
    let found = listed(change);
    assert_eq!(
        (found["True"], found["False"]),
        (PodState::Ready, PodState::Unready)
    );
}

#[tokio::test(start_paused = true)]
async fn stops_the_other_watches_with_the_last_peer() {
    let late = Answer::Late(QUIET / 2, mk_list(&[]));
    let script = Script::new()
        .then(PEERS, Answer::Object(mk_list(&[mk_peer()])))
        .then(PEERS, Answer::OpenEvents(vec![event("DELETED", &mk_peer())]))
        .whenever(ADVERTISEMENTS, late.clone())
        .whenever(NODE_STATES, late.clone())
        .whenever(PODS, late);
    let mut changes = start(&script);
    assert_eq!(next(&mut changes).await, peers(&["192.0.2.1", "2001:db8::7"]));
    assert_eq!(next(&mut changes).await, peers(&[]));
    assert!(timeout(QUIET, changes.recv()).await.is_err());
}
