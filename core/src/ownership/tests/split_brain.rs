//! Split brain, and defense against other hosts.

use super::*;
use crate::reason::Withheld;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const LINK: IfIndex = IfIndex(2);

/// A host of which only the MAC address is known.
fn conflicting_host(mac: MacAddress) -> Option<ConflictingHost> {
    Some(ConflictingHost {
        mac,
        node: None,
        answers: true,
    })
}

/// Lets every owner of a VIP see the frames of all others, as their bursts do.
fn show(group: &mut Group, vip: IpAddr) {
    show_as(group, vip, |_| None);
}

/// The same, with senders identified by the neighbor table.
fn show_as(group: &mut Group, vip: IpAddr, node: impl Fn(&str) -> Option<NodeName>) {
    let announcers: Vec<_> = group.announcers(vip).into_iter().map(str::to_owned).collect();
    for seen in announcers {
        for at in NODES.into_iter().filter(|at| *at != seen) {
            let host = ConflictingHost {
                mac: mk_interface(&seen).mac,
                node: node(&seen),
                answers: true,
            };
            group.act(at, |machine, now| {
                machine.handle_conflicting_host(now, vip, LINK, Some(host));
            });
        }
    }
}

/// Every speaker is isolated and owns every VIP.
fn mk_split_brain() -> Group {
    let mut group = Group::settled(&NODES, 6);
    for node in NODES {
        group.isolate(node);
    }
    for at in NODES {
        for of in NODES.into_iter().filter(|of| *of != at) {
            group.down(at, of);
        }
    }
    group.run(millis(900));
    assert_eq!(group.shares(), [6, 6, 6]);
    group
}

#[test]
fn one_owner_keeps_answering() {
    let mut group = mk_split_brain();
    for last in 0..6 {
        show(&mut group, vip(last));
        let owner = group.owner(vip(last));
        for node in NODES.into_iter().filter(|node| *node != owner.as_str()) {
            let machine = group.machine(node);
            assert_eq!(machine.view(vip(last)).withheld, Some(Withheld::OwnerUnheard));
            assert!(machine.plan().yielded[&vip(last)].contains_key(&LINK));
            assert_eq!(
                machine.desired_status(vip(last), None),
                None,
                "the other one writes the status"
            );
        }
    }
    let owners: Vec<_> = (0..6).map(|last| group.owner(vip(last))).collect();
    group.run(millis(20_000));
    for (last, owner) in (0..6).zip(owners) {
        assert_eq!(group.owner(vip(last)), owner, "it stays");
    }
}

#[test]
fn resolves_before_the_gossip_failure_is_detected() {
    let mut group = Group::settled(&NODES, 1);
    let owner = group.owner(vip(0));
    for node in NODES {
        group.isolate(node);
    }
    // The peers have marked the owner down, but it still considers them live.
    for at in NODES.into_iter().filter(|at| *at != owner.as_str()) {
        group.down(at, owner.as_str());
    }
    group.run(millis(60));
    show(&mut group, vip(0));
    group.run(millis(200));
    let settled = group.owner(vip(0));
    show(&mut group, vip(0));
    assert_eq!(group.owner(vip(0)), settled);
}

#[test]
fn does_not_yield_to_a_node_that_ignores_probes() {
    let mut group = mk_split_brain();
    // A previous instance of one node is remembered as having left.
    let left_at = group.net.now;
    for node in ["n1", "n2"] {
        let peers = &mut group.machine(node).peers;
        peers.mark_left(left_at, &"n3".into(), Version::NONE).unwrap();
    }
    group.run(millis(2_000));
    for (vip, owner) in (0..6).map(vip).flat_map(|vip| NODES.map(|owner| (vip, owner))) {
        for seen in NODES.into_iter().filter(|seen| *seen != owner) {
            let deaf = ConflictingHost {
                answers: false,
                ..conflicting_host(mk_interface(seen).mac).unwrap()
            };
            let burst = |group: &Group| group.machines[owner].plan().announcements[&vip].notice.burst;
            let before = burst(&group);
            group.act(owner, |machine, now| {
                machine.handle_conflicting_host(now, vip, LINK, Some(deaf));
            });
            assert_eq!(burst(&group), before, "it may answer yet");
            group.run(millis(180));
            assert!(burst(&group) > before, "the VIP is announced again");
        }
    }
    assert_eq!(group.shares(), [6, 6, 6]);
}

#[test]
fn records_decide_once_gossip_recovers() {
    let mut group = mk_split_brain();
    for last in 0..6 {
        show(&mut group, vip(last));
    }
    group.heal();
    group.meet();
    group.run(millis(50));
    for last in 0..6 {
        let owner = group.owner(vip(last));
        for node in NODES {
            assert_eq!(group.machine(node).view(vip(last)).owner.as_ref(), Some(&owner));
            assert!(group.machine(node).plan().yielded.is_empty());
        }
    }
}

#[test]
fn resumes_when_the_winner_stops_answering() {
    let mut group = mk_split_brain();
    show(&mut group, vip(0));
    let owner = group.owner(vip(0));
    group.kill(owner.as_str());
    let left = group.names()[0].clone();
    group.act(left.as_str(), |machine, now| {
        machine.handle_conflicting_host(now, vip(0), LINK, None);
    });
    assert_eq!(group.owner(vip(0)), left);
}

