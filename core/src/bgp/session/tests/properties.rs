//! Properties that hold for any input.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Routes(Vec<(u16, u8)>),
    Read(usize),
    Refresh(u8),
    Second,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        // Few prefixes with any attributes, and many that share them.
        vec((0..16_u16, any::<u8>()), 0..16).prop_map(Step::Routes),
        vec((0..2_000_u16, 0..2_u8), 0..2_000).prop_map(Step::Routes),
        (0..50_usize).prop_map(Step::Read),
        (0..20_000_usize).prop_map(Step::Read),
        (1..=2_u8).prop_map(Step::Refresh),
        Just(Step::Second),
    ]
}

fn any_message() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        4 => Just(message(KEEPALIVE, "")),
        4 => vec(any::<u8>(), 4..300).prop_map(|body| frame(UPDATE, &body)),
        2 => Just(message(ROUTE_REFRESH, "0002 00 01")),
        1 => (0..7_u8, vec(any::<u8>(), 0..40)).prop_map(|(kind, body)| frame(kind, &body)),
        1 => vec(any::<u8>(), 0..40),
    ]
}

/// The output, state and failure of a session that receives these chunks.
fn outcome(chunks: &[&[u8]]) -> (Vec<u8>, State, Option<Failure>) {
    let mut session = mk_session(&mk_peer());
    session.set_routes(mk_routes(&[(0, 0), (1, 0)]));
    for chunk in chunks {
        session.receive(chunk, START);
    }
    (
        sent(&mut session, START),
        session.state(),
        session.failure().cloned(),
    )
}

proptest! {
    #[test]
    fn chunking_does_not_matter(messages in vec(any_message(), 0..8), sizes in vec(1..100_usize, 1..8)) {
        let stream = [message(OPEN, ROUTER_OPEN), message(KEEPALIVE, ""), messages.concat()].concat();
        let mut rest = stream.as_slice();
        let mut chunks = Vec::new();
        while !rest.is_empty() {
            let (chunk, tail) = rest.split_at(sizes[chunks.len() % sizes.len()].min(rest.len()));
            chunks.push(chunk);
            rest = tail;
        }
        prop_assert_eq!(outcome(&chunks), outcome(&[stream.as_slice()]));
    }

    #[test]
    fn a_damaged_open_is_accepted_or_answered_with_a_notification(
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut body = hex(ROUTER_OPEN);
        for (index, byte) in damage {
            *index.get_mut(&mut body) = byte;
        }
        let mut session = mk_session(&mk_peer());
        let mut router = Router::default();
        session.receive(&frame(OPEN, &body), START);
        router.read_all(&mut session, START);
        prop_assert_eq!(session.state(), if router.is_notified { State::Idle } else { State::OpenConfirm });
        prop_assert_eq!(session.failure().is_some(), router.is_notified);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_routers_table_converges_to_the_desired_routes(steps in vec(step(), 0..25), restarts in any::<bool>()) {
        let mut session = established(&mk_peer(), ROUTER_OPEN);
        let mut router = Router::default();
        let mut desired = mk_routes(&[]);
        let mut now = START;
        session.set_routes(Arc::clone(&desired));
        for step in steps {
            match step {
                Step::Routes(numbers) => {
                    desired = mk_routes(&numbers);
                    session.set_routes(Arc::clone(&desired));
                }
                Step::Read(limit) => {
                    router.read(&mut session, limit, now);
                }
                Step::Refresh(afi) => session.receive(&frame(ROUTE_REFRESH, &[0, afi, 0, 1]), now),
                Step::Second => {
                    now = now + Duration::from_secs(1);
                    session.receive(&message(KEEPALIVE, ""), now);
                    session.tick(now);
                }
            }
            if session.is_synced() {
                prop_assert_eq!(&router.table, &*desired);
                prop_assert_eq!(session.advertised(), desired.len());
            }
        }
        if restarts {
            session.close(Close::Restart);
        }
        router.read_all(&mut session, now);
        prop_assert_eq!(&router.table, &*desired);
        prop_assert_eq!(router.end_of_rib.len(), 2);
        prop_assert_eq!(session.is_synced(), !restarts);
    }
}
