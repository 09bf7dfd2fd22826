//! Seeded sequences of faults. Owners are counted after every turn, and each fault is repaired before the next.
#![allow(clippy::print_stdout, reason = "a failing test shows its seed and history")]

use std::time::Duration;

use ferrolb_core::membership::Detection;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::FAILOVER;
use crate::group::{Group, vip};
use crate::simulator::sized;

const NEVER: Duration = Duration::ZERO;

/// How long two connected speakers may both answer (invariant O2).
const OVERLAP: Duration = Duration::from_millis(50);

/// How long the sides of a partition may take to find each other (invariant G2).
const HEAL: Duration = Duration::from_secs(1);

/// How long each fault and each recovery is observed.
const PHASE: Duration = Duration::from_secs(2);

/// With the profile `auto`, how long a VIP may be unanswered if its owner's node lives, and if it has paused before.
const SPEAKER_DOWN: Duration = Duration::from_secs(5);
const PAUSED_BEFORE: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    SpeakerCrash,
    Drain,
    Stall,
    Partition,
    UdpBlocked,
    Loss,
}

struct History {
    group: Group,
    size: usize,
    rng: StdRng,
    has_grace: bool,
}

impl History {
    /// Injects a fault, at the owner of a random VIP if it affects one node, and repairs it.
    fn inject(&mut self, fault: Fault) {
        let all = Vec::from_iter(0..self.size);
        let target = vip(self.rng.random_range(0..self.size));
        let owner = self.group.owners(target).next().unwrap();
        println!("{:?}: {fault:?}, node {owner}", self.group.net.now);
        let silent = if self.group.pauses.is_empty() {
            FAILOVER
        } else {
            PAUSED_BEFORE
        };
        let alive = if self.has_grace { SPEAKER_DOWN } else { FAILOVER };
        match fault {
            Fault::Crash => {
                self.group.crash(owner);
                self.observe(&[&all], silent, OVERLAP);
                self.group.start(owner);
            }
            Fault::SpeakerCrash => {
                self.group.kill_speaker(owner);
                self.observe(&[&all], alive, OVERLAP);
                self.group.start(owner);
            }
            Fault::Drain => {
                self.group.drain(owner);
                self.observe(&[&all], NEVER, OVERLAP);
                assert_ne!(self.group.owners(target).next(), Some(owner));
                self.group.start(owner);
            }
            Fault::Stall => {
                let duration = Duration::from_millis(
                    self.rng
                        .random_range(20..if self.has_grace { 6_000 } else { 800 }),
                );
                println!("  for {duration:?}");
                self.group.net.stall(owner, duration);
                self.observe(&[&all], alive, OVERLAP);
            }
            Fault::Partition => {
                let (left, right) = all.split_at(self.rng.random_range(1..all.len()));
                println!("  {left:?} | {right:?}");
                self.group.net.partition(left.to_vec(), right.to_vec());
                self.observe(&[left, right], silent, OVERLAP);
                self.group.net.cuts.clear();
                self.observe(&[&all], NEVER, HEAL);
            }
            Fault::UdpBlocked => self.group.transport.block_udp(self.size),
            Fault::Loss => self.group.net.loss = 0.05,
        }
        self.observe(&[&all], NEVER, NEVER);
        self.group.net.loss = 0.0;
        self.group.transport.udp_blocked.clear();
    }

    /// Runs one phase. On each side of the network, a VIP may have no owner for a total of `max_gap` and several
    /// for `max_overlap`, and must end with exactly one.
    #[track_caller]
    fn observe(&mut self, sides: &[&[usize]], max_gap: Duration, max_overlap: Duration) {
        // The jitter varies the time of the next fault relative to the heartbeats.
        let end =
            self.group.net.now + PHASE + max_gap + Duration::from_micros(self.rng.random_range(0..50_000));
        let cases: Vec<_> = sides
            .iter()
            .flat_map(|side| (0..self.size).map(move |index| (side, vip(index))))
            .collect();
        let count = |group: &Group| -> Vec<usize> {
            let cases = cases.iter();
            cases
                .map(|(side, vip)| group.owners(*vip).filter(|node| side.contains(node)).count())
                .collect()
        };
        let mut totals = vec![(Duration::ZERO, Duration::ZERO); cases.len()];
        while self.group.net.now < end {
            let (since, counts) = (self.group.net.now, count(&self.group));
            self.group.step(end).unwrap();
            for ((gap, overlap), owners) in totals.iter_mut().zip(counts) {
                match owners {
                    0 => *gap += self.group.net.now - since,
                    1 => {}
                    _ => *overlap += self.group.net.now - since,
                }
            }
        }
        for ((case, (gap, overlap)), owners) in cases.iter().zip(totals).zip(count(&self.group)) {
            assert!(gap <= max_gap, "{case:?} had no owner for {gap:?}");
            assert!(
                overlap <= max_overlap,
                "{case:?} had several owners for {overlap:?}"
            );
            assert_eq!(owners, 1, "owners of {case:?}");
        }
    }
}

fn run_history(size: usize, detections: &[Detection], seed: u64) {
    use Fault::{Crash, Drain, Loss, Partition, SpeakerCrash, Stall, UdpBlocked};

    println!("{size} members, seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut faults = [
        Crash,
        Crash,
        SpeakerCrash,
        Drain,
        Stall,
        Stall,
        Partition,
        Partition,
        UdpBlocked,
        Loss,
    ];
    faults.shuffle(&mut rng);
    let mut group = Group::new(size, detections, seed);
    group.run(Duration::from_secs(5)).unwrap();
    let has_grace = detections.contains(&Detection::AUTO);
    let mut history = History {
        group,
        size,
        rng,
        has_grace,
    };
    for fault in faults {
        history.inject(fault);
    }
}

#[test]
fn fault_histories_keep_one_owner_per_vip_and_fail_over_within_300_ms() {
    for (size, seeds) in [(2, 0..8), (3, 8..16), (5, 16..24)] {
        seeds
            .take(sized(4, usize::MAX))
            .for_each(|seed| run_history(size, &[Detection::default()], seed));
    }
}

#[test]
fn fault_histories_hold_with_the_auto_profile_on_all_or_some_nodes() {
    for detections in [
        &[Detection::AUTO][..],
        &[Detection::AUTO, Detection::default(), Detection::RAPID],
    ] {
        for (size, seeds) in [(2, 0..6), (3, 6..12), (5, 12..16)] {
            seeds
                .take(sized(2, usize::MAX))
                .for_each(|seed| run_history(size, detections, seed));
        }
    }
}

#[test]
fn fault_histories_hold_with_the_rapid_profile_on_all_or_some_nodes() {
    for detections in [&[Detection::RAPID][..], &[Detection::RAPID, Detection::default()]] {
        for (size, seeds) in [(2, 0..3), (3, 3..6), (5, 6..8)] {
            seeds
                .take(sized(1, usize::MAX))
                .for_each(|seed| run_history(size, detections, seed));
        }
    }
}
