//! The writer against a scripted API server.

use ferrolb_runtime::testing::{Answer, Recorded, Script};
use serde_json::{Value, json};

use super::*;

const READ: &str = "GET /apis/ferrolb.io/v1alpha1/nodestates/n1";
const CREATE: &str = "POST /apis/ferrolb.io/v1alpha1/nodestates";
const REPLACE: &str = "PUT /apis/ferrolb.io/v1alpha1/nodestates/n1";
const NOT_FOUND: Answer = Answer::Refusal(404, "NotFound");

fn mk_desired(pod: &str) -> Desired {
    let mut report = NodeReport::default();
    report.speaker.pod = Some(pod.to_owned());
    Desired {
        node_uid: "uid-1".to_owned(),
        report,
    }
}

fn mk_stored(pod: &str, version: &str) -> Value {
    let mut object = json!(NodeState::new("n1", mk_desired(pod).report));
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "uid-1"});
    object["metadata"] = json!({
        "name": "n1", "resourceVersion": version, "labels": {"team": "a"}, "ownerReferences": [owner],
    });
    object
}

fn stored(pod: &str, version: &str) -> Answer {
    Answer::Object(mk_stored(pod, version))
}

/// Starts a writer for the pod `a`.
fn start(script: &Script) -> watch::Sender<Option<Desired>> {
    let (sender, receiver) = watch::channel(Some(mk_desired("a")));
    tokio::spawn(Writer::new(Api::all(script.client()), "n1".to_owned()).run(receiver));
    sender
}

/// Fails if the writer departs from the script within an hour.
async fn run_for_an_hour(script: &Script) -> Vec<Recorded> {
    let _desired = start(script);
    sleep(Duration::from_secs(3600)).await;
    script.played().await.unwrap()
}

