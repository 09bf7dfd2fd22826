//! Homes and candidates of floating next hops, and the choice among a node's addresses.

use super::*;
use crate::bgp::config;
use crate::k8s::selector::Requirement;
use crate::net::interface::Links;
use crate::placement::candidate::EligibilityRules;
use crate::placement::cluster_state::ClaimInfo;
use crate::reason::Withheld;
use crate::simulator::fixtures::{mk_cluster, mk_interface, mk_node, mk_vip as hop};

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn mk_config(hops: u8) -> Config {
    let mut peer = Peer::new("router", ip("192.0.2.254"), 64512, 64513);
    peer.next_hops = (0..hops).map(hop).collect();
    Config {
        peers: vec![peer],
        advertisements: vec![config::Advertisement::new("all")],
        ..Config::default()
    }
}

/// Each node has its name as a label.
fn mk_nodes(count: usize) -> ClusterState {
    let mut cluster = mk_cluster((0..count).map(mk_node), std::iter::empty());
    for (name, node) in &mut cluster.nodes {
        node.labels.insert(name.to_string(), String::new());
    }
    cluster
}

fn only(node: usize) -> Vec<Selector> {
    let requirements = vec![Requirement::Exists(mk_node(node).to_string())];
    vec![Selector { requirements }]
}

fn homes_of(config: &Config, mut cluster: ClusterState) -> BTreeMap<IpAddr, NodeName> {
    add_claims(config, &mut cluster);
    let home =
        |(address, claim): (&IpAddr, &std::sync::Arc<ClaimInfo>)| Some((*address, claim.move_to.clone()?));
    cluster.claims.iter().filter_map(home).collect()
}

fn count_moves(before: &BTreeMap<IpAddr, NodeName>, after: &BTreeMap<IpAddr, NodeName>) -> usize {
    let moved = before.iter().filter(|(hop, node)| after.get(*hop) != Some(*node));
    moved.count()
}

#[test]
fn each_node_is_home_to_one_next_hop_per_family() {
    for (hops, nodes, expected) in [(3, 3, 3), (2, 5, 2), (5, 2, 2), (1, 0, 0)] {
        let homes = homes_of(&mk_config(hops), mk_nodes(nodes));
        let distinct: BTreeSet<_> = homes.values().collect();
        assert_eq!((homes.len(), distinct.len()), (expected, expected));
    }
    let mut config = mk_config(1);
    config.peers[0].next_hops.insert(ip("2001:db8::100"));
    assert_eq!(homes_of(&config, mk_nodes(1)).len(), 2);
}

#[test]
fn a_node_out_of_service_loses_its_next_hop_and_no_other_moves() {
    let edits: [fn(&mut NodeInfo); 3] = [
        |node| node.is_drained = true,
        |node| node.ready = false,
        |node| node.network_unavailable = true,
    ];
    for (nodes, homes_left) in [(5, 4), (7, 5)] {
        let before = homes_of(&mk_config(5), mk_nodes(nodes));
        for (node, edit) in before.values().zip(edits.iter().cycle()) {
            let mut cluster = mk_nodes(nodes);
            edit(cluster.nodes.get_mut(node).unwrap());
            let after = homes_of(&mk_config(5), cluster);
            assert_eq!((count_moves(&before, &after), after.len()), (1, homes_left));
            assert!(after.values().all(|home| home != node));
        }
    }
}

#[test]
fn a_new_node_moves_few_next_hops() {
    let homes = |nodes| homes_of(&mk_config(16), mk_nodes(nodes));
    assert_eq!(homes(32).len(), 16);
    let moves: usize = (1..32)
        .map(|nodes| count_moves(&homes(nodes), &homes(nodes + 1)))
        .sum();
    assert!(moves <= 2 * 31, "{moves} moves for 31 new nodes");
}

#[test]
fn homes_are_nodes_that_advertise_to_a_peer_with_these_next_hops() {
    let nodes = |config: &Config| BTreeSet::from_iter(homes_of(config, mk_nodes(3)).into_values());
    let mut config = mk_config(3);
    config.peers[0].node_selectors = only(0);
    assert_eq!(nodes(&config), BTreeSet::from([mk_node(0)]));
    let mut second = config.peers[0].clone();
    (second.name, second.node_selectors) = ("second".to_owned(), only(2));
    config.peers.push(second);
    assert_eq!(nodes(&config), BTreeSet::from([mk_node(0), mk_node(2)]));
    config.advertisements[0].node_selectors = only(2);
    assert_eq!(nodes(&config), BTreeSet::from([mk_node(2)]));
}

#[test]
fn an_existing_claim_is_left_alone() {
    let mut cluster = mk_cluster([mk_node(0)].into_iter(), [hop(0)].into_iter());
    let before = cluster.claims[&hop(0)].clone();
    assert_eq!(add_claims(&mk_config(2), &mut cluster), BTreeSet::from([hop(1)]));
    assert_eq!(cluster.claims[&hop(0)], before);
}

