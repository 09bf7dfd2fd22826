//! Tests the reconciler when it gains and loses leadership.

use ferrolb_runtime::lease::{DURATION, Elector};
use ferrolb_runtime::shutdown;

use super::*;

#[tokio::test]
async fn standby_writes_nothing_and_new_leader_replays_cache() {
    let (term, leadership) = tokio::sync::watch::channel(None);
    let script = mk_script();
    let fixture = Fixture::new(script.clone(), leadership);
    fixture.list_all_but_claims().await;
    fixture.list_no_claims().await;
    let state = fixture.state().await;
    assert_eq!(
        (&state["leading"], &state["listed"]),
        (&json!(false), &json!(true))
    );
    script.played().await.expect("no request was sent");
    let _script = script
        .then(CREATE, Answer::Object(mk_claim()))
        .then(PATCH_SERVICE, Answer::Object(mk_served()));
    term.send_replace(lease::always().borrow().clone());
    fixture.end().await;
}

#[tokio::test]
async fn new_leader_cleans_up_services_that_changed_type() {
    let mut left = mk_served();
    left["metadata"]["finalizers"] = json!(["service.kubernetes.io/load-balancer-cleanup"]);
    left["metadata"]["name"] = "left".into();
    left["metadata"]["uid"] = "s-2".into();
    left["spec"]["type"] = "ClusterIP".into();
    left["status"]["loadBalancer"] = json!({});
    let mut clean = mk_service();
    clean["metadata"]["name"] = "left".into();
    let list = json!({"apiVersion": "v1", "kind": "ServiceList", "metadata": {}, "items": [left.clone()]});
    let one = "/api/v1/namespaces/default/services/left";
    let script = Script::new()
        .whenever(PATCH_POOL, Answer::Object(mk_pool()))
        .whenever(CREATE, Answer::Silence)
        .then(LIST_SERVICES, Answer::Object(list))
        .then(&format!("GET {one}"), Answer::Object(left))
        .then(&format!("PATCH {one}/status"), Answer::Object(clean));
    let fixture = Fixture::begin(&script).await;
    let requests = script.played().await.expect("the script is followed");
    assert!(
        requests[0]
            .query
            .contains("fieldSelector=spec.type%21%3DLoadBalancer"),
        "{requests:?}"
    );
    let metadata = &requests[2].body["metadata"];
    let gone = json!({
        "ferrolb.io/allocated-from-pool": null,
        "status.ferrolb.io/addresses": null,
        "status.ferrolb.io/ignored-ips": null,
    });
    assert_eq!(metadata["annotations"], gone, "{metadata}");
    assert!(
        metadata.to_string().contains("load-balancer-cleanup"),
        "{metadata}"
    );
    fixture.end().await;
}

#[tokio::test]
async fn partitioned_leader_cancels_calls_before_lease_expires() {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "ferrolb-controller", "namespace": "ferrolb-system", "resourceVersion": "1"},
        "spec": {"holderIdentity": "us", "leaseDurationSeconds": 4, "leaseTransitions": 0},
    });
    let script = Script::new()
        .then(GET_LEASE, Answer::Refusal(404, "NotFound"))
        .then(CREATE_LEASE, Answer::Object(lease))
        // All later requests hang.
        .whenever(RENEW, Answer::Silence)
        .whenever(GET_LEASE, Answer::Silence)
        .whenever(PATCH_POOL, Answer::Silence)
        .whenever(LIST_SERVICES, Answer::Silence)
        .whenever(CREATE, Answer::Silence);
    let (elector, mut leadership) = Elector::new(
        script.client(),
        "ferrolb-system",
        "ferrolb-controller",
        "us".to_owned(),
    );
    let began = clock::boottime();
    let (_end, stop) = shutdown::channel();
    let elector = tokio::spawn(elector.run(stop));
    let leading = leadership.wait_for(Option::is_some).await;
    let term = leading.expect("the elector is running").clone().expect("a term");
    let fixture = Fixture::new(script.clone(), leadership.clone());
    fixture.list_all_but_claims().await;
    fixture.list_no_claims().await;
    let state = fixture.state().await;
    assert!(
        state["callsUnderWay"].to_string().contains("CreateClaim"),
        "{state}"
    );

    leadership
        .wait_for(Option::is_none)
        .await
        .expect("the elector is running");
    let state = fixture.state().await;
    let after = clock::boottime() - began;
    assert!(after < DURATION, "the Lease can be taken: {after:?}");
    assert!(!term.is_certain());
    assert_eq!(
        (&state["leading"], &state["callsUnderWay"]),
        (&json!(false), &json!([]))
    );
    // Further changes must be cached without causing a call.
    for line in [CREATE, PATCH_POOL, LIST_SERVICES] {
        script.no_longer(line);
    }
    let mut service = mk_service();
    service["metadata"]["name"] = "late".into();
    let service = mk_classes().know(&serde_json::from_value(service).expect("a Service"));
    let key = ObjectKey::namespaced("default", "late");
    fixture.send(Input::Service(Change::Apply(key, service))).await;
    assert_eq!(fixture.state().await["services"], 2);
    script.played().await.expect("no request was sent");
    elector.abort();
    fixture.task.abort();
}
