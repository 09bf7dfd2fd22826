//! Tests the wait for the lists of BGPPeers and control plane pods, and the exclusion of their addresses.

use std::net::IpAddr;

use ferrolb_runtime::index::ObjectKey;
use ferrolb_runtime::lease;
use ferrolb_runtime::testing::{Answer, Script};
use serde_json::{Value, json};
use tokio::sync::mpsc::{Receiver, channel};

use super::fixture::{CREATE, Fixture, mk_reset, mk_script};
use crate::bgp::BgpChange;
use crate::reconciler::PodChange;

/// Starts a leader that lacks only the lists of these watches, and checks that it allocates nothing.
async fn waiting(pods: Option<Receiver<PodChange>>, bgp: Option<Receiver<BgpChange>>) -> (Script, Fixture) {
    let script = mk_script().then(CREATE, Answer::Silence);
    let fixture = Fixture::with_watches(script.clone(), lease::always(), pods, bgp);
    fixture.list_all_but_claims().await;
    fixture.list_no_claims().await;
    let state = fixture.state().await;
    assert_eq!(state["listed"], true);
    assert_eq!(state["callsUnderWay"], json!([]));
    (script, fixture)
}

async fn first_address(script: &Script) -> Value {
    let requests = script.played().await.expect("the script is followed");
    requests[0].body["spec"]["address"].clone()
}

#[tokio::test]
async fn first_allocation_waits_for_the_peers_and_skips_their_addresses() {
    let (bgp, changes) = channel(1);
    let (script, fixture) = waiting(None, Some(changes)).await;
    let addresses = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
    bgp.send(BgpChange::Peers(addresses.into()))
        .await
        .expect("the task is running");
    assert_eq!(first_address(&script).await, "192.0.2.3");
    assert_eq!(
        fixture.state().await["bgpAddresses"],
        json!(["192.0.2.1", "192.0.2.2"])
    );
}

#[tokio::test]
async fn first_allocation_waits_for_the_pods() {
    let (pods, changes) = channel(1);
    let (script, _fixture) = waiting(Some(changes), None).await;
    let pod = ObjectKey::namespaced("kube-system", "ferrolb-control-plane-n1");
    let list = mk_reset([(pod, vec![IpAddr::from([192, 0, 2, 1])])].into());
    pods.send(list).await.expect("the task is running");
    assert_eq!(first_address(&script).await, "192.0.2.2");
}

#[tokio::test]
async fn allocates_if_an_optional_list_never_arrives() {
    let ((_pods, pods), (_bgp, bgp)) = (channel(1), channel(1));
    for (script, _fixture) in [waiting(Some(pods), None).await, waiting(None, Some(bgp)).await] {
        assert_eq!(first_address(&script).await, "192.0.2.1");
    }
}
