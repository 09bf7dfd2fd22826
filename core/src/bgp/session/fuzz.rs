//! Fuzz target `bgp`: feeds a session arbitrary messages, route changes, partial writes and time.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::adj_rib_out::MAX_OUTPUT;
use super::testing::{
    KEEPALIVE, NOTIFICATION, OPEN, ROUTE_REFRESH, ROUTER_OPEN, Router, UPDATE, frame, message, mk_peer,
    mk_routes, mk_session,
};
use super::{Close, Session, State};
use crate::bgp::routes::Routes;
use crate::net::address::Family;
use crate::time::Time;
use crate::util::fuzz_input;
use crate::wire::testing::hex;

/// Room for a NOTIFICATION behind a full output.
const MAX_NOTIFICATION: usize = 64;

/// One input.
#[derive(Debug, Serialize, Deserialize)]
enum Step {
    /// The router sends these bytes.
    Bytes(Vec<u8>),
    /// The router sends a message with a correct header.
    Message(u8, Vec<u8>),
    /// The desired routes change.
    Routes(Vec<(u16, u8)>),
    /// The router reads at most this many bytes.
    Read(u16),
    /// Milliseconds pass.
    Pass(u16),
    /// The speaker ends the session.
    Close(u8),
}

/// Panics if a history violates an invariant.
pub fn check(bytes: &[u8]) {
    run(bytes);
}

/// Runs a history, and returns the router that has read all output.
fn run(bytes: &[u8]) -> Router {
    let mut session = mk_session(&mk_peer());
    let mut router = Router::default();
    let mut desired = None;
    let mut now = Time::ZERO;
    for step in fuzz_input::read(bytes) {
        let had_ended = session.state() == State::Idle;
        match step {
            Step::Bytes(bytes) => session.receive(&bytes, now),
            Step::Message(kind, body) => session.receive(&frame(kind, &body), now),
            Step::Routes(numbers) => session.set_routes(Arc::clone(desired.insert(mk_routes(&numbers)))),
            Step::Read(limit) => {
                router.read(&mut session, usize::from(limit), now);
            }
            Step::Pass(millis) => {
                now = now + Duration::from_millis(millis.into());
                session.tick(now);
                assert!(session.next_deadline().is_none_or(|deadline| deadline > now));
            }
            Step::Close(0) => session.close(Close::Restart),
            Step::Close(1) => session.close(Close::BfdDown),
            Step::Close(_) => session.close(Close::Deconfigured),
        }
        assert!(session.output.len() <= MAX_OUTPUT + MAX_NOTIFICATION);
        assert!(
            !had_ended || session.state() == State::Idle,
            "the session resumed"
        );
        if let Some(failure) = session.failure() {
            assert_eq!(session.state(), State::Idle);
            assert!(!failure.to_string().contains(char::is_control), "{failure:?}");
        }
    }
    router.read_all(&mut session, now);
    if let Some(desired) = desired.filter(|_| session.state() == State::Established) {
        assert_converged(&session, &router, &desired);
    }
    router
}

fn assert_converged(session: &Session, router: &Router, desired: &Routes) {
    let mut expected = desired.clone();
    expected.retain(|prefix, _| session.families().contains(&Family::of(prefix.addr())));
    assert_eq!(router.table, expected);
    assert!(router.end_of_rib.keys().eq(session.families()));
    assert_eq!(session.advertised(), expected.len());
    assert!(session.is_synced());
}

/// Sessions with routers of several kinds, which each announce routes and then end in another way.
pub fn seeds() -> Vec<Vec<u8>> {
    let opens = [
        ROUTER_OPEN,
        // No capabilities, and no hold time.
        "04 fde8 0000 c0000201 00",
        // Extended parameter lengths.
        "04 fde8 0003 c0000201 ff ff 000f 02 000c 010400020001 41040000fde8",
    ];
    let mut seeds = Vec::new();
    for open in opens {
        let endings = [
            Step::Routes(vec![(1, 0), (2, 0xff)]),
            Step::Pass(u16::MAX),
            Step::Message(NOTIFICATION, hex("0602 03 627965")),
            Step::Bytes(b"SSH-2.0-OpenSSH_9.2p1\r\n".to_vec()),
            Step::Close(0),
            Step::Close(1),
        ];
        seeds.extend(endings.map(|ending| {
            fuzz_input::write(&[
                Step::Routes(vec![(0, 0), (1, 1), (2, 6), (3, 0xc0)]),
                Step::Message(OPEN, hex(open)),
                Step::Bytes(message(KEEPALIVE, "")),
                Step::Read(u16::MAX),
                Step::Read(u16::MAX),
                Step::Message(UPDATE, hex("0000 0000")),
                Step::Message(ROUTE_REFRESH, hex("0001 00 01")),
                Step::Pass(1_000),
                Step::Read(7),
                ending,
            ])
        }));
    }
    seeds
}

#[test]
fn seeds_announce_routes_and_satisfy_the_invariants() {
    for seed in seeds() {
        assert!(!run(&seed).table.is_empty());
    }
}