#[test]
fn candidates_are_selected_by_the_peer_and_have_the_subnet() {
    let (mut config, mut cluster, elsewhere) = (mk_config(1), mk_nodes(2), ip("198.51.100.1"));
    config.peers[0].next_hops.insert(elsewhere);
    config.peers[0].node_selectors = only(0);
    add_claims(&config, &mut cluster);
    let mut link = mk_interface(0);
    link.default_routes = vec![Family::V4];
    let links = Links {
        usable: &[link],
        away: &[],
    };
    let rules = EligibilityRules::new(&cluster, |_: &NodeName| true);
    for (address, node, expected) in [
        (hop(0), 0, None),
        (hop(0), 1, Some(Withheld::NodeNotSelected)),
        (elsewhere, 0, Some(Withheld::NoInterface)),
    ] {
        assert_eq!(
            rules.interfaces_of(address, &mk_node(node), links).err(),
            expected
        );
    }
}

#[test]
fn a_node_with_several_next_hops_uses_the_one_at_home() {
    let (config, mut cluster) = (mk_config(3), mk_nodes(3));
    assert_eq!(add_claims(&config, &mut cluster).len(), 3);
    for (address, claim) in &cluster.claims {
        let home = claim.move_to.as_ref().unwrap();
        assert_eq!(answered(&config.peers[0], home, &cluster, |_| true)[0], *address);
        assert!(answered(&config.peers[0], home, &cluster, |_| false).is_empty());
    }
}

#[test]
fn own_address_is_a_backup_only_in_a_family_with_floating_next_hops() {
    let own = [ip("192.0.2.1"), ip("2001:db8::1")];
    for (hops, floating, expected) in [
        (0, vec![], (own[0], None)),
        (2, vec![], (own[0], Some(100))),
        (2, vec![hop(1), hop(0)], (hop(1), None)),
    ] {
        let selected = select(&mk_config(hops).peers[0], &floating, &own);
        let of = |family| (selected[&family].next_hop, selected[&family].metric);
        assert_eq!((of(Family::V4), of(Family::V6)), (expected, (own[1], None)));
    }
    assert!(!select(&mk_config(0).peers[0], &[], &own[..1]).contains_key(&Family::V6));
}

#[test]
fn the_common_metric_and_the_link_local_address_depend_on_the_peer() {
    type Edit = fn(&mut Peer);
    let (own, mut link) = ([ip("192.0.2.1"), ip("2001:db8::1")], mk_interface(0));
    link.addresses = ["192.0.2.1/24", "2001:db8::1/64", "fe80::1/64"]
        .map(|it| it.parse().unwrap())
        .into();
    let links = [link];
    // The metrics of IPv4 and IPv6, and whether the router is on the link.
    let cases: [(Edit, _, _); 5] = [
        (|_| {}, [Some(7), Some(7)], true),
        (|it| it.has_med_failover = false, [None, None], true),
        (|it| it.next_hops = [hop(0)].into(), [Some(100), Some(7)], true),
        (|it| it.is_multihop = true, [Some(7), Some(7)], false),
        (
            |it| it.address.set_ip(ip("198.51.100.1")),
            [Some(7), Some(7)],
            false,
        ),
    ];
    for (edit, metrics, is_on_link) in cases {
        let mut peer = mk_config(0).peers.remove(0);
        edit(&mut peer);
        let mut selected = select(&peer, &[], &own);
        complete(&mut selected, &peer, Some(7), &links);
        assert_eq!(Family::ALL.map(|family| selected[&family].metric), metrics);
        assert_eq!(
            selected[&Family::V6].link_local,
            "fe80::1".parse().ok().filter(|_| is_on_link)
        );
        assert_eq!(is_multihop(&peer, own[0], &links), !is_on_link);
    }
}

#[test]
fn the_other_family_uses_an_address_of_the_sessions_interface() {
    let (local, mut links) = (ip("192.0.2.1"), [mk_interface(0), mk_interface(1)]);
    links[1].addresses.push("2001:db8:1::1/64".parse().unwrap());
    let node = NodeInfo {
        addresses: [ip("2001:db8::3")].into(),
        ..NodeInfo::default()
    };
    for (added, expected) in [
        ("fe80::1/64", None),
        ("2001:db8::1/128", Some("2001:db8::1")),
        ("2001:db8::2/64", Some("2001:db8::2")),
        ("2001:db8::3/64", Some("2001:db8::3")),
    ] {
        links[0].addresses.push(added.parse().unwrap());
        let own = own_addresses(local, &links, Some(&node));
        assert_eq!((own[0], own.get(1).copied()), (local, expected.map(ip)));
    }
}

#[test]
fn router_ids_of_ipv6_nodes_are_distinct_unicast_addresses() {
    let own = [ip("2001:db8::1"), ip("192.0.2.1")];
    assert_eq!(IpAddr::from(router_id(&own, &mk_node(0))), own[1]);
    let ids: BTreeSet<_> = (0..200)
        .map(|node| router_id(&own[..1], &mk_node(node)))
        .collect();
    assert_eq!(ids.len(), 200);
    assert!(ids.iter().all(|id| (128..192).contains(&id.octets()[0])));
}
