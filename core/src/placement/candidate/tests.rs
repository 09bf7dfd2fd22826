//! Tests of the eligibility rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::*;
use crate::k8s::selector::{Requirement, Selector};
use crate::k8s::service::{ServiceKey, TrafficPolicy};
use crate::net::address::Family;
use crate::net::interface::{Interface, Links, MacAddress};
use crate::placement::cluster_state::{EndpointState, HolderInfo, Hosts, PreferredNodes};

const ALPHA: &str = "alpha";

fn vip() -> IpAddr {
    IpAddr::from([192, 0, 2, 10])
}

fn mk_interface(index: u32, name: &str, address: &str) -> Interface {
    Interface {
        index: IfIndex(index),
        name: name.to_owned(),
        mac: MacAddress([2, 0, 0, 0, 0, 1]),
        port_macs: Vec::new(),
        addresses: vec![address.parse().expect("a literal subnet")],
        default_routes: Vec::new(),
    }
}

fn mk_advertisement(name: &str, interfaces: &[&str]) -> Advertisement {
    Advertisement {
        name: name.to_owned(),
        node_selectors: Vec::new(),
        interfaces: interfaces.iter().map(|pattern| (*pattern).to_owned()).collect(),
        preferred_nodes: Vec::new(),
    }
}

fn mk_holder(name: &str, traffic_policy: TrafficPolicy, advertisements: &[&str]) -> HolderInfo {
    HolderInfo {
        service: ServiceKey::new("default", name),
        traffic_policy,
        advertisements: advertisements.iter().map(|name| (*name).to_owned()).collect(),
    }
}

/// One claim with one holder, one advertisement for every node, one node.
fn mk_cluster() -> ClusterState {
    let claim = ClaimInfo {
        version: 1,
        pool: "home".to_owned(),
        holders: vec![mk_holder("web", TrafficPolicy::Cluster, &["default"])],
        detects_conflicts: false,
        status_epoch: 0,
        status_owner: None,
        move_to: None,
    };
    ClusterState {
        complete: true,
        claims: BTreeMap::from([(vip(), claim.into())]),
        pools: BTreeMap::from([("home".to_owned(), vec![mk_advertisement("default", &[])])]),
        nodes: BTreeMap::from([(ALPHA.into(), NodeInfo::default())]),
        ..ClusterState::default()
    }
}

fn evaluate(cluster: &ClusterState) -> Result<Vec<u32>, Withheld> {
    let interfaces = [
        mk_interface(1, "eth0", "192.0.2.1/24"),
        mk_interface(2, "eth1", "198.51.100.1/24"),
    ];
    EligibilityRules::new(cluster, |member| member.as_str() != "dead")
        .interfaces_of(
            vip(),
            &ALPHA.into(),
            Links {
                usable: &interfaces,
                away: &[],
            },
        )
        .map(|allowed| allowed.into_iter().map(|index| index.0).collect())
}

fn node(cluster: &mut ClusterState) -> &mut NodeInfo {
    cluster.nodes.get_mut(ALPHA).expect("the node is there")
}

fn pool(cluster: &mut ClusterState) -> &mut Vec<Advertisement> {
    cluster.pools.get_mut("home").expect("the pool is there")
}

fn holders(cluster: &mut ClusterState) -> &mut Vec<HolderInfo> {
    &mut Arc::make_mut(cluster.claims.get_mut(&vip()).expect("the claim is there")).holders
}

fn mk_selector(requirement: Requirement) -> Selector {
    Selector {
        requirements: vec![requirement],
    }
}

#[test]
fn node_on_the_subnet_is_eligible() {
    assert_eq!(evaluate(&mk_cluster()), Ok(vec![1]));
}

#[test]
fn requires_a_holder() {
    let mut cluster = mk_cluster();
    cluster.claims.clear();
    assert_eq!(evaluate(&cluster), Err(Withheld::NoHolder));
}

#[test]
fn requires_a_node_object() {
    let mut cluster = mk_cluster();
    let (_, node) = cluster.nodes.pop_first().expect("a node");
    cluster.nodes.insert("another".into(), node);
    assert_eq!(evaluate(&cluster), Err(Withheld::NodeUnknown));
}

#[test]
fn excluded_or_drained_node_is_a_last_resort() {
    for is_drained in [true, false] {
        let mut cluster = mk_cluster();
        let expected = if is_drained {
            node(&mut cluster).is_drained = true;
            Withheld::NodeDrained
        } else {
            let labels = &mut node(&mut cluster).labels;
            labels.insert(EXCLUDE_LABEL.to_owned(), String::new());
            Withheld::NodeExcluded
        };
        assert_eq!(evaluate(&cluster), Ok(vec![1]), "there is no other Node");
        let unavailable = NodeInfo {
            network_unavailable: true,
            ..NodeInfo::default()
        };
        cluster.nodes.insert("beta".into(), unavailable);
        assert_eq!(evaluate(&cluster), Ok(vec![1]), "the other has no network");
        cluster.nodes.insert("beta".into(), NodeInfo::default());
        assert_eq!(evaluate(&cluster), Err(expected));
    }
}

