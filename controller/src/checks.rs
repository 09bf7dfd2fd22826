//! Watches the NodeStates, in which speakers report the VIPs that fail their address check.
//!
//! A NodeState outlives its speaker, so the reconciler needs the speaker pods to tell whether a report is current.
//! Their watch starts only at the first failure, which spares a healthy cluster the cost.
//!
//! In the address check, speakers connect to each other's VIPs like clients, to see whether they answer.

pub(crate) mod failures;

use ferrolb_crds::NodeState;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject};
use tokio::sync::{Notify, mpsc};

use self::failures::NodeChecks;
use crate::SPEAKER_LABELS;
use crate::bgp::pod_state;
use crate::reconciler::update::Update;

/// Runs until dropped. These watches affect neither readiness nor the metrics of the allocator's watches.
pub(crate) async fn watch(client: Client, namespace: String, sink: mpsc::Sender<Update>) {
    let watch = |api| Watch::new(api, Readiness::new().guard("list"), &WatchMetrics::default());
    let has_failure = Notify::new();
    let project = |state: &DynamicObject| {
        let checks = NodeChecks::new(state);
        if checks.is_some() {
            has_failure.notify_one();
        }
        checks
    };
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
