//! Errors, NOTIFICATIONs and closing.

use super::*;

const STATES: [State; 3] = [State::OpenSent, State::OpenConfirm, State::Established];

#[test]
fn handles_every_message_in_every_state() {
    let messages = [
        (OPEN, ROUTER_OPEN),
        (UPDATE, "0000 0000"),
        (KEEPALIVE, ""),
        (ROUTE_REFRESH, "0001 00 01"),
    ];
    // For each message, the next state or the NOTIFICATION (RFC 6608).
    let up = Ok(State::Established);
    let outcomes: [[Result<State, &str>; 4]; 3] = [
        [
            Ok(State::OpenConfirm),
            Err("0501 02"),
            Err("0501 04"),
            Err("0501 05"),
        ],
        [Err("0502 01"), Err("0502 02"), up, Err("0502 05")],
        [Err("0503 01"), up, up, up],
    ];
    for (state, outcomes) in STATES.into_iter().zip(outcomes) {
        for ((kind, body), outcome) in messages.into_iter().zip(outcomes) {
            let mut session = in_state(state);
            session.receive(&message(kind, body), START);
            match outcome {
                Ok(next) => assert_eq!(session.state(), next, "type {kind} in {state:?}"),
                Err(notification) => assert_notified(&mut session, notification, "ProtocolError"),
            }
        }
    }
}

#[test]
fn rejects_a_bad_header_without_waiting_for_the_body() {
    for (rest, notification) in [
        ("fe 0013 04", "0101"),
        ("ff 0000 02", "0102 0000"),
        ("ff 001c 01", "0102 001c"),
        ("ff 0016 02", "0102 0016"),
        ("ff 1001 02", "0102 1001"),
        ("ff 0014 03", "0102 0014"),
        ("ff 0012 04", "0102 0012"),
        ("ff 0014 04", "0102 0014"),
        ("ff 0016 05", "0102 0016"),
        ("ff 0013 00", "0103 00"),
        ("ff 0013 06", "0103 06"),
    ] {
        for state in STATES {
            let mut session = in_state(state);
            session.receive(&[vec![0xff; 15], hex(rest)].concat(), START);
            assert_notified(&mut session, notification, "ProtocolError");
        }
    }
}

#[test]
fn discards_updates_without_parsing_them() {
    let mut session = in_state(State::Established);
    session.receive(&frame(UPDATE, &[0xff; 4096 - 19]).repeat(3), START);
    assert_eq!(session.state(), State::Established);
    assert_eq!(sent(&mut session, START), NOTHING);
}

#[test]
fn reports_a_notification_without_answering_it() {
    let other = |code, subcode, text: Option<&str>| Failure::Notification {
        code,
        subcode,
        text: text.map(str::to_owned),
    };
    for (state, body, failure) in [
        (
            State::OpenSent,
            "0202",
            Failure::WrongLocalAsn { local_asn: 65001 },
        ),
        (
            State::OpenConfirm,
            "0202 fde9",
            Failure::WrongLocalAsn { local_asn: 65001 },
        ),
        (State::OpenSent, "0605", Failure::ConnectionRefused),
        (State::OpenConfirm, "0605", Failure::ConnectionRefused),
        (State::Established, "0605", other(6, 5, None)),
        (State::Established, "6363 00", other(99, 99, None)),
        (State::Established, "0602 03 627965", other(6, 2, Some("bye"))),
        (State::Established, "0604 02 c3a4 00", other(6, 4, Some("ä"))),
        // A text that is empty, truncated, not UTF-8, or in a subcode that has none.
        (State::Established, "0602 00", other(6, 2, None)),
        (State::Established, "0602 04 627965", other(6, 2, None)),
        (State::Established, "0602 01 ff", other(6, 2, None)),
        (State::Established, "0601 03 627965", other(6, 1, None)),
    ] {
        let mut session = in_state(state);
        session.set_routes(mk_routes(&[(0, 0)]));
        session.output(START);
        session.receive(&message(NOTIFICATION, body), START);
        assert_eq!(
            (session.state(), session.failure()),
            (State::Idle, Some(&failure))
        );
        assert_eq!(sent(&mut session, START), NOTHING);
    }
}

#[test]
fn closes_with_a_cease_and_then_ignores_all_input() {
    for (why, cease, failure) in [
        (Close::Deconfigured, "0603", None),
        (Close::Reconfigured, "0606", None),
        (Close::BfdDown, "060a", Some(Failure::BfdDown)),
    ] {
        for state in STATES {
            let mut session = in_state(state);
            session.set_routes(mk_routes(&[(0, 0)]));
            session.close(why);
            session.close(Close::Restart);
            session.receive(&message(NOTIFICATION, "0602"), START);
            session.tick(at(1_000));
            assert_eq!(sent(&mut session, START), message(NOTIFICATION, cease));
            assert_eq!(
                (session.state(), session.failure()),
                (State::Idle, failure.as_ref())
            );
        }
    }
}

#[test]
fn completes_a_partly_written_message_before_the_cease() {
    let mut session = established(&mk_peer(), ROUTER_OPEN);
    let mut router = Router::default();
    session.set_routes(mk_routes(&[(0, 0)]));
    router.read(&mut session, 25, START);
    session.close(Close::Deconfigured);
    router.read_all(&mut session, START);
    assert!(router.is_notified);
    assert_eq!((router.table.len(), session.advertised()), (1, 0));
}

#[test]
fn a_restart_sends_the_last_changes_and_no_notification() {
    let numbers: Vec<_> = (0..10_000).map(|number| (number, 0)).collect();
    let last = mk_routes(&[(0, 1), (1, 1)]);
    let mut session = established(&mk_peer(), ROUTER_OPEN);
    let mut router = Router::default();
    session.set_routes(mk_routes(&numbers));
    router.read(&mut session, 100, START);
    session.set_routes(Arc::clone(&last));
    session.close(Close::Restart);
    assert_eq!((session.state(), session.failure()), (State::Idle, None));

    session.set_routes(Arc::default());
    router.read_all(&mut session, START);
    assert_eq!(router.table, *last);
    assert!(!router.is_notified);
}

#[test]
fn a_restart_sends_nothing_before_the_session_is_established() {
    let mut session = opened(&mk_peer(), ROUTER_OPEN);
    session.set_routes(mk_routes(&[(0, 0)]));
    session.close(Close::Restart);
    assert_eq!(session.state(), State::Idle);
    assert_eq!(sent(&mut session, START), NOTHING);
}
