//! Tests the reconciler's API calls and their order. Runs in real time, because it reads the system clock.

mod fixture;
mod leadership;
mod optional_lists;

use std::time::Duration;

use ferrolb_crds::AddressClaim;
use ferrolb_crds::convert::claim;
use ferrolb_crds::convert::time::api_time;
use ferrolb_runtime::index::{Change, ObjectKey};
use ferrolb_runtime::testing::{Answer, Script};
use ferrolb_runtime::{clock, lease};
use serde_json::{Value, json};

use self::fixture::*;
use crate::reconciler::{Input, MAX_IN_FLIGHT, now};

#[tokio::test]
async fn nothing_is_written_before_every_list_is_complete() {
    let script = mk_script()
        .then(CREATE, Answer::Object(mk_claim()))
        .then(PATCH_SERVICE, Answer::Object(mk_served()));
    let fixture = Fixture::new(script.clone(), lease::always());
    fixture.list_all_but_claims().await;
    assert_eq!(fixture.state().await["listed"], false);
    assert_eq!(fixture.state().await["callsUnderWay"], json!([]));
    fixture.list_no_claims().await;
    fixture.end().await;
}

#[tokio::test]
async fn creates_claim_before_writing_status() {
    let script = mk_script()
        .then(CREATE, Answer::Object(mk_claim()))
        .then(PATCH_SERVICE, Answer::Object(mk_served()));
    let fixture = Fixture::begin(&script).await;
    fixture.end().await;
    let requests = script.played().await.expect("the script is followed");
    let created: AddressClaim = serde_json::from_value(requests[0].body.clone()).expect("a claim");
    let spec = claim::claim(&created).expect("named by its address").spec;
    assert_eq!(spec.held_by.as_deref(), Some("default/web"));
    let ingress = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
    assert_eq!(requests[1].body["status"]["loadBalancer"]["ingress"], ingress);
}

#[tokio::test]
async fn reads_claim_after_create_with_unknown_outcome() {
    let mut fenced = mk_claim();
    fenced["metadata"]["resourceVersion"] = "43".into();
    let script = mk_script()
        .then(CREATE, Answer::Broken)
        .then(READ, Answer::Object(mk_claim()))
        // This write fences a delayed release by the claim's creator.
        .then(UPDATE, Answer::Object(fenced))
        .then(PATCH_SERVICE, Answer::Object(mk_served()));
    let fixture = Fixture::begin(&script).await;
    fixture.end().await;
}

#[tokio::test]
async fn status_conflict_waits_for_watch() {
    let script = mk_script()
        .then(CREATE, Answer::Object(mk_claim()))
        .then(PATCH_SERVICE, Answer::Refusal(409, "Conflict"));
    let fixture = Fixture::begin(&script).await;
    script.played().await.expect("the script is followed");
    let script = script.then(PATCH_SERVICE, Answer::Object(mk_served()));
    let mut newer = mk_service();
    newer["metadata"]["resourceVersion"] = "42".into();
    let service = mk_classes().know(&serde_json::from_value(newer).expect("a Service"));
    let key = ObjectKey::namespaced("default", "web");
    fixture.send(Input::Service(Change::Apply(key, service))).await;
    fixture.end().await;
    let requests = script.played().await.expect("the script is followed");
    assert_eq!(requests[1].body["metadata"]["resourceVersion"], "41");
    assert_eq!(requests[2].body["metadata"]["resourceVersion"], "42");
}

#[tokio::test]
async fn recreates_claim_missing_from_relist() {
    let mut again = mk_claim();
    again["metadata"]["uid"] = "c-2".into();
    again["metadata"]["resourceVersion"] = "50".into();
    let script = mk_script()
        .then(CREATE, Answer::Object(mk_claim()))
        .then(PATCH_SERVICE, Answer::Object(mk_served()));
    let fixture = Fixture::begin(&script).await;
    script.played().await.expect("the script is followed");
    let _script = script.then(CREATE, Answer::Object(again));
    // Neither the watch nor the relist contains the claim.
    fixture.list_no_claims().await;
    fixture.end().await;
}