#[test]
fn drained_node_keeps_local_service_until_another_has_a_ready_endpoint() {
    let mut cluster = mk_cluster();
    node(&mut cluster).is_drained = true;
    cluster.nodes.insert("beta".into(), NodeInfo::default());
    holders(&mut cluster)[0].traffic_policy = TrafficPolicy::Local;
    let service = ServiceKey::new("default", "web");
    for (beta, expected) in [
        (None, Ok(vec![1])),
        (Some(EndpointState::Terminating), Ok(vec![1])),
        (Some(EndpointState::Fresh), Ok(vec![1])),
        (Some(EndpointState::Ready), Err(Withheld::NodeDrained)),
    ] {
        let mut there = Hosts::from([(ALPHA.into(), EndpointState::Ready)]);
        there.extend(beta.map(|hosting| ("beta".into(), hosting)));
        hosts(&mut cluster, Family::V4).insert(service.clone(), there);
        assert_eq!(evaluate(&cluster), expected, "the other one is {beta:?}");
    }
    hosts(&mut cluster, Family::V4).insert(service, Hosts::new());
    assert_eq!(
        evaluate(&cluster),
        Err(Withheld::NodeDrained),
        "any node can refuse"
    );
}

#[test]
fn requires_an_available_network() {
    let mut cluster = mk_cluster();
    node(&mut cluster).network_unavailable = true;
    assert_eq!(evaluate(&cluster), Err(Withheld::NetworkUnavailable));
}

#[test]
fn requires_an_advertisement_for_the_holder() {
    let mut cluster = mk_cluster();
    holders(&mut cluster)[0].advertisements = vec!["unknown".to_owned()];
    assert_eq!(evaluate(&cluster), Err(Withheld::NoAdvertisement));

    let mut cluster = mk_cluster();
    pool(&mut cluster).clear();
    assert_eq!(evaluate(&cluster), Err(Withheld::NoAdvertisement));

    let mut cluster = mk_cluster();
    cluster.pools.clear();
    assert_eq!(evaluate(&cluster), Err(Withheld::NoAdvertisement));
}

#[test]
fn any_matching_node_selector_suffices() {
    let mut cluster = mk_cluster();
    let lan = Requirement::In("zone".to_owned(), BTreeSet::from(["lan".to_owned()]));
    pool(&mut cluster)[0].node_selectors = vec![mk_selector(lan)];
    assert_eq!(evaluate(&cluster), Err(Withheld::NodeNotSelected));

    pool(&mut cluster)[0]
        .node_selectors
        .push(mk_selector(Requirement::DoesNotExist("zone".to_owned())));
    assert_eq!(evaluate(&cluster), Ok(vec![1]));
}

#[test]
fn distinguishes_invalid_from_non_matching_selector() {
    let mut cluster = mk_cluster();
    pool(&mut cluster)[0].node_selectors = vec![mk_selector(Requirement::Invalid)];
    assert_eq!(evaluate(&cluster), Err(Withheld::InvalidSelector));
}

#[test]
fn merges_interfaces_of_all_advertisements_and_holders() {
    let mut cluster = mk_cluster();
    pool(&mut cluster).push(mk_advertisement("second", &["eth1"]));
    assert_eq!(evaluate(&cluster), Ok(vec![1]), "no holder uses the second one");
    holders(&mut cluster).push(mk_holder("api", TrafficPolicy::Cluster, &["second"]));
    assert_eq!(evaluate(&cluster), Ok(vec![1, 2]));
}

#[test]
fn requires_an_allowed_interface() {
    let mut cluster = mk_cluster();
    pool(&mut cluster)[0].interfaces = vec!["bond*".to_owned()];
    assert_eq!(evaluate(&cluster), Err(Withheld::NoInterface));
}

#[test]
fn only_the_interface_rules_are_skipped_without_links() {
    let check = |cluster: &ClusterState| {
        EligibilityRules::new(cluster, |_| true).check_without_links(vip(), &ALPHA.into())
    };
    let mut cluster = mk_cluster();
    *pool(&mut cluster) = vec![mk_advertisement("default", &["eth9"])];
    assert_eq!(evaluate(&cluster), Err(Withheld::NoInterface));
    assert_eq!(check(&cluster), Ok(()));
    pool(&mut cluster).clear();
    assert_eq!(check(&cluster), Err(Withheld::NoAdvertisement));
    node(&mut cluster).network_unavailable = true;
    assert_eq!(check(&cluster), Err(Withheld::NetworkUnavailable));
    cluster.claims.clear();
    assert_eq!(check(&cluster), Err(Withheld::NoHolder));
}

