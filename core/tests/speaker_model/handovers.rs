//! Planned handovers on a network that blocks some gossip.

use std::time::Duration;

use ferrolb_core::membership::Detection;

use crate::group::{Group, vip};

const STEP: Duration = Duration::from_millis(1);
/// The limit on the time that two nodes answer for one VIP.
const OVERLAP: Duration = Duration::from_millis(50);

/// A group in which node 0 owns every VIP, so that it monitors no peer.
fn with_one_owner(size: usize, seed: u64) -> Group {
    let mut group = Group::new(size, &[Detection::default()], seed);
    group.run(Duration::from_secs(5)).unwrap();
    (1..size).for_each(|index| group.crash(index));
    group.run(Duration::from_secs(2)).unwrap();
    (1..size).for_each(|index| group.start(index));
    group.run(Duration::from_secs(3)).unwrap();
    assert!((0..size).all(|index| group.owners(vip(index)).eq([0])));
    group
}

#[test]
fn an_owner_that_receives_no_udp_hands_over_at_the_first_attempt() {
    for (seed, blocked_for) in (0..).zip([0, 100, 500, 1_000, 3_000]) {
        for size in [2, 3, 5] {
            let context = format!("{size} members, seed {seed}");
            let mut group = with_one_owner(size, seed);
            group
                .transport
                .udp_blocked
                .extend((1..size).map(|from| (from, 0)));
            group.run(Duration::from_millis(blocked_for)).expect(&context);

            group.drain(0);
            let mut overlap = Duration::ZERO;
            for _ in 0..1_500 {
                group.run(STEP).expect(&context);
                let owners = Vec::from_iter((0..size).map(|index| group.owners(vip(index)).count()));
                assert!(!owners.contains(&0), "{context}: {owners:?}");
                overlap += STEP * u32::from(owners.iter().any(|count| *count > 1));
            }
            assert!(overlap <= OVERLAP, "{context}: {overlap:?}");
        }
    }
}
