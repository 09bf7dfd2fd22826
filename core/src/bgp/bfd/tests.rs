//! Tests of one session against a scripted router.

mod simulation;

use proptest::prelude::*;

use super::State::{AdminDown, Down, Init, Up};
use super::*;

const ROUTER: u32 = 77;

/// After the listening period of a session that was created at time zero.
const START: Time = Time::from_millis(10_000);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn settings(transmit: u64, receive: u64, multiplier: u8) -> Bfd {
    Bfd {
        transmit_interval: ms(transmit),
        receive_interval: ms(receive),
        multiplier,
        ..Bfd::default()
    }
}

fn new_session(settings: Bfd) -> Session {
    Session::new(settings, false, 1, Time::ZERO)
}

/// A router's packet with intervals of 100 ms and multiplier 3.
fn from_router(session: &Session, state: State) -> Packet {
    Packet {
        diagnostic: Diagnostic::NONE,
        state,
        is_poll: false,
        is_final: false,
        is_demand: false,
        multiplier: 3,
        my_discriminator: ROUTER,
        your_discriminator: session.discriminator,
        desired_min_tx: ms(100),
        required_min_rx: ms(100),
    }
}

/// Delivers a router's packet at [`START`], after `change` has edited it.
fn hear(session: &mut Session, state: State, change: impl FnOnce(&mut Packet)) {
    let mut packet = from_router(session, state);
    change(&mut packet);
    assert_eq!(session.receive(&packet.encode(), TTL, START), Ok(()));
}

fn sent(session: &mut Session, now: Time) -> Vec<Packet> {
    let datagrams = std::iter::from_fn(|| session.output(now));
    datagrams.map(|datagram| parse(&datagram)).collect()
}

fn parse(datagram: &Datagram) -> Packet {
    Packet::parse(datagram).expect("a valid packet")
}

/// A session that has heard the router, has no Poll Sequence in progress, and last sent at [`START`].
fn session_in(state: State, settings: Bfd) -> Session {
    let mut session = new_session(settings);
    match state {
        AdminDown | Down => hear(&mut session, AdminDown, |_| {}),
        Init => hear(&mut session, Down, |_| {}),
        Up => {
            hear(&mut session, Init, |_| {});
            hear(&mut session, Up, |packet| packet.is_final = true);
            hear(&mut session, Up, |_| {});
        }
    }
    assert_eq!(session.state(), state);
    sent(&mut session, START);
    session
}

fn assert_next_packet_within(session: &Session, interval: u64) {
    let pause = session.next_transmission().expect("periodic packets") - START;
    assert!(
        (ms(interval) * 3 / 4..=ms(interval)).contains(&pause),
        "{pause:?}"
    );
}

#[test]
fn follows_the_state_diagram() {
    let (none, neighbor) = (Diagnostic::NONE, Diagnostic::NEIGHBOR_DOWN);
    for (local, remote, next, diagnostic, failures) in [
        (Down, AdminDown, Down, none, 0),
        (Down, Down, Init, none, 0),
        (Down, Init, Up, none, 0),
        (Down, Up, Down, none, 0),
        (Init, AdminDown, Down, neighbor, 0),
        (Init, Down, Init, none, 0),
        (Init, Init, Up, none, 0),
        (Init, Up, Up, none, 0),
        (Up, AdminDown, Down, neighbor, 0),
        (Up, Down, Down, neighbor, 1),
        (Up, Init, Up, none, 0),
        (Up, Up, Up, none, 0),
    ] {
        let mut session = session_in(local, Bfd::default());
        hear(&mut session, remote, |_| {});
        let packet = session.packet();
        assert_eq!(
            (packet.state, packet.diagnostic, session.failures()),
            (next, diagnostic, failures),
            "{local:?} receives {remote:?}"
        );
        let at_once = sent(&mut session, START).len();
        assert_eq!(
            at_once,
            usize::from(next != local),
            "{local:?} receives {remote:?}"
        );
    }
}

#[test]
fn silence_ends_every_state_at_the_detection_time() {
    let expired = Diagnostic::DETECTION_TIME_EXPIRED;
    for (state, diagnostic, failures) in [(Down, Diagnostic::NONE, 0), (Init, expired, 0), (Up, expired, 1)] {
        let mut session = session_in(state, settings(10, 200, 9));
        session.tick(START + ms(599));
        assert_eq!(
            (session.state(), session.packet().your_discriminator),
            (state, ROUTER)
        );
        session.tick(START + ms(600));
        let packet = sent(&mut session, START + ms(600))[0];
        assert_eq!(
            (
                packet.state,
                packet.diagnostic,
                packet.your_discriminator,
                packet.desired_min_tx
            ),
            (Down, diagnostic, 0, ms(1000))
        );
        assert_eq!(session.failures(), failures, "{state:?}");
    }
}

