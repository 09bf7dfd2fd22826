//! Histories that harm clients, one for each limit that `docs/contributing/invariants.md` lists.
//!
//! Each test fails if its harm no longer occurs, so that the exemption is removed with it.

use super::exemptions::{Exemption, Tally};
use super::scenarios::{QUICK, change_all, replace};
use super::script::{Kind, Script};
use super::workloads::{Change, Order, Shutdown};
use crate::group::Input;

/// Starts each Service with its pod and its address on node 0, and expects that the exemption applies.
#[track_caller]
fn expect(nodes: usize, exemption: Exemption, add: impl Fn(&mut Script)) {
    let (mut script, mut tally) = (Script::new(nodes, 0), Tally::default());
    change_all(
        &mut script,
        2_000,
        Change::Add {
            node: 0,
            startup: 2_000,
        },
    );
    add(&mut script);
    assert!(
        super::run(&script, &mut tally)
            .map_err(|history| println!("{history}"))
            .is_ok()
    );
    assert!(tally.exemptions.contains_key(&exemption), "{tally:?}");
}

fn add_second_pods(script: &mut Script) {
    change_all(script, 5_000, Change::Add { node: 1, startup: 0 });
}

#[test]
fn a_not_ready_owner_cannot_see_that_the_destination_forwards_nothing() {
    expect(2, Exemption::HiddenFault, |script| {
        add_second_pods(script);
        script.fault(6_000, 0, Kind::RuntimeStopped, 20_000);
        script.fault(6_000, 1, Kind::ProxyStuck, 20_000);
    });
}

#[test]
fn the_only_peer_does_not_wait_for_a_paused_owner_before_it_has_listed_the_pods() {
    expect(2, Exemption::Uninformed, |script| {
        script.fault(6_000, 1, Kind::SpeakerExit, 500);
        script.fault(6_500, 1, Kind::Late(Input::EndpointSlices), 5_000);
        script.fault(9_000, 0, Kind::Pause, 2_000);
    });
}

#[test]
fn a_speaker_that_restarts_beside_a_stopped_proxy_loses_its_addresses() {
    expect(2, Exemption::UnprovenRules, |script| {
        script.fault(6_000, 0, Kind::HealthRefused, 30_000);
        script.fault(8_000, 0, Kind::SpeakerExit, 1_000);
    });
}

#[test]
fn a_speaker_that_missed_a_label_change_moves_the_address_from_that_pods_connections() {
    expect(2, Exemption::UnlistedPod, |script| {
        change_all(script, 6_000, Change::Switch { node: 0 });
        script.fault(8_000, 0, Kind::SpeakerExit, 1_000);
        change_all(script, 12_000, replace(Order::Recreate, 2_000, QUICK));
    });
}

#[test]
fn a_node_that_is_cut_off_during_a_speakers_restart_keeps_what_it_took() {
    expect(3, Exemption::Isolation, |script| {
        add_second_pods(script);
        script.fault(8_000, 1, Kind::PortBlocked, 2_000);
        script.fault(9_000, 0, Kind::SpeakerCrash, 3_900);
    });
}

#[test]
fn the_last_speaker_does_not_notice_that_its_port_has_opened() {
    expect(2, Exemption::ReturnedAlone, |script| {
        add_second_pods(script);
        script.fault(8_000, 1, Kind::PortBlocked, 3_000);
        script.fault(9_000, 0, Kind::PowerOff, 20_000);
    });
}

#[test]
fn an_unhealthy_node_takes_no_address_from_an_owner_without_a_route() {
    expect(2, Exemption::Unhealthy, |script| {
        script.fault(6_000, 1, Kind::HealthFailing, 20_000);
        script.fault(8_000, 0, Kind::NoIpv4Route, 15_000);
    });
}

#[test]
fn a_local_address_follows_its_pod_to_a_node_without_a_route() {
    expect(2, Exemption::Terminating, |script| {
        script.is_local[0] = true;
        script.fault(6_000, 1, Kind::NoIpv4Route, 20_000);
        let shutdown = Shutdown {
            length: 8_000,
            ..QUICK
        };
        script.change(12_000, 0, replace(Order::RollingUpdate, 1_000, shutdown));
    });
}

#[test]
fn a_stopped_proxy_fails_the_clients_of_a_new_pod_until_a_check_notices() {
    expect(2, Exemption::FrozenRules, |script| {
        script.fault(6_000, 0, Kind::HealthRefused, 90_000);
        change_all(script, 8_000, replace(Order::RollingUpdate, 1_000, QUICK));
    });
}

#[test]
fn a_peer_that_has_stalled_waits_for_an_owner_that_returns_unhealthy() {
    expect(2, Exemption::Unhealthy, |script| {
        add_second_pods(script);
        script.fault(6_000, 0, Kind::HealthRefused, 30_000);
        script.fault(8_000, 1, Kind::SpeakerStall, 5_300);
        script.fault(10_300, 0, Kind::SpeakerExit, 300);
    });
}

/// Expects a violation that no exemption covers. A change of the generator needs a new seed for the same fault.
#[track_caller]
fn expect_violation(seed: u64, violation: &str) {
    let history = super::run(&Script::random(seed), &mut Tally::default()).unwrap_err();
    assert!(history.contains(violation), "{history}");
}

#[test]
fn a_not_ready_owner_releases_an_address_whose_only_target_stalls_during_the_offer() {
    expect_violation(301_203, ": O17: Outage");
}

#[test]
fn a_speaker_that_starts_alone_can_count_its_wait_from_the_end_of_its_startup() {
    expect_violation(200_417, ": O17: Outage");
}
