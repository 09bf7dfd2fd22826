//! Optional moves are delayed and rate-limited (O7), but eventually happen.

use std::collections::BTreeSet;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::service::TrafficPolicy;
use ferrolb_core::ownership::Timing;
use ferrolb_core::reason::MoveReason;
use ferrolb_core::time::Time;
use rand::RngExt;

use crate::scenarios::exclude;
use crate::sim::Sim;
use crate::simulator::fixtures::{mk_node, mk_vip};
use crate::simulator::millis;

/// The maximum number of optional moves in three minutes.
const MAX_MOVES: usize = 4;

/// The time until a fast node owns the VIP in any history: when a recent move ages out.
const CONVERGENCE: Duration = millis(181_000);

/// The set of fast nodes over time.
#[derive(Default)]
struct Fast(Vec<(Time, BTreeSet<NodeName>)>);

impl Fast {
    fn set(&mut self, sim: &mut Sim, fast: BTreeSet<NodeName>) {
        sim.change(&format!("{fast:?} are fast"), |world| {
            for node in (0..3).map(mk_node) {
                world.set_label(&node, "fast", fast.contains(&node));
            }
        });
        self.0.push((sim.net.now, fast));
    }

    /// Whether other nodes were fast and this one was not throughout a period.
    fn were_better_than(&self, node: &NodeName, before: Duration, at: Time) -> bool {
        let ends = self.0.iter().skip(1).map(|(since, _)| *since).chain([at]);
        let periods = self.0.iter().zip(ends);
        let mut lately = periods.filter(|((since, _), end)| *since < at && *end + before > at);
        lately.all(|((_, fast), _)| !fast.contains(node) && !fast.is_empty())
    }
}

#[test]
fn preferred_move_is_damped_but_eventually_happens() {
    let timing = Timing::default();
    let mut total = 0;
    for seed in 0..10 {
        let (mut sim, mut fast) = (Sim::new(3, seed), Fast::default());
        let vip = mk_vip(0);
        sim.world.allocate(vip, "fast", TrafficPolicy::Cluster);
        sim.start_all();
        sim.run_for(millis(5_000));
        for _ in 0..30 {
            let nodes = (0..3).map(mk_node);
            let some = nodes.filter(|_| sim.net.rng.random_bool(0.5)).collect();
            fast.set(&mut sim, some);
            let pause = sim.net.rng.random_range(1..40_000);
            sim.run_for(millis(pause));
        }
        fast.set(&mut sim, BTreeSet::from([mk_node(0)]));
        sim.run_for(CONVERGENCE);
        assert_eq!(sim.failure, None, "seed {seed}");
        assert_eq!(
            sim.oracle.announcers(vip),
            BTreeSet::from([mk_node(0)]),
            "seed {seed}"
        );

        let mut moves = Vec::new();
        for (at, node, change) in &sim.oracle.moves {
            let Some(from) = change.from.as_ref().filter(|_| change.to.as_ref() == Some(node)) else {
                continue;
            };
            assert_eq!(change.reason, MoveReason::Preferred, "seed {seed}: {change:?}");
            assert!(
                fast.were_better_than(from, timing.hold_down, *at),
                "seed {seed}: {at:?} {change:?}"
            );
            moves.push(*at);
            let recent = moves.iter().filter(|before| *at < **before + timing.restless);
            assert!(recent.count() <= MAX_MOVES, "seed {seed}: {moves:?}");
        }
        total += moves.len();
    }
    assert!(total > 20, "{total} moves");
}

#[test]
fn first_owner_is_the_requested_node_unless_it_lags_by_a_second() {
    for (seed, lag, is_first) in [(0, 800, true), (1, 800, true), (2, 1_500, false)] {
        let (mut sim, vip, wanted) = (Sim::new(3, seed), mk_vip(0), mk_node(1));
        sim.start_all();
        sim.run_for(millis(5_000));
        sim.set_lag(&mk_node(0), millis(0));
        sim.set_lag(&wanted, millis(lag));
        sim.change("a new VIP is pinned", |world| {
            world.allocate(vip, "all", TrafficPolicy::Cluster);
            world.request(vip, Some(wanted.clone()));
        });
        sim.run_for(millis(3_000));
        assert_eq!(sim.failure, None, "seed {seed}");
        let (_, first, _) = &sim.oracle.moves[0];
        assert_eq!(*first == wanted, is_first, "seed {seed}: {first}");
    }
}

#[test]
fn four_moves_block_optional_moves_until_one_ages_out() {
    let memory = Timing::default().restless;
    for seed in 0..10 {
        let mut sim = Sim::new(3, seed);
        let vip = mk_vip(0);
        sim.world.allocate(vip, "fast", TrafficPolicy::Cluster);
        sim.start_all();
        sim.run_for(millis(5_000));
        let first_move = sim.net.now;
        for _ in 0..MAX_MOVES {
            let owner = sim.oracle.announcers(vip).pop_first().expect("it has an owner");
            for is_excluded in [true, false] {
                exclude(&mut sim, &owner, is_excluded);
                sim.run_for(millis(500));
            }
        }
        let owner = sim.oracle.announcers(vip).pop_first().expect("it has an owner");
        let wanted = (0..3)
            .map(mk_node)
            .find(|node| *node != owner)
            .expect("there are others");
        let before = sim.oracle.moves.len();
        Fast::default().set(&mut sim, BTreeSet::from([wanted.clone()]));
        sim.run_for(memory + millis(10_000));
        assert_eq!(sim.failure, None, "seed {seed}");
        assert_eq!(
            sim.oracle.announcers(vip),
            BTreeSet::from([wanted]),
            "seed {seed}"
        );
        let (at, ..) = sim.oracle.moves[before];
        assert!(
            at >= first_move + memory,
            "seed {seed}: {at:?} is too soon after {first_move:?}"
        );
    }
}
