//! Tests the request that each call sends and the outcome of each response.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::allocator::{Call, FinalizerEdit, Outcome, PoolPatch, ServicePatch, Stored};
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
use ferrolb_core::resources::claim::{ClaimSpec, ClaimState, Holder};
use ferrolb_core::resources::pool::{Capacity, PoolStatus};
use ferrolb_core::time::Timestamp;
use ferrolb_crds::convert::claim;
use ferrolb_runtime::testing::{Answer, Recorded, Script};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::executor::Executor;
use crate::project::Classes;

const CLAIMS: &str = "/apis/ferrolb.io/v1alpha1/addressclaims";
const SERVICES: &str = "/api/v1/services";

/// The call timeout plus the timer's granularity.
const LONGEST: Duration = Duration::from_millis(20_001);

fn mk_executor(script: &Script) -> Executor {
    let classes = Classes {
        handled: BTreeSet::new(),
        handle_unset: true,
    };
    Executor::new(script.client(), classes)
}

fn mk_spec() -> ClaimSpec {
    let holder = Holder {
        service: ServiceKey::new("default", "web"),
        uid: "s-1".into(),
        ports: vec![],
        traffic_policy: TrafficPolicy::Cluster,
        sharing_key: None,
        selector: Default::default(),
        advertisements: [].into(),
    };
    ClaimSpec {
        address: "192.0.2.7".parse().expect("ip"),
        reserved: false,
        reserved_for: Vec::new(),
        pool: Some("home".into()),
        state: Some(ClaimState::Held),
        state_since: Some(Timestamp(1_767_225_600)),
        held_by: Some("default/web".to_owned()),
        last_holder: None,
        detects_conflicts: false,
        holders: vec![holder],
    }
}

fn mk_claim() -> Value {
    let mut claim = json!(claim::new_claim(&mk_spec()));
    claim["metadata"]["uid"] = "c-1".into();
    claim["metadata"]["resourceVersion"] = "7".into();
    claim
}

fn mk_patch() -> ServicePatch {
    ServicePatch {
        key: ServiceKey::new("default", "web"),
        uid: "s-1".into(),
        resource_version: "41".into(),
        ingress: Some(vec!["192.0.2.7".parse().expect("ip")]),
        condition: Some(Condition {
            status: true,
            reason: "Assigned".to_owned(),
            message: "192.0.2.7 from pool home".to_owned(),
            since: Timestamp(1_767_225_600),
        }),
        allocated_from: Some("home".into()),
        finalizer: FinalizerEdit::Add,
    }
}

fn mk_service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": "default", "name": "web", "uid": "s-1", "resourceVersion": "42"},
        "spec": {"type": "LoadBalancer"},
    })
}

/// One page of Services, and the token of the next one.
fn mk_page(services: &[Value], next: Option<&str>) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ServiceList", "metadata": {"continue": next}, "items": services,
    })
}

/// Every call, with its expected request line and a successful response.
fn mk_calls() -> Vec<(Call, String, Value)> {
    let one_claim = format!("{CLAIMS}/192.0.2.7");
    let pool_patch = PoolPatch {
        name: "home".into(),
        uid: "p-1".into(),
        status: PoolStatus {
            v4: Capacity::default(),
            v6: Capacity::default(),
            ready: None,
            overlap: None,
        },
    };
    let pool = json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressPool",
        "metadata": {"name": "home", "uid": "p-1", "resourceVersion": "9"},
        "spec": {"addresses": ["192.0.2.0/24"]},
    });
    vec![
        (
            Call::CreateClaim(Arc::new(mk_spec())),
            format!("POST {CLAIMS}"),
            mk_claim(),
        ),
        (
            Call::UpdateClaim {
                resource_version: "6".into(),
                spec: Arc::new(mk_spec()),
            },
            format!("PATCH {one_claim}"),
            mk_claim(),
        ),
        (
            Call::DeleteClaim {
                address: mk_spec().address,
                uid: "c-1".into(),
                resource_version: "7".into(),
            },
            format!("DELETE {one_claim}"),
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"}),
        ),
        (
            Call::ReadClaim(mk_spec().address),
            format!("GET {one_claim}"),
            mk_claim(),
        ),
        (
            Call::PatchService(Arc::new(mk_patch())),
            "PATCH /api/v1/namespaces/default/services/web/status".to_owned(),
            mk_service(),
        ),
        (
            Call::ReadService(ServiceKey::new("default", "web")),
            "GET /api/v1/namespaces/default/services/web".to_owned(),
            mk_service(),
        ),
        (
            Call::PatchPool(pool_patch),
            "PATCH /apis/ferrolb.io/v1alpha1/addresspools/home/status".to_owned(),
            pool,
        ),
        (Call::FindLeftovers, format!("GET {SERVICES}"), mk_page(&[], None)),
    ]
}