#[test]
fn the_slower_side_sets_each_interval() {
    let mut session = session_in(Up, settings(200, 200, 3));
    assert_next_packet_within(&session, 200);
    hear(&mut session, Up, |packet| {
        (packet.desired_min_tx, packet.required_min_rx, packet.multiplier) = (ms(700), ms(500), 2);
    });
    assert_next_packet_within(&session, 500);
    assert_eq!(session.expiry(), Some(START + ms(1400)));
}

#[test]
fn jitters_within_the_bounds_of_the_rfc() {
    for (multiplier, longest) in [(1, 900), (3, 1000)] {
        let mut session = new_session(settings(10, 10, multiplier));
        let (mut now, mut pauses) = (START, Vec::new());
        for _ in 0..1000 {
            assert_eq!(sent(&mut session, now).len(), 1);
            let next = session.next_deadline().expect("periodic packets");
            pauses.push(next - now);
            now = next;
        }
        pauses.sort();
        assert_eq!((pauses[0], pauses[999]), (ms(750), ms(longest)));
    }
}

#[test]
fn answers_a_poll_at_once_without_polling_in_the_same_packet() {
    let mut session = session_in(Init, Bfd::default());
    hear(&mut session, Up, |packet| packet.is_poll = true);
    let packets = sent(&mut session, START);
    let bits: Vec<_> = packets
        .iter()
        .map(|packet| (packet.is_poll, packet.is_final))
        .collect();
    assert_eq!(bits, [(false, true), (true, false)]);
}

#[test]
fn slower_sending_and_faster_detection_wait_for_the_final() {
    let mut session = session_in(Up, settings(100, 400, 3));
    session.set(settings(800, 200, 3));
    let poll = sent(&mut session, START)[0];
    assert_eq!(
        (poll.is_poll, poll.desired_min_tx, poll.required_min_rx),
        (true, ms(800), ms(200))
    );
    hear(&mut session, Up, |_| {});
    assert_next_packet_within(&session, 100);
    assert_eq!(session.expiry(), Some(START + ms(1200)));
    hear(&mut session, Up, |packet| packet.is_final = true);
    assert_next_packet_within(&session, 800);
    assert_eq!(session.expiry(), Some(START + ms(600)));
    assert!(!sent(&mut session, START + ms(800))[0].is_poll);
}

#[test]
fn faster_sending_and_slower_detection_apply_at_once() {
    let mut session = session_in(Up, settings(800, 200, 3));
    session.set(settings(100, 400, 3));
    assert!(sent(&mut session, START)[0].is_poll);
    assert_next_packet_within(&session, 100);
    assert_eq!(session.expiry(), Some(START + ms(1200)));
}

#[test]
fn a_second_change_waits_for_a_packet_after_the_final() {
    let mut session = session_in(Up, settings(100, 100, 3));
    session.set(settings(200, 100, 3));
    session.set(settings(300, 100, 3));
    for (is_final, announced) in [(false, 200), (true, 200), (true, 200), (false, 300)] {
        hear(&mut session, Up, |packet| packet.is_final = is_final);
        assert_eq!(session.packet().desired_min_tx, ms(announced));
    }
    assert!(sent(&mut session, START)[0].is_poll);
}

#[test]
fn the_router_can_stop_periodic_packets() {
    let changes: [fn(&mut Packet); 2] = [
        |packet| packet.is_demand = true,
        |packet| packet.required_min_rx = Duration::ZERO,
    ];
    for change in changes {
        let mut session = session_in(Up, settings(100, 100, 3));
        hear(&mut session, Up, change);
        assert_eq!(session.next_transmission(), None);
        hear(&mut session, Up, |_| {});
        assert_next_packet_within(&session, 100);
    }
}

#[test]
fn a_passive_session_sends_only_while_it_hears_the_router() {
    let mut session = new_session(Bfd {
        is_passive: true,
        ..Bfd::default()
    });
    assert_eq!((session.next_deadline(), session.output(START)), (None, None));
    hear(&mut session, Down, |packet| packet.your_discriminator = 0);
    assert_eq!(sent(&mut session, START)[0].state, Init);
    session.tick(START + ms(900));
    assert_eq!(session.next_deadline(), None);
}

#[test]
fn checks_the_ttl() {
    for (is_multihop, minimum_ttl, lowest) in [
        (false, None, 255),
        (false, Some(1), 255),
        (true, Some(250), 250),
        (true, None, 0),
    ] {
        for ttl in 0..=u8::MAX {
            let mut session = Session::new(
                Bfd {
                    minimum_ttl,
                    ..Bfd::default()
                },
                is_multihop,
                1,
                START,
            );
            let datagram = from_router(&session, Down).encode();
            let expected = if ttl < lowest {
                (Err(Discard::Ttl(ttl)), Down)
            } else {
                (Ok(()), Init)
            };
            assert_eq!(
                (session.receive(&datagram, ttl, START), session.state()),
                expected
            );
        }
    }
}

