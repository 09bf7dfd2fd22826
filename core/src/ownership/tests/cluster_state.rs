//! Changes of cluster state.

use super::*;
use crate::net::address::Family;
use crate::placement::cluster_state::EndpointState;
use crate::reason::Withheld;

/// Endpoints of a Service are on these nodes.
fn host(group: &mut Group, service: ServiceKey, nodes: BTreeSet<NodeName>) {
    let endpoints = group.cluster.local_endpoints.entry(Family::V4).or_default();
    let hosts = nodes.into_iter().map(|node| (node, EndpointState::Ready));
    endpoints.insert(service, hosts.collect());
}

#[test]
fn deleted_pool_keeps_its_advertisements_for_10_s() {
    let mut group = Group::settled(&["n1"], 1);
    let pools = std::mem::take(&mut group.cluster.pools);
    group.sync_all();
    group.run(millis(9_999));
    assert_eq!(group.announcers(vip(0)), ["n1"]);
    group.cluster.pools = pools;
    group.sync_all();
    group.run(millis(20_000));
    assert_eq!(
        group.moves.len(),
        1,
        "deleting and creating it again moves nothing: {:#?}",
        group.moves
    );
    group.cluster.pools.clear();
    group.sync_all();
    group.run(millis(10_000));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
}

#[test]
fn vip_moves_when_the_owner_loses_all_interfaces() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    group.unplugged.insert(owner.clone());
    group.sync(owner.as_str());
    group.run(millis(20));
    assert_ne!(group.owner(vip(0)), owner);
    assert_eq!(group.moves.last().unwrap().1.reason, MoveReason::Ineligible);
}

#[test]
fn an_owner_without_endpoint_gives_way_to_a_node_that_hosts_one() {
    let mut group = Group::new(&["n1", "n2"], 1);
    group.kill("n2");
    group.cluster.nodes.get_mut("n2").unwrap().ready = false;
    let claim = group.claim(vip(0));
    claim.holders[0].traffic_policy = TrafficPolicy::Local;
    host(&mut group, mk_service(vip(0)), BTreeSet::new());
    group.sync("n1");
    // The startup ends once the NotReady n2 has had time to answer.
    group.run(millis(175));
    assert_eq!(group.announcers(vip(0)), ["n1"]);
    host(&mut group, mk_service(vip(0)), BTreeSet::from(["n2".into()]));
    group.sync("n1");
    group.boot("n2", 1);
    group.sync("n2");
    group.meet();
    group.run(millis(500));
    assert_eq!(group.announcers(vip(0)), ["n2"], "{:#?}", group.moves);
}

#[test]
fn services_that_share_a_vip_share_its_owner() {
    let mut group = Group::new(&["n1", "n2", "n3"], 1);
    let other = HolderInfo {
        service: ServiceKey::new("default", "other"),
        traffic_policy: TrafficPolicy::Local,
        advertisements: vec!["all".to_owned()],
    };
    let hosts = |node: &str| BTreeSet::from([node.into()]);
    host(&mut group, other.service.clone(), hosts("n3"));
    let holders = &mut group.claim(vip(0)).holders;
    holders.push(other.clone());
    group.sync_all();
    group.meet();
    group.run(millis(4_000));
    assert_eq!(group.announcers(vip(0)), ["n3"], "{:#?}", group.moves);
    // One Service's policy moves the shared VIP.
    host(&mut group, other.service, hosts("n1"));
    group.sync_all();
    group.run(millis(1_000));
    assert_eq!(group.announcers(vip(0)), ["n1"], "{:#?}", group.moves);
}

#[test]
fn a_new_vip_of_policy_local_waits_for_its_endpoints_to_be_listed() {
    let mut group = Group::settled(&["n1", "n2", "n3"], 0);
    let mut claim = mk_claim(vip(0));
    Arc::make_mut(&mut claim).holders[0].traffic_policy = TrafficPolicy::Local;
    group.cluster.claims.insert(vip(0), claim.clone());
    group.sync_all();
    group.run(millis(500));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    host(&mut group, mk_service(vip(0)), BTreeSet::from(["n2".into()]));
    group.sync_all();
    group.run(millis(50));
    assert_eq!(group.announcers(vip(0)), ["n2"]);
    assert_eq!(group.moves.len(), 1, "{:#?}", group.moves);

    // A Service without a selector gets no EndpointSlice.
    Arc::make_mut(&mut claim).holders[0].service = ServiceKey::new("default", "without-selector");
    group.cluster.claims.insert(vip(1), claim);
    group.sync_all();
    group.run(millis(1_100));
    group.owner(vip(1));
}

#[test]
fn terminating_endpoint_keeps_the_vip_until_another_proxy_is_ready() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let (owner, service) = (group.owner(vip(0)), mk_service(vip(0)));
    let other = other_than(&["n1", "n2"], &owner);
    group.claim(vip(0)).holders[0].traffic_policy = TrafficPolicy::Local;
    host(&mut group, service.clone(), BTreeSet::from([owner.clone()]));
    group.sync_all();
    // A new replica is ready elsewhere, and the old one is terminating.
    host(
        &mut group,
        service.clone(),
        BTreeSet::from([owner.clone(), other.clone()]),
    );
    group.sync_all();
    let hosts = group.cluster.local_endpoints.get_mut(&Family::V4).unwrap();
    hosts
        .get_mut(&service)
        .unwrap()
        .insert(owner.clone(), EndpointState::Terminating);
    group.sync_all();
    group.run(millis(1_900));
    assert_eq!(group.owner(vip(0)), owner);
    group.run(millis(200));
    assert_eq!(group.owner(vip(0)), other);
    assert!(group.has_no_gap(vip(0)));
}

/// Puts n1 on another LAN, where it would announce via its default route and reach no client.
fn sync_off_link_n1(group: &mut Group) {
    let mut interface = mk_interface("n1");
    interface.addresses = vec!["198.51.100.1/24".parse().unwrap()];
    interface.default_routes = vec![Family::V4];
    let cluster = ClusterState {
        interfaces: vec![interface],
        ..group.cluster.clone()
    };
    group.act("n1", |machine, now| {
        machine.handle_cluster_state(now, Arc::new(cluster));
    });
}

#[test]
fn a_node_on_another_lan_is_not_waited_for() {
    let mut group = Group::new(&["n1", "n2", "n3"], 4);
    sync_off_link_n1(&mut group);
    group.sync("n2");
    group.sync("n3");
    group.meet();
    group.run(millis(2_000));
    assert_eq!(group.shares(), [0, 2, 2]);
    group.kill_and_mark_down("n3");
    group.run(millis(40));
    assert_eq!(group.shares(), [0, 4], "n1 holds the fewest, but is no candidate");
}

#[test]
fn a_node_on_another_lan_gets_no_vip_while_one_has_its_subnet() {
    let mut group = Group::new(&["n1", "n2"], 4);
    sync_off_link_n1(&mut group);
    group.sync("n2");
    group.meet();
    group.run(millis(2_000));
    assert_eq!(group.shares(), [0, 4]);
    assert_eq!(
        group.machine("n1").view(vip(0)).withheld,
        Some(Withheld::NoInterface)
    );
    group.kill_and_mark_down("n2");
    group.run(millis(2_000));
    assert_eq!(group.shares(), [4], "a router may send it there");
    group.boot("n2", 2);
    group.sync("n2");
    group.meet();
    group.run(millis(2_000));
    assert_eq!(group.shares(), [0, 4]);
}
