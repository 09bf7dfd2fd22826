//! A control plane VIP goes to no Service that does not have it already.

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::FamilyPolicy;

use crate::hinted::{Cluster, SOON};
use crate::objects::{
    ip, key, mk_dual_service, mk_pool, mk_reservation, mk_service, mk_service_for, quarantining, requesting,
};

const VIP: &str = "10.0.0.0";

/// A pool whose first address is [`VIP`], which the controller does not know yet.
fn cluster() -> Cluster {
    Cluster::with([mk_pool("pool", &["10.0.0.0/30", "fd01::/126"])])
}

#[track_caller]
fn assert_refused(cluster: &Cluster, name: &str) {
    let message = cluster.says(name);
    assert!(
        message.starts_with("AddressInUse") && message.contains("is the control plane VIP"),
        "{name}: {message}"
    );
    assert_eq!(cluster.addresses(name), "", "{name}");
}

#[test]
fn is_skipped_and_counted_as_reserved_even_if_the_pool_comes_later() {
    let mut cluster = Cluster::with([]);
    cluster.add_control_plane_vip(VIP);
    cluster.api.put_pool(mk_pool("pool", &["10.0.0.0/30"]));
    cluster.add_control_plane_vip("10.0.0.2");
    cluster.add_control_plane_vip("10.0.0.2");
    let names = ["a", "b", "c"];
    for name in names {
        cluster.create(mk_service(name), &[]);
    }
    assert_eq!(
        names.map(|name| cluster.addresses(name)),
        ["10.0.0.1", "10.0.0.3", ""]
    );
    assert!(cluster.says("c").starts_with("PoolExhausted"));
    let pool = cluster.api.pools.values().next().unwrap();
    let counts = &pool.status.as_ref().unwrap().v4;
    assert_eq!((counts.assigned, counts.reserved, counts.available), (2, 2, 0));
    cluster.assert_steady();
}

#[test]
fn a_request_is_refused_and_its_deletion_does_not_free_the_address() {
    let mut cluster = cluster();
    cluster.add_control_plane_vip(VIP);
    cluster.create(requesting(mk_service("web"), VIP), &[]);
    assert_eq!(
        cluster.says("web"),
        "AddressInUse: Requested address 10.0.0.0 is the control plane VIP of the ferrolb-control-plane pods in \
         namespace kube-system. Use another address. If those pods no longer have it, restart the controller."
    );
    cluster.assert_steady();
    cluster.api.delete_service(&key("web"));
    cluster.create(mk_service("automatic"), &[]);
    assert_eq!(cluster.addresses("automatic"), "10.0.0.1");
}

#[test]
fn an_external_ip_or_a_reservation_is_refused() {
    let mut cluster = cluster();
    cluster.add_control_plane_vip(VIP);
    cluster.create(mk_service("gateway"), &[VIP]);
    assert_refused(&cluster, "gateway");
    cluster.api.create_claim(mk_reservation(VIP, &["web"]));
    cluster.create(mk_service("web"), &[]);
    assert_refused(&cluster, "web");
    cluster.assert_steady();
}

#[test]
fn a_pending_service_is_not_told_to_add_it_to_a_pool() {
    let mut cluster = cluster();
    cluster.create(requesting(mk_service("web"), "10.0.1.1"), &[]);
    assert!(cluster.says("web").starts_with("AddressNotInPool"));
    cluster.add_control_plane_vip("10.0.1.1");
    assert_refused(&cluster, "web");
}

#[test]
fn a_refused_pair_does_not_block_its_other_address() {
    let mut cluster = cluster();
    cluster.add_control_plane_vip(VIP);
    let dual = mk_dual_service("dual", FamilyPolicy::RequireDualStack, Family::V4);
    cluster.create(requesting(dual, "10.0.0.0,fd01::"), &[]);
    assert_refused(&cluster, "dual");
    cluster.create(mk_service_for("automatic", "fd01::"), &[]);
    assert_eq!(cluster.addresses("automatic"), "fd01::");
}

#[test]
fn a_recreated_service_does_not_get_it_back_from_quarantine() {
    let mut cluster = Cluster::with([quarantining(mk_pool("pool", &["10.0.0.0/30"]), 60)]);
    cluster.create(mk_service("web"), &[]);
    cluster.add_control_plane_vip(VIP);
    cluster.api.delete_service(&key("web"));
    cluster.records.clear();
    cluster.run(SOON);
    cluster.create(mk_service("web"), &[]);
    assert_eq!(cluster.addresses("web"), "10.0.0.1");
}

#[test]
fn an_address_record_does_not_grant_it() {
    let mut cluster = cluster();
    cluster.add_control_plane_vip(VIP);
    cluster.records.insert(key("web"), vec![ip(VIP)]);
    cluster.create(mk_service("web"), &[]);
    assert_eq!(cluster.addresses("web"), "10.0.0.1");
}