#[test]
fn does_not_yield_to_a_foreign_host_or_a_synced_peer() {
    let mut group = Group::settled(&NODES, 3);
    for last in 0..3 {
        let owner = group.owner(vip(last));
        let heard = other_than(&NODES, &owner);
        for mac in [mk_interface(heard.as_str()).mac, MacAddress([2, 0, 0, 0, 0, 99])] {
            group.act(owner.as_str(), |machine, now| {
                machine.handle_conflicting_host(now, vip(last), LINK, conflicting_host(mac));
            });
            assert_eq!(group.owner(vip(last)), owner);
        }
    }
}

#[test]
fn defends_every_10_s_against_a_peer_without_a_record() {
    let mut group = Group::settled(&NODES, 1);
    let owner = group.owner(vip(0));
    let mac = mk_interface(other_than(&NODES, &owner).as_str()).mac;
    for second in 0..15 {
        group.act(owner.as_str(), |machine, now| {
            machine.handle_conflicting_host(now, vip(0), LINK, conflicting_host(mac));
        });
        group.run(millis(1_000));
        assert_eq!(group.owner(vip(0)), owner);
        assert_eq!(group.announcement(vip(0)).notice.defenses, 1 + second / 10);
    }
}

#[test]
fn defends_every_10_s_against_a_foreign_host() {
    let mut group = Group::settled(&["n1"], 1);
    let burst = group.announcement(vip(0)).notice.burst;
    let mut defenses = Vec::new();
    for _ in 0..21 {
        group.act("n1", |machine, now| {
            machine.handle_conflicting_host(
                now,
                vip(0),
                LINK,
                conflicting_host(MacAddress([2, 0, 0, 0, 0, 99])),
            );
        });
        defenses.push(group.announcement(vip(0)).notice.defenses);
        group.run(millis(1_000));
    }
    let expected: Vec<_> = (0..21).map(|second| 1 + second / 10).collect();
    assert_eq!(defenses, expected);
    assert_eq!(group.announcement(vip(0)).notice.burst, burst);
}

#[test]
fn postpones_a_rate_limited_defense() {
    let mut group = Group::settled(&["n1"], 1);
    let claim = |machine: &mut Ownership, now| {
        machine.handle_conflicting_host(
            now,
            vip(0),
            LINK,
            conflicting_host(MacAddress([2, 0, 0, 0, 0, 99])),
        );
    };
    group.act("n1", claim);
    group.run(millis(5_000));
    group.act("n1", claim);
    for (pause, expected) in [(4_900, 1), (200, 2), (60_000, 2)] {
        group.run(millis(pause));
        assert_eq!(group.announcement(vip(0)).notice.defenses, expected);
    }
}

#[test]
fn foreign_host_expires_after_30_min() {
    let mut group = Group::settled(&["n1"], 1);
    let (first, second) = (MacAddress([2, 0, 0, 0, 0, 99]), MacAddress([2, 0, 0, 0, 0, 98]));
    let see = |group: &mut Group, mac| {
        group.act("n1", |machine, now| {
            machine.handle_conflicting_host(now, vip(0), LINK, conflicting_host(mac));
        });
    };
    let named = |group: &mut Group| match group.machine("n1").desired_status(vip(0), None) {
        Some(DesiredStatus::Own {
            stranger: foreign_mac,
            ..
        }) => foreign_mac,
        other => panic!("{other:?}"),
    };
    assert_eq!(named(&mut group), None);
    see(&mut group, first);
    group.run(millis(900_000));
    see(&mut group, first);
    see(&mut group, second);
    group.run(millis(1_799_000));
    assert_eq!(named(&mut group), Some(first), "1,799 s after its last claim");
    let revision = group.machine("n1").revision();
    group.run(millis(2_000));
    assert_eq!(named(&mut group), None);
    assert!(
        group.machine("n1").revision() > revision,
        "the revision must change"
    );
    see(&mut group, second);
    assert_eq!(named(&mut group), Some(second));
}

#[test]
fn ignores_the_last_packets_of_a_peer_that_left() {
    let mut group = Group::settled(&["n1", "n2"], 8);
    group.act("n1", Ownership::handle_drain);
    group.run(millis(3));
    let mac = mk_interface("n1").mac;
    // Its last packets arrive before and after `Leave`.
    for _ in 0..2 {
        for last in 0..8 {
            group.act("n2", |machine, now| {
                machine.handle_conflicting_host(now, vip(last), LINK, conflicting_host(mac));
            });
        }
        group.run(millis(300));
        assert_eq!(group.shares().last(), Some(&8));
    }
}

#[test]
fn owner_with_an_endpoint_keeps_answering() {
    let mut group = mk_split_brain();
    for last in 0..6 {
        let claim = group.claim(vip(last));
        claim.holders[0].traffic_policy = TrafficPolicy::Local;
        let hosts = BTreeMap::from([("n3".into(), crate::placement::cluster_state::EndpointState::Ready)]);
        let endpoints = group
            .cluster
            .local_endpoints
            .entry(crate::net::address::Family::V4);
        endpoints.or_default().insert(mk_service(vip(last)), hosts);
    }
    group.sync_all();
    for last in 0..6 {
        show(&mut group, vip(last));
        assert_eq!(group.owner(vip(last)).as_str(), "n3");
    }
}