async fn play(call: Call, line: &str, answer: Answer) -> (Outcome, Recorded) {
    let script = Script::new().then(line, answer);
    let outcome = mk_executor(&script).call(call).await;
    let requests = script.played().await.expect("the script is followed");
    (outcome, requests.into_iter().next().expect("one request"))
}

async fn ask(index: usize) -> (Outcome, Recorded) {
    let (call, line, answer) = mk_calls().swap_remove(index);
    play(call, &line, Answer::Object(answer)).await
}

/// The result of a call that gets this object as its response.
async fn stored(index: usize, answer: Value) -> Stored {
    let (call, line, _) = mk_calls().swap_remove(index);
    match play(call, &line, Answer::Object(answer)).await {
        (Outcome::Done(stored), _) => *stored,
        (outcome, _) => panic!("{outcome:?}"),
    }
}

#[tokio::test]
async fn every_call_succeeds_with_one_request() {
    for index in 0..mk_calls().len() {
        let (outcome, request) = ask(index).await;
        assert!(matches!(outcome, Outcome::Done(_)), "{request:?}: {outcome:?}");
    }
}

#[tokio::test]
async fn writes_have_version_or_uid_preconditions() {
    let (_, update) = ask(1).await;
    assert_eq!(update.content_type, "application/merge-patch+json");
    assert_eq!(update.body["metadata"]["resourceVersion"], "6");
    let (_, delete) = ask(2).await;
    let expected = json!({"uid": "c-1", "resourceVersion": "7"});
    assert_eq!(delete.body["preconditions"], expected);
    let (_, status) = ask(4).await;
    assert_eq!(status.content_type, "application/strategic-merge-patch+json");
    assert_eq!(status.body["metadata"]["resourceVersion"], "41");
    let (_, pool) = ask(6).await;
    assert_eq!(pool.body["metadata"]["uid"], "p-1");
    for write in [update, status, pool] {
        assert!(
            write.query.contains("fieldManager=ferrolb-controller"),
            "{write:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn maps_responses_to_outcomes_without_retrying() {
    let rejected = |message: &str| Outcome::Rejected(message.to_owned());
    let forbidden = "the script says Forbidden; grant this permission to FerroLB's ServiceAccount, as the Helm chart does";
    let table = [
        (Answer::Refusal(409, "Conflict"), Outcome::Conflict),
        (Answer::Refusal(404, "NotFound"), Outcome::NotFound),
        (Answer::Refusal(403, "Forbidden"), rejected(forbidden)),
        (
            Answer::Refusal(422, "Invalid"),
            rejected("the script says Invalid"),
        ),
        (Answer::Refusal(401, "Unauthorized"), Outcome::Unknown),
        (
            Answer::Throttled(7),
            Outcome::Throttled(Some(Duration::from_secs(7))),
        ),
        (
            Answer::Refusal(429, "TooManyRequests"),
            Outcome::Throttled(Some(Duration::from_secs(1))),
        ),
        (Answer::Trickle, Outcome::Unknown),
        (Answer::Garbage, Outcome::Unknown),
        (Answer::Refusal(500, "InternalError"), Outcome::Unknown),
        (Answer::Refusal(504, "Timeout"), Outcome::Unknown),
        (Answer::Object(json!("no object")), Outcome::Unknown),
        (Answer::Broken, Outcome::Unknown),
        (Answer::Silence, Outcome::Unknown),
    ];
    for (call, line, _) in mk_calls() {
        for (answer, expected) in table.clone() {
            let expected = match (&call, &expected) {
                (Call::CreateClaim(_), Outcome::Conflict) => Outcome::AlreadyExists,
                // A 404 is a valid result for a read.
                (Call::ReadClaim(_) | Call::ReadService(_), Outcome::NotFound) => {
                    Outcome::Done(Box::new(Stored::Nothing))
                }
                _ => expected,
            };
            let began = Instant::now();
            let (outcome, _) = play(call.clone(), &line, answer.clone()).await;
            assert_eq!(outcome, expected, "{line} answered by {answer:?}");
            // Virtual time advances only while the call waits.
            let took = began.elapsed();
            assert!(took <= LONGEST, "{line} answered by {answer:?} took {took:?}");
            let is_waited_for = matches!(answer, Answer::Silence | Answer::Trickle);
            assert_eq!(
                took > Duration::ZERO,
                is_waited_for,
                "{line} answered by {answer:?} took {took:?}"
            );
        }
    }
}

#[tokio::test]
async fn cleanup_scan_finds_annotated_services_on_all_pages() {
    let mk_left = |name: &str, annotation: &str| {
        let mut service = mk_service();
        service["metadata"]["name"] = name.into();
        service["metadata"]["annotations"] = json!({annotation: "home"});
        service["spec"]["type"] = "ClusterIP".into();
        service
    };
    let ours = |name| mk_left(name, "ferrolb.io/allocated-from-pool");
    let pages = [
        mk_page(&[mk_left("other", "example.com/pool"), ours("one")], Some("next")),
        mk_page(&[], Some("last")),
        mk_page(&[ours("two")], None),
    ];
    let line = format!("GET {SERVICES}");
    let script = Script::new();
    let script = pages
        .into_iter()
        .fold(script, |script, page| script.then(&line, Answer::Object(page)));
    let outcome = mk_executor(&script).call(Call::FindLeftovers).await;
    let found = ["one", "two"].map(|name| ServiceKey::new("default", name));
    assert_eq!(
        outcome,
        Outcome::Done(Box::new(Stored::Leftovers(found.to_vec())))
    );
    let requests = script.played().await.expect("the script is followed");
    let selector = "fieldSelector=spec.type%21%3DLoadBalancer";
    assert!(
        requests.iter().all(|request| request.query.contains(selector)),
        "{requests:?}"
    );
    let tokens = requests
        .iter()
        .map(|request| request.query.split_once("continue=").map(|(_, token)| token));
    assert_eq!(tokens.collect::<Vec<_>>(), [None, Some("next"), Some("last")]);
}

#[tokio::test(start_paused = true)]
async fn cleanup_scan_timeout_applies_per_page() {
    let line = format!("GET {SERVICES}");
    let mk_slow = |token| Answer::Late(Duration::from_secs(5), mk_page(&[], token));
    let script = (0..10).fold(Script::new(), |script, _| {
        script.then(&line, mk_slow(Some("next")))
    });
    let script = script.then(&line, mk_slow(None));
    let outcome = mk_executor(&script).call(Call::FindLeftovers).await;
    assert_eq!(outcome, Outcome::Done(Box::new(Stored::Leftovers(Vec::new()))));
}

#[tokio::test]
async fn incomplete_cleanup_scan_has_unknown_outcome() {
    let line = format!("GET {SERVICES}");
    let script = Script::new()
        .then(&line, Answer::Object(mk_page(&[], Some("next"))))
        .then(&line, Answer::Refusal(410, "Expired"));
    let outcome = mk_executor(&script).call(Call::FindLeftovers).await;
    assert_eq!(outcome, Outcome::Unknown);
}

#[tokio::test]
async fn invalid_service_name_is_absent_without_a_request() {
    for (namespace, name) in [
        ("default", "no such"),
        ("default", ""),
        ("default", "web/status"),
        ("", "web"),
        ("no such", "web"),
        ("../default", "web"),
    ] {
        let script = Script::new();
        let call = Call::ReadService(ServiceKey::new(namespace, name));
        let outcome = mk_executor(&script).call(call).await;
        assert_eq!(
            outcome,
            Outcome::Done(Box::new(Stored::Nothing)),
            "{namespace}/{name}"
        );
        script.played().await.expect("no request was sent");
    }
}

#[tokio::test]
async fn delete_blocked_by_finalizer_returns_the_claim() {
    let mut claim = mk_claim();
    claim["metadata"]["finalizers"] = json!(["example.com/wait"]);
    claim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let stored = stored(2, claim).await;
    assert!(matches!(stored, Stored::Claim(_)), "{stored:?}");
}

#[tokio::test]
async fn partially_parses_claim_from_older_schema() {
    let mut claim = mk_claim();
    claim["spec"]["holders"][0]["ports"] = json!("80");
    claim["spec"]["state"] = "Lent".into();
    for index in [1, 3] {
        let stored = stored(index, claim.clone()).await;
        let Stored::Claim(read) = stored else {
            panic!("{stored:?}");
        };
        let holder = &read.spec.holders[0];
        assert_eq!(holder.service, ServiceKey::new("default", "web"));
        assert_eq!((read.spec.state, holder.ports.len()), (None, 0));
    }
}

#[tokio::test]
async fn reads_misnamed_claim_with_address_from_name() {
    let mut claim = mk_claim();
    claim["spec"]["address"] = "192.0.2.9".into();
    let stored = stored(3, claim).await;
    let Stored::Claim(read) = stored else {
        panic!("{stored:?}");
    };
    assert_eq!(read.spec, mk_spec());
}

#[tokio::test]
async fn patches_status_of_unreadable_pool() {
    let (_, _, mut pool) = mk_calls().swap_remove(6);
    pool["spec"]["addresses"] = 7.into();
    let stored = stored(6, pool).await;
    let Stored::Pool(read) = stored else {
        panic!("{stored:?}");
    };
    let problem = read.unreadable.expect("why");
    assert!(problem.contains("invalid type: integer `7`"), "{problem}");
    assert!(!read.spec.auto_assign && read.spec.addresses.is_empty());
}
