//! Derives a pool's next `status.prefix` from the stored one and the prefixes on which the nodes agree.
//!
//! The history is in the status, because a power cut restarts the controller together with the router.

use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_crds::pool::PrefixStatus;

/// Speakers report once a second, so they disagree for that long.
pub(super) const HOLD: Duration = Duration::from_millis(1500);

/// Longer than the speakers take to solicit the routers for a new pool.
const FIRST_PROBLEM_HOLD: Duration = Duration::from_secs(10);

/// Longer than a router takes to restart and get its prefix back.
const LONG_HOLD: Duration = Duration::from_secs(600);

/// The next status, and how long it must hold before it is written. `agreed` has the best prefix first.
pub(super) fn next(
    stored: Option<&PrefixStatus>,
    agreed: Result<Vec<Prefix>, String>,
) -> (PrefixStatus, Duration) {
    let mut status = stored.cloned().unwrap_or_default();
    let problem = std::mem::replace(&mut status.problem, agreed.as_ref().err().cloned());
    let mut agreed = Vec::from_iter(agreed.into_iter().flatten().map(|it| it.to_string()));
    // A prefix that is advertised again was not replaced after all.
    let rank = |prefix: &&String| {
        (
            status.previous.as_ref() != Some(prefix),
            status.others.contains(prefix),
        )
    };
    let Some(best) = agreed.iter().min_by_key(rank).cloned() else {
        return (status, stored.map_or(FIRST_PROBLEM_HOLD, |_| HOLD));
    };
    // A working prefix is not left quickly: speakers before 0.7.0 can report a deprecated one as current for seconds.
    let is_working = status.current.as_ref().is_some_and(|it| agreed.contains(it));
    agreed.retain(|prefix| *prefix != best);
    let (stays, is_fallback) = (
        status.current.as_ref() == Some(&best),
        status.others.contains(&best),
    );
    status.problem = is_fallback.then(|| format!("The pool's prefix is no longer advertised. Unless the router restores or replaces it within 10 minutes, the pool moves to {best}."));
    let is_slow = is_working || is_fallback;
    if is_slow && status.problem != problem {
        return (status, HOLD);
    }
    if !stays {
        status.previous = status.current.replace(best).filter(|left| !agreed.contains(left));
    }
    (status.others, status.problem) = (agreed, None);
    (status, if is_slow { LONG_HOLD } else { HOLD })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(digit: char) -> Prefix {
        Prefix::parse(&format!("2001:db8:{digit}::/64")).unwrap()
    }

    /// Each step has the advertised prefixes, and a `+` if it lasts long.
    #[test]
    fn only_a_replacement_moves_a_pool_for_good() {
        for (case, steps, expected) in [
            ("a reboot beside a second prefix", "af f af", "aaa"),
            ("which appeared later", "a af+ f af", "aaaa"),
            ("and returns first", "af - f af", "aaaa"),
            ("or last", "af - a f", "aaaa"),
            ("a change beside it", "af f fb f", "aabb"),
            ("a long outage", "af f+ fa af+", "affa"),
            ("a planned change", "a ab b", "aab"),
            ("a return without a withdrawal", "a b ba ab+ a", "abbaa"),
            ("and with one", "a b a b", "abab"),
            ("an older speaker's flicker", "a b ba b ba b", "abbbbb"),
        ] {
            let mut stored = PrefixStatus::default();
            for (step, expected) in steps.split(' ').zip(expected.chars()) {
                let agreed = Vec::from_iter(step.chars().filter(char::is_ascii_hexdigit).map(prefix));
                let agreed = Some(agreed).filter(|it| !it.is_empty()).ok_or_else(String::new);
                for _ in 0..3 {
                    let (status, hold) = next(Some(&stored), agreed.clone());
                    if hold == HOLD || step.ends_with('+') {
                        stored = status;
                    }
                }
                assert_eq!(
                    stored.current,
                    Some(prefix(expected).to_string()),
                    "{case}: {step}"
                );
                assert_eq!(
                    stored.problem.is_none(),
                    step.contains(expected),
                    "{case}: {step}"
                );
            }
        }
    }
}
