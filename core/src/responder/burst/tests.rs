//! Tests of announcement timing, priorities and rate limiting.

use super::*;

const VIP4: &str = "192.0.2.200";
const VIP6: &str = "2001:db8::200";
const WINDOW: Duration = Duration::from_secs(1);

fn ip(text: &str) -> IpAddr {
    text.parse().expect("a literal address")
}

fn mk_schedule() -> BurstSchedule {
    BurstSchedule::new(Pacing::default(), 7)
}

/// Sends everything that is due until `end`, and returns milliseconds, VIP and form.
fn run(schedule: &mut BurstSchedule, end: Time) -> Vec<(u128, IpAddr, FrameKind)> {
    let (mut sent, mut now) = (Vec::new(), Time::ZERO);
    while let Some(at) = schedule.poll_timeout().filter(|&at| at <= end) {
        // Overdue frames are sent now, so that time stays monotonic.
        now = now.max(at);
        let (vip, form) = schedule
            .poll(now)
            .expect("a frame is due when the schedule says so");
        sent.push((now.since_origin().as_millis(), vip, form));
    }
    sent
}

#[test]
fn ipv4_burst_is_five_request_and_reply_pairs() {
    let mut schedule = mk_schedule();
    schedule.start(Time::ZERO, ip(VIP4), Urgency::Usual);
    let expected: Vec<_> = [0, 1100, 2200, 3300, 4400]
        .into_iter()
        .flat_map(|at| {
            [
                (at, ip(VIP4), FrameKind::GratuitousRequest),
                (at, ip(VIP4), FrameKind::GratuitousReply),
            ]
        })
        .collect();
    assert_eq!(run(&mut schedule, Time::from_millis(50_000)), expected);
}

#[test]
fn an_ipv6_burst_is_three_advertisements() {
    let mut schedule = mk_schedule();
    schedule.start(Time::from_millis(500), ip(VIP6), Urgency::Usual);
    let expected = [500, 1500, 2500].map(|at| (at, ip(VIP6), FrameKind::Unsolicited));
    assert_eq!(run(&mut schedule, Time::from_millis(50_000)), expected);
}

#[test]
fn refreshes_with_one_frame_every_60_to_100_seconds() {
    let mut schedule = mk_schedule();
    schedule.start(Time::ZERO, ip(VIP4), Urgency::Usual);
    schedule.start(Time::ZERO, ip(VIP6), Urgency::Usual);
    let sent = run(&mut schedule, Time::from_millis(3_600_000));
    let mut pauses = BTreeSet::new();
    for (vip, form) in [
        (ip(VIP4), FrameKind::GratuitousRequest),
        (ip(VIP6), FrameKind::Unsolicited),
    ] {
        let refreshes: Vec<_> = sent
            .iter()
            .filter(|frame| frame.1 == vip && frame.0 > 5_000)
            .collect();
        assert!(
            refreshes.len() >= 35,
            "{vip} was announced {} times in an hour",
            refreshes.len()
        );
        for pair in refreshes.windows(2) {
            let pause = pair[1].0 - pair[0].0;
            assert!((60_000..=100_000).contains(&pause), "{vip} paused for {pause} ms");
            assert_eq!(pair[1].2, form);
            pauses.insert(pause);
        }
    }
    assert!(pauses.len() > 30, "the pauses are jittered: {pauses:?}");
}

#[test]
fn refresh_interval_is_configurable() {
    let pacing = Pacing {
        refresh: Duration::from_secs(10),
        ..Pacing::default()
    };
    let mut schedule = BurstSchedule::new(pacing, 7);
    schedule.start(Time::ZERO, ip(VIP6), Urgency::Usual);
    let sent = run(&mut schedule, Time::from_millis(200_000));
    let refreshes = sent.get(2..).expect("a burst and more");
    assert!((20..=33).contains(&refreshes.len()), "{refreshes:?}");
    for pair in refreshes.windows(2) {
        assert!((6_000..=10_000).contains(&(pair[1].0 - pair[0].0)), "{pair:?}");
    }
}

