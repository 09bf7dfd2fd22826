//! Competing records for one VIP.

use super::*;

/// An owner at epoch 1 and a live peer.
fn mk_owner() -> Group {
    let mut group = Group::settled(&["n1", "n2"], 1);
    if group.owner(vip(0)).as_str() == "n2" {
        group.kill_and_mark_down("n2");
        group.run(millis(1_000));
    } else {
        group.kill("n2");
    }
    group
}

mod full {
    use super::*;

    #[test]
    fn partitions_of_100_nodes_converge_on_one_owner() {
        let names: Vec<_> = (1..=100).map(|number| format!("n{number}")).collect();
        let nodes: Vec<_> = names.iter().map(String::as_str).collect();
        let mut group = Group::settled(&nodes, 10);
        let (few, many) = nodes.split_at(30);
        let pairs = || {
            few.iter()
                .flat_map(|one| many.iter().map(move |other| (*one, *other)))
        };
        for (one, other) in pairs() {
            group.cut(one, other);
            group.cut(other, one);
        }
        for (one, other) in pairs() {
            group.down(one, other);
            group.down(other, one);
        }
        group.run(millis(2_000));
        for vip in (0..10).map(vip) {
            assert_eq!(group.announcers(vip).len(), 2, "each part serves its own");
        }
        group.heal();
        for (one, other) in pairs() {
            group.up(one, other);
            group.up(other, one);
        }
        group.run(millis(50));
        let before = group.moves.len();
        let owners: Vec<_> = (0..10).map(|last| group.owner(vip(last))).collect();
        group.run(millis(3_000));
        assert_eq!(owners, Vec::from_iter((0..10).map(|last| group.owner(vip(last)))));
        assert_eq!(group.moves.len(), before, "{:#?}", group.moves_since(before));
    }
}

#[test]
fn refutes_a_lesser_record_once() {
    let mut group = mk_owner();
    let epoch = group.announcement(vip(0)).epoch;
    group.hand("n1", "n2", 2, mk_record(vip(0), epoch - 1, 0));
    let (burst, before) = (group.announcement(vip(0)).notice.burst, group.sent.len());
    // A higher record that is still the lesser one.
    let mut table = Table::default();
    table.set(vip(1), Epoch(1), RecordState::Silent);
    table.set(vip(0), Epoch(epoch), RecordState::Held { slot: 8 });
    let competing = Message::Changes(table.change_of(vip(0)).unwrap());
    group.hand("n1", "n2", 2, competing.clone());
    assert_eq!(group.owner(vip(0)).as_str(), "n1");
    let answers = |group: &Group, since| {
        let sent = group.sent_since(since, "n1", "n2");
        let is_record = |message: &Message| matches!(message, Message::Changes(changes) if changes.entries.iter().any(|entry| entry.vip == vip(0)));
        sent.into_iter().filter(|(_, message)| is_record(message)).count()
    };
    assert_eq!(
        answers(&group, before),
        1,
        "{:#?}",
        group.sent_since(before, "n1", "n2")
    );
    let after = group.announcement(vip(0)).notice.burst;
    assert_ne!(after, burst, "its last frames may have poisoned caches");
    let before = group.sent.len();
    group.hand("n1", "n2", 2, competing);
    // Any input that marks the VIP dirty.
    group.claim(vip(0)).version += 1;
    group.sync("n1");
    assert_eq!(answers(&group, before), 0, "it was answered");
    assert_eq!(group.announcement(vip(0)).notice.burst, after);
}

#[test]
fn two_owners_converge_in_50_ms_and_the_winner_announces_last() {
    let mut group = Group::settled(&["n1", "n2"], 2);
    group.isolate("n1");
    group.down("n1", "n2");
    group.down("n2", "n1");
    group.run(millis(500));
    assert_eq!(group.announcers(vip(0)), ["n1", "n2"], "each side serves");
    let bursts: Vec<_> = NODES_2
        .map(|node| group.machine(node).plan().announcements[&vip(0)].notice.burst)
        .into();
    group.heal();
    group.meet();
    group.run(millis(50));
    for last in 0..2 {
        group.owner(vip(last));
    }
    let owner = group.owner(vip(0));
    let index = NODES_2.iter().position(|node| *node == owner.as_str()).unwrap();
    assert!(group.announcement(vip(0)).notice.burst > bursts[index]);
    assert_eq!(group.moves.last().unwrap().1.reason, MoveReason::Healed);
}

const NODES_2: [&str; 2] = ["n1", "n2"];
