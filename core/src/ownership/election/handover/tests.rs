//! One test per handover rule, from n1's view. `ownership/tests/handover.rs` tests groups of speakers.

use super::*;
use crate::ownership::election::testing::{Scene, VIP, at, mk_timers};
use crate::ownership::wire::message::Stage;
use crate::placement::pods::PodState;
use crate::placement::table::RecordState;

/// n1's answer to an offer from n2, while `owner` has the VIP at epoch 4.
fn answer(scene: &Scene, owner: &str, epoch: u64, reason: MoveReason) -> Answer {
    let mut vips = Vips::default();
    vips.edit_history(VIP)
        .note_entry(Epoch(4), RecordState::Held { slot: 0 });
    let winner = Record {
        epoch: Epoch(4),
        slot: 0,
        node: owner.into(),
    };
    let offer = Offer {
        vip: VIP,
        epoch: Epoch(epoch),
        reason,
    };
    Handovers::default().answer(&offer, &"n2".into(), Some(&winner), &vips, scene.candidates())
}

fn offer_to_n2(scene: &Scene, reason: MoveReason) -> PendingOffer {
    let mut offer = new_offer(at(0), "n2".into(), reason, &scene.mk_owned(), &Timing::default());
    review_offer(at(0), VIP, &mut offer, scene.candidates(), &mut mk_timers());
    offer
}

#[test]
fn ignores_an_offer_that_its_own_view_contradicts() {
    let mut scene = Scene::new();
    assert_eq!(answer(&scene, "n3", 5, MoveReason::Drain), Answer::Ignore);
    assert_eq!(answer(&scene, "n2", 5, MoveReason::Preferred), Answer::Ignore);
    scene.set_pods(&[("n1", PodState::Ready)]);
    assert_eq!(
        answer(&scene, "n2", 5, MoveReason::Preferred),
        Answer::AcceptIfCandidate
    );
}

#[test]
fn refuses_a_superseded_offer_and_any_during_a_stall() {
    let mut scene = Scene::new();
    assert_eq!(answer(&scene, "n2", 4, MoveReason::Drain), Answer::Refuse);
    scene.lifecycle.note_stall(&mut mk_timers());
    assert_eq!(answer(&scene, "n2", 5, MoveReason::Drain), Answer::Refuse);
}

#[test]
fn offer_to_the_only_target_lasts_longer_and_survives_a_refusal() {
    let mut scene = Scene::new();
    scene.join("n2", Stage::Ready);
    scene.set_pods(&[("n2", PodState::Ready)]);
    scene.edit_claim(|claim| claim.move_to = Some("n2".into()));
    for (reason, deadline, survives) in [
        (MoveReason::Drain, 150, false),
        (MoveReason::Preferred, 1_000, true),
        (MoveReason::Requested, 10_000, true),
    ] {
        let offer = offer_to_n2(&scene, reason);
        assert_eq!(offer.deadline, at(deadline));
        assert_eq!(survives_refusal(&offer, &Timing::default()), survives);
    }
}

#[test]
fn resends_less_often_to_a_late_target() {
    let offer = offer_to_n2(&Scene::new(), MoveReason::Requested);
    let interval = |millis| resend_interval(at(millis), &offer, &Timing::default()).as_millis();
    assert_eq!([interval(149), interval(150)], [15, 150]);
}

#[test]
fn tries_three_different_targets() {
    let mut scene = Scene::new();
    for node in ["n2", "n3", "n4", "n5"] {
        scene.join(node, Stage::Ready);
    }
    let mut owned = scene.mk_owned();
    let load = Load::default();
    while let Some(target) = choose_target(at(0), VIP, MoveReason::Drain, &owned, &load, scene.candidates()) {
        assert!(owned.declined_by.update(|nodes| nodes.insert(target)));
    }
    assert_eq!(owned.declined_by.get().unwrap().len(), 3);
}

#[test]
fn voids_a_failed_offer_or_releases_a_vip_without_an_interface() {
    let mut scene = Scene::new();
    let mut owned = scene.mk_owned();
    owned.handover = Handover::Offered(Box::new(offer_to_n2(&scene, MoveReason::Preferred)));
    let recovery = note_failure(at(150), &mut owned, &mut scene.peers, &Timing::default());
    assert!(matches!(recovery, Some(Recovery::Raise(Epoch(6)))));
    assert_eq!(owned.hold_down.get().unwrap().retry_at(), at(10_150));
    owned.interfaces.retain(|_| false);
    let recovery = note_failure(at(150), &mut owned, &mut scene.peers, &Timing::default());
    assert!(matches!(
        recovery,
        Some(Recovery::Release(MoveReason::Ineligible))
    ));
}

#[test]
fn evacuates_unless_only_a_selector_is_invalid() {
    let scene = Scene::new();
    let mut owned = scene.mk_owned();
    let mut handovers = Handovers::default();
    handovers.evacuate(
        VIP,
        &mut owned,
        Disqualification::Ineligible(Withheld::InvalidSelector),
    );
    assert!(matches!(owned.handover, Handover::None));
    handovers.evacuate(
        VIP,
        &mut owned,
        Disqualification::Ineligible(Withheld::NodeDrained),
    );
    assert!(matches!(owned.handover, Handover::Queued(MoveReason::Drain)));
}