#[test]
fn only_a_new_session_resumes_and_only_one_that_is_up() {
    for remote in [AdminDown, Down, Init, Up] {
        let mut new = new_session(Bfd::default());
        let datagram = Packet {
            your_discriminator: 5,
            ..from_router(&new, remote)
        }
        .encode();
        for local in [Down, Init, Up] {
            let mut old = session_in(local, Bfd::default());
            assert_eq!(old.receive(&datagram, TTL, START), Err(Discard::OtherSession));
        }
        if remote == Up {
            assert_eq!(new.receive(&datagram, TTL, START), Ok(()));
            let reply = sent(&mut new, START)[0];
            assert_eq!(
                (reply.state, reply.my_discriminator, reply.is_poll),
                (Up, 5, true)
            );
        } else {
            assert_eq!(new.receive(&datagram, TTL, START), Err(Discard::OtherSession));
        }
    }
}

#[test]
fn a_new_session_listens_until_it_hears_the_router() {
    let mut session = Session::new(Bfd::default(), false, 1, START);
    assert_eq!(
        (session.output(START), session.next_deadline()),
        (None, Some(START + ms(2000)))
    );
    hear(&mut session, Down, |packet| packet.your_discriminator = 0);
    assert_eq!(sent(&mut session, START)[0].state, Init);
}

#[test]
fn disabling_sends_admin_down() {
    for state in [Down, Init, Up] {
        let packet = parse(&session_in(state, Bfd::default()).disable().expect("a packet"));
        assert_eq!(
            (packet.state, packet.diagnostic, packet.your_discriminator),
            (AdminDown, Diagnostic::ADMIN_DOWN, ROUTER)
        );
    }
    assert_eq!(new_session(Bfd::default()).disable(), None);
}

#[test]
fn suspending_announces_at_least_the_restart_time() {
    for (transmit, interval, multiplier) in [(50, 1000, 30), (4000, 4000, 8), (60_000, 60_000, 3)] {
        let packet = parse(
            &session_in(Up, settings(transmit, 100, 3))
                .suspend()
                .expect("a packet"),
        );
        assert_eq!(
            (
                packet.state,
                packet.is_poll,
                packet.desired_min_tx,
                packet.multiplier
            ),
            (Up, true, ms(interval), multiplier)
        );
    }
    assert_eq!(session_in(Down, Bfd::default()).suspend(), None);
}

#[test]
fn shared_settings_satisfy_both_peers() {
    let one = Bfd {
        is_passive: true,
        ..settings(100, 400, 5)
    };
    let other = Bfd {
        minimum_ttl: Some(250),
        ..settings(200, 300, 2)
    };
    let expected = Bfd {
        minimum_ttl: Some(250),
        ..settings(100, 300, 2)
    };
    assert_eq!([strictest(one, other), strictest(other, one)], [expected; 2]);
}

fn any_settings() -> impl Strategy<Value = Bfd> {
    let interval = || prop_oneof![Just(0_u64), 0..2000_u64, any::<u64>()];
    (interval(), interval(), any::<u8>(), any::<bool>()).prop_map(
        |(transmit, receive, multiplier, is_passive)| Bfd {
            is_passive,
            ..settings(transmit, receive, multiplier)
        },
    )
}

/// Random bytes rarely pass the checks, so most of these get a valid header and discriminator.
fn any_datagram() -> impl Strategy<Value = Vec<u8>> {
    let discriminator = new_session(Bfd::default()).discriminator;
    let interval = || prop_oneof![Just(0_u32), Just(u32::MAX), 0..2_000_000_u32];
    let plausible =
        (any::<[u8; 2]>(), interval(), interval()).prop_map(move |([flags, multiplier], tx, rx)| {
            let header = u32::from_be_bytes([0x20, flags & 0xfa, multiplier, 24]);
            [header, ROUTER, discriminator, tx, rx, 0]
                .map(u32::to_be_bytes)
                .concat()
        });
    prop_oneof![1 => prop::collection::vec(any::<u8>(), 0..64), 4 => plausible]
}

proptest! {
    #[test]
    fn no_input_causes_a_panic_an_invalid_packet_or_a_busy_loop(
        first in any_settings(),
        steps in prop::collection::vec((any_datagram(), 0..3000_u64, prop::option::of(any_settings())), 0..40),
    ) {
        let (mut session, mut now) = (new_session(first), Time::ZERO);
        for (datagram, pause, change) in steps {
            now = now + ms(pause);
            let before = (session.packet(), session.next_deadline());
            if session.receive(&datagram, TTL, now).is_err() {
                prop_assert_eq!((session.packet(), session.next_deadline()), before);
            }
            if let Some(settings) = change {
                session.set(settings);
            }
            session.tick(now);
            for datagram in [session.output(now), session.output(now)].iter().flatten() {
                let packet = parse(datagram);
                prop_assert!(!(packet.is_poll && packet.is_final));
                prop_assert!(packet.state == Up || packet.desired_min_tx >= SLOW_INTERVAL);
            }
            let deadline = session.next_deadline();
            prop_assert!(deadline.is_none_or(|deadline| deadline > now), "{:?} at {:?}", deadline, now);
        }
        if let Some(datagram) = session.suspend() {
            parse(&datagram);
        }
    }
}
