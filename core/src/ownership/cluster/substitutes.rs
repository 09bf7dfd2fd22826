//! Tracks the speakers that could own a VIP in place of an excluded or drained node. Such a node owns a VIP only if no
//! substitute can.
//!
//! A speaker still counts for a while after it has gone. Otherwise an excluded node, such as a kubeadm control plane,
//! would take every VIP when it is briefly isolated.
//!
//! For example, the only worker n2 fails. It remains a substitute for 3 s, and only then does the excluded n1 take its
//! VIPs.
//!
//! [Glossary](crate::glossary): last resort, substitute.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::ownership::timers::{Timer, Timers};
use crate::time::Time;

/// How long a speaker still counts after it has gone. Membership may need another second to detect a failure, so a last
/// resort serves within 5 s.
const LINGER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub(crate) struct Substitutes {
    /// The substitutes, and whether the service proxy on each one's node is healthy.
    speakers: BTreeMap<NodeName, bool>,
    /// When each substitute that has gone stops counting.
    until: BTreeMap<NodeName, Time>,
}

impl Substitutes {
    pub(crate) const fn speakers(&self) -> &BTreeMap<NodeName, bool> {
        &self.speakers
    }

    /// Lets a speaker that has gone, and still counts, count for another [`LINGER`] from now.
    pub(crate) fn extend(&mut self, now: Time, node: &NodeName) {
        if let Some(until) = self.until.get_mut(node) {
            *until = now + LINGER;
        }
    }

    /// Replaces the substitutes with the speakers that are `ready` now, plus those that have only just gone. Returns
    /// whether [`Self::speakers`] changed.
    pub(crate) fn update(
        &mut self,
        now: Time,
        mut ready: BTreeMap<NodeName, bool>,
        timers: &mut Timers,
    ) -> bool {
        let deadlines = std::mem::take(&mut self.until);
        for (node, is_healthy) in &self.speakers {
            let until = deadlines.get(node).copied().unwrap_or(now + LINGER);
            if !ready.contains_key(node) && now < until {
                ready.insert(node.clone(), *is_healthy);
                self.until.insert(node.clone(), until);
            }
        }
        timers.set(Timer::Substitutes, self.until.values().min().copied());
        let has_changed = self.speakers != ready;
        self.speakers = ready;
        has_changed
    }
}