#[test]
fn a_stopped_vip_sends_nothing_more() {
    let mut schedule = mk_schedule();
    schedule.start(Time::ZERO, ip(VIP4), Urgency::Usual);
    assert_eq!(
        schedule.poll(Time::ZERO),
        Some((ip(VIP4), FrameKind::GratuitousRequest))
    );
    schedule.stop(ip(VIP4));
    assert_eq!(schedule.poll(Time::from_millis(10_000)), None);
    assert_eq!(schedule.poll_timeout(), None);
}

#[test]
fn rate_limits_ten_thousand_vips_and_sends_first_frames_first() {
    let mut schedule = mk_schedule();
    let vips: Vec<IpAddr> = (0..10_000_u32)
        .map(|n| std::net::Ipv4Addr::from(0x0a00_0000 + n).into())
        .collect();
    for &vip in &vips {
        schedule.start(Time::ZERO, vip, Urgency::Usual);
    }
    let sent = run(&mut schedule, Time::from_millis(400_000));

    for window in sent.windows(51) {
        assert!(
            window[50].0 - window[0].0 >= 1_000,
            "51 frames within a second at {} ms",
            window[0].0
        );
    }
    let firsts: Vec<_> = sent.iter().take(10_000).map(|frame| (frame.1, frame.2)).collect();
    let expected: Vec<_> = vips
        .iter()
        .map(|&vip| (vip, FrameKind::GratuitousRequest))
        .collect();
    assert_eq!(firsts, expected, "in the order of addresses");
    assert_eq!(sent[9_999].0, 199_000, "the full rate is used");
}

#[test]
fn announces_active_vips_first() {
    let mut schedule = mk_schedule();
    let vip = |last| IpAddr::from([192, 0, 2, last]);
    let now = Time::from_millis(1_000);
    for last in 0..200 {
        schedule.start(now, vip(last), Urgency::Usual);
    }
    schedule.start(now, vip(200), Urgency::InDemand);
    assert!(schedule.note_asked(vip(199)));
    let first = [(); 3].map(|()| schedule.poll(now).map(|(vip, _)| vip));
    assert_eq!(first, [Some(vip(199)), Some(vip(200)), Some(vip(0))]);
}

#[test]
fn reannounces_recently_requested_vip_first() {
    let mut schedule = mk_schedule();
    let vips = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
    for vip in vips {
        schedule.start(Time::ZERO, vip, Urgency::Usual);
    }
    run(&mut schedule, Time::from_millis(10_000));
    assert!(schedule.note_asked(vips[2]));
    assert!(!schedule.note_asked(vips[2]), "it is known");
    let now = Time::from_millis(11_000);
    for vip in vips {
        schedule.start(now, vip, Urgency::Usual);
    }
    assert_eq!(schedule.poll(now).map(|(vip, _)| vip), Some(vips[2]));
    run(&mut schedule, Time::from_millis(200_000));
    assert!(schedule.note_asked(vips[2]), "it was announced since");
}

#[test]
fn probed_vip_is_announced_before_the_next_probe() {
    let mut schedule = mk_schedule();
    let [old, new, next] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
    schedule.start(Time::ZERO, new, Urgency::FirstUse);
    schedule.start(Time::ZERO, old, Urgency::Usual);
    schedule.inquire(Time::ZERO, next);
    let order = [(); 4].map(|()| schedule.poll(Time::ZERO));
    let expected = [
        (old, FrameKind::GratuitousRequest),
        (new, FrameKind::GratuitousRequest),
        (next, FrameKind::Inquiry),
        (old, FrameKind::GratuitousReply),
    ];
    assert_eq!(order, expected.map(Some));
}

#[test]
fn rate_limit_counts_from_transmission() {
    let mut schedule = mk_schedule();
    for last in 0..100 {
        schedule.start(Time::ZERO, IpAddr::from([192, 0, 2, last]), Urgency::Usual);
    }
    while schedule.poll(Time::ZERO).is_some() {}
    schedule.note_left(Time::from_millis(20));
    assert_eq!(schedule.poll_timeout(), Some(Time::from_millis(1_020)));
}

