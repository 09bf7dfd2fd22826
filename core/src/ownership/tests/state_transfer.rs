//! State transfer to a speaker whose watches are incomplete or failing.

use super::*;
use crate::net::address::Family;
use crate::placement::cluster_state::{EndpointState, Hosts};

/// Three nodes, one of which has just restarted without API access.
fn mk_restarted(claims: u8) -> Group {
    let mut group = Group::settled(&["n1", "n2", "n3"], claims);
    group.kill_and_mark_down("n3");
    group.run(millis(1_000));
    group.boot("n3", 2);
    group.sync_interfaces("n3");
    group.meet();
    group
}

/// Three nodes, one of which has failing watches.
fn mk_outdated(claims: u8) -> Group {
    let mut group = Group::settled(&["n1", "n2", "n3"], claims);
    sync_outdated(&mut group, "n3");
    group
}

fn sync_outdated(group: &mut Group, node: &str) {
    group.cluster.is_outdated = true;
    group.sync(node);
    group.cluster.is_outdated = false;
}

#[test]
fn uses_peer_state_until_watches_recover() {
    let mut group = mk_outdated(3);
    group.run(millis(3_000));
    assert!(!group.machine("n3").follows_api());
    assert_eq!(group.machine("n3").state_peer(), None, "n1 knows the same");
    let before = group.moves.len();
    let [gone, new] = [vip(0), vip(3)];
    group.cluster.claims.remove(&gone);
    group.cluster.claims.insert(new, mk_claim(new));
    group.sync("n1");
    group.sync("n2");
    group.run(millis(2_500));
    let known = &group.machine("n3").cluster_state().claims;
    assert_eq!(
        (known.contains_key(&gone), known.contains_key(&new)),
        (false, true)
    );
    assert_eq!(group.announcers(gone), [""; 0]);
    assert_eq!(group.moves.len(), before + 2, "one is gone, and one is new");
    assert_eq!(group.machine("n3").state_peer(), Some(&"n1".into()));
    group.sync("n3");
    assert!(group.machine("n3").follows_api());
    assert_eq!(group.machine("n3").state_peer(), None);
    group.run(millis(2_500));
    assert_eq!(group.moves.len(), before + 2);
}

#[test]
fn keeps_the_snapshot_when_all_watches_fail() {
    let mut group = mk_outdated(2);
    group.run(millis(100));
    group.cluster.claims.remove(&vip(0));
    group.sync("n1");
    group.sync("n2");
    group.run(millis(2_500));
    for node in ["n1", "n2"] {
        sync_outdated(&mut group, node);
    }
    group.run(millis(2_500));
    group.kill_and_mark_down("n1");
    // Its local state still has the deleted claim.
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    sync_outdated(&mut group, "n3");
    group.run(millis(5_000));
    assert!(!group.machine("n3").cluster_state().claims.contains_key(&vip(0)));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
}

#[test]
fn falls_back_to_a_working_local_claim_watch() {
    let mut group = mk_outdated(1);
    group.cluster.claims.insert(vip(1), mk_claim(vip(1)));
    group.sync("n1");
    group.run(millis(2_500));
    assert_eq!(group.machine("n3").state_peer(), Some(&"n1".into()));
    sync_outdated(&mut group, "n2");
    group.kill_and_mark_down("n1");
    // Only some watches fail.
    group.cluster.claims.remove(&vip(0));
    sync_outdated(&mut group, "n3");
    group.run(millis(2_500));
    assert!(!group.machine("n3").cluster_state().claims.contains_key(&vip(0)));
}

#[test]
fn vip_released_on_a_stale_snapshot_is_taken_over() {
    let mut group = mk_outdated(0);
    group.run(millis(100));
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    sync_outdated(&mut group, "n3");
    group.run(millis(500));
    assert_eq!(group.announcers(vip(0)), ["n3"]);
    // It gets a changed snapshot from a peer that has not seen the claim yet.
    let claim = group.cluster.claims.remove(&vip(0));
    group.cluster.nodes.get_mut("n2").unwrap().is_drained = true;
    group.sync("n1");
    group.run(millis(2_500));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    group.cluster.claims.extend(claim.map(|claim| (vip(0), claim)));
    group.sync("n1");
    group.run(millis(500));
    assert_eq!(group.announcers(vip(0)), ["n1"]);
}

#[test]
fn retries_a_lost_first_part() {
    let mut group = mk_restarted(100);
    group.run(millis(51));
    // The reply is in flight.
    let mut others = 0;
    group.net.in_flight.retain(|packet| {
        let Input::Message(_, message) = packet.payload.clone();
        let Message::Facts(part) = &*message else {
            return true;
        };
        others += part.part;
        part.part > 0
    });
    assert!(others > 0, "a hundred claims take more than one part");
    group.run(millis(500));
    assert!(group.machine("n3").is_synced());
}

#[test]
fn switches_away_from_a_silent_peer() {
    let mut group = mk_outdated(1);
    group.cut("n1", "n3");
    group.cluster.claims.insert(vip(1), mk_claim(vip(1)));
    group.sync("n1");
    group.sync("n2");
    group.run(millis(5_000));
    assert!(group.machine("n3").cluster_state().claims.contains_key(&vip(1)));
    group.heal();
    group.cut("n2", "n3");
    group.cluster.claims.insert(vip(2), mk_claim(vip(2)));
    group.sync("n1");
    group.sync("n2");
    group.run(millis(5_000));
    assert!(group.machine("n3").cluster_state().claims.contains_key(&vip(2)));
}

