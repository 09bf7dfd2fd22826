//! A claim lists the advertisements that select each of its Services.

use ferrolb_core::k8s::selector::{Requirement, Selector};
use ferrolb_core::resources::selection::{NAME_KEY, ServiceSelectors};

use crate::hinted::{Cluster, SOON};
use crate::objects::{ip, mk_pool, mk_sharer};

fn only(name: &str, key: &str, value: &str) -> ServiceSelectors {
    let requirements = vec![Requirement::In(key.to_owned(), [value.to_owned()].into())];
    vec![(name.to_owned(), vec![Selector { requirements }])]
}

/// The Services `a` and `b` share an address.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with([mk_pool("pool", &["10.0.0.1"])]);
    cluster.create(mk_sharer("a", "k", 80), &[]);
    cluster.create(mk_sharer("b", "k", 81), &[]);
    cluster
}

fn label(cluster: &mut Cluster, name: &str, key: &str, value: &str) {
    cluster.edit(name, |it| {
        it.request.labels = [(key.to_owned(), value.to_owned())].into();
    });
}

fn listed(cluster: &mut Cluster) -> Vec<String> {
    cluster.run(SOON);
    let holders = &cluster.api.claims[&ip("10.0.0.1")].spec.holders;
    holders.iter().map(|it| it.advertisements.join(" ")).collect()
}

#[test]
fn follows_every_change_of_selectors_and_labels() {
    let mut cluster = cluster();
    cluster
        .allocator
        .set_layer2_selectors(&"pool".into(), only("default", "via", "arp"));
    assert_eq!(listed(&mut cluster), ["", ""]);
    cluster.allocator.set_bgp_selectors(only("public", "via", "bgp"));
    for (value, expected) in [("arp", "default"), ("bgp", "bgp:public"), ("none", "")].repeat(10) {
        label(&mut cluster, "b", "via", value);
        assert_eq!(listed(&mut cluster), ["", expected]);
    }
}

#[test]
fn a_label_cannot_imitate_a_name() {
    let mut cluster = cluster();
    label(&mut cluster, "b", NAME_KEY, "a");
    cluster.allocator.set_bgp_selectors(only("public", NAME_KEY, "a"));
    assert_eq!(listed(&mut cluster), ["default bgp:public", "default"]);
}

#[test]
fn a_new_leader_withdraws_no_route_before_it_has_listed_the_advertisements() {
    let mut cluster = cluster();
    cluster.allocator.set_bgp_selectors(only("public", NAME_KEY, "b"));
    assert_eq!(listed(&mut cluster), ["default", "default bgp:public"]);
    cluster.assert_steady();
    cluster.allocator.set_bgp_selectors(Vec::new());
    assert_eq!(listed(&mut cluster), ["default", "default"]);
}
