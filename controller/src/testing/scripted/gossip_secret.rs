//! Tests creating and restoring the gossip Secret.

use std::time::Duration;

use ferrolb_runtime::shutdown;
use ferrolb_runtime::testing::{Answer, Recorded, Script, event};
use ferrolb_runtime::watch::WatchMetrics;
use k8s_openapi::ByteString;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::events;
use crate::gossip_secret::{Keeper, ensure};
use crate::metrics::Metrics;

const SECRETS: &str = "POST /api/v1/namespaces/ferrolb-system/secrets";
const READ: &str = "GET /api/v1/namespaces/ferrolb-system/secrets";
const DAEMON_SETS: &str = "GET /apis/apps/v1/namespaces/ferrolb-system/daemonsets";
const EVENTS: &str = "POST /apis/events.k8s.io/v1/namespaces/ferrolb-system/events";

const OLD: &str = "the old secret, which is long enough";
const BOTH: &str = "the old secret, which is long enough\nthe new secret, which is long enough";

async fn ensure_against(answers: Vec<Answer>) -> usize {
    let mut script = Script::new();
    for answer in answers {
        script = script.then(SECRETS, answer);
    }
    let ensured = ensure(script.client(), "ferrolb-system", "ferrolb-gossip").await;
    ensured.expect("there are random numbers");
    script.played().await.expect("the script is followed").len()
}

#[tokio::test(start_paused = true)]
async fn retries_until_secret_is_created() {
    let made = Answer::Object(json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "ferrolb-gossip"},
    }));
    let answers = vec![
        Answer::Broken,
        Answer::Silence,
        Answer::Trickle,
        Answer::Throttled(2),
        Answer::Refusal(401, "Unauthorized"),
        Answer::Refusal(403, "Forbidden"),
        Answer::Refusal(503, "ServiceUnavailable"),
        made,
    ];
    assert_eq!(ensure_against(answers).await, 8);
}

#[tokio::test(start_paused = true)]
async fn keeps_existing_secret() {
    assert_eq!(
        ensure_against(vec![Answer::Refusal(409, "AlreadyExists")]).await,
        1
    );
}

fn mk_secret(keys: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": "ferrolb-gossip", "namespace": "ferrolb-system", "resourceVersion": "2"},
        "data": {"key": ByteString(keys.into())},
    })
}

fn mk_list(items: &[Value]) -> Answer {
    Answer::Object(json!({"metadata": {"resourceVersion": "1"}, "items": items}))
}

fn mk_speakers(ready: u8) -> Answer {
    let status = json!({
        "desiredNumberScheduled": 3, "currentNumberScheduled": 3, "numberMisscheduled": 0, "numberReady": ready,
    });
    mk_list(&[json!({"metadata": {"name": "ferrolb-speaker"}, "status": status})])
}

fn mk_event() -> Answer {
    Answer::Object(json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {}}))
}

/// Lists the Secret with the old key, and then reports these changes.
fn watching(changes: &[(&str, &str)]) -> Script {
    let events = changes.iter().map(|(kind, keys)| event(kind, &mk_secret(keys)));
    Script::new()
        .then(READ, mk_list(&[mk_secret(OLD)]))
        .then(READ, Answer::OpenEvents(events.collect()))
}

/// Runs a keeper and shuts it down after `seconds`. Returns its requests and the metrics.
async fn keep(script: Script, seconds: u64) -> (Vec<Recorded>, String) {
    let mut registry = Registry::default();
    let (events, publisher) = events::channel("us".to_owned(), &mut registry);
    let keeper = Keeper {
        client: script.client(),
        namespace: "ferrolb-system".to_owned(),
        name: "ferrolb-gossip".to_owned(),
        watch_metrics: WatchMetrics::register(&mut registry),
        metrics: Metrics::register(&mut registry),
        events,
    };
    let (trigger, stop) = shutdown::channel();
    let end = async {
        sleep(Duration::from_secs(seconds)).await;
        trigger.request();
    };
    let (result, (), ()) = tokio::join!(keeper.run(stop), publisher.run(script.client()), end);
    result.expect("there are random numbers");
    let mut metrics = String::new();
    encode(&mut metrics, &registry).expect("text");
    (script.played().await.expect("the script is followed"), metrics)
}

#[tokio::test(start_paused = true)]
async fn restores_the_last_valid_keys_even_during_shutdown() {
    for seconds in [30, 1] {
        let script = watching(&[("MODIFIED", BOTH), ("MODIFIED", "short"), ("DELETED", "short")])
            .then(SECRETS, Answer::Object(mk_secret(BOTH)))
            .then(EVENTS, mk_event());
        let (requests, metrics) = keep(script, seconds).await;
        assert!(requests[0].query.contains("metadata.name%3Dferrolb-gossip"));
        assert_eq!(requests[2].body["data"], mk_secret(BOTH)["data"]);
        assert_eq!(requests[3].body["reason"], "GossipSecretRestored");
        assert!(metrics.contains("gossip_secret_deletions_total 1"), "{metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaves_a_recreated_secret_alone() {
    let (requests, _) = keep(watching(&[("DELETED", OLD), ("ADDED", BOTH)]), 30).await;
    assert_eq!(requests.len(), 2, "only the list and the watch");
}

/// Lists no Secret, and then these speakers.
fn missing(ready: u8) -> Script {
    Script::new()
        .then(READ, mk_list(&[]))
        .whenever(READ, Answer::OpenEvents(Vec::new()))
        .then(DAEMON_SETS, mk_speakers(ready))
}

#[tokio::test(start_paused = true)]
async fn generates_the_first_key_at_once_and_without_a_warning() {
    let script = missing(0).then(SECRETS, Answer::Object(mk_secret(OLD)));
    let (_, metrics) = keep(script, 1).await;
    assert!(metrics.contains("gossip_secret_deletions_total 0"), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn waits_and_warns_before_replacing_the_key_of_running_speakers() {
    // Another replica restores the Secret after 5 s.
    let (requests, _) = keep(missing(3), 9).await;
    assert!(requests.iter().all(|request| request.line != SECRETS));

    let script = missing(3)
        .then(SECRETS, Answer::Object(mk_secret(OLD)))
        .then(EVENTS, mk_event());
    let (requests, _) = keep(script, 30).await;
    assert_eq!(requests[3].body["reason"], "GossipKeyGenerated");
}

#[tokio::test(start_paused = true)]
async fn creates_the_secret_without_permission_to_watch_it() {
    let script = Script::new()
        .whenever(READ, Answer::Refusal(403, "Forbidden"))
        .then(DAEMON_SETS, mk_speakers(0))
        .then(SECRETS, Answer::Object(mk_secret(OLD)));
    keep(script, 60).await;
}
