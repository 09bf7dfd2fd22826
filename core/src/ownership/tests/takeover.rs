//! Takeover of unowned VIPs: order, timing, epochs and preconditions.

use super::*;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

#[test]
fn second_candidate_waits_one_slot_and_records_it() {
    let mut group = Group::settled(&NODES, 0);
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    // The first candidate is alive, and does not learn of the claim.
    let mut probe = Group::settled(&NODES, 1);
    let first = probe.owner(vip(0));
    probe.kill_and_mark_down(first.as_str());
    probe.run(millis(1_000));
    let second = probe.owner(vip(0));
    for node in NODES.into_iter().filter(|node| *node != first.as_str()) {
        group.sync(node);
    }
    group.run(millis(49));
    assert_eq!(
        group.announcers(vip(0)),
        [""; 0],
        "the second takes only after 50 ms"
    );
    group.run(millis(2));
    assert_eq!(group.owner(vip(0)), second);
    let entry = *group
        .machine(second.as_str())
        .replicator
        .table()
        .get(vip(0))
        .unwrap();
    assert_eq!(entry.standing, RecordState::Held { slot: 1 });
    group.run(millis(1_000));
    assert_eq!(group.owner(vip(0)), second, "the third has seen that it is taken");
}

#[test]
fn delay_is_capped_at_the_last_slot() {
    let names: Vec<_> = (1..=12).map(|number| format!("n{number}")).collect();
    let nodes: Vec<_> = names.iter().map(String::as_str).collect();
    let mut waits = Vec::new();
    for node in &nodes {
        let mut group = Group::settled(&nodes, 0);
        group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
        // The others are alive, and do not learn of the claim.
        group.sync(node);
        let start = group.net.now;
        while group.announcers(vip(0)).is_empty() {
            group.run(millis(10));
        }
        waits.push((group.net.now - start).as_millis() / 50);
    }
    waits.sort_unstable();
    assert_eq!(waits, [0, 1, 2, 3, 4, 5, 6, 7, 8, 8, 8, 8]);
}

#[test]
fn delay_grows_with_the_number_of_orphans() {
    let mut group = Group::settled(&NODES, 0);
    group.cluster.claims = (0..100).map(|last| (vip(last), mk_claim(vip(last)))).collect();
    // One live peer does not see the claims and takes none.
    group.sync("n2");
    group.sync("n3");
    let taken = |group: &Group| group.shares().iter().sum::<usize>();
    group.run(millis(59));
    assert!((60..70).contains(&taken(&group)), "{:?}", group.shares());
    group.run(millis(2));
    assert_eq!(taken(&group), 100, "after 50 ms, and 10 for a hundred");
}

#[test]
fn failure_soon_after_startup_causes_no_duplicate_takeover() {
    let mut group = Group::new(&NODES, 0);
    let start = group.net.now;
    let vips = (0..9_000_u32).map(|number| IpAddr::from((0xc000_0400 + number).to_be_bytes()));
    group.cluster.claims = vips.map(|vip| (vip, mk_claim(vip))).collect();
    group.sync_all();
    group.meet();
    while group.shares() != [3_000; 3] {
        assert!(group.net.now < start + millis(1_000), "{:?}", group.shares());
        group.run(millis(10));
    }
    group.run(millis(200));
    let before = group.moves.len();
    group.kill_and_mark_down("n1");
    group.run(millis(1_000));
    assert_eq!(group.shares(), [4_500; 2]);
    assert_eq!(group.moves_since(before).len(), 3_000, "each is taken once");
}

#[test]
fn waits_for_the_records_of_a_live_peer() {
    let mut group = Group::settled(&["n1", "n2"], 0);
    let digest = Message::Digest(Digest {
        profile: Version(1),
        table: Version(9),
        have: Have {
            boot: Boot(1),
            profile: Version(9),
            table: Version(9),
        },
    });
    group.isolate("n2");
    group.hand("n1", "n2", 1, digest);
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    group.sync("n1");
    group.run(millis(999));
    assert_eq!(group.announcers(vip(0)), [""; 0], "what n2 owns is not known");
    group.run(millis(60));
    assert_eq!(group.announcers(vip(0)), ["n1"], "the wait is limited to 1 s");
}

