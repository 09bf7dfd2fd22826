//! Tests of heartbeat scheduling and failure detection.

#![allow(clippy::indexing_slicing)]

use super::*;

const INTERVAL: Duration = Duration::from_millis(50);

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

fn mk_names(count: usize) -> BTreeSet<NodeName> {
    (0..count).map(|n| NodeName::from(format!("n{n:02}"))).collect()
}

/// A detector with `others` peers, and the name of the first.
fn mk_heartbeats(others: usize) -> (Heartbeats, NodeName) {
    let mut heartbeats = Heartbeats::new("me".into(), INTERVAL);
    heartbeats.set_members(mk_names(others));
    (heartbeats, "n00".into())
}

fn actions(heartbeats: &mut Heartbeats) -> Vec<Action> {
    std::iter::from_fn(|| heartbeats.poll_action()).collect()
}

/// Fires timers up to `until`, and collects the actions with their times.
fn run(heartbeats: &mut Heartbeats, until: Time) -> Vec<(Time, Action)> {
    let mut all = Vec::new();
    while let Some(now) = heartbeats.poll_timeout().filter(|now| *now <= until) {
        heartbeats.handle_timeout(now);
        all.extend(actions(heartbeats).into_iter().map(|action| (now, action)));
    }
    all
}

/// The receivers of heartbeats, and whether more will follow.
fn heartbeats_of(actions: &[Action]) -> BTreeSet<(NodeName, bool)> {
    let heartbeat = |action: &Action| match action {
        Action::Heartbeat { to, next } => to.iter().map(|to| (to.clone(), !next.is_zero())).collect(),
        Action::Ask { .. } | Action::BroadcastProbe { .. } | Action::MarkDown { .. } => Vec::new(),
    };
    actions.iter().flat_map(heartbeat).collect()
}

fn marked_down(actions: &[(Time, Action)]) -> Vec<(Time, NodeName)> {
    let down = |(at, action): &(Time, Action)| match action {
        Action::MarkDown { node, .. } => Some((*at, node.clone())),
        Action::Heartbeat { .. } | Action::Ask { .. } | Action::BroadcastProbe { .. } => None,
    };
    actions.iter().filter_map(down).collect()
}

#[test]
fn silent_member_is_probed_after_125_ms_and_down_after_175() {
    let (mut heartbeats, owner) = mk_heartbeats(9);
    heartbeats.receive_heartbeat(&owner, INTERVAL, at(1000));
    let actions = run(&mut heartbeats, at(5000));
    assert_eq!(marked_down(&actions), [(at(1175), owner.clone())]);
    assert_eq!(actions[0].0, at(1125));
    let asked: BTreeSet<_> = actions
        .iter()
        .filter_map(|(_, action)| match action {
            Action::Ask { peer, about } if *about == owner => Some(peer.clone()),
            Action::Ask { .. }
            | Action::BroadcastProbe { .. }
            | Action::Heartbeat { .. }
            | Action::MarkDown { .. } => None,
        })
        .collect();
    assert_eq!(
        asked,
        mk_names(9),
        "probes rotate through all peers and the member"
    );
}

#[test]
fn final_heartbeat_ends_monitoring() {
    let (mut heartbeats, owner) = mk_heartbeats(2);
    heartbeats.receive_heartbeat(&owner, INTERVAL, at(1000));
    heartbeats.receive_heartbeat(&owner, Duration::ZERO, at(1010));
    assert_eq!(heartbeats.poll_timeout(), None);
}

#[test]
fn timeout_follows_the_senders_interval() {
    let (mut heartbeats, owner) = mk_heartbeats(2);
    heartbeats.receive_heartbeat(&owner, Duration::from_secs(1), at(1000));
    assert_eq!(marked_down(&run(&mut heartbeats, at(9000))), [(at(4500), owner)]);
}

#[test]
fn local_stall_does_not_mark_peers_down() {
    let (mut heartbeats, owner) = mk_heartbeats(2);
    heartbeats.receive_heartbeat(&owner, INTERVAL, at(1000));
    heartbeats.handle_timeout(at(9000));
    assert_eq!(
        marked_down(&run(&mut heartbeats, at(9049))),
        [],
        "it is asked first"
    );
    assert_eq!(marked_down(&run(&mut heartbeats, at(9050))), [(at(9050), owner)]);
}

