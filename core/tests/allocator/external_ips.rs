//! `spec.externalIPs` requests an address, and keeps other Services from it.

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{Eligibility, FamilyPolicy};

use crate::hinted::{Cluster, MINUTE, SOON};
use crate::objects::{from_pool, key, mk_dual_service, mk_pool, mk_service, quarantining, requesting};

fn cluster() -> Cluster {
    Cluster::with([mk_pool("pool", &["10.0.0.0/29"])])
}

#[test]
fn an_address_in_use_is_awaited_and_not_taken_away() {
    let mut cluster = cluster();
    cluster.create(mk_service("first"), &[]);
    cluster.create(mk_service("gateway"), &["10.0.0.0"]);
    assert_eq!(
        [cluster.addresses("first"), cluster.addresses("gateway")],
        ["10.0.0.0", ""]
    );
    let message = cluster.says("gateway");
    assert!(
        message.starts_with("AddressInUse") && message.ends_with("spec.externalIPs."),
        "{message}"
    );
    cluster.assert_steady();
    cluster.api.delete_service(&key("first"));
    cluster.run(SOON);
    assert_eq!(cluster.addresses("gateway"), "10.0.0.0");
}

#[test]
fn never_moves_a_service_and_is_not_given_to_another() {
    let mut cluster = cluster();
    cluster.create(mk_service("gateway"), &[]);
    cluster.set_external_ips("gateway", &["10.0.0.1"]);
    cluster.create(mk_service("automatic"), &[]);
    cluster.create(requesting(mk_service("other"), "10.0.0.1"), &[]);
    let addresses = ["gateway", "automatic", "other"].map(|name| cluster.addresses(name));
    assert_eq!(addresses, ["10.0.0.0", "10.0.0.2", ""]);
    let message = cluster.says("other");
    assert!(
        message.contains("is in spec.externalIPs of Service default/gateway"),
        "{message}"
    );
    cluster.assert_steady();
    cluster.set_external_ips("gateway", &[]);
    assert_eq!(cluster.addresses("other"), "10.0.0.1");
}

#[test]
fn a_service_of_another_class_blocks_its_external_ips_until_it_is_deleted() {
    let mut cluster = Cluster::with([mk_pool("pool", &["10.0.0.0/31"])]);
    let mut foreign = mk_service("foreign");
    foreign.request.eligibility = Eligibility::ForeignClass;
    cluster.create(foreign, &["10.0.0.0", "10.0.0.1"]);
    cluster.create(mk_service("automatic"), &[]);
    cluster.create(requesting(mk_service("other"), "10.0.0.0"), &[]);
    let addresses = |cluster: &Cluster| ["automatic", "other"].map(|name| cluster.addresses(name));
    assert_eq!(addresses(&cluster), ["", ""]);
    cluster.api.delete_service(&key("foreign"));
    cluster.run(SOON);
    assert_eq!(addresses(&cluster), ["10.0.0.1", "10.0.0.0"]);
}

#[test]
fn a_rename_does_not_skip_the_quarantine_of_a_listed_address() {
    let mut cluster = Cluster::with([quarantining(mk_pool("pool", &["10.0.0.0/29"]), 60)]);
    cluster.create(mk_service("old"), &[]);
    cluster.create(mk_service("gateway"), &[]);
    cluster.set_external_ips("gateway", &["10.0.0.0"]);
    cluster.api.delete_service(&key("old"));
    cluster.create(requesting(mk_service("new"), "10.0.0.0"), &[]);
    assert_eq!(cluster.addresses("new"), "");
}

#[test]
fn a_requested_address_or_pool_takes_precedence() {
    let mut cluster = cluster();
    cluster.api.put_pool(mk_pool("second", &["10.0.1.0/29"]));
    cluster.create(requesting(mk_service("a"), "10.0.0.2"), &["10.0.0.5"]);
    cluster.create(from_pool(mk_service("b"), "second"), &["10.0.0.6"]);
    assert_eq!(
        [cluster.addresses("a"), cluster.addresses("b")],
        ["10.0.0.2", "10.0.1.0"]
    );
}

#[test]
fn its_pool_supplies_the_other_family() {
    let mut cluster = cluster();
    let service = mk_dual_service("gateway", FamilyPolicy::RequireDualStack, Family::V4);
    cluster.create(service, &["10.0.0.5"]);
    assert!(cluster.says("gateway").starts_with("NoDualStackPool"));
    cluster
        .api
        .put_pool(mk_pool("pool", &["10.0.0.0/29", "fd01::/126"]));
    cluster.run(SOON);
    assert_eq!(cluster.addresses("gateway"), "10.0.0.5 fd01::");
}

#[test]
fn a_renumbered_service_does_not_wait_for_its_external_ip() {
    let mut cluster = cluster();
    let names = ["one", "two"];
    for name in names {
        cluster.create(mk_service(name), &[]);
        cluster.set_external_ips(name, &["10.0.0.7"]);
    }
    let shrunk = mk_pool("pool", &["10.0.0.4/30"]).spec;
    cluster.api.edit_pool("pool", |pool| pool.spec = shrunk);
    cluster.run(2 * MINUTE);
    assert_eq!(
        names.map(|name| cluster.addresses(name)),
        ["10.0.0.7", "10.0.0.4"]
    );
    cluster.assert_steady();
}
