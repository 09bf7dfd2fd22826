//! Watches the NodeStates for failed address checks and, after the first one, the speaker pods.

use std::net::IpAddr;

use ferrolb_core::reason::Reason;
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::AddressCheck;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject};
use serde_json::Value;
use tokio::sync::{Notify, mpsc};

use crate::SPEAKER_LABELS;
use crate::bgp::{self, Report, pod_state};
use crate::reconciler::update::Update;
use crate::untyped::items;

const FAILURES: [Reason; 4] = [
    Reason::Unanswered,
    Reason::NotForwarded,
    Reason::PartlyForwarded,
    Reason::PortClosed,
];

/// A NodeState with at least one failure.
#[derive(Debug, PartialEq)]
pub(crate) struct NodeChecks {
    /// Tells whether the NodeState is current.
    pub(crate) writer: Report,
    pub(crate) failures: Vec<Failure>,
}

/// A parsed [`AddressCheck`].
#[derive(Debug, PartialEq)]
pub(crate) struct Failure {
    pub(crate) address: IpAddr,
    pub(crate) reason: Reason,
    pub(crate) port: Option<i32>,
    pub(crate) passes_through: Option<String>,
}

impl NodeChecks {
    pub(crate) fn new(state: &DynamicObject) -> Option<Self> {
        let failures = Vec::from_iter(items(state, "/checks").filter_map(Failure::new));
        (!failures.is_empty()).then(|| Self {
            writer: bgp::report(state),
            failures,
        })
    }
}

impl Failure {
    fn new(entry: &Value) -> Option<Self> {
        let check: AddressCheck = serde_json::from_value(entry.clone()).ok()?;
        Some(Self {
            address: check.address.parse().ok()?,
            reason: FAILURES.into_iter().find(|it| it.as_str() == check.reason)?,
            port: check.port,
            passes_through: check.passes_through,
        })
    }
}

/// Runs until dropped. These watches affect neither readiness nor the metrics of the allocator's watches.
pub(crate) async fn watch(client: Client, namespace: String, sink: mpsc::Sender<Update>) {
    let watch = |api| Watch::new(api, Readiness::new().guard("list"), &WatchMetrics::default());
    let has_failure = Notify::new();
    let project = |state: &DynamicObject| NodeChecks::new(state).inspect(|_| has_failure.notify_one());
    let kind = ApiResource::erase::<NodeState>(&());
    let states = watch(Api::all_with(client.clone(), &kind)).optional();
    let states = follow_dynamic(states, kind, project, Update::Checks, sink.clone());
    let pods = async {
        has_failure.notified().await;
        let kind = ApiResource::erase::<Pod>(&());
        let pods = watch(Api::namespaced_with(client, &namespace, &kind)).labels(SPEAKER_LABELS);
        follow_dynamic(pods, kind, pod_state, Update::SpeakerPod, sink).await;
    };
    tokio::join!(states, pods);
}
