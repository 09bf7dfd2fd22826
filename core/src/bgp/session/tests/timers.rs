//! The hold, keepalive and send hold timers.

use super::*;

#[test]
fn gives_up_on_a_router_that_sends_no_open() {
    let mut session = in_state(State::OpenSent);
    assert_eq!(session.next_deadline(), Some(at(30)));
    session.tick(at(30));
    assert_notified(&mut session, "0400", "HoldTimerExpired");
}

#[test]
fn sends_keepalives_at_most_a_third_of_the_lower_hold_time_apart() {
    // The node's hold time, the router's, the configured interval, and the resulting one.
    for (ours, theirs, configured, interval) in [
        (9, 90_u16, None, 3),
        (90, 6, None, 2),
        (90, 90, Some(5), 5),
        (90, 6, Some(5), 2),
        (9, 9, Some(0), 1),
    ] {
        let mut peer = mk_peer();
        peer.hold_time = Duration::from_secs(ours);
        peer.keepalive = configured.map(Duration::from_secs);
        let mut session = synced(&peer, &format!("04 fde8 {theirs:04x} c0000201 00"));
        for now in [at(interval), at(2 * interval)] {
            assert_eq!(session.next_deadline(), Some(now));
            session.tick(now);
            assert!(session.is_synced());
            assert_eq!(sent(&mut session, now), message(KEEPALIVE, ""));
        }
    }
}

#[test]
fn only_a_complete_message_restarts_the_hold_timer() {
    let keepalive = message(KEEPALIVE, "");
    for (bytes, expiry) in [
        (keepalive[..18].to_vec(), 9),
        (keepalive, 14),
        (message(UPDATE, "0000 0000"), 14),
    ] {
        let mut session = in_state(State::Established);
        session.receive(&bytes, at(5));
        let before = Time::from_millis(expiry * 1_000 - 1);
        session.tick(before);
        sent(&mut session, before);
        assert_eq!(session.next_deadline(), Some(at(expiry)));
        session.tick(at(expiry));
        assert_notified(&mut session, "0400", "HoldTimerExpired");
        assert_eq!(
            session.failure().unwrap().to_string(),
            "The router sent nothing for 9 s."
        );
    }
}

#[test]
fn a_hold_time_of_zero_stops_the_timers_once_established() {
    let open = "04 fde8 0000 c0000201 00";
    assert_eq!(opened(&mk_peer(), open).next_deadline(), Some(at(30)));
    let mut session = synced(&mk_peer(), open);
    assert_eq!(session.next_deadline(), None);
    session.tick(at(100_000));
    assert_eq!(session.state(), State::Established);
    assert_eq!(sent(&mut session, at(100_000)), NOTHING);
}

/// Runs a session whose router keeps sending but reads one byte at each of these seconds. Returns when it ends.
fn second_of_stall(peer: &Peer, reads: &[u64]) -> Option<u64> {
    let mut session = synced(peer, ROUTER_OPEN);
    (1..1_000).find(|second| {
        let now = at(*second);
        session.receive(&message(KEEPALIVE, ""), now);
        session.tick(now);
        assert!(session.output(now).len() <= 19, "KEEPALIVEs pile up");
        session.consume(usize::from(reads.contains(second)), now);
        session.failure().map(Failure::reason) == Some("SendStalled") && session.output(now).is_empty()
    })
}

#[test]
fn ends_a_session_whose_router_stops_reading() {
    // The first KEEPALIVE is due after a third of the hold time.
    let mut peer = mk_peer();
    assert_eq!(second_of_stall(&peer, &[]), Some(3 + 30));
    assert_eq!(second_of_stall(&peer, &[20, 45]), Some(45 + 30));
    peer.hold_time = Duration::from_secs(90);
    assert_eq!(second_of_stall(&peer, &[]), Some(30 + 2 * 90));
}
