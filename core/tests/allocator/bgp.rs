//! The address of a BGP router or next hop goes to no Service that does not have it already.
//!
//! `control_plane` tests the rules that both kinds of exclusion share.

use crate::hinted::Cluster;
use crate::objects::{mk_pool, mk_service, mk_sharer, requesting};

fn cluster() -> Cluster {
    Cluster::with([mk_pool("pool", &["10.0.0.0/30"])])
}

/// The pool's assigned, reserved and available addresses.
fn counts(cluster: &Cluster) -> (i64, i64, i64) {
    let pool = cluster.api.pools.values().next().unwrap();
    let counts = &pool.status.as_ref().unwrap().v4;
    (counts.assigned, counts.reserved, counts.available)
}

#[test]
fn is_skipped_until_no_peer_lists_it() {
    let mut cluster = cluster();
    cluster.set_bgp_addresses(&["10.0.0.0", "10.0.0.2", "10.0.0.3", "10.0.1.1"]);
    for name in ["a", "b"] {
        cluster.create(mk_service(name), &[]);
    }
    assert_eq!(["a", "b"].map(|name| cluster.addresses(name)), ["10.0.0.1", ""]);
    assert_eq!(counts(&cluster), (1, 3, 0));
    cluster.assert_steady();

    cluster.set_bgp_addresses(&["10.0.0.0"]);
    assert_eq!(cluster.addresses("b"), "10.0.0.2");
    assert_eq!(counts(&cluster), (2, 1, 1));
    cluster.assert_steady();
}

#[test]
fn a_request_is_refused_until_no_peer_lists_it() {
    let mut cluster = cluster();
    cluster.set_bgp_addresses(&["10.0.0.2"]);
    cluster.create(requesting(mk_service("web"), "10.0.0.2"), &[]);
    assert_eq!(
        cluster.says("web"),
        "AddressInUse: Requested address 10.0.0.2 is in spec.address or spec.nextHops of a BGPPeer. Remove it \
         there, or use another address."
    );
    cluster.set_bgp_addresses(&[]);
    assert_eq!(cluster.addresses("web"), "10.0.0.2");
    assert_eq!(counts(&cluster), (1, 0, 3));
}

#[test]
fn a_holder_keeps_it_and_can_share_it_again_afterwards() {
    let mut cluster = cluster();
    cluster.create(mk_sharer("first", "k", 80), &[]);
    cluster.set_bgp_addresses(&["10.0.0.0"]);
    cluster.create(mk_sharer("during", "k", 81), &[]);
    cluster.set_bgp_addresses(&[]);
    cluster.create(mk_sharer("after", "k", 82), &[]);
    assert_eq!(
        ["first", "during", "after"].map(|name| cluster.addresses(name)),
        ["10.0.0.0", "10.0.0.1", "10.0.0.0"]
    );
}

#[test]
fn removing_a_peer_does_not_free_a_control_plane_vip() {
    let mut cluster = cluster();
    cluster.add_control_plane_vip("10.0.0.0");
    cluster.set_bgp_addresses(&["10.0.0.0"]);
    cluster.set_bgp_addresses(&[]);
    cluster.create(mk_service("web"), &[]);
    assert_eq!(cluster.addresses("web"), "10.0.0.1");
}
