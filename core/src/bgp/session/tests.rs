//! The expected bytes are written from the RFCs.

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::testing::*;
use super::{Close, Session, Settings, State};
use crate::bgp::config::Peer;
use crate::bgp::failure::Failure;
use crate::bgp::routes::{Attributes, Community, Routes};
use crate::net::address::Family;
use crate::time::Time;
use crate::wire::testing::hex;

mod endings;
mod opening;
mod properties;
mod scale;
mod timers;
mod updates;

const START: Time = Time::ZERO;
const NOTHING: [u8; 0] = [];

fn at(seconds: u64) -> Time {
    Time::from_millis(seconds * 1_000)
}

/// Takes all output.
fn sent(session: &mut Session, now: Time) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let output = session.output(now).to_vec();
        if output.is_empty() {
            return bytes;
        }
        session.consume(output.len(), now);
        bytes.extend(output);
    }
}

/// A session that has sent its OPEN, and received one with this body.
fn opened(peer: &Peer, open: &str) -> Session {
    let mut session = mk_session(peer);
    sent(&mut session, START);
    session.receive(&message(OPEN, open), START);
    session
}

/// An established session that has not been given routes.
fn established(peer: &Peer, open: &str) -> Session {
    let mut session = opened(peer, open);
    assert_eq!(sent(&mut session, START), message(KEEPALIVE, ""));
    session.receive(&message(KEEPALIVE, ""), START);
    assert_eq!(session.state(), State::Established);
    session
}

/// An established session that has sent End-of-RIB for an empty table.
fn synced(peer: &Peer, open: &str) -> Session {
    let mut session = established(peer, open);
    session.set_routes(Arc::default());
    sent(&mut session, START);
    session
}

/// A session in this state, without pending output.
fn in_state(state: State) -> Session {
    let mut session = match state {
        State::OpenSent => mk_session(&mk_peer()),
        State::OpenConfirm => opened(&mk_peer(), ROUTER_OPEN),
        _ => synced(&mk_peer(), ROUTER_OPEN),
    };
    sent(&mut session, START);
    assert_eq!(session.state(), state);
    session
}

fn routes(prefixes: &[&str], attributes: &Attributes) -> Arc<Routes> {
    let route = |prefix: &&str| (prefix.parse::<IpNet>().unwrap(), Arc::new(attributes.clone()));
    Arc::new(prefixes.iter().map(route).collect())
}

/// Asserts that the session has ended for this reason, and that its last output is a NOTIFICATION with this body.
#[track_caller]
fn assert_notified(session: &mut Session, body: &str, reason: &str) {
    assert_eq!(sent(session, START), message(NOTIFICATION, body), "{body}");
    assert_eq!(session.failure().map(Failure::reason), Some(reason));
    assert_eq!((session.state(), session.next_deadline()), (State::Idle, None));
}
