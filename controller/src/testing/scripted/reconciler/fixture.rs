//! A running reconciler and sample objects for its tests.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::allocator::Options;
use ferrolb_core::k8s::selector::Labels;
use ferrolb_crds::convert::claim::NamedClaim;
use ferrolb_crds::pool::AddressPool;
use ferrolb_runtime::index::{Change, ObjectKey};
use ferrolb_runtime::lease::{self, Leadership};
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::shutdown::{self, ShutdownTrigger};
use ferrolb_runtime::testing::{Answer, Script};
use kube::Resource;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::bgp::BgpChange;
use crate::events;
use crate::executor::Executor;
use crate::metrics::Metrics;
use crate::project::{self, Classes};
use crate::reconciler::{INBOX, Input, PodChange, Reconciler, StateRequest};

pub(super) const CREATE: &str = "POST /apis/ferrolb.io/v1alpha1/addressclaims";
pub(super) const READ: &str = "GET /apis/ferrolb.io/v1alpha1/addressclaims/192.0.2.1";
pub(super) const UPDATE: &str = "PATCH /apis/ferrolb.io/v1alpha1/addressclaims/192.0.2.1";
pub(super) const GET_SERVICE: &str = "GET /api/v1/namespaces/default/services/web";
pub(super) const PATCH_SERVICE: &str = "PATCH /api/v1/namespaces/default/services/web/status";
pub(super) const GET_LEASE: &str =
    "GET /apis/coordination.k8s.io/v1/namespaces/ferrolb-system/leases/ferrolb-controller";
pub(super) const CREATE_LEASE: &str = "POST /apis/coordination.k8s.io/v1/namespaces/ferrolb-system/leases";
pub(super) const RENEW: &str =
    "PUT /apis/coordination.k8s.io/v1/namespaces/ferrolb-system/leases/ferrolb-controller";
pub(super) const LIST_SERVICES: &str = "GET /api/v1/services";
pub(super) const PATCH_POOL: &str = "PATCH /apis/ferrolb.io/v1alpha1/addresspools/home/status";

/// A running reconciler whose watch events come from the test.
pub(super) struct Fixture {
    script: Script,
    inputs: mpsc::Sender<Input>,
    questions: mpsc::Sender<StateRequest>,
    end: ShutdownTrigger,
    pub(super) task: JoinHandle<()>,
}

impl Fixture {
    pub(super) fn new(script: Script, leadership: Leadership) -> Self {
        Self::with_watches(script, leadership, None, None)
    }

    /// Also takes the changes to the control plane pods and the BGP objects from the test.
    pub(super) fn with_watches(
        script: Script,
        leadership: Leadership,
        pods: Option<mpsc::Receiver<PodChange>>,
        bgp: Option<mpsc::Receiver<BgpChange>>,
    ) -> Self {
        let (inputs, inbox) = mpsc::channel(INBOX);
        let (questions, requests) = mpsc::channel(1);
        let mut registry = Registry::default();
        let (events, _publisher) = events::channel("us".to_owned(), &mut registry);
        let reconciler = Reconciler {
            options: Options::default(),
            inbox,
            questions: requests,
            leadership,
            executor: Executor::new(script.client(), mk_classes()),
            notices: events,
            metrics: Metrics::register(&mut registry),
        };
        let (end, stop) = shutdown::channel();
        Self {
            script,
            inputs,
            questions,
            end,
            task: tokio::spawn(reconciler.run_with(None, None, pods, bgp, stop)),
        }
    }

    /// Starts a leader with all initial lists complete.
    pub(super) async fn begin(script: &Script) -> Self {
        let fixture = Self::new(script.clone(), lease::always());
        fixture.list_all_but_claims().await;
        fixture.list_no_claims().await;
        fixture
    }

    /// Completes every initial list except the claims, with one Service and one pool.
    pub(super) async fn list_all_but_claims(&self) {
        let service = mk_classes().know(&serde_json::from_value(mk_service()).expect("a Service"));
        self.list(Input::Service, ObjectKey::namespaced("default", "web"), service)
            .await;
        self.list(Input::Namespace, ObjectKey::cluster("default"), Labels::new())
            .await;
        self.list(Input::Node, ObjectKey::cluster("n1"), BTreeSet::new())
            .await;
        let object: AddressPool = serde_json::from_value(mk_pool()).expect("a pool");
        self.list(Input::Pool, ObjectKey::cluster("home"), object.to_core())
            .await;
    }

