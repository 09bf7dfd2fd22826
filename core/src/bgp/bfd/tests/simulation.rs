//! Two sessions on a simulated link. Time advances only to their deadlines, so a missing deadline fails a test.

use std::collections::VecDeque;
use std::time::Duration;

use proptest::prelude::*;

use super::{ms, settings};
use crate::bgp::bfd::{Datagram, Session, State, TTL};
use crate::bgp::config::Bfd;
use crate::time::Time;

const NODE: usize = 0;
const ROUTER: usize = 1;
const LATENCY: Duration = ms(1);

/// Long enough for any two sessions of these tests to come up and finish their Poll Sequences.
const SETTLE: Duration = ms(10_000);

struct Link {
    now: Time,
    ends: [Option<Session>; 2],
    /// Arrival time, receiver and packet.
    in_flight: VecDeque<(Time, usize, Datagram)>,
    /// How many of each end's next packets are lost.
    losses: [usize; 2],
}

impl Link {
    fn up(node: Bfd, router: Bfd, seed: u64) -> Self {
        let mut link = Self {
            now: Time::ZERO,
            ends: [(node, seed), (router, !seed)]
                .map(|(settings, seed)| Some(Session::new(settings, false, seed, Time::ZERO))),
            in_flight: VecDeque::new(),
            losses: [0; 2],
        };
        link.run(SETTLE);
        assert_eq!(link.outcome(), [(State::Up, 0); 2]);
        link
    }

    fn end(&mut self, end: usize) -> &mut Session {
        self.ends[end].as_mut().expect("a running session")
    }

    fn outcome(&mut self) -> [(State, u64); 2] {
        [NODE, ROUTER].map(|end| (self.end(end).state(), self.end(end).failures()))
    }

    fn stop_node(&mut self, last_packet: impl FnOnce(Session) -> Option<Datagram>) {
        if let Some(datagram) = self.ends[NODE].take().and_then(last_packet) {
            self.in_flight.push_back((self.now + LATENCY, ROUTER, datagram));
        }
    }

    fn start_node(&mut self, settings: Bfd, seed: u64) {
        self.ends[NODE] = Some(Session::new(settings, false, seed.wrapping_add(1), self.now));
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            self.step();
            let deadlines = self.ends.iter().flatten().filter_map(Session::next_deadline);
            let next = deadlines
                .chain(self.in_flight.front().map(|packet| packet.0))
                .min();
            let Some(next) = next.filter(|next| *next <= end) else {
                break;
            };
            assert!(next > self.now, "a deadline stays in the past");
            self.now = next;
        }
        self.now = end;
    }

    fn step(&mut self) {
        let now = self.now;
        while let Some(&(arrival, to, datagram)) = self.in_flight.front()
            && arrival <= now
        {
            self.in_flight.pop_front();
            if let Some(session) = &mut self.ends[to] {
                let _discarded = session.receive(&datagram, TTL, now);
            }
        }
        for (from, session) in self.ends.iter_mut().enumerate() {
            let Some(session) = session else { continue };
            session.tick(now);
            while let Some(datagram) = session.output(now) {
                match self.losses[from].checked_sub(1) {
                    Some(left) => self.losses[from] = left,
                    None => self.in_flight.push_back((now + LATENCY, 1 - from, datagram)),
                }
            }
        }
    }
}

fn any_settings() -> impl Strategy<Value = Bfd> {
    let interval = || prop_oneof![10..50_u64, 50..1500_u64];
    (interval(), interval(), 3..6_u8)
        .prop_map(|(transmit, receive, multiplier)| settings(transmit, receive, multiplier))
}

/// The time after which `listener` declares a silent `sender` down.
fn detection_time(sender: Bfd, listener: Bfd) -> Duration {
    sender.transmit_interval.max(listener.receive_interval) * u32::from(sender.multiplier)
}

