//! The failover budget in virtual time, from an owner's crash until another speaker's plan announces its VIP.

use std::time::Duration;

use ferrolb_core::membership::Detection;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::FAILOVER;
use crate::group::{Group, vip};

const MEDIAN_BUDGET: Duration = Duration::from_millis(200);

/// Crashes a random owner that uses the first of the profiles, at a random time. Returns how long its VIP had no owner.
fn outage(size: usize, detections: &[Detection], seed: u64) -> Duration {
    let context = format!("{size} members, seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut group = Group::new(size, detections, seed);
    let uptime = Duration::from_micros(rng.random_range(5_000_000..6_000_000));
    group.run(uptime).expect(&context);
    group.check_shares().expect(&context);

    let owner = (0..size).step_by(detections.len()).choose(&mut rng).unwrap();
    let mut vips = (0..size).map(vip);
    let vip = vips.find(|vip| group.owners(*vip).eq([owner])).expect(&context);
    group.crash(owner);
    let crashed_at = group.net.now;
    while group.owners(vip).next().is_none() {
        assert!(
            group.net.now - crashed_at < FAILOVER,
            "{context}: {vip} has no owner"
        );
        group.run(Duration::from_millis(1)).expect(&context);
    }
    let (outage, first) = (group.net.now - crashed_at, Vec::from_iter(group.owners(vip)));

    group.run(Duration::from_secs(1)).expect(&context);
    assert_eq!(first.len(), 1, "{context}");
    assert_eq!(first, Vec::from_iter(group.owners(vip)), "{context}");
    outage
}

#[test]
fn another_speaker_announces_within_300_ms_of_an_owner_crash() {
    let sizes = [(2, 0..20), (3, 20..40), (5, 40..47), (10, 47..50)];
    let cases = sizes.map(|size| [Detection::default(), Detection::AUTO].map(|it| (it, size.clone())));
    for (detection, (size, seeds)) in cases.into_iter().flatten() {
        let mut outages: Vec<_> = seeds
            .clone()
            .map(|seed| outage(size, &[detection], seed))
            .collect();
        println!("{size} members, seeds {seeds:?}: {outages:?}");
        outages.sort();
        let median = outages[outages.len() / 2];
        assert!(median <= MEDIAN_BUDGET, "{size} members: p50 is {median:?}");
    }
}

#[test]
fn rapid_owner_is_replaced_within_55_ms_whatever_profile_its_peers_use() {
    for detections in [&[Detection::RAPID][..], &[Detection::RAPID, Detection::default()]] {
        for (size, seeds) in [(2, 0..8), (3, 8..16), (5, 16..19), (10, 19..20)] {
            for seed in seeds {
                let outage = outage(size, detections, seed).as_millis();
                assert!(
                    (35..=55).contains(&outage),
                    "{detections:?}, seed {seed}: {outage} ms"
                );
            }
        }
    }
}

#[test]
fn rapid_peers_give_a_fast_owner_its_full_timeout() {
    for seed in 0..5 {
        let outage = outage(3, &[Detection::default(), Detection::RAPID], seed);
        assert!(outage >= Duration::from_millis(125), "seed {seed}: {outage:?}");
    }
}

#[test]
fn owner_that_cannot_receive_is_replaced_although_it_searches_for_peers() {
    for seed in 0..20 {
        let mut group = Group::new(3, &[Detection::default()], seed);
        group.run(Duration::from_millis(3_000 + seed * 53)).unwrap();
        group.net.cuts.extend([(1, 0), (2, 0)]);
        group.run(Duration::from_secs(1)).unwrap();
        for vip in (0..3).map(vip) {
            assert!(group.owners(vip).any(|node| node != 0), "seed {seed}: {vip}");
        }
    }
}