#[test]
fn heartbeats_go_to_all_peers_in_a_small_group_and_to_four_in_a_large_one() {
    for (others, expected) in [(1, 1), (15, 15), (16, 4), (99, 4)] {
        let (mut heartbeats, _) = mk_heartbeats(others);
        heartbeats.set_sending(true, at(1000));
        let first = heartbeats_of(&actions(&mut heartbeats));
        assert_eq!(first.len(), expected, "of {others} others");
        assert_eq!(heartbeats.poll_timeout(), Some(at(1050)));
        heartbeats.handle_timeout(at(1050));
        assert_eq!(
            heartbeats_of(&actions(&mut heartbeats)),
            first,
            "always the same ones"
        );
        heartbeats.set_sending(false, at(1060));
        let last = first.into_iter().map(|(to, _)| (to, false)).collect();
        assert_eq!(heartbeats_of(&actions(&mut heartbeats)), last);
        assert_eq!(heartbeats.poll_timeout(), None);
    }
}

#[test]
fn replaced_watcher_gets_a_final_heartbeat() {
    let (mut heartbeats, _) = mk_heartbeats(15);
    heartbeats.set_sending(true, at(1000));
    actions(&mut heartbeats);
    heartbeats.set_members(mk_names(16));
    let told = heartbeats_of(&actions(&mut heartbeats));
    let last = told.iter().filter(|(_, goes_on)| !goes_on).count();
    assert!((11..=12).contains(&last), "{told:?}");
}

#[test]
fn swim_verdict_is_verified_by_probing() {
    for (heard_ago, down_at) in [(100, 1075), (175, 1050), (10_000, 1050)] {
        let (mut heartbeats, node) = mk_heartbeats(2);
        heartbeats.note_swim_down(&node, Duration::from_millis(heard_ago), at(1000));
        let actions = run(&mut heartbeats, at(5000));
        assert_eq!(marked_down(&actions), [(at(down_at), node)]);
    }
}

#[test]
fn member_reported_down_gets_one_interval_to_reply() {
    let (mut heartbeats, node) = mk_heartbeats(20);
    heartbeats.suspect(&node, Duration::MAX, at(1000));
    assert_eq!(
        marked_down(&run(&mut heartbeats, at(5000))),
        [(at(1050), node.clone())]
    );
    heartbeats.suspect(&node, Duration::MAX, at(6000));
    heartbeats.note_alive(&node, Duration::ZERO, at(6001));
    assert_eq!(
        heartbeats.poll_timeout(),
        None,
        "and not watched any more after one"
    );
}

#[test]
fn large_groups_limit_broadcast_and_indirect_probes() {
    let sought = |actions: &[(Time, Action)]| {
        let is_seek = |(_, action): &&(Time, Action)| matches!(action, Action::BroadcastProbe { .. });
        actions.iter().filter(is_seek).count()
    };
    for (others, expected) in [(15, 5), (16, 2)] {
        let (mut heartbeats, node) = mk_heartbeats(others);
        heartbeats.receive_heartbeat(&node, INTERVAL, at(1000));
        let actions = run(&mut heartbeats, at(5000));
        assert_eq!(sought(&actions), expected, "of {others} others");
    }
    let (mut heartbeats, node) = mk_heartbeats(16);
    heartbeats.suspect(&node, Duration::MAX, at(1000));
    let actions = run(&mut heartbeats, at(5000));
    let (last, probes) = actions.split_last().unwrap();
    assert!(matches!(last.1, Action::MarkDown { .. }), "{last:?}");
    let direct = Action::Ask {
        peer: node.clone(),
        about: node,
    };
    assert_eq!(probes.len(), 5);
    assert!(probes.iter().all(|(_, action)| *action == direct), "{probes:?}");
}

#[test]
fn watcher_order_matches_golden_bytes() {
    let hash = rendezvous(&"n1".into(), &"n2".into());
    crate::codec::golden::assert_golden("watcher-order", [("n1-n2", hash.into())]);
}
