//! Nodes that lose their default routes.

use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::membership::Detection;
use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface};

use crate::group::{Group, vip};
use crate::simulator::fixtures::{mk_claim, mk_interface};

const MOVE_LIMIT: Duration = Duration::from_secs(5);

fn start(families: &[Family]) -> Group {
    let mut group = Group::new(3, &[Detection::default()], 0);
    (0..3).for_each(|node| group.set_default_routes(node, families));
    group.run(MOVE_LIMIT).unwrap();
    group
}

fn owners_after(group: &mut Group, duration: Duration) -> Vec<usize> {
    group.run(duration).unwrap();
    (0..3).flat_map(|index| group.owners(vip(index))).collect()
}

#[test]
fn nodes_without_the_route_of_their_peer_are_the_last_resort() {
    let mut group = start(&Family::ALL);
    (0..2).for_each(|node| group.set_default_routes(node, &[Family::V6]));
    assert_eq!(owners_after(&mut group, MOVE_LIMIT), [2; 3]);
    group.crash(2);
    assert_eq!(owners_after(&mut group, crate::FAILOVER).len(), 3);
}

#[test]
fn a_router_that_restarts_moves_nothing() {
    let mut group = start(&Family::ALL);
    let before = owners_after(&mut group, MOVE_LIMIT);
    for families in [&[][..], &Family::ALL] {
        for node in 0..3 {
            group.set_default_routes(node, families);
            group.run(Duration::from_millis(700)).unwrap();
        }
        assert_eq!(owners_after(&mut group, MOVE_LIMIT), before);
    }
}

#[test]
fn an_uplink_to_another_network_attracts_nothing() {
    let mut group = start(&[]);
    let before = owners_after(&mut group, MOVE_LIMIT);
    let uplink = Interface {
        index: IfIndex(3),
        name: "wlan0".to_owned(),
        addresses: vec!["10.0.0.2/24".parse().unwrap()],
        default_routes: vec![Family::V4],
        ..mk_interface(9)
    };
    group.add_network([(0, uplink)].into(), |_| {});
    assert_eq!(owners_after(&mut group, MOVE_LIMIT), before);
}

#[test]
fn a_route_through_a_tunnel_counts_while_it_lasts() {
    let mut group = start(&Family::ALL);
    let before = owners_after(&mut group, MOVE_LIMIT);
    group.set_default_routes(before[0], &[]);
    for _ in 0..100 {
        assert_eq!(owners_after(&mut group, Duration::from_millis(100)), before);
        for (node, check) in std::mem::take(&mut group.route_checks) {
            group.speaker(node).unwrap().pass_route_check(check);
        }
    }
    assert!(!owners_after(&mut group, MOVE_LIMIT).contains(&before[0]));
}

#[test]
fn a_static_route_attracts_nothing_while_the_router_restarts() {
    let (mut group, ipv6) = (start(&Family::ALL), "2001:db8::200".parse::<IpAddr>().unwrap());
    let link = Interface {
        index: IfIndex(3),
        addresses: vec!["2001:db8::/64".parse().unwrap()],
        ..mk_interface(9)
    };
    group.add_network((0..3).map(|node| (node, link.clone())).collect(), |cluster| {
        cluster.claims.insert(ipv6, mk_claim(ipv6));
    });
    group.run(MOVE_LIMIT).unwrap();
    let owner = group.owners(ipv6).next().unwrap();
    let (other, fixed) = ((owner + 1) % 3, (owner + 2) % 3);
    for (families, seconds, expected) in [
        (&[Family::V4][..], 60, owner),
        (&Family::ALL, 5, owner),
        (&[Family::V4], 305, fixed),
    ] {
        for node in [other, owner] {
            group.set_default_routes(node, families);
            group.run(Duration::from_millis(700)).unwrap();
        }
        group.run(Duration::from_secs(seconds)).unwrap();
        assert_eq!(
            Vec::from_iter(group.owners(ipv6)),
            [expected],
            "after {seconds} s"
        );
    }
}