proptest! {
    #[test]
    fn one_side_may_be_passive(node in any_settings(), router in any_settings(), seed in any::<u64>()) {
        Link::up(Bfd { is_passive: true, ..node }, router, seed);
        Link::up(node, Bfd { is_passive: true, ..router }, seed);
    }

    #[test]
    fn a_dead_node_is_detected_in_time(
        node in any_settings(),
        router in any_settings(),
        seed in any::<u64>(),
    ) {
        let mut link = Link::up(node, router, seed);
        link.stop_node(|_| None);
        link.run(detection_time(node, router) + LATENCY);
        prop_assert_eq!(link.end(ROUTER).failures(), 1);
    }

    #[test]
    fn tolerates_fewer_losses_than_the_multiplier(
        node in any_settings(),
        router in any_settings(),
        seed in any::<u64>(),
    ) {
        let mut link = Link::up(node, router, seed);
        link.losses = [node, router].map(|settings| usize::from(settings.multiplier - 1));
        link.run(SETTLE);
        prop_assert_eq!((link.losses, link.outcome()), ([0; 2], [(State::Up, 0); 2]));
    }

    #[test]
    fn a_one_way_failure_reaches_both_sides_and_heals(
        node in any_settings(),
        router in any_settings(),
        seed in any::<u64>(),
    ) {
        let mut link = Link::up(node, router, seed);
        link.losses[NODE] = usize::MAX;
        link.run(detection_time(node, router) + LATENCY * 2);
        prop_assert_eq!(link.outcome().map(|(_, failures)| failures), [1; 2]);
        link.losses[NODE] = 0;
        link.run(SETTLE);
        prop_assert_eq!(link.outcome(), [(State::Up, 1); 2]);
    }

    #[test]
    fn changes_cause_no_failure_and_take_effect(
        changes in prop::collection::vec((0..2_usize, any_settings(), prop_oneof![0..4_u64, 0..500_u64]), 1..12),
        seed in any::<u64>(),
    ) {
        let mut current = [Bfd::default(); 2];
        let mut link = Link::up(current[NODE], current[ROUTER], seed);
        for (end, settings, pause) in changes {
            current[end] = settings;
            link.end(end).set(settings);
            link.run(ms(pause));
        }
        link.run(SETTLE);
        prop_assert_eq!(link.outcome(), [(State::Up, 0); 2]);
        link.stop_node(|_| None);
        link.run(detection_time(current[NODE], current[ROUTER]) + LATENCY);
        prop_assert_eq!(link.end(ROUTER).failures(), 1);
    }

    #[test]
    fn a_restart_causes_no_failure(
        (old, new, router) in (any_settings(), any_settings(), any_settings()),
        downtime in 0..28_000_u64,
        seed in any::<u64>(),
    ) {
        let mut link = Link::up(old, router, seed);
        link.stop_node(Session::suspend);
        link.run(ms(downtime));
        link.start_node(new, seed);
        link.run(SETTLE);
        prop_assert_eq!(link.outcome(), [(State::Up, 0); 2]);
        link.stop_node(|_| None);
        link.run(detection_time(new, router) + LATENCY);
        prop_assert_eq!(link.end(ROUTER).failures(), 1);
    }

    #[test]
    fn a_late_restart_starts_a_new_session(
        node in any_settings(),
        router in any_settings(),
        seed in any::<u64>(),
    ) {
        let mut link = Link::up(node, router, seed);
        link.stop_node(Session::suspend);
        link.run(ms(32_000));
        prop_assert_eq!(link.end(ROUTER).failures(), 1);
        link.start_node(node, seed);
        link.run(SETTLE);
        prop_assert_eq!(link.outcome(), [(State::Up, 0), (State::Up, 1)]);
    }

    #[test]
    fn disabling_causes_no_failure(node in any_settings(), router in any_settings(), seed in any::<u64>()) {
        let mut link = Link::up(node, router, seed);
        link.stop_node(Session::disable);
        link.run(LATENCY * 2);
        prop_assert_eq!(link.end(ROUTER).state(), State::Down);
        link.start_node(node, seed);
        link.run(SETTLE * 2);
        prop_assert_eq!(link.outcome(), [(State::Up, 0); 2]);
    }
}
