//! Tests the wait for the list of BGPPeers, and the exclusion of their addresses.

use std::net::IpAddr;

use ferrolb_runtime::lease;
use ferrolb_runtime::testing::{Answer, Script};
use serde_json::json;
use tokio::sync::mpsc;

use super::fixture::{CREATE, Fixture, mk_script};
use crate::bgp::BgpChange;

/// Starts a leader that lacks only the list of peers, and checks that it allocates nothing.
async fn without_list_of_peers() -> (Script, Fixture, mpsc::Sender<BgpChange>) {
    let script = mk_script().then(CREATE, Answer::Silence);
    let (bgp, changes) = mpsc::channel(1);
    let fixture = Fixture::with_watches(script.clone(), lease::always(), None, Some(changes));
    fixture.list_all_but_claims().await;
    fixture.list_no_claims().await;
    let state = fixture.state().await;
    assert_eq!(state["listed"], true);
    assert_eq!(state["callsUnderWay"], json!([]));
    (script, fixture, bgp)
}

#[tokio::test]
async fn first_allocation_waits_for_the_peers_and_skips_their_addresses() {
    let (script, fixture, bgp) = without_list_of_peers().await;
    let addresses = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
    bgp.send(BgpChange::Peers(addresses.into()))
        .await
        .expect("the task is running");
    let requests = script.played().await.expect("the script is followed");
    assert_eq!(requests[0].body["spec"]["address"], "192.0.2.3");
    assert_eq!(
        fixture.state().await["bgpAddresses"],
        json!(["192.0.2.1", "192.0.2.2"])
    );
}

#[tokio::test]
async fn allocates_if_the_peers_are_never_listed() {
    let (script, _fixture, _bgp) = without_list_of_peers().await;
    let requests = script.played().await.expect("the script is followed");
    assert_eq!(requests[0].body["spec"]["address"], "192.0.2.1");
}