#[test]
fn requests_the_next_window_without_delay() {
    let mut group = Group::new(&["n1", "n2"], 0);
    group.cluster.claims = mk_claims(1_000);
    for info in group.cluster.nodes.values_mut() {
        info.network_unavailable = true;
    }
    group.sync("n1");
    group.sync_interfaces("n2");
    group.meet();
    group.run(millis(1_500));
    assert_eq!(group.machine("n2").cluster_state().claims.len(), 1_000);
    let sent = group.sent_since(0, "n2", "n1").into_iter();
    let mut asked: Vec<_> = sent
        .filter(|(_, message)| matches!(message, Message::FactsWanted(_)))
        .map(|(at, _)| at)
        .collect();
    // A poll for changes.
    asked.pop();
    assert!(
        asked.len() > 2,
        "a thousand claims take more than answers one question: {asked:?}"
    );
    assert!(
        asked.windows(2).all(|pair| pair[1] - pair[0] <= 2 * LATENCY),
        "an answer each round trip: {asked:?}"
    );
}

#[test]
fn transfers_10000_vips_in_100_ms() {
    let mut group = Group::new(&["n1", "n2", "n3"], 0);
    group.cluster.claims = mk_claims(10_000);
    group.sync_all();
    group.meet();
    group.run(millis(1_000));
    group.kill_and_mark_down("n3");
    group.boot("n3", 2);
    group.sync_interfaces("n3");
    group.meet();
    group.run(millis(120));
    assert!(
        group.machine("n3").is_synced(),
        "after 50 ms it has asked for them, and a round trip takes 2 ms"
    );
    assert_eq!(group.machine("n3").cluster_state().claims.len(), 10_000);
}

#[test]
fn uses_local_state_without_endpoints_after_10_s() {
    let mut group = mk_restarted(1);
    group.run(millis(1_000));
    group.cluster.are_endpoints_listed = false;
    group.sync("n1");
    group.sync("n2");
    group.cluster.claims.insert(vip(1), mk_claim(vip(1)));
    group.sync("n3");
    let knows = |group: &mut Group| group.machine("n3").cluster_state().claims.contains_key(&vip(1));
    group.run(millis(9_900));
    assert!(!knows(&mut group), "n1 and n2 tell the older ones");
    group.run(millis(2_100));
    assert!(knows(&mut group));
    assert_eq!(group.machine("n3").state_peer(), None);
}

#[test]
fn snapshot_carries_all_cluster_state() {
    let mut group = Group::new(&["n1", "n2"], 2);
    let holders = &mut group.claim(vip(1)).holders;
    holders[0].traffic_policy = TrafficPolicy::Local;
    let hosts = Hosts::from([
        ("n1".into(), EndpointState::Ready),
        ("n2".into(), EndpointState::Terminating),
    ]);
    let endpoints = group.cluster.local_endpoints.entry(Family::V4).or_default();
    endpoints.insert(mk_service(vip(1)), hosts);
    let node = group.cluster.nodes.get_mut("n2").unwrap();
    node.network_unavailable = true;
    node.labels.insert("zone".to_owned(), "a".to_owned());
    group.sync("n1");
    group.sync_interfaces("n2");
    group.meet();
    group.run(millis(1_500));
    let [known, told] = ["n1", "n2"].map(|node| group.machine(node).cluster_state().clone());
    assert_eq!(told.claims, known.claims);
    assert_eq!(told.pools, known.pools);
    assert_eq!(told.nodes, known.nodes);
    assert_eq!(told.local_endpoints, known.local_endpoints);
}

#[test]
fn claim_known_only_from_a_snapshot_gets_no_tombstone() {
    let mut group = mk_outdated(0);
    group.run(millis(100));
    let before = group.cluster.clone();
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    // Only n3 may own it.
    for node in ["n1", "n2"] {
        group.cluster.nodes.get_mut(node).unwrap().network_unavailable = true;
    }
    group.sync("n1");
    group.run(millis(3_000));
    assert_eq!(group.announcers(vip(0)), ["n3"]);
    let after = std::mem::replace(&mut group.cluster, before);
    group.sync("n3");
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    group.cluster = after;
    group.sync("n3");
    group.run(millis(1_000));
    assert_eq!(group.announcers(vip(0)), ["n3"]);
}

#[test]
fn reports_an_unreadable_snapshot_once_and_keeps_its_state() {
    let mut group = mk_restarted(3);
    group.run(millis(100));
    let peer = group.machine("n3").state_peer().unwrap().clone();
    assert_eq!(group.machine("n3").poll_unreadable_snapshot(), None);
    let part = StatePart {
        revision: 1,
        part: 0,
        parts: 1,
        bytes: vec![0xff],
    };
    group.hand("n3", peer.as_str(), 1, Message::Facts(part));
    assert_eq!(group.machine("n3").poll_unreadable_snapshot(), Some(peer));
    assert_eq!(group.machine("n3").poll_unreadable_snapshot(), None);
    assert_eq!(group.machine("n3").cluster_state().claims.len(), 3);
}
