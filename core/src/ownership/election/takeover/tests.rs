//! One test per takeover rule, from n1's view. `ownership/tests/takeover.rs` tests groups of speakers.

use super::*;
use crate::ownership::election::testing::{Scene, VIP, at, mk_timers};
use crate::placement::pods::PodState;
use crate::placement::table::{RecordState, Version};

/// Ranks a VIP that became an orphan at `at(0)`, and returns n1's turn in whole milliseconds.
fn turn(scene: &Scene, vips: &mut Vips, millis: u64) -> Option<u128> {
    let mut timers = mk_timers();
    let mut takeovers = Takeovers::default();
    mark_orphan(at(0), VIP, vips, scene.candidates(), &mut timers);
    takeovers.enqueue(at(0), VIP, None, &mut timers);
    takeovers.rank(
        at(millis),
        vips,
        scene.candidates(),
        &Isolation::default(),
        &mut timers,
    );
    turn_at(VIP, vips, scene.candidates(), timers.timing()).map(|turn| (turn - at(0)).as_millis())
}

fn lost_by_n3(reason: MoveReason) -> Vips {
    let mut vips = Vips::default();
    let state = RecordState::Released {
        reason,
        claim_version: 0,
    };
    vips.edit_history(VIP)
        .note_peer_entry(&"n3".into(), Epoch(4), state);
    vips
}

#[test]
fn requested_node_gets_a_second_only_for_a_new_vip() {
    let mut scene = Scene::new();
    scene.join("n2", Stage::Ready);
    scene.edit_claim(|claim| claim.move_to = Some("n2".into()));
    assert_eq!(turn(&scene, &mut Vips::default(), 0), Some(1_000));
    assert_eq!(turn(&scene, &mut lost_by_n3(MoveReason::Leave), 0), Some(50));
}

#[test]
fn syncing_first_candidate_gets_a_second_except_in_a_failover() {
    let mut scene = Scene::new();
    scene.lifecycle.finish_startup(at(0), &mut mk_timers());
    scene.join("n2", Stage::Syncing);
    scene.set_pods(&[("n2", PodState::Ready)]);
    assert_eq!(turn(&scene, &mut Vips::default(), 0), Some(1_050));
    assert_eq!(turn(&scene, &mut lost_by_n3(MoveReason::Leave), 0), Some(50));
}

#[test]
fn awaits_the_record_of_a_possible_successor_until_all_peers_sent_a_digest() {
    let mut scene = Scene::new();
    scene.join("n2", Stage::Starting);
    let mut vips = lost_by_n3(MoveReason::Leave);
    vips.edit_history(VIP).suspect_handover(&"n3".into());
    assert_eq!(turn(&scene, &mut vips, 0), None);
    scene
        .peers
        .get_mut(&"n2".into())
        .unwrap()
        .receive_digest(at(5), Version::NONE);
    assert_eq!(turn(&scene, &mut vips, 5), Some(5));
}

#[test]
fn new_vip_awaits_a_slow_pod_list_for_10_s_and_a_failing_one_for_a_second() {
    let mut scene = Scene::new();
    scene.fail_pod_watch();
    assert_eq!(turn(&scene, &mut Vips::default(), 9_999), None);
    assert_eq!(turn(&scene, &mut Vips::default(), 10_000), Some(10_000));
    let mut local = scene.view.state().clone();
    local.is_outdated = true;
    scene.view.set_local(local.into());
    assert_eq!(turn(&scene, &mut Vips::default(), 1_000), Some(1_000));
}

#[test]
fn awaits_the_pod_list_for_a_second_except_in_a_failover_or_for_its_own_vip() {
    let mut scene = Scene::new();
    scene.fail_pod_watch();
    scene.edit_claim(|claim| claim.status_epoch = 1);
    assert_eq!(turn(&scene, &mut Vips::default(), 999), None);
    assert_eq!(turn(&scene, &mut Vips::default(), 1_000), Some(1_000));
    assert_eq!(turn(&scene, &mut lost_by_n3(MoveReason::Leave), 0), Some(0));
    scene.edit_claim(|claim| claim.status_owner = Some("n1".into()));
    assert_eq!(turn(&scene, &mut Vips::default(), 0), Some(0));
}

#[test]
fn only_a_new_vip_with_policy_local_awaits_its_first_slice() {
    let mut scene = Scene::new();
    assert!(!awaits_endpoints(VIP, &Vips::default(), scene.candidates()));
    scene.edit_claim(|claim| claim.holders[0].traffic_policy = TrafficPolicy::Local);
    assert!(awaits_endpoints(VIP, &Vips::default(), scene.candidates()));
    scene.edit_claim(|claim| claim.status_epoch = 1);
    assert!(!awaits_endpoints(VIP, &Vips::default(), scene.candidates()));
}

#[test]
fn next_term_exceeds_all_epochs_and_reports_only_the_latest_release() {
    for (status_epoch, epoch, reason) in [(2, 5, MoveReason::Drain), (7, 8, MoveReason::Unowned)] {
        let mut scene = Scene::new();
        scene.edit_claim(|claim| claim.status_epoch = status_epoch);
        let mut vips = lost_by_n3(MoveReason::Drain);
        turn(&scene, &mut vips, 0);
        let term = next_term(VIP, scene.claim(), &vips, &scene.peers).unwrap();
        assert_eq!((term.epoch, term.reason), (Epoch(epoch), reason));
        let previous = previous_ownership(VIP, scene.claim(), &vips, &scene.peers);
        assert_eq!(previous.epoch, Epoch(4));
    }
}
