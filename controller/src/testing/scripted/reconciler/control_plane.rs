//! Tests the wait for the list of control plane pods.

use std::net::IpAddr;

use ferrolb_runtime::index::ObjectKey;
use ferrolb_runtime::lease;
use ferrolb_runtime::testing::{Answer, Script};
use serde_json::json;
use tokio::sync::mpsc;

use super::fixture::{CREATE, Fixture, mk_reset, mk_script};
use crate::reconciler::PodChange;

/// Starts a leader that lacks only the list of pods, and checks that it allocates nothing.
async fn without_list_of_pods() -> (Script, Fixture, mpsc::Sender<PodChange>) {
    let script = mk_script().then(CREATE, Answer::Silence);
    let (pods, changes) = mpsc::channel(1);
    let fixture = Fixture::with_watches(script.clone(), lease::always(), Some(changes), None);
    fixture.list_all_but_claims().await;
    fixture.list_no_claims().await;
    let state = fixture.state().await;
    assert_eq!(state["listed"], true);
    assert_eq!(state["callsUnderWay"], json!([]));
    (script, fixture, pods)
}

#[tokio::test]
async fn first_allocation_waits_for_the_pods() {
    let (script, _fixture, pods) = without_list_of_pods().await;
    let pod = ObjectKey::namespaced("kube-system", "ferrolb-control-plane-n1");
    let list = mk_reset([(pod, vec![IpAddr::from([192, 0, 2, 1])])].into());
    pods.send(list).await.expect("the task is running");
    let requests = script.played().await.expect("the script is followed");
    assert_eq!(requests[0].body["spec"]["address"], "192.0.2.2");
}

#[tokio::test]
async fn allocates_if_the_pods_are_never_listed() {
    let (script, _fixture, _pods) = without_list_of_pods().await;
    let requests = script.played().await.expect("the script is followed");
    assert_eq!(requests[0].body["spec"]["address"], "192.0.2.1");
}
