//! A node that was isolated loses to owners that kept serving.

use super::gain::in_use;
use super::*;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Blocks a node's switch port. Membership notices on both sides.
fn block(group: &mut Group, node: &str) {
    group.isolate(node);
    for other in group.names().iter().filter(|other| other.as_str() != node) {
        group.down(node, other.as_str());
        group.down(other.as_str(), node);
    }
}

fn reconnect(group: &mut Group) {
    group.heal();
    group.meet();
    group.run(millis(5_000));
}

fn request_from_client(group: &mut Group, node: &str) {
    let client = MacAddress([2, 0, 0, 0, 1, 1]);
    group.act(node, |machine, now| machine.handle_asked(now, vip(0), client));
}

#[test]
fn a_replugged_node_takes_nothing_when_its_port_opens() {
    for (nodes, expected) in [(&NODES[..2], &[0, 6][..]), (&NODES, &[0, 3, 3])] {
        let mut group = Group::settled(nodes, 6);
        block(&mut group, "n1");
        for _ in 0..2 {
            group.unplugged.insert("n1".into());
            group.sync("n1");
            group.run(millis(2_000));
            group.unplugged.clear();
            group.sync("n1");
            group.run(millis(15_000));
        }
        assert_eq!(group.shares()[0], 6, "it could be the only survivor");
        // The port is open, and a client is faster than gossip.
        request_from_client(&mut group, "n1");
        reconnect(&mut group);
        assert_eq!(group.shares(), expected);
    }
}

#[test]
fn an_isolated_node_also_yields_to_a_peer_that_it_meets_later() {
    let mut group = Group::settled(&NODES, 6);
    block(&mut group, "n1");
    group.run(millis(15_000));
    group.heal();
    group.up("n1", "n2");
    group.run(millis(1_000));
    reconnect(&mut group);
    assert_eq!(group.shares(), [0, 3, 3]);
}

#[test]
fn isolation_is_detected_before_every_peer_is_marked_down() {
    let mut group = Group::settled(&NODES, 1);
    let owner = group.owner(vip(0));
    let blocked = other_than(&NODES, &owner);
    group.isolate(blocked.as_str());
    group.down(blocked.as_str(), owner.as_str());
    group.run(millis(2_000));
    assert_eq!(group.announcers(vip(0)).len(), 2);
    reconnect(&mut group);
    assert_eq!(group.owner(vip(0)), owner);
}

#[test]
fn of_two_nodes_the_one_that_served_clients_keeps_everything() {
    let mut group = Group::settled(&NODES[..2], 6);
    block(&mut group, "n1");
    group.run(millis(1_000));
    request_from_client(&mut group, "n2");
    group.run(millis(15_000));
    reconnect(&mut group);
    assert_eq!(group.shares(), [0, 6]);
}

#[test]
fn a_switch_outage_ends_with_the_original_owners() {
    let mut group = Group::settled(&NODES, 6);
    let owners = |group: &Group| Vec::from_iter((0..6).map(|last| group.owner(vip(last))));
    let before = owners(&group);
    for node in NODES {
        block(&mut group, node);
    }
    group.run(millis(15_000));
    reconnect(&mut group);
    assert_eq!(owners(&group), before);
}

#[test]
fn the_only_survivor_keeps_everything_when_a_peer_restarts() {
    let mut group = Group::settled(&NODES, 6);
    group.kill_and_mark_down("n2");
    group.kill_and_mark_down("n3");
    group.run(millis(5_000));
    let before = group.moves.len();
    group.boot("n2", 2);
    group.sync("n2");
    reconnect(&mut group);
    assert_eq!(group.shares(), [6, 0]);
    assert_eq!(group.moves.len(), before, "{:#?}", group.moves_since(before));
    for vip in (0..6).map(vip) {
        let epoch = group.announcement(vip).epoch;
        assert_eq!(group.machine("n2").view(vip).epoch, epoch, "no longer demoted");
    }
}

/// Nodes with a second network still reach each other's kernels, so they defer the takeover.
#[test]
fn owners_return_after_a_loss_of_carrier_with_deferred_takeovers() {
    let mut group = Group::settled(&NODES, 6);
    let owners = |group: &Group| Vec::from_iter((0..6).map(|last| group.owner(vip(last))));
    let before = owners(&group);
    for node in NODES {
        group.isolate(node);
        group.unplugged.insert(node.into());
        for peer in NODES {
            let state = PeerState {
                pause: PAUSE_GRACE,
                ..PeerState::default()
            };
            group
                .machine(node)
                .handle_peer_state(Time::ZERO, &peer.into(), state);
        }
    }
    group.sync_all();
    group.run(millis(160));
    for node in NODES {
        block(&mut group, node);
    }
    group.run(millis(2_000));
    group.unplugged.retain(|node| node.as_str() == "n3");
    group.sync_all();
    group.run(millis(20));
    group.heal();
    group.meet();
    group.run(millis(300));
    group.unplugged.clear();
    group.sync_all();
    group.run(millis(5_000));
    assert_eq!(owners(&group), before);
}

#[test]
fn an_offer_that_fails_behind_a_blocked_port_does_not_beat_the_successor() {
    let mut group = in_use("n1");
    group.isolate("n1");
    for request in [Some("n2".into()), None] {
        group.claim(vip(0)).move_to = request;
        group.sync("n1");
    }
    block(&mut group, "n1");
    group.run(millis(2_000));
    reconnect(&mut group);
    assert_ne!(group.owner(vip(0)).as_str(), "n1");
}
