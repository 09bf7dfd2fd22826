//! Joins, failures, leaves, partitions, restarts and false positives.

use super::*;

/// The 99th percentile.
fn p99(mut sample: Vec<Duration>) -> Duration {
    sample.sort();
    sample[sample.len() * 99 / 100]
}

#[test]
fn groups_of_all_sizes_find_each_other() {
    for n in SIZES {
        for seed in 0..20 {
            let mut lan = Members::new(n, seed);
            lan.net.loss = 0.05;
            let since = lan.net.now;
            lan.converge();
            assert!(
                lan.net.now - since < ms(2000),
                "{n} members took {:?}",
                lan.net.now - since
            );
        }
    }
}

#[test]
fn one_seed_is_enough_to_join() {
    let mut lan = Members::new(1, 1);
    for node in 1..10 {
        lan.start(node, 0);
        let now = lan.net.now;
        lan.member(node).set_seeds(BTreeSet::from([address(0)]), now);
    }
    lan.converge();
}

#[test]
fn swim_detects_the_crash_of_a_member_without_vips() {
    for n in SIZES {
        let mut lan = Members::new(n, n as u64);
        lan.converge();
        let mut sample = Vec::new();
        for _ in 0..sized(20, 100) {
            let pause = lan.net.rng.random_range(500..1000);
            lan.run(ms(pause));
            let victim = lan.net.rng.random_range(0..n);
            let crash = lan.net.now;
            lan.crash(victim);
            let survivors = lan.all();
            let known = lan
                .run_until(crash + ms(5000), |lan| lan.agree(&survivors))
                .expect("a crash was never noticed");
            sample.push(known - crash);
            assert!(
                lan.down_events(crash)
                    .iter()
                    .all(|(_, whom, departure)| *whom == victim && *departure == Departure::Silent),
                "a live member was marked down: {:?}",
                lan.down_events(crash)
            );
            lan.start(victim, n);
            lan.converge();
        }
        let p99 = p99(sample);
        assert!(p99 < ms(1300), "with {n} members the 99th percentile is {p99:?}");
    }
}

#[test]
fn sustained_loss_marks_no_member_down() {
    for n in SIZES {
        let mut lan = Members::new(n, 7 + n as u64);
        lan.converge();
        lan.net.loss = 0.01;
        let since = lan.net.now;
        lan.run(ms(120_000));
        assert_eq!(lan.down_events(since), [], "with {n} members at 1 % loss");
        lan.net.loss = 0.05;
        let since = lan.net.now;
        lan.run(ms(60_000));
        assert_eq!(lan.down_events(since), [], "with {n} members at 5 % loss");
    }
}

#[test]
fn leave_is_detected_promptly_despite_loss() {
    let (mut down_events, mut on_purpose) = (0, 0);
    for n in SIZES {
        for seed in 0..20 {
            let mut lan = Members::new(n, seed);
            lan.converge();
            lan.net.loss = 0.05;
            let leaver = lan.net.rng.random_range(0..n);
            let since = lan.net.now;
            for _ in 0..3 {
                lan.member(leaver).leave();
                lan.run(ms(5));
            }
            lan.crash(leaver);
            let rest = lan.all();
            let known = lan.run_until(since + ms(1000), |lan| lan.agree(&rest));
            let known = known.expect("leaving was never noticed") - since;
            // A member that lost every leave packet probes first.
            assert!(known < ms(250), "with {n} members leaving took {known:?}");
            for (_, whom, departure) in lan.down_events(since) {
                assert_eq!(whom, leaver);
                down_events += 1;
                on_purpose += usize::from(departure == Departure::Left);
            }
        }
    }
    // A member that lost every leave packet learns of it through SWIM, without the reason.
    assert!(
        on_purpose * 100 > down_events * 98,
        "{on_purpose} of {down_events} knew that it was on purpose"
    );
}

#[test]
fn partitions_of_all_shapes_heal_within_a_second() {
    for (n, left) in [(2, 1), (3, 1), (5, 2), (10, 1), (10, 5)] {
        let mut sample = Vec::new();
        for seed in 0..sized(3, 8) {
            let mut lan = Members::new(n, seed);
            lan.converge();
            lan.net.partition(0..left, left..n);
            let split = lan.run_until(lan.net.now + ms(5000), |lan| {
                lan.agree(&(0..left).collect()) && lan.agree(&(left..n).collect())
            });
            assert!(split.is_some(), "the cut {left}|{} was never noticed", n - left);
            let pause = lan.net.rng.random_range(0..3000);
            lan.run(ms(pause));

            lan.net.cuts.clear();
            let since = lan.net.now;
            lan.converge();
            sample.push(lan.net.now - since);
            // Stale SWIM updates about old identities must not mark members down again.
            let since = lan.net.now + ms(500);
            lan.run(ms(2000));
            assert_eq!(
                lan.down_events(since),
                [],
                "after {left}|{} had healed (seed {seed})",
                n - left
            );
        }
        let slowest = *sample.iter().max().unwrap();
        assert!(
            slowest < ms(1000),
            "{left}|{} took up to {slowest:?} to heal",
            n - left
        );
    }
}

mod full {
    use super::*;