/// Changes the desired state ten times a second until the script ends, and returns how long that took.
async fn time_under_churn(script: &Script) -> Duration {
    let (desired, began) = (start(script), Instant::now());
    tokio::spawn(async move {
        for change in 0..2000 {
            sleep(Duration::from_millis(100)).await;
            desired.send_replace(Some(mk_desired(&change.to_string())));
        }
    });
    script.played().await.unwrap();
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn does_not_write_an_equal_node_state() {
    run_for_an_hour(
        &Script::new()
            .then(READ, stored("a", "1"))
            .whenever(READ, stored("a", "1")),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn creates_the_node_state_again_after_its_deletion() {
    let script = Script::new()
        .then(READ, stored("a", "1"))
        .then(READ, NOT_FOUND)
        .then(CREATE, stored("a", "2"))
        .whenever(READ, stored("a", "2"));
    let requests = run_for_an_hour(&script).await;
    let expected =
        json!({"name": "n1", "ownerReferences": mk_stored("a", "")["metadata"]["ownerReferences"]});
    assert_eq!(requests[2].body["metadata"], expected);
}

#[tokio::test(start_paused = true)]
async fn replaces_the_state_of_another_pod_or_node_and_keeps_its_labels() {
    let mut of_old_node = mk_stored("a", "1");
    of_old_node["metadata"]["ownerReferences"][0]["uid"] = json!("uid-0");
    for before in [mk_stored("old", "1"), of_old_node] {
        let script = Script::new()
            .then(READ, Answer::Object(before))
            .then(REPLACE, stored("a", "2"))
            .whenever(READ, stored("a", "2"));
        assert_eq!(run_for_an_hour(&script).await[1].body, mk_stored("a", "1"));
    }
}

#[tokio::test(start_paused = true)]
async fn keeps_the_stored_pause_although_the_first_read_fails() {
    let now = clock::timestamp();
    let mut before = mk_stored("old", "1");
    before["pauseGrace"] = json!(PauseGrace::after(now, now));
    let script = Script::new()
        .then(READ, Answer::Refusal(500, "InternalError"))
        .then(READ, Answer::Object(before.clone()))
        .then(REPLACE, stored("a", "2"));
    let (last_pause, restored) = watch::channel(None);
    let mut writer = Writer::new(Api::all(script.client()), "n1".to_owned());
    writer.store_pauses(last_pause);
    let (_desired, receiver) = watch::channel(Some(mk_desired("a")));
    tokio::spawn(writer.run(receiver));
    let script = script.whenever(READ, stored("a", "2"));
    assert_eq!(
        script.played().await.unwrap()[2].body["pauseGrace"],
        before["pauseGrace"]
    );
    assert_eq!(restored.borrow().map(Timestamp::as_second), Some(now.as_second()));
}

#[tokio::test(start_paused = true)]
async fn restores_the_route_metric_and_stores_a_lower_one() {
    for (before, known, expected) in [
        (7, None, Some(7)),
        (7, Some(8), Some(7)),
        (7, Some(6), Some(6)),
        (-1, None, None),
    ] {
        let mut object = mk_stored("old", "1");
        object["routeMetric"] = json!(before);
        let script = Script::new()
            .then(READ, Answer::Object(object))
            .then(REPLACE, stored("a", "2"));
        let (metric, restored) = watch::channel(known);
        let mut writer = Writer::new(Api::all(script.client()), "n1".to_owned());
        writer.store_route_metric(metric);
        writer.sync(Some(mk_desired("a"))).await.unwrap();
        assert_eq!(
            script.played().await.unwrap()[1].body["routeMetric"],
            json!(expected)
        );
        assert_eq!(*restored.borrow(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn restores_the_route_metric_before_the_first_report_and_stores_a_change_at_once() {
    let mut object = mk_stored("a", "1");
    object["routeMetric"] = json!(7);
    let script = Script::new()
        .whenever(READ, Answer::Object(object))
        .then(REPLACE, stored("a", "2"));
    let (metric, desired) = (watch::Sender::default(), watch::Sender::default());
    let mut writer = Writer::new(Api::all(script.client()), "n1".to_owned());
    writer.store_route_metric(metric.clone());
    tokio::spawn(writer.run(desired.subscribe()));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(*metric.borrow(), Some(7));
    desired.send_replace(Some(mk_desired("a")));
    sleep(Duration::from_secs(1)).await;
    let lowered = Instant::now();
    metric.send_replace(Some(6));
    let requests = script.played().await.unwrap();
    assert_eq!(requests.last().unwrap().body["routeMetric"], 6);
    assert_eq!(lowered.elapsed().as_secs(), 0);
}

#[tokio::test(start_paused = true)]
async fn does_not_repeat_a_write_that_the_api_server_altered() {
    let script = Script::new()
        .then(READ, NOT_FOUND)
        .then(CREATE, stored("pruned", "1"))
        .whenever(READ, stored("pruned", "1"));
    run_for_an_hour(&script).await;
}

#[tokio::test(start_paused = true)]
async fn backs_off_without_the_crd_or_permission_however_often_the_state_changes() {
    for (read, write) in [
        (NOT_FOUND, NOT_FOUND),
        (NOT_FOUND, Answer::Refusal(403, "Forbidden")),
    ] {
        // A change that coincides with the successful attempt is written immediately.
        let script = Script::new()
            .whenever(READ, read)
            .whenever(CREATE, stored("a", "1"));
        let script = (0..11).fold(script, |script, _| script.then(CREATE, write.clone()));
        let elapsed = time_under_churn(&script.then(CREATE, stored("a", "1"))).await;
        assert!(elapsed > MAX_BACKOFF * 2, "12 attempts within {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn limits_the_rate_of_node_state_writes() {
    let script = Script::new().whenever(READ, stored("old", "1"));
    let script = (0..WRITE_BURST + 3).fold(script, |script, _| script.then(REPLACE, stored("a", "2")));
    assert_eq!(
        time_under_churn(&script).await.as_secs(),
        3 * WRITE_INTERVAL.as_secs()
    );
}

#[tokio::test(start_paused = true)]
async fn changing_route_counts_do_not_delay_the_state_of_a_session() {
    let mk = |state: &str, routes: i64| {
        let mut desired = mk_desired("a");
        let session = json!([{"peer": "router", "address": "192.0.2.1", "state": state, "routes": routes}]);
        desired.report.bgp = serde_json::from_value(session).unwrap();
        Some(desired)
    };
    let script = Script::new().whenever(READ, stored("old", "1"));
    let script = (0..=WRITE_BURST / 2).fold(script, |script, _| script.then(REPLACE, stored("a", "2")));
    let (desired, began) = (start(&script), Instant::now());
    for routes in 0..20 {
        desired.send_replace(mk("Established", routes));
        sleep(Duration::from_secs(1)).await;
    }
    desired.send_replace(mk("Connect", 0));
    let requests = script.played().await.unwrap();
    assert_eq!(requests.last().unwrap().body["bgp"][0]["state"], "Connect");
    assert_eq!(began.elapsed().as_secs(), 20);
}

#[tokio::test(start_paused = true)]
async fn prefix_changes_have_a_limited_bucket_of_their_own() {
    for (prefix_writes, seconds) in [(1, 10), (WRITE_BURST, 19), (WRITE_BURST + 1, 30)] {
        let script = Script::new().whenever(READ, stored("old", "1"));
        let writes = 0..WRITE_BURST + prefix_writes;
        let script = writes.fold(script, |script, _| script.then(REPLACE, stored("a", "2")));
        let (desired, began) = (start(&script), Instant::now());
        for change in 1..WRITE_BURST + prefix_writes {
            sleep(Duration::from_secs(1)).await;
            let mut next = mk_desired(&change.to_string());
            if change >= WRITE_BURST {
                let links = json!([{"name": "eth0", "macAddress": "", "prefixes": [format!("2001:db8:{change}::/64")]}]);
                next.report.network.interfaces = serde_json::from_value(links).unwrap();
            }
            desired.send_replace(Some(next));
        }
        script.played().await.unwrap();
        assert_eq!(
            began.elapsed().as_secs(),
            seconds,
            "{prefix_writes} prefix writes"
        );
    }
}
