//! Detects another client that keeps reverting our writes, and backs off.
//!
//! The first revert is repaired immediately. Later repairs back off exponentially to avoid a write loop,
//! and the third revert raises a warning.
//!
//! A revert is another client's change to a field that we wrote, away from the desired value. At most one
//! revert is counted per write.
//!
//! For example, another load balancer overwrites a Service's status after each of our writes. Each round calls
//! `on_write`, `on_change` and `detect`. The repairs follow after 0 s, 1 s, 2 s, 4 s and so on. From the third
//! revert, the Service counts as *contested*.

pub(super) mod fields;

use std::time::Duration;

use crate::allocator::queue::backoff::exponential;
use crate::time::Time;
use fields::Fields;

/// The delay before the second repair.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The maximum delay between repairs of a status.
const MAX_DELAY: Duration = Duration::from_secs(300);
/// The maximum delay between repairs of a claim. Speakers act on claims, so the repair must follow soon after the
/// reverts stop.
const MAX_CLAIM_DELAY: Duration = Duration::from_secs(15);
/// The number of reverts that raises a warning. One or two may be accidental.
const CONTESTED_AFTER: u32 = 3;
/// Reverts are forgotten after a quiet period that grows with the backoff. After n reverts, the period is this factor
/// times `delay_after(n)`. After three reverts, that is 2 × 8 s.
const EXPIRY_FACTOR: u32 = 2;

/// The revert state of one object.
#[derive(Clone, Debug, Default)]
pub(crate) struct RevertTracker {
    /// Our last write was applied, and no revert of it has been counted.
    is_armed: bool,
    /// The fields that changed since that write.
    changed: Fields,
    /// Boxed, because reverts are rare.
    history: Option<Box<History>>,
}

/// Recent reverts.
#[derive(Clone, Debug)]
struct History {
    reverts: u32,
    /// The earliest time for the next repair.
    not_before: Time,
    /// The start of the quiet period: the time of the last repair, or of the next one if it is still pending.
    since: Time,
    /// Every field that has been reverted.
    fields: Fields,
    /// The field manager that reverts the ingress, if it is known.
    manager: Option<String>,
}

impl RevertTracker {
    /// Records an applied write, and the fields that have already changed since.
    pub(super) fn on_write(&mut self, changed: Fields, now: Time) {
        self.is_armed = true;
        self.changed = changed;
        if let Some(history) = &mut self.history {
            history.since = now;
        }
    }

    /// Stops detection, because the next change may be our own delayed write.
    pub(super) fn on_unknown_outcome(&mut self) {
        self.is_armed = false;
        self.changed = Fields::empty();
    }

    /// Records a change from the watch.
    pub(super) fn on_change(&mut self, changed: Fields) {
        if self.is_armed {
            self.changed |= changed;
        }
    }

    /// Counts a revert if a field that changed since our write is in `diff`, the fields that differ from the desired
    /// state. Returns the reverted fields. `manager` is the field manager that may have changed the ingress.
    pub(super) fn detect(&mut self, diff: Fields, manager: Option<&str>, now: Time) -> Fields {
        let reverted = std::mem::take(&mut self.changed) & diff;
        if reverted.is_empty() {
            return reverted;
        }
        self.is_armed = false;
        let history = self.history.get_or_insert_with(|| {
            Box::new(History {
                reverts: 0,
                not_before: now,
                since: now,
                fields: Fields::empty(),
                manager: None,
            })
        });
        history.fields |= reverted;
        history.reverts = history.reverts.saturating_add(1);
        history.not_before = match history.reverts {
            0 | 1 => now,
            more => now + history.delay_after(more - 2),
        };
        history.since = history.not_before;
        // Keep naming one of several alternating managers, so that the message is stable.
        let keeps_manager = history.manager.is_some() && history.reverts > CONTESTED_AFTER;
        if reverted.contains(Fields::INGRESS)
            && !keeps_manager
            && let Some(manager) = manager
        {
            history.manager = Some(manager.to_owned());
        }
        reverted
    }

    /// When the next repair is allowed, or `None` if it is allowed now.
    pub(super) fn blocked_until(&self, now: Time) -> Option<Time> {
        let not_before = self.history.as_ref().map(|history| history.not_before);
        not_before.filter(|time| *time > now)
    }

    /// When the recorded reverts, if any, are forgotten.
    pub(super) fn expires_at(&self) -> Option<Time> {
        let history = self.history.as_ref()?;
        Some(history.since + history.delay_after(history.reverts) * EXPIRY_FACTOR)
    }

    /// Forgets the reverts after the quiet period.
    pub(super) fn expire(&mut self, now: Time) {
        if self.expires_at().is_some_and(|expiry| expiry <= now) {
            self.history = None;
        }
    }

    /// Whether the last revert reached the warning threshold.
    pub(super) fn just_became_contested(&self) -> bool {
        self.history
            .as_ref()
            .is_some_and(|history| history.reverts == CONTESTED_AFTER)
    }

    /// The message for a contested object.
    pub(super) fn warning(&self) -> Option<String> {
        let history = self.history.as_ref()?;
        let manager = history.manager.as_deref().unwrap_or("Another client");
        let advice = if history.manager.is_some() {
            "Configure one of the two load balancers to ignore this Service"
        } else {
            "Identify it with kubectl get -o yaml --show-managed-fields, and reconfigure it"
        };
        let name = history.fields.name();
        (history.reverts >= CONTESTED_AFTER).then(|| format!("{manager} keeps reverting {name}. {advice}."))
    }

    /// Whether the reverts have reached the warning threshold.
    pub(super) fn is_contested(&self) -> bool {
        self.history
            .as_ref()
            .is_some_and(|history| history.reverts >= CONTESTED_AFTER)
    }
}

impl History {
    fn delay_after(&self, doublings: u32) -> Duration {
        let longest = if self.fields.contains(Fields::CLAIM) {
            MAX_CLAIM_DELAY
        } else {
            MAX_DELAY
        };
        exponential(INITIAL_DELAY, longest, doublings)
    }
}

#[cfg(test)]
mod tests;
