//! Highest known epochs and tombstones.

use super::*;
use crate::placement::table::{MOST_VIPS, Table};

fn higher(epoch: u64) -> Message {
    Message::HigherFloors(vec![HighestEpoch {
        vip: vip(0),
        epoch: Epoch(epoch),
        gone_version: 0,
    }])
}

#[test]
fn epoch_increases_back_off_from_1_s() {
    let mut group = Group::settled(&["n1"], 1);
    let mut rises = Vec::new();
    for _ in 0..20_000 {
        let epoch = group.announcement(vip(0)).epoch;
        let before = group.moves.len();
        // Every increase is outbid.
        group.hand("n1", "n2", 1, higher(epoch + 1));
        group.run(millis(1));
        if group.moves.len() > before {
            rises.push(group.net.now);
        }
    }
    let pauses: Vec<_> = rises
        .windows(2)
        .map(|pair| (pair[1] - pair[0]).as_secs_f64().round())
        .collect();
    assert_eq!(pauses, [1.0, 2.0, 4.0, 8.0], "{rises:?}");
}

#[test]
fn owner_is_told_of_a_higher_epoch() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    let other = other_than(&["n1", "n2"], &owner);
    group.hand(other.as_str(), "n9", 1, higher(5));
    group.run(millis(150));
    assert_eq!(group.owner(vip(0)), owner);
    assert_eq!(group.announcement(vip(0)).epoch, 6);
}

/// An API server restore brings a deleted claim back.
#[test]
fn restored_claim_is_served_after_the_tombstone_expires() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    group.claim(vip(0)).version = 7;
    group.sync_all();
    group.run(millis(100));
    let claim = group.cluster.claims.remove(&vip(0)).expect("it is there");
    group.sync_all();
    group.run(millis(1_000));
    group.cluster.claims.insert(vip(0), claim);
    // A speaker with failing watches can have a stale view indefinitely.
    for is_outdated in [true, false] {
        group.cluster.is_outdated = is_outdated;
        for node in ["n1", "n2"] {
            group.sync(node);
            group.run(millis(1_000));
        }
        group.run(millis(170_000));
        assert_eq!(
            group.announcers(vip(0)),
            [] as [&str; 0],
            "outdated: {is_outdated}"
        );
    }
    group.run(millis(10_000));
    let first = group.owner(vip(0));
    // The peer's tombstone expired while the VIP was owned, so it can take over.
    group.kill_and_mark_down(first.as_str());
    group.run(millis(1_000));
    assert_ne!(group.owner(vip(0)), first);
}

/// More VIPs than fit in one window of epochs.
const REMEMBERED: u32 = 3_000;

/// n1 knows the epochs of previous owners, and n2 restarts.
fn mk_memory() -> Group {
    let mut group = Group::settled(&["n1", "n2"], 0);
    group.kill_and_mark_down("n2");
    let epochs = mk_claims(REMEMBERED).into_keys().map(|vip| HighestEpoch {
        vip,
        epoch: Epoch(5),
        gone_version: 0,
    });
    group.hand("n1", "n3", 1, Message::HigherFloors(epochs.collect()));
    group.boot("n2", 2);
    group
}

#[test]
fn new_instance_downloads_all_pages() {
    let mut group = mk_memory();
    let before = group.sent.len();
    group.sync("n2");
    group.meet();
    group.run(millis(1_000));
    let pages = group
        .sent_since(before, "n1", "n2")
        .into_iter()
        .filter(|(_, message)| matches!(message, Message::Floors(_)))
        .count();
    assert!(pages > 1, "{pages} pages");
    for vip in mk_claims(REMEMBERED).into_keys() {
        assert_eq!(group.machine("n2").view(vip).floor, 5);
    }
}

#[test]
fn new_instance_takes_nothing_before_it_has_all_epochs() {
    let mut group = mk_memory();
    let before = group.moves.len();
    group.cluster.claims = mk_claims(REMEMBERED);
    group.sync("n2");
    group.meet();
    group.run(millis(2_000));
    let moves = group.moves_since(before);
    assert_eq!(moves.len(), REMEMBERED as usize);
    assert!(moves.iter().all(|change| change.epoch == Epoch(6)));
}

/// Sends n1 more VIPs than it can track, 1,000 at a time.
fn flood(mut messages: impl FnMut(&[IpAddr]) -> Vec<Message>) {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    let number = u32::try_from(MOST_VIPS).unwrap() + 1_000;
    let vips: Vec<_> = (0..number)
        .map(|number| IpAddr::from(number.to_be_bytes()))
        .collect();
    for page in vips.chunks(1_000) {
        for message in messages(page) {
            group.hand("n1", "n2", 1, message);
        }
    }
    let machine = group.machine("n1");
    assert_eq!(machine.vips.len(), MOST_VIPS);
    assert!(machine.takeovers.recent_len() <= MOST_VIPS);
    assert_eq!(machine.view(vip(0)).owner, Some(owner));
}

#[test]
fn memory_is_bounded_under_a_flood_of_epochs() {
    flood(|vips| {
        let highest = |vip: &IpAddr| HighestEpoch {
            vip: *vip,
            epoch: Epoch(1),
            gone_version: 0,
        };
        vec![Message::HigherFloors(vips.iter().map(highest).collect())]
    });
}

#[test]
fn memory_is_bounded_under_a_flood_of_releases() {
    let mut table = Table::default();
    flood(|vips| {
        let mut say = |state| {
            let before = table.version();
            for vip in vips {
                table.set(*vip, Epoch(1), state);
            }
            let changes = table.changes_after(before, usize::MAX);
            Message::Changes(changes.expect("they are new"))
        };
        vec![say(RecordState::Held { slot: 0 }), say(RecordState::Silent)]
    });
}

#[test]
fn an_epoch_is_remembered_for_an_hour_after_its_claim() {
    for (minutes, epoch) in [(58, 2), (63, 1)] {
        let mut group = Group::settled(&["n1"], 1);
        assert_eq!(group.announcement(vip(0)).epoch, 1);
        let mut claims = std::mem::take(&mut group.cluster.claims);
        group.sync_all();
        group.run(millis(minutes * 60_000));
        claims
            .values_mut()
            .map(Arc::make_mut)
            .for_each(|claim| claim.version += 1);
        group.cluster.claims = claims;
        group.sync_all();
        group.run(millis(1_000));
        assert_eq!(group.announcement(vip(0)).epoch, epoch, "after {minutes} minutes");
    }
}