    #[test]
    fn a_group_of_a_hundred_notices_a_lost_owner_and_heals_within_three_seconds() {
        let mut lan = Members::new(100, 1);
        lan.converge();
        lan.set_owner(0, true);
        lan.run(ms(500));
        let lost = lan.net.now;
        lan.crash(0);
        let known = lan.run_until(lost + ms(5000), |lan| {
            let survivors = lan.nodes.values();
            survivors
                .filter(|node| node.events.last().is_some_and(|(at, _)| *at > lost))
                .count()
                == 99
        });
        let known = known.expect("the death was never noticed") - lost;
        assert!(known < ms(300), "until everybody knew it took {known:?}");

        let left = 30;
        lan.net.partition(1..left, left..100);
        let split = lan.run_until(lan.net.now + ms(10_000), |lan| {
            lan.agree(&(1..left).collect()) && lan.agree(&(left..100).collect())
        });
        assert!(split.is_some(), "the cut was never noticed");
        lan.net.cuts.clear();
        let since = lan.net.now;
        lan.converge();
        assert!(
            lan.net.now - since < ms(3000),
            "took {:?} to heal",
            lan.net.now - since
        );
    }
}

#[test]
fn groups_that_formed_apart_find_each_other() {
    for seed in 0..10 {
        let mut lan = Members::new(0, seed);
        lan.net.partition(0..3, 3..6);
        for node in 0..6 {
            lan.start(node, 6);
        }
        lan.run(ms(5000));
        assert!(lan.agree(&(0..3).collect()) && lan.agree(&(3..6).collect()));
        lan.net.cuts.clear();
        let since = lan.net.now;
        lan.converge();
        assert!(lan.net.now - since < ms(1500), "took {:?}", lan.net.now - since);
    }
}

#[test]
fn quick_restart_is_a_new_boot_without_a_down_event() {
    for n in SIZES {
        for seed in 0..10 {
            let mut lan = Members::new(n, seed);
            lan.converge();
            let since = lan.net.now;
            lan.start(0, n);
            let boot = lan.nodes[&0].membership.boot();
            lan.converge();
            let end = lan.net.now + ms(1000);
            for node in 1..n {
                let up = lan.run_until(end, |lan| {
                    let events = &lan.nodes[&node].events;
                    events
                        .iter()
                        .any(|(at, event)| *at >= since && *event == Event::Up(0, boot))
                });
                assert!(up.is_some(), "member {node} of {n} has not seen the new boot");
            }
            assert_eq!(
                lan.down_events(since),
                [],
                "a restart within the detection time is no death"
            );
        }
    }
}

#[test]
fn stalled_member_marks_no_peer_down() {
    for n in SIZES {
        for seed in 0..sized(2, 4) {
            let mut lan = Members::new(n, seed);
            lan.net.loss = 0.01;
            lan.converge();
            for _ in 0..6 {
                let since = lan.net.now;
                let pause = lan.net.rng.random_range(20..3000);
                lan.net.stall(0, ms(pause));
                lan.run(ms(pause + 1000));
                for (node, whom, _) in lan.down_events(since) {
                    assert!(
                        node != 0 && whom == 0,
                        "{node} marked {whom} down after a pause of {pause} ms"
                    );
                }
                lan.converge();
            }
        }
    }
}

#[test]
fn member_wrongly_marked_down_returns_with_the_same_boot() {
    let mut lan = Members::new(3, 5);
    lan.converge();
    let boot = lan.nodes[&0].membership.boot();
    lan.net.stall(0, ms(2000));
    lan.run(ms(2000));
    let since = lan.net.now;
    lan.converge();
    for node in 1..3 {
        let events = &lan.nodes[&node].events;
        assert!(
            events
                .iter()
                .any(|(at, event)| *at >= since && *event == Event::Up(0, boot)),
            "member {node} should have seen the same run come back: {events:?}"
        );
    }
}

#[test]
fn stale_boot_learns_which_boot_to_exceed() {
    let mut lan = Members::new(3, 5);
    lan.converge();
    let latest = lan.nodes[&0].membership.boot();
    // The clock went back while the node restarted.
    lan.start_as(0, 3, Boot(5));
    let told = lan.run_until(lan.net.now + ms(1000), |lan| {
        let events = &lan.nodes[&0].events;
        events
            .iter()
            .any(|(_, event)| *event == Event::Superseded(latest))
    });
    assert!(told.is_some(), "the new boot never learned of {latest:?}");
    assert!(lan.view(0).len() == 1, "peers must ignore the stale boot");
    lan.start_as(0, 3, Boot(latest.0 + 1));
    lan.converge();
}

#[test]
fn delivers_messages_only_to_members_that_are_up() {
    let mut lan = Members::new(2, 3);
    let early = lan.member(0).send(&name(7), b"x");
    assert!(!early, "there is no such member");
    lan.converge();
    let membership = lan.member(0);
    assert!(membership.send(&name(1), b"hello"));
    assert!(!membership.send(&name(1), &[0; MAX_MESSAGE + 1]), "too long");
    lan.run(ms(2));
    assert_eq!(
        lan.nodes[&1].events.last().map(|(_, event)| event.clone()),
        Some(Event::Message(0, b"hello".to_vec()))
    );
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let history = |seed| {
        let mut lan = Members::new(5, seed);
        lan.net.loss = 0.05;
        lan.run(ms(5000));
        lan.crash(2);
        lan.run(ms(3000));
        let events: Vec<_> = lan.nodes.values().map(|node| node.events.clone()).collect();
        (events, lan.transport.sent.packets)
    };
    assert_eq!(history(11), history(11));
    assert_ne!(history(11), history(12), "the seed must matter");
}

#[test]
fn idle_traffic_stays_within_the_expected_rate() {
    let mut lan = Members::new(5, 2);
    lan.converge();
    // Wait until the join updates are no longer retransmitted.
    lan.run(ms(10_000));
    let before = lan.transport.sent.packets;
    lan.run(ms(10_000));
    let rate = (lan.transport.sent.packets - before) as f64 / 10.0 / 5.0;
    assert!(
        (10.0..15.0).contains(&rate),
        "{rate} datagrams per second and member"
    );
}