fn hosts(cluster: &mut ClusterState, family: Family) -> &mut BTreeMap<ServiceKey, Hosts> {
    cluster.local_endpoints.entry(family).or_default()
}

#[test]
fn local_policy_requires_an_endpoint_of_every_local_holder() {
    let mut cluster = mk_cluster();
    holders(&mut cluster)[0].traffic_policy = TrafficPolicy::Local;
    holders(&mut cluster).push(mk_holder("api", TrafficPolicy::Local, &["default"]));
    let there = Hosts::from([("beta".into(), EndpointState::Ready)]);
    for service in ["web", "api"] {
        let service = ServiceKey::new("default", service);
        hosts(&mut cluster, Family::V4).insert(service, there.clone());
    }
    assert_eq!(evaluate(&cluster), Err(Withheld::NoLocalEndpoint));

    for (service, expected) in [("web", Err(Withheld::NoLocalEndpoint)), ("api", Ok(vec![1]))] {
        let hosts = hosts(&mut cluster, Family::V4).get_mut(&ServiceKey::new("default", service));
        hosts
            .expect("it is there")
            .insert(ALPHA.into(), EndpointState::Ready);
        assert_eq!(evaluate(&cluster), expected, "after {service} has come here");
    }
}

#[test]
fn local_policy_without_endpoints_allows_any_node() {
    let mut cluster = mk_cluster();
    holders(&mut cluster)[0].traffic_policy = TrafficPolicy::Local;
    assert_eq!(evaluate(&cluster), Ok(vec![1]), "there is none at all");

    let service = ServiceKey::new("default", "web");
    let dead = Hosts::from([("dead".into(), EndpointState::Ready)]);
    hosts(&mut cluster, Family::V6).insert(service.clone(), dead.clone());
    assert_eq!(evaluate(&cluster), Ok(vec![1]), "it is of the other family");

    hosts(&mut cluster, Family::V4).insert(service, dead);
    assert_eq!(
        evaluate(&cluster),
        Err(Withheld::NoLocalEndpoint),
        "the proxy here drops what it gets"
    );
}

#[test]
fn terminating_endpoint_suffices_until_a_live_member_has_a_ready_one() {
    let mut cluster = mk_cluster();
    holders(&mut cluster)[0].traffic_policy = TrafficPolicy::Local;
    let service = ServiceKey::new("default", "web");
    for (beta, expected) in [
        (("dead", EndpointState::Ready), Ok(vec![1])),
        (("beta", EndpointState::Terminating), Ok(vec![1])),
        (("beta", EndpointState::Fresh), Ok(vec![1])),
        (("beta", EndpointState::Ready), Err(Withheld::NoLocalEndpoint)),
    ] {
        let there = Hosts::from([
            (ALPHA.into(), EndpointState::Terminating),
            (beta.0.into(), beta.1),
        ]);
        hosts(&mut cluster, Family::V4).insert(service.clone(), there);
        assert_eq!(evaluate(&cluster), expected, "another is at {beta:?}");
    }
}

#[test]
fn sums_weights_of_matching_preferences() {
    let mut cluster = mk_cluster();
    let prefer = |label: &str, weight| PreferredNodes {
        weight,
        selector: mk_selector(Requirement::Exists(label.to_owned())),
    };
    pool(&mut cluster)[0].preferred_nodes = vec![prefer("ssd", 60), prefer("fast", 60), prefer("other", 100)];
    node(&mut cluster).labels = ["ssd", "fast"]
        .map(|label| (label.to_owned(), String::new()))
        .into();
    let preference = EligibilityRules::new(&cluster, |_| true).preference(vip(), &ALPHA.into());
    assert_eq!(preference.weight, 120);
}

#[test]
fn a_node_that_does_not_expose_the_service_is_a_last_resort() {
    for (exposed, expected) in [
        (ALPHA, Ok(vec![1])),
        ("beta", Err(Withheld::NodeNotSelected)),
        ("dead", Ok(vec![1])),
    ] {
        let mut cluster = mk_cluster();
        for name in ["beta", "dead"] {
            cluster.nodes.insert(name.into(), NodeInfo::default());
        }
        let item = crate::resources::selection::node_item(exposed);
        holders(&mut cluster)[0].advertisements.push(item);
        assert_eq!(evaluate(&cluster), expected, "{exposed}");
    }
}