/// Only an older schema can have admitted such a claim, and its fields are immutable.
#[tokio::test]
async fn skips_address_of_misnamed_claim() {
    let mut misnamed = mk_claim();
    misnamed["spec"] = json!({"address": "192.0.2.9", "reserved": true});
    let next = |object: Value| -> Value {
        let text = object.to_string().replace("192.0.2.1", "192.0.2.2");
        text.parse().expect("an object")
    };
    let script = mk_script()
        .then(CREATE, Answer::Refusal(409, "AlreadyExists"))
        .then(READ, Answer::Object(misnamed))
        .then(CREATE, Answer::Object(next(mk_claim())))
        .then(PATCH_SERVICE, Answer::Object(next(mk_served())));
    Fixture::begin(&script).await.end().await;
    let requests = script.played().await.expect("the script is followed");
    assert_eq!(requests[2].body["metadata"]["name"], "192.0.2.2");
}

/// The holder is not looked up, and stays in `lastHolder` until the claim is deleted.
#[tokio::test]
async fn releases_address_of_holder_with_invalid_name() {
    let mut held = mk_claim();
    held["spec"]["holders"][0]["name"] = "no such".into();
    held["spec"]["heldBy"] = "default/no such".into();
    let mut released = held.clone();
    released["metadata"]["resourceVersion"] = "43".into();
    released["spec"] = json!({
        "address": "192.0.2.1", "pool": "home", "state": "Releasing", "stateSince": "2026-01-01T00:00:00Z",
        "lastHolder": {"namespace": "default", "name": "no such"},
    });
    let mut quarantined = released.clone();
    quarantined["metadata"]["resourceVersion"] = "44".into();
    quarantined["spec"]["state"] = "Quarantined".into();
    quarantined["spec"]["stateSince"] = json!(api_time(now().wall));
    // The deleted Service is read, because a previous leader may have written to it.
    let script = mk_script()
        .whenever(GET_SERVICE, Answer::Refusal(404, "NotFound"))
        .then(UPDATE, Answer::Object(released))
        .then(UPDATE, Answer::Object(quarantined));
    let fixture = Fixture::new(script.clone(), lease::always());
    fixture.list_all_but_claims().await;
    let service = ObjectKey::namespaced("default", "web");
    fixture.send(Input::Service(Change::Delete(service))).await;
    fixture.list_claim(held).await;
    fixture.end().await;
    let requests = script.played().await.expect("the script is followed");
    let states = requests.iter().map(|request| &request.body["spec"]["state"]);
    assert_eq!(states.collect::<Vec<_>>(), ["Releasing", "Quarantined"]);
}

#[tokio::test]
async fn retries_throttled_create_without_reading() {
    let script = mk_script()
        .then(CREATE, Answer::Throttled(1))
        .then(CREATE, Answer::Object(mk_claim()))
        .then(PATCH_SERVICE, Answer::Object(mk_served()));
    let began = clock::boottime();
    let fixture = Fixture::begin(&script).await;
    fixture.end().await;
    let took = clock::boottime() - began;
    assert!(took >= Duration::from_secs(1), "retried after {took:?}");
}

#[tokio::test]
async fn limits_in_flight_calls() {
    let script = Script::new().whenever(PATCH_POOL, Answer::Silence);
    let script = script.whenever(CREATE, Answer::Silence);
    let fixture = Fixture::new(script.clone(), lease::always());
    fixture.list_all_but_claims().await;
    fixture.send(Input::Pool(mk_change_of_pool())).await;
    for number in 0..40 {
        let mut service = mk_service();
        let name = format!("web-{number}");
        service["metadata"]["name"] = name.as_str().into();
        service["metadata"]["uid"] = name.as_str().into();
        let service = mk_classes().know(&serde_json::from_value(service).expect("a Service"));
        let key = ObjectKey::namespaced("default", name);
        fixture.send(Input::Service(Change::Apply(key, service))).await;
    }
    fixture.list_no_claims().await;
    let state = fixture.state().await;
    let calls = state["callsUnderWay"].as_array().expect("a list");
    assert_eq!(calls.len(), MAX_IN_FLIGHT, "{state}");
    fixture.task.abort();
}