#[test]
fn stale_view_does_not_revive_a_deleted_claim() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    let other = other_than(&["n1", "n2"], &owner);
    let mut claim = group.cluster.claims.remove(&vip(0)).unwrap();
    // Only the owner has learned that the Service is gone.
    group.sync(owner.as_str());
    group.run(millis(3_000));
    assert_eq!(group.announcers(vip(0)), [""; 0], "{:#?}", group.moves);
    assert_eq!(
        group.machine(other.as_str()).view(vip(0)).withheld,
        Some(crate::reason::Withheld::ViewOutdated)
    );
    // Allocated again, at a newer version.
    Arc::make_mut(&mut claim).version += 1;
    group.cluster.claims.insert(vip(0), claim);
    group.sync_all();
    group.run(millis(1_000));
    assert_eq!(group.announcement(vip(0)).epoch, 2);
}

#[test]
fn restart_voids_the_previous_records() {
    let mut group = Group::settled(&NODES, 1);
    let owner = group.owner(vip(0));
    group.kill(owner.as_str());
    group.run(millis(50));
    group.boot(owner.as_str(), 2);
    group.sync(owner.as_str());
    for node in group.names().into_iter().filter(|node| *node != owner) {
        group.up(node.as_str(), owner.as_str());
        group.up(owner.as_str(), node.as_str());
    }
    group.run(millis(300));
    assert_ne!(
        group.owner(vip(0)),
        owner,
        "it is taken before the new boot may take"
    );
    assert_eq!(group.announcement(vip(0)).epoch, 2);
}

#[test]
fn waits_for_the_record_that_a_peer_yielded_to() {
    let mut group = Group::settled(&["n1", "n2"], 0);
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    let mut table = Table::default();
    for (epoch, state) in [(1, RecordState::Held { slot: 0 }), (2, RecordState::Silent)] {
        table.set(vip(0), Epoch(epoch), state);
        let change = table.change_of(vip(0)).expect("one change");
        for node in ["n1", "n2"] {
            group.hand(node, "n3", 1, Message::Changes(change.clone()));
        }
    }
    group.sync_all();
    group.run(millis(999));
    assert_eq!(group.announcers(vip(0)), [""; 0], "its owner is about to be met");
    group.run(millis(500));
    let [(_, change)] = group.moves.as_slice() else {
        panic!("it is taken once: {:#?}", group.moves);
    };
    assert_eq!(
        (change.epoch, change.reason, change.from.clone()),
        (Epoch(3), MoveReason::NodeDown, None)
    );
}

#[test]
fn live_previous_owner_is_not_reported_as_down() {
    for (named, reason) in [
        ("n1", MoveReason::Unowned),
        ("n2", MoveReason::Unowned),
        ("n9", MoveReason::NodeDown),
    ] {
        let mut group = Group::settled(&["n1", "n2"], 0);
        group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
        group.claim(vip(0)).status_owner = Some(named.into());
        group.sync("n1");
        group.run(millis(500));
        let [(_, change)] = group.moves.as_slice() else {
            panic!("it is taken once: {:#?}", group.moves);
        };
        assert_eq!((change.reason, change.from.clone()), (reason, Some(named.into())));
    }
}

#[test]
fn failure_after_many_takeovers_gives_each_vip_one_successor() {
    let mut group = Group::settled(&["n1", "n2", "n3"], 0);
    // Allocate every millisecond, so that speakers disagree on which VIPs are recent.
    for (index, (vip, claim)) in mk_claims(2_500).into_iter().enumerate() {
        group.cluster.claims.insert(vip, claim);
        if index % 5 == 4 {
            group.sync_all();
            group.run(millis(1));
        }
    }
    group.run(millis(100));
    let [.., lost] = group.shares()[..] else {
        panic!("three nodes own something");
    };
    let before = group.moves.len();
    group.kill_and_mark_down("n3");
    group.run(millis(40));
    let moves = group.moves_since(before);
    let taken: BTreeSet<_> = moves.iter().map(|change| change.vip).collect();
    assert_eq!(
        (moves.len(), taken.len()),
        (lost, lost),
        "each is taken, and once"
    );
}

#[test]
fn reports_the_last_loss_unless_there_was_a_later_owner() {
    for (highest, reason) in [(1, MoveReason::Ineligible), (5, MoveReason::Unowned)] {
        let mut group = Group::settled(&["n1"], 1);
        let set_network = |group: &mut Group, is_unavailable| {
            group.cluster.nodes.get_mut("n1").unwrap().network_unavailable = is_unavailable;
            group.sync_all();
        };
        set_network(&mut group, true);
        let highest = HighestEpoch {
            vip: vip(0),
            epoch: Epoch(highest),
            gone_version: 0,
        };
        group.hand("n1", "n2", 1, Message::HigherFloors(vec![highest]));
        set_network(&mut group, false);
        group.run(millis(2_000));
        assert_eq!(group.announcement(vip(0)).reason, reason, "{highest:?}");
    }
}
