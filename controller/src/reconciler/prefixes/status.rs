//! Derives a pool's next `status.prefix` from the stored one and the prefixes on which the nodes agree.
//!
//! A pool should follow a renumbering quickly, but not move because its router restarts. Suppose that the pool uses
//! prefix A, and F has long been advertised beside it, so that the status lists F in `others`:
//!
//! - If a new prefix B replaces A, the pool moves to B after [`HOLD`], and remembers A as `previous`.
//! - If only F remains, the status reports a problem after [`HOLD`]. The pool falls back to F after [`LONG_HOLD`].
//!
//! This history is kept in the status, because a power cut restarts the controller together with the router.

use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_crds::pool::PrefixStatus;

/// The usual hold time. Speakers report once a second, so they may disagree for that long after a change.
pub(super) const HOLD: Duration = Duration::from_millis(1500);

/// The hold time if a new pool finds no prefix. It gives the speakers time to solicit the routers.
const FIRST_PROBLEM_HOLD: Duration = Duration::from_secs(10);

/// The hold time for changes that can wait. It is longer than a router takes to restart and get its prefix back.
const LONG_HOLD: Duration = Duration::from_secs(600);

/// Returns the next status and its hold time: how long it must stay the same before it is written.
///
/// `agreed` has the prefixes on which the nodes agree, best first, or else the problem to report.
pub(super) fn next(
    stored: Option<&PrefixStatus>,
    agreed: Result<Vec<Prefix>, String>,
) -> (PrefixStatus, Duration) {
    let mut status = stored.cloned().unwrap_or_default();
    let stored_problem = status.problem.take();
    let mut advertised = Vec::new();
    match agreed {
        Ok(prefixes) => advertised.extend(prefixes.iter().map(ToString::to_string)),
        Err(problem) => status.problem = Some(problem),
    }
    // Without an agreed prefix, the pool stays where it is and only reports the problem.
    let Some(best) = best_prefix(&status, &advertised).cloned() else {
        let hold = if stored.is_some() {
            HOLD
        } else {
            FIRST_PROBLEM_HOLD
        };
        return (status, hold);
    };

    // `best` is a fallback if it was already advertised beside the pool's prefix, like F in the example above.
    let is_fallback = status.others.contains(&best);
    if is_fallback {
        status.problem = Some(format!(
            "The pool's prefix is no longer advertised. Unless the router restores or replaces it within \
             10 minutes, the pool moves to {best}."
        ));
    }
    // If the current prefix is still advertised, no change is urgent. Waiting is also safer: speakers before 0.7.0
    // can report a deprecated prefix as valid for some seconds, which would move the pool back to it.
    let is_current_advertised = status
        .current
        .as_ref()
        .is_some_and(|current| advertised.contains(current));
    let needs_long_hold = is_current_advertised || is_fallback;
    if needs_long_hold && status.problem != stored_problem {
        // The user should not wait 10 minutes to see a problem appear or clear, so change only that field now. Once
        // it is stored, a later call gets past this point and proposes the rest of the change.
        return (status, HOLD);
    }

    if status.current.as_ref() != Some(&best) {
        let former = status.current.replace(best.clone());
        // The pool returns to `previous` whenever it is advertised, so remember only a prefix that has disappeared.
        status.previous = former.filter(|former| !advertised.contains(former));
    }
    advertised.retain(|prefix| *prefix != best);
    status.others = advertised;
    status.problem = None;
    let hold = if needs_long_hold { LONG_HOLD } else { HOLD };
    (status, hold)
}

/// Chooses the prefix that the pool should use. `advertised` has the best prefix first.
fn best_prefix<'a>(status: &PrefixStatus, advertised: &'a [String]) -> Option<&'a String> {
    // If the previous prefix is advertised again, it was not replaced after all.
    let previous = advertised
        .iter()
        .find(|prefix| status.previous.as_ref() == Some(prefix));
    let current_or_new = advertised.iter().find(|prefix| !status.others.contains(prefix));
    previous.or(current_or_new).or(advertised.first())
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
