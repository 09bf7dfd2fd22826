//! Tests of the foca timers and workarounds.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use foca::Timer;

use super::*;
use crate::k8s::node::Boot;

fn mk_identity(n: u8) -> Identity {
    Identity {
        name: format!("n{n}").into(),
        boot: Boot(1),
        renewal: 0,
        address: ([192, 0, 2, n], 7979).into(),
    }
}

/// Passes everything between two members, without loss or latency.
fn exchange(a: &mut Swim, b: &mut Swim, now: Time) {
    loop {
        let sends: Vec<_> = std::iter::from_fn(|| a.poll_send()).collect();
        let answers: Vec<_> = std::iter::from_fn(|| b.poll_send()).collect();
        if sends.is_empty() && answers.is_empty() {
            return;
        }
        for (_, bytes) in sends {
            b.handle_data(&bytes, now).unwrap();
        }
        for (_, bytes) in answers {
            a.handle_data(&bytes, now).unwrap();
        }
    }
}

/// Two members that know each other.
fn mk_pair() -> (Swim, Swim) {
    let (mut a, mut b) = (
        Swim::new(mk_identity(1), FailoverProfile::Fast, 1),
        Swim::new(mk_identity(2), FailoverProfile::Fast, 2),
    );
    a.join(mk_identity(2), Time::ZERO).unwrap();
    exchange(&mut a, &mut b, Time::ZERO);
    assert_eq!((a.members().count(), b.members().count()), (1, 1));
    (a, b)
}

fn state(swim: &Swim) -> State {
    swim.members().next().expect("one other member").state()
}

/// Runs one member alone until it suspects the other, and returns that time.
fn suspect(swim: &mut Swim) -> Time {
    loop {
        let now = swim.poll_timeout().expect("a probe is scheduled");
        swim.handle_timeout(now).unwrap();
        while swim.poll_send().is_some() {}
        if state(swim) == State::Suspect {
            return now;
        }
        assert!(
            now < Time::from_millis(1000),
            "the silent member was never suspected"
        );
    }
}

#[test]
fn foca_still_needs_the_refuted_suspicion_workaround() {
    let (mut a, mut b) = mk_pair();
    let now = suspect(&mut a);
    // The suspicion reaches the suspect with the next message, and it refutes.
    while state(&a) != State::Alive {
        let at = a.poll_timeout().unwrap();
        a.handle_timeout(at).unwrap();
        exchange(&mut a, &mut b, at);
        assert!(at < now + SUSPICION_TIMEOUT, "the suspicion was never refuted");
    }

    let timer = a
        .timers
        .values()
        .find(|timer| matches!(timer, Timer::ChangeSuspectToDown { .. }))
        .expect("the end of the suspicion is still scheduled")
        .clone();
    assert!(a.is_refuted(&timer));

    // This is foca's behavior without the workaround. If it fails, foca is fixed and the workaround can go.
    a.foca.handle_timer(timer, &mut a.runtime).unwrap();
    let (to, bytes) = a
        .poll_send()
        .expect("foca still tells a healthy member that it is Down");
    assert_eq!(to, mk_identity(2));
    let mut victim = b;
    victim.handle_data(&bytes, now).unwrap();
    assert_eq!(
        victim.identity().renewal,
        1,
        "and the member throws its identity away"
    );
}

#[test]
fn member_that_refuted_a_suspicion_keeps_its_identity() {
    let (mut a, mut b) = mk_pair();
    let start = suspect(&mut a);
    let mut now = start;
    while now < start + SUSPICION_TIMEOUT * 3 {
        now = a.poll_timeout().unwrap().min(b.poll_timeout().unwrap());
        for swim in [&mut a, &mut b] {
            if swim.poll_timeout().is_some_and(|at| at <= now) {
                swim.handle_timeout(now).unwrap();
            }
        }
        exchange(&mut a, &mut b, now);
    }
    assert_eq!((state(&a), state(&b)), (State::Alive, State::Alive));
    assert_eq!((a.identity().renewal, b.identity().renewal), (0, 0));
}

#[test]
fn suspicion_does_not_expire_during_a_local_stall() {
    let (mut a, _) = mk_pair();
    let now = suspect(&mut a);
    // Ten seconds in which this process did not run.
    let mut now = now + Duration::from_secs(10);
    a.handle_timeout(now).unwrap();
    assert_eq!(state(&a), State::Suspect, "the suspect had no chance to be heard");
    let resumed = now;
    while state(&a) == State::Suspect {
        now = a.poll_timeout().unwrap();
        a.handle_timeout(now).unwrap();
    }
    assert_eq!(state(&a), State::Down);
    assert!(
        now - resumed <= SUSPICION_TIMEOUT,
        "the rest of the suspicion took {:?}",
        now - resumed
    );
}

#[test]
fn timers_due_at_once_fire_in_the_order_of_foca() {
    let mut swim = Swim::new(mk_identity(1), FailoverProfile::Fast, 1);
    let kinds = [
        Timer::PeriodicAnnounceDown(0),
        Timer::RemoveDown(mk_identity(2)),
        Timer::ProbeRandomMember(0),
        Timer::SendIndirectProbe {
            probed_id: mk_identity(2),
            token: 0,
        },
    ];
    let mut sorted = kinds.to_vec();
    sorted.sort();
    for timer in kinds {
        use foca::Runtime as _;
        swim.runtime.submit_after(timer, Duration::from_millis(5));
    }
    swim.schedule(Time::ZERO);
    let ours: Vec<_> = swim.timers.values().cloned().collect();
    assert_eq!(ours, sorted);
}