    pub(super) async fn list_no_claims(&self) {
        self.send(Input::Claim(mk_reset(BTreeMap::new()))).await;
    }

    /// Sends a list with this one claim.
    pub(super) async fn list_claim(&self, object: Value) {
        let parsed: Parsed<NamedClaim> = serde_json::from_value(object).expect("an object");
        let key = ObjectKey::of(parsed.meta());
        self.list(Input::Claim, key, project::claim(&parsed)).await;
    }

    pub(super) async fn list<V>(&self, wrap: impl Fn(Change<V>) -> Input, key: ObjectKey, object: V) {
        self.send(wrap(mk_reset(BTreeMap::from([(key, object)])))).await;
    }

    pub(super) async fn send(&self, input: Input) {
        self.inputs.send(input).await.expect("the task is running");
    }

    /// Returns `/debug/state` after all earlier input has been processed.
    pub(super) async fn state(&self) -> Value {
        while self.inputs.capacity() < INBOX {
            tokio::task::yield_now().await;
        }
        let (answer, answered) = oneshot::channel();
        self.questions.send(answer).await.expect("the task is running");
        answered.await.expect("an answer")
    }

    pub(super) async fn end(self) {
        self.script.played().await.expect("the script is followed");
        self.end.request();
        self.task.await.expect("the task exits");
    }
}

pub(super) fn mk_classes() -> Classes {
    Classes {
        handled: BTreeSet::new(),
        handle_unset: true,
    }
}

pub(super) fn mk_reset<V>(objects: BTreeMap<ObjectKey, V>) -> Change<V> {
    Change::Reset {
        objects,
        unreadable: BTreeSet::new(),
    }
}

pub(super) fn mk_service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"namespace": "default", "name": "web", "uid": "s-1", "resourceVersion": "41"},
        "spec": {
            "type": "LoadBalancer", "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"],
            "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack", "ports": [{"port": 80}],
        },
    })
}

/// The Service after the first write.
pub(super) fn mk_served() -> Value {
    let mut service = mk_service();
    service["metadata"]["resourceVersion"] = "43".into();
    service["metadata"]["annotations"] = json!({"ferrolb.io/allocated-from-pool": "home"});
    service["status"] = json!({
        "loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ipMode": "VIP"}]},
        "conditions": [{
            "type": "ferrolb.io/AddressAssigned", "status": "True", "reason": "Assigned",
            "message": "192.0.2.1 from pool home", "lastTransitionTime": "2026-01-01T00:00:00Z",
        }],
    });
    service
}

pub(super) fn mk_pool() -> Value {
    json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressPool",
        "metadata": {"name": "home", "uid": "p-1", "resourceVersion": "9"},
        "spec": {"addresses": ["192.0.2.1-192.0.2.9"]},
    })
}

/// The claim as the controller creates it.
pub(super) fn mk_claim() -> Value {
    json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim",
        "metadata": {
            "name": "192.0.2.1", "uid": "c-1", "resourceVersion": "42",
            "labels": {"ferrolb.io/pool": "home"},
        },
        "spec": {
            "address": "192.0.2.1", "pool": "home", "state": "Held",
            "stateSince": "2026-01-01T00:00:00Z", "heldBy": "default/web",
            "holders": [{
                "namespace": "default", "name": "web", "uid": "s-1",
                "ports": [{"protocol": "TCP", "port": 80}], "externalTrafficPolicy": "Cluster",
                "advertisements": ["default"],
            }],
        },
    })
}

/// Allows pool status writes and the list of Services of other types at any time.
pub(super) fn mk_script() -> Script {
    let nothing = json!({"apiVersion": "v1", "kind": "ServiceList", "metadata": {}, "items": []});
    Script::new()
        .whenever(PATCH_POOL, Answer::Object(mk_pool()))
        .whenever(LIST_SERVICES, Answer::Object(nothing))
}

/// Grows the pool to a /24.
pub(super) fn mk_change_of_pool() -> Change<ferrolb_core::resources::pool::Pool> {
    let mut object = mk_pool();
    object["metadata"]["resourceVersion"] = "10".into();
    object["spec"]["addresses"] = json!(["192.0.2.0/24"]);
    let object: AddressPool = serde_json::from_value(object).expect("a pool");
    Change::Apply(ObjectKey::cluster("home"), object.to_core())
}
