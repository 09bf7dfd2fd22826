//! Graceful shutdown.

use super::*;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

#[test]
fn offers_all_vips_at_once_and_leaves_when_they_are_taken() {
    let mut group = Group::settled(&NODES, 9);
    let before = group.moves.len();
    group.act("n1", Ownership::handle_drain);
    group.run(millis(50));
    assert!(group.machine("n1").is_drained());
    assert_eq!(group.shares().first(), Some(&0));
    for last in 0..9 {
        group.owner(vip(last));
        assert!(group.has_no_gap(vip(last)), "{:#?}", group.announced[&vip(last)]);
    }
    let moves = group.moves_since(before);
    assert_eq!(moves.len(), 6, "three are taken, and three are lost: {moves:#?}");
    assert!(
        moves.iter().all(|change| change.reason == MoveReason::Leave),
        "{moves:#?}"
    );
}

#[test]
fn isolated_speaker_leaves_after_trying_each_peer() {
    let mut group = Group::settled(&NODES, 3);
    group.isolate("n1");
    group.act("n1", Ownership::handle_drain);
    group.run(millis(299));
    assert!(!group.machine("n1").is_drained());
    assert_eq!(group.machine("n1").plan().announcements.len(), 1);
    group.run(millis(40));
    assert!(group.machine("n1").is_drained());
    assert!(group.machine("n1").plan().announcements.is_empty());
}

#[test]
fn drain_times_out_after_1_s() {
    let mut group = Group::settled(&NODES, 3);
    group.isolate("n1");
    group.act("n1", Ownership::handle_drain);
    // It did not get to run in between.
    group.net.now = group.net.now + millis(1_000);
    group.act("n1", Ownership::handle_timeout);
    assert!(group.machine("n1").plan().announcements.is_empty());
    let left = group
        .sent
        .iter()
        .filter(|(_, _, _, message)| matches!(message, Message::Leave { .. }));
    assert_eq!(left.count(), 2, "both peers are notified");
}
