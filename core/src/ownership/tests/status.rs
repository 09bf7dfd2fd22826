//! The desired claim status, and which speaker writes it.

use super::*;

fn say(group: &mut Group, epoch: u64, owner: Option<&str>) {
    let claim = group.claim(vip(0));
    claim.version += 1;
    (claim.status_epoch, claim.status_owner) = (epoch, owner.map(NodeName::from));
    group.sync_all();
}

fn desired_status(group: &mut Group, node: &str, named: Option<&str>) -> Option<DesiredStatus> {
    let claim = group.cluster.claims.get(&vip(0));
    desired_status_at(group, node, named, claim.map_or(0, |claim| claim.status_epoch))
}

fn desired_status_at(
    group: &mut Group,
    node: &str,
    named: Option<&str>,
    epoch: u64,
) -> Option<DesiredStatus> {
    let named = named.map(|node| NamedOwner {
        node: node.into(),
        epoch,
    });
    group.machine(node).desired_status(vip(0), named.as_ref())
}

#[test]
fn does_not_overwrite_an_unreachable_owner_at_the_same_epoch() {
    let mut group = Group::settled(&["n1"], 1);
    say(&mut group, 1, Some("n2"));
    assert_eq!(
        desired_status(&mut group, "n1", Some("n2")),
        None,
        "each would write its own name by turns"
    );
    group.run(millis(999));
    assert_eq!(group.announcement(vip(0)).epoch, 1);
    group.run(millis(1));
    assert_eq!(group.announcement(vip(0)).epoch, 2, "it rises above it");
    assert!(matches!(
        desired_status(&mut group, "n1", Some("n2")),
        Some(DesiredStatus::Own { epoch: 2, .. })
    ));
}

#[test]
fn outbids_a_higher_status_epoch_after_1_s() {
    let mut group = Group::settled(&["n1"], 1);
    say(&mut group, 4, None);
    group.run(millis(999));
    assert_eq!(
        group.announcement(vip(0)).epoch,
        1,
        "its record may still come by gossip"
    );
    group.run(millis(1));
    assert_eq!(group.announcement(vip(0)).epoch, 5);
}

#[test]
fn lowest_named_speaker_clears_a_dead_owner_after_1_s() {
    let mut group = Group::settled(&["n1", "n2", "n3"], 1);
    for node in ["n1", "n2", "n3"] {
        group.cluster.nodes.get_mut(node).unwrap().network_unavailable = node != "n3";
    }
    group.sync_all();
    group.run(millis(100));
    say(&mut group, 2, Some("n3"));
    assert_eq!(group.owner(vip(0)).as_str(), "n3");
    group.kill_and_mark_down("n3");
    group.run(millis(999));
    assert_eq!(
        desired_status(&mut group, "n1", Some("n3")),
        None,
        "a successor would write its own name"
    );
    // The owner also stays live briefly after its last message.
    group.run(millis(260));
    assert!(matches!(
        desired_status(&mut group, "n1", Some("n3")),
        Some(DesiredStatus::Clear { .. })
    ));
    assert_eq!(desired_status(&mut group, "n2", Some("n3")), None, "n1 does");
}

#[test]
fn clears_its_own_name_at_once_after_a_release() {
    let mut group = Group::settled(&["n1"], 1);
    group.cluster.claims.clear();
    group.sync_all();
    assert!(matches!(
        desired_status(&mut group, "n1", Some("n1")),
        Some(DesiredStatus::Clear {
            reason: MoveReason::Gone,
            ..
        })
    ));
}

#[test]
fn clears_a_dead_owner_from_a_claim_without_holders() {
    let mut group = Group::settled(&["n1"], 1);
    group.cluster.claims.clear();
    group.sync_all();
    group.run(millis(1_000));
    let cleared = |epoch, reason| Some(DesiredStatus::Clear { epoch, reason });
    assert_eq!(
        desired_status_at(&mut group, "n1", Some("n2"), 5),
        cleared(5, MoveReason::NodeDown),
        "whose record never came here"
    );
    assert_eq!(
        desired_status_at(&mut group, "n1", Some("n1"), 1),
        cleared(1, MoveReason::Gone)
    );
}

/// An absent node is cleared.
fn cleared() -> Option<DesiredStatus> {
    let reason = MoveReason::NodeDown;
    Some(DesiredStatus::Clear { epoch: 1, reason })
}

/// A speaker whose node is no candidate.
fn mk_bystander() -> Group {
    let mut group = Group::new(&["n1"], 1);
    group.cluster.nodes.get_mut("n1").unwrap().network_unavailable = true;
    group.sync_all();
    group
}

#[test]
fn restored_status_is_not_cleared_for_10_min() {
    let mut group = mk_bystander();
    say(&mut group, 1, Some("n2"));
    group.run(millis(1_000));
    assert_eq!(desired_status(&mut group, "n1", Some("n2")), cleared());
    say(&mut group, 1, None);
    say(&mut group, 1, Some("n2"));
    assert_eq!(
        desired_status(&mut group, "n1", Some("n2")),
        None,
        "it lives beyond a partition"
    );
    group.run(millis(599_999));
    assert_eq!(desired_status(&mut group, "n1", Some("n2")), None);
    group.run(millis(1));
    assert_eq!(desired_status(&mut group, "n1", Some("n2")), cleared());
}

#[test]
fn clears_an_owner_that_came_and_went_during_an_api_outage() {
    let mut group = mk_bystander();
    say(&mut group, 0, None);
    // The view predates that owner for a long time.
    group.run(millis(10_000));
    say(&mut group, 0, None);
    say(&mut group, 1, Some("n2"));
    assert_eq!(desired_status(&mut group, "n1", Some("n2")), cleared());
}
