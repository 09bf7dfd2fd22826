//! Packing and bounds with 10,000 routes.

use super::*;

const COUNT: u16 = 10_000;

/// Host routes whose attributes alternate between this many metrics.
fn many(family: Family, metrics: u16) -> Routes {
    let route = |number: u16| {
        let mut attributes = via_node(family);
        attributes.metric = Some(u32::from(number % metrics));
        (host(family, number), Arc::new(attributes))
    };
    (0..COUNT).map(route).collect()
}

#[test]
fn packs_prefixes_with_equal_attributes() {
    // Beside the attributes, a message has room for 809 IPv4 or 236 IPv6 host routes.
    for (family, metrics, messages, full) in [
        (Family::V4, 1, 13, 50 + 809 * 5),
        (Family::V4, 2, 2 * 7, 50 + 809 * 5),
        (Family::V6, 1, 43, 68 + 236 * 17),
    ] {
        let desired = Arc::new(many(family, metrics));
        let mut session = established(&mk_peer(), ROUTER_OPEN);
        let mut router = Router::default();
        session.set_routes(Arc::clone(&desired));
        while !session.is_synced() {
            let count = router.read(&mut session, usize::MAX, START);
            assert!((1..=16 * 1024).contains(&count), "{count} bytes");
        }
        assert_eq!(router.table, *desired);
        assert_eq!((router.updates.len(), router.updates[0]), (messages + 2, full));
        assert_eq!(router.end_of_rib[&family], desired.len());
        assert_eq!(session.advertised(), desired.len());

        session.set_routes(Arc::default());
        router.read_all(&mut session, START);
        assert!(router.table.is_empty());
        assert!(router.updates.len() <= 2 * messages + 2);
    }
}

#[test]
fn changes_during_a_pass_collapse_into_one_more() {
    let mut desired = many(Family::V4, COUNT);
    let mut session = established(&mk_peer(), ROUTER_OPEN);
    let mut router = Router::default();
    let mut snapshots = Vec::new();
    for metric in 0..20 {
        let mut attributes = via_node(Family::V4);
        attributes.metric = Some(metric);
        desired.insert(host(Family::V4, COUNT - 1), Arc::new(attributes));
        let snapshot = Arc::new(desired.clone());
        snapshots.push(Arc::downgrade(&snapshot));
        session.set_routes(snapshot);
        router.read(&mut session, usize::MAX, START);
    }
    assert!(router.end_of_rib.is_empty(), "the first pass is still running");
    assert_eq!(
        snapshots
            .iter()
            .filter(|snapshot| snapshot.strong_count() > 0)
            .count(),
        2
    );

    router.read_all(&mut session, START);
    assert_eq!(router.table, desired);
    assert_eq!(router.announcements, desired.len() + 1);
}

#[test]
fn a_refresh_flood_repeats_the_table_once_a_second() {
    let flood = message(ROUTE_REFRESH, "0001 00 01").repeat(100);
    let mut session = established(&mk_peer(), ROUTER_OPEN);
    let mut router = Router::default();
    session.set_routes(Arc::new(many(Family::V4, 1)));
    router.read_all(&mut session, START);
    for millis in (0..3_000).step_by(10) {
        let now = Time::from_millis(millis);
        session.receive(&flood, now);
        session.tick(now);
        router.read_all(&mut session, now);
    }
    assert_eq!(router.announcements, (1 + 3) * usize::from(COUNT));
}

#[test]
fn refresh_requests_do_not_pile_up_while_the_router_is_not_reading() {
    let mut session = established(&mk_peer(), ROUTER_OPEN);
    let mut router = Router::default();
    session.set_routes(Arc::new(many(Family::V4, 1)));
    for second in 0..20 {
        assert!(session.output(at(second)).len() <= 16 * 1024);
        session.receive(&message(ROUTE_REFRESH, "0001 00 01"), at(second));
        session.tick(at(second));
    }
    router.read_all(&mut session, at(20));
    assert_eq!(router.announcements, 2 * usize::from(COUNT));
}
