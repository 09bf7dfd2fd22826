//! Tests requeueing of Services that wait to share an address.

use super::*;

#[test]
fn two_freed_ports_serve_two_pending_services() {
    let mut world = mk_world("1.2.3.0/31", &[]);
    for (name, tcp) in [("a", 80), ("b", 80), ("c", 81), ("d", 81), ("w1", 80), ("w2", 80)] {
        world.api.create_service(mk_sharer(name, "k", tcp));
    }
    world.run(SOON);
    assert_eq!(
        (world.ingress_ips("w1"), world.ingress_ips("w2")),
        (vec![], vec![])
    );
    world.api.delete_service(&key("a"));
    world.api.delete_service(&key("b"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("w1"), ["1.2.3.0"]);
    assert_eq!(world.ingress_ips("w2"), ["1.2.3.1"]);
    world.assert_steady();
}

/// The Service ahead of it in the queue cannot use the shared address alone.
#[test]
fn a_service_with_one_address_is_not_blocked_by_one_with_none() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/32", "1000::/128"]));
    world.api.create_service(mk_six("six", 81));
    world.run(SOON);
    world.api.create_service(mk_both("none", 81));
    world.run(SOON);
    let mut one = mk_both("one", 81);
    one.request.family_policy = FamilyPolicy::SingleStack;
    world.api.create_service(one);
    world.run(SOON);
    edit(&mut world, "one", |service| {
        service.request.family_policy = FamilyPolicy::RequireDualStack;
    });
    assert_eq!(world.ingress_ips("one"), ["1.2.3.0"]);
    edit(&mut world, "six", |service| {
        service.request.ports = port(Protocol::Tcp, 80);
    });
    assert_eq!(world.ingress_ips("one"), ["1.2.3.0", "1000::"]);
    assert_eq!(world.ingress_ips("none"), NOTHING);
    world.assert_steady();
}

/// Only the deleted Service had been requeued for the shared address.
#[test]
fn deleting_a_pending_service_serves_the_next() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/32", "1000::/128"]));
    world.api.create_service(mk_sharer("four", "k", 81));
    let mut six = mk_six("six", 81);
    six.request.sharing_key = None;
    world.api.create_service(six);
    world.run(SOON);
    for name in ["first", "second"] {
        world.api.create_service(mk_both(name, 81));
    }
    world.run(SOON);
    edit(&mut world, "four", |service| {
        service.request.ports = port(Protocol::Tcp, 80);
    });
    world.api.delete_service(&key("first"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("second"), NOTHING);
    world.api.delete_service(&key("six"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("second"), ["1.2.3.0", "1000::"]);
    world.assert_steady();
}

fn mk_both(name: &str, tcp: u16) -> Service {
    let mut both = mk_dual_service(name, FamilyPolicy::RequireDualStack, Family::V4);
    both.request.sharing_key = Some("k".to_owned());
    both.request.ports = port(Protocol::Tcp, tcp);
    both
}

fn mk_six(name: &str, tcp: u16) -> Service {
    let mut six = mk_sharer(name, "k", tcp);
    six.request.cluster_ips = vec![ip("fd00::1")];
    six.request.primary_family = Some(Family::V6);
    six
}
