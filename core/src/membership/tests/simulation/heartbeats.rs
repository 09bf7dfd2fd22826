//! Heartbeats detect a failed owner quickly and without false positives.

use super::*;

/// Repeatedly crashes an owner. Returns the sorted times until all peers marked it down.
fn detection_times(n: usize, loss: f64, rounds: u32) -> Vec<Duration> {
    let mut lan = Members::new(n, 40 + n as u64);
    lan.converge();
    lan.net.loss = loss;
    let mut sample = Vec::new();
    for round in 0..rounds {
        let owner = lan.net.rng.random_range(0..n);
        lan.set_owner(owner, true);
        let pause = lan.net.rng.random_range(500..1000);
        lan.run(ms(pause));
        let crash = lan.net.now;
        lan.crash(owner);
        let survivors = lan.all();
        let known = lan.run_until(crash + ms(5000), |lan| lan.agree(&survivors));
        sample.push(known.expect("a crash was never noticed") - crash);
        for (_, whom, departure) in lan.down_events(crash) {
            assert_eq!((whom, departure), (owner, Departure::Silent), "round {round}");
        }
        lan.start(owner, n);
        lan.converge();
    }
    sample.sort();
    sample
}

#[test]
fn all_peers_detect_an_owner_crash_within_185_ms() {
    for n in SIZES {
        let sample = detection_times(n, 0.0, sized(20, 50));
        let (first, last) = (sample[0], sample[sample.len() - 1]);
        assert!(
            first > ms(100) && last < ms(185),
            "with {n} members it took {first:?} to {last:?}"
        );
    }
}

#[test]
fn detection_time_scales_with_the_profile() {
    for profile in FailoverProfile::ALL {
        let mut lan = Members::new(0, 7);
        lan.profile = profile;
        for node in 0..3 {
            lan.start(node, 3);
        }
        lan.run(profile.interval() * 200);
        assert!(lan.agree(&lan.all()), "{profile}");
        lan.set_owner(0, true);
        lan.run(profile.interval() * 10);
        let crash = lan.net.now;
        lan.crash(0);
        let survivors = lan.all();
        let limit = profile.interval() * 5;
        let known = lan.run_until(crash + limit, |lan| lan.agree(&survivors));
        let took = known.expect("five heartbeats are enough") - crash;
        assert!(took > profile.interval() * 2, "{profile} took {took:?}");
    }
}

#[test]
fn large_group_needs_one_more_interval() {
    let sample = detection_times(30, 0.0, sized(4, 10));
    let last = sample[sample.len() - 1];
    assert!(last < ms(240), "it took up to {last:?}");
}

#[test]
fn loss_marks_no_owner_down() {
    for n in SIZES {
        let mut lan = Members::new(n, 70 + n as u64);
        lan.converge();
        for node in 0..n {
            lan.set_owner(node, true);
        }
        lan.net.loss = 0.05;
        let since = lan.net.now;
        lan.run(ms(30_000));
        assert_eq!(lan.down_events(since), [], "with {n} members at 5 % loss");
    }
}

#[test]
fn member_that_cannot_receive_evicts_no_peer() {
    for seed in 0..10 {
        let mut lan = Members::new(5, seed);
        lan.converge();
        for node in 0..5 {
            lan.set_owner(node, true);
        }
        // Node 0 can send but not receive.
        for other in 1..5 {
            lan.net.cuts.insert((other, 0));
        }
        let since = lan.net.now;
        lan.run(ms(3000));
        lan.net.cuts.clear();
        lan.run(ms(3000));
        for (at, whom, _) in lan.down_events(since) {
            assert!(
                at == 0 || whom == 0,
                "{at} believes that {whom} is Down (seed {seed})"
            );
        }
        assert!(lan.agree(&lan.all()));
    }
}

#[test]
fn indirect_probes_keep_members_up() {
    let mut lan = Members::new(4, 8);
    lan.converge();
    for node in 0..4 {
        lan.set_owner(node, true);
    }
    lan.net.partition([0], [1]);
    let since = lan.net.now;
    lan.run(ms(10_000));
    assert_eq!(lan.down_events(since), []);
}

#[test]
fn owner_wrongly_marked_down_returns_quickly() {
    for n in SIZES {
        let mut sample = Vec::new();
        for seed in 0..sized(8, 20) {
            let mut lan = Members::new(n, seed);
            lan.converge();
            lan.set_owner(1, true);
            lan.run(ms(500));
            let now = lan.net.now;
            lan.member(0).mark_down(&name(1), false, now);
            lan.run(ms(1));
            lan.converge();
            sample.push(lan.net.now - now);
        }
        let slowest = *sample.iter().max().unwrap();
        assert!(slowest < ms(250), "with {n} members it took up to {slowest:?}");
    }
}

#[test]
fn member_heard_in_the_last_175_ms_is_never_marked_down() {
    for seed in 0..sized(20, 60) {
        let n = SIZES[seed as usize % SIZES.len()];
        let mut lan = Members::new(n, seed);
        lan.converge();
        for node in 0..n {
            let is_owner = lan.net.rng.random_bool(0.5);
            lan.set_owner(node, is_owner);
        }
        lan.net.loss = lan.net.rng.random_range(0.0..0.3);
        for _ in 0..10 {
            let [one, other] = [(); 2].map(|()| lan.net.rng.random_range(0..n));
            match lan.net.rng.random_range(0..4) {
                0 => lan.net.partition([one], [other]),
                1 => _ = lan.net.cuts.insert((one, other)),
                2 => {
                    let pause = lan.net.rng.random_range(20..1000);
                    lan.net.stall(one, ms(pause));
                }
                _ => lan.net.cuts.clear(),
            }
            let pause = lan.net.rng.random_range(50..1000);
            lan.run(ms(pause));
        }
        let shortest = lan.shortest_silence;
        // Allow for reordering: the last datagram to arrive may not be the newest.
        assert!(
            shortest > ms(174),
            "a member was marked down after {shortest:?} (seed {seed})"
        );
    }
}

#[test]
fn partition_of_a_large_group_causes_no_probe_storm() {
    const MEMBERS: usize = 40;
    let mut lan = Members::new(MEMBERS, 3);
    lan.converge();
    for node in 0..MEMBERS {
        lan.set_owner(node, true);
    }
    lan.run(ms(500));
    let parts = [0..MEMBERS / 2, MEMBERS / 2..MEMBERS];
    lan.net.partition(parts[0].clone(), parts[1].clone());
    let before = lan.transport.sent.packets;
    // Where all watchers of a member are on its side, the other side has only SWIM's probes.
    lan.run(ms(1500));
    for part in parts {
        assert!(lan.agree(&part.collect()), "each part knows who is left");
    }
    let sent = (lan.transport.sent.packets - before) as usize / MEMBERS;
    assert!(sent < 1500, "each has got {sent} datagrams");
}

#[test]
fn owners_send_no_probes_until_a_member_is_silent() {
    let mut lan = Members::new(3, 5);
    lan.converge();
    for node in 0..3 {
        lan.set_owner(node, true);
    }
    lan.run(ms(5000));
    let before = lan.transport.sent.packets;
    lan.run(ms(10_000));
    // Each member sends 400 heartbeats. Probes and their replies would add 200.
    let sent = (lan.transport.sent.packets - before) / 3;
    assert!((400..420).contains(&sent), "each has sent {sent} datagrams");

    lan.set_owner(0, false);
    lan.run(ms(10));
    lan.crash(0);
    let survivors = lan.all();
    assert!(
        lan.run_until(lan.net.now + ms(1300), |lan| lan.agree(&survivors))
            .is_some()
    );
}
