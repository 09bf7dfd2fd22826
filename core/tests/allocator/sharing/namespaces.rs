//! Tests cross-namespace sharing, as allowed by the pool and the Services' own lists, and preexisting.

use super::*;
use crate::hinted::Cluster;

#[test]
fn cross_namespace_sharing_needs_permission_only_to_join() {
    let mut world = mk_world("1.2.3.0/30", &["s1"]);
    let of = |name: &str| ServiceKey::new("other", name);
    let other = |name: &str, tcp| in_namespace(mk_sharer(name, "k", tcp), "other");
    world.api.create_service(other("apart", 90));
    world.run(SOON);
    assert_eq!(world.api.ingress_ips(&of("apart")), ["1.2.3.1"]);
    world
        .api
        .edit_pool("pool", |pool| pool.spec.sharing = Sharing::CrossNamespace);
    world.api.create_service(other("together", 91));
    world.run(SOON);
    assert_eq!(world.api.ingress_ips(&of("together")), ["1.2.3.0"]);
    assert_eq!(
        world.api.ingress_ips(&of("apart")),
        ["1.2.3.1"],
        "no Service moves"
    );
    world
        .api
        .edit_pool("pool", |pool| pool.spec.sharing = Sharing::SameNamespace);
    world.run(SOON);
    assert_eq!(world.api.ingress_ips(&of("together")), ["1.2.3.0"]);
    world.assert_steady();
    // Sharing survives the restart in `assert_steady`, but no new Service joins.
    world.api.create_service(mk_sharer("s2", "k", 92));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.2"]);
    world.assert_steady();
}

#[test]
fn adopts_existing_sharers_across_namespaces() {
    let mut world = World::new();
    for (namespace, name, tcp) in [("a", "s1", 80), ("b", "s2", 81), ("b", "s3", 81)] {
        let mut service = in_namespace(mk_sharer(name, "k", tcp), namespace);
        service.status.ingress = vec![Ingress::vip(ip("1.2.3.0"))];
        world.api.create_service(service);
    }
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.run(SOON);
    assert_eq!(holders(&world, "1.2.3.0"), ["s1", "s2"]);
    // The two oldest Services are compatible, and the third has a port conflict.
    assert_eq!(world.api.ingress_ips(&ServiceKey::new("b", "s3")), ["1.2.3.1"]);
    world.assert_steady();
}

#[test]
fn a_forged_status_cannot_join_another_namespace() {
    let mut world = mk_world("1.2.3.0/30", &["s1"]);
    let forge = |world: &mut World, name: &str, tcp| {
        let mut service = in_namespace(mk_sharer(name, "k", tcp), "tenant");
        service.status.ingress = vec![Ingress::vip(ip("1.2.3.0"))];
        world.api.create_service(service);
    };
    forge(&mut world, "f1", 90);
    world.run(SOON);
    assert_eq!(holders(&world, "1.2.3.0"), ["s1"]);
    assert_eq!(
        world.api.ingress_ips(&ServiceKey::new("tenant", "f1")),
        ["1.2.3.1"]
    );
    // Nor while the claim is briefly missing, or the controller is down.
    world.api.remove_claim(ip("1.2.3.0"));
    forge(&mut world, "f2", 91);
    world.run(SOON);
    assert_eq!(holders(&world, "1.2.3.0"), ["s1"]);
    world.replicas.clear();
    forge(&mut world, "f3", 92);
    world.restart();
    world.run(SOON);
    assert_eq!(holders(&world, "1.2.3.0"), ["s1"]);
    world.assert_steady();
}

/// A pool that allows sharing across namespaces, and `a/holder` on its first address.
fn mk_cluster_with_holder(range: &str, holders_list: &[&str]) -> Cluster {
    let mut pool = mk_pool("pool", &[range]);
    pool.spec.sharing = Sharing::CrossNamespace;
    let mut cluster = Cluster::with([pool]);
    create_listing(
        &mut cluster,
        in_namespace(mk_sharer("holder", "k", 80), "a"),
        holders_list,
    );
    cluster
}

fn create_listing(cluster: &mut Cluster, service: Service, namespaces: &[&str]) -> ServiceKey {
    let key = service.key.clone();
    cluster.set_sharing_namespaces(&key, namespaces);
    cluster.create(service, &[]);
    key
}

#[test]
fn services_with_lists_share_only_if_each_lists_the_other() {
    for (holders_list, namespace, list, expected) in [
        (&[][..], "a", &[][..], "1.2.3.0"),
        (&["b"], "a", &[], "1.2.3.0"),
        (&["b"], "b", &["a"], "1.2.3.0"),
        (&["b"], "b", &["c"], "1.2.3.1"),
        (&["c"], "b", &["a"], "1.2.3.1"),
    ] {
        let mut cluster = mk_cluster_with_holder("1.2.3.0/30", holders_list);
        let joiner = in_namespace(mk_sharer("joiner", "k", 81), namespace);
        let joiner = create_listing(&mut cluster, joiner, list);
        assert_eq!(
            cluster.api.ingress_ips(&joiner),
            [expected],
            "{holders_list:?}, {namespace}, {list:?}"
        );
        cluster.assert_steady();
    }
}

#[test]
fn an_edit_of_the_holders_list_admits_a_pending_service_and_evicts_none() {
    let holder = ServiceKey::new("a", "holder");
    for request in ["", "1.2.3.0"] {
        let mut cluster = mk_cluster_with_holder("1.2.3.0/32", &[]);
        // The older Service does not list the holder's namespace, and must not block the other.
        let mk_joiner = |name| requesting(in_namespace(mk_sharer(name, "k", 81), "b"), request);
        let older = create_listing(&mut cluster, mk_joiner("older"), &[]);
        let joiner = create_listing(&mut cluster, mk_joiner("joiner"), &["a"]);
        assert_eq!(cluster.api.ingress_ips(&joiner), NOTHING, "{request}");

        cluster.set_sharing_namespaces(&holder, &["b"]);
        assert_eq!(cluster.api.ingress_ips(&joiner), ["1.2.3.0"], "{request}");
        assert_eq!(cluster.api.ingress_ips(&older), NOTHING, "{request}");

        cluster.set_sharing_namespaces(&holder, &[]);
        cluster.assert_steady();
        assert_eq!(cluster.api.ingress_ips(&joiner), ["1.2.3.0"], "{request}");
    }
}
