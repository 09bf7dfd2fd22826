//! Kubernetes status conditions.

use crate::time::Timestamp;

/// A condition. Its type is implied by the field that holds it.
///
/// Use [`Condition::says_same`] to compare conditions without their transition times.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Condition {
    /// True or False; FerroLB never writes Unknown.
    pub status: bool,
    /// A CamelCase reason code.
    pub reason: String,
    /// A human-readable explanation.
    pub message: String,
    /// When `status` last changed (`lastTransitionTime`).
    pub since: Timestamp,
}

impl Condition {
    /// Creates a condition without a transition time. [`Self::begin`] sets it.
    pub fn new(status: bool, reason: &str, message: String) -> Self {
        Self {
            status,
            reason: reason.to_owned(),
            message,
            since: Timestamp::default(),
        }
    }

    /// Sets the transition time to `now`, unless the previous condition `before` has the same status. In that case
    /// the previous transition time stays.
    #[must_use]
    pub fn begin(self, before: Option<&Self>, now: Timestamp) -> Self {
        let before = before.filter(|before| before.status == self.status);
        Self {
            since: before.map_or(now, |before| before.since),
            ..self
        }
    }

    /// Compares two conditions, ignoring their transition times.
    pub fn says_same(&self, other: &Self) -> bool {
        self.status == other.status && self.reason == other.reason && self.message == other.message
    }

    /// [`Self::says_same`] for optional conditions. Two absent ones are equal.
    pub fn say_same(one: Option<&Self>, other: Option<&Self>) -> bool {
        match (one, other) {
            (Some(one), Some(other)) => one.says_same(other),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}