#[test]
fn defense_precedes_repeats() {
    let mut schedule = mk_schedule();
    schedule.start(Time::ZERO, ip(VIP4), Urgency::Usual);
    schedule.start(Time::ZERO, ip(VIP6), Urgency::Usual);
    run(&mut schedule, Time::from_millis(10_000));
    let began = Time::from_millis(20_000);
    let (held, other) = (ip("198.51.100.1"), ip("198.51.100.2"));
    for last in 0..1_000_u32 {
        schedule.start(
            began,
            std::net::Ipv4Addr::from(0x0a00_0000 + last).into(),
            Urgency::Usual,
        );
    }
    schedule.start(began, held, Urgency::Usual);
    schedule.probe(began, other);
    let mut now = began;
    // Send the first frame of every VIP.
    while now < began + Duration::from_secs(20) {
        now = now.max(schedule.poll_timeout().unwrap());
        schedule.poll(now);
    }
    schedule.contradict(now, ip(VIP4));
    schedule.contradict(now, ip(VIP6));
    schedule.contradict(now, held);
    now = now + WINDOW;
    let next: BTreeSet<_> = [(); 4].map(|()| schedule.poll(now).map(|(vip, _)| vip)).into();
    assert_eq!(next, [ip(VIP4), ip(VIP6), held, other].map(Some).into());
}

#[test]
fn replies_use_at_most_half_of_the_rate_limit() {
    for (answers, expected) in [(0, 50), (10, 40), (1_000, 25)] {
        let mut schedule = mk_schedule();
        let vips = (0..100).map(|last| IpAddr::from([192, 0, 2, last]));
        for vip in vips.clone() {
            schedule.inquire(Time::ZERO, vip);
        }
        schedule.note_answered(Time::ZERO, answers);
        let sent = std::iter::from_fn(|| schedule.poll(Time::ZERO)).count();
        assert_eq!(sent, expected, "after {answers} answers");
        assert_eq!(schedule.poll_timeout(), Some(Time::from_millis(1_000)));
        // A takeover announcement does not yield to replies.
        schedule.start(Time::ZERO, ip(VIP6), Urgency::Usual);
        assert_eq!(schedule.poll(Time::ZERO).is_some(), answers > 0);
    }
}

#[test]
fn first_probe_has_no_random_delay() {
    let now = Time::from_millis(500);
    for seed in 0..20 {
        let mut schedule = BurstSchedule::new(Pacing::default(), seed);
        schedule.inquire(now, ip(VIP4));
        assert_eq!(schedule.poll_timeout(), Some(now), "seed {seed}");
        assert_eq!(schedule.poll(now), Some((ip(VIP4), FrameKind::Inquiry)));
    }
}

#[test]
fn announcements_precede_probes() {
    let mut schedule = mk_schedule();
    for last in 0..100 {
        schedule.inquire(Time::ZERO, IpAddr::from([192, 0, 2, last]));
    }
    while schedule.poll(Time::ZERO).is_some() {}
    let now = Time::from_millis(900);
    schedule.start(now, ip(VIP6), Urgency::Usual);
    let next = schedule.poll_timeout().expect("there is more to send");
    assert_eq!(next, Time::from_millis(1_000), "both share the rate limit");
    assert_eq!(schedule.poll(next), Some((ip(VIP6), FrameKind::Unsolicited)));
    assert!(matches!(schedule.poll(next), Some((_, FrameKind::Inquiry))));
}

#[test]
fn requested_probe_precedes_announcements_of_new_vips_even_when_restarted() {
    let mut schedule = mk_schedule();
    schedule.start(Time::ZERO, ip(VIP4), Urgency::FirstUse);
    schedule.inquire(Time::ZERO, ip(VIP6));
    schedule.note_asked(ip(VIP6));
    assert_eq!(schedule.poll(Time::ZERO), Some((ip(VIP6), FrameKind::Inquiry)));
    schedule.inquire(Time::ZERO, ip(VIP6));
    assert_eq!(schedule.poll(Time::ZERO), Some((ip(VIP6), FrameKind::Inquiry)));
}
