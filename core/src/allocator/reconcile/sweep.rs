//! A new leader's one-time search for Services of other types that still need cleanup.
//!
//! The watch covers only type LoadBalancer. A Service that changed type while no leader ran is
//! normally found through its claim, but it may have had none, or the claim was deleted or edited.

use super::Context;
use crate::allocator::call::{Call, Outcome, Stored};
use crate::allocator::queue::Task;
use crate::allocator::queue::backoff::Backoff;
use crate::k8s::service::ServiceKey;

/// The state of the search.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sweep {
    is_done: bool,
    is_in_flight: bool,
    backoff: Backoff,
}

impl Sweep {
    /// Returns the list call, until one has succeeded.
    pub(crate) fn reconcile(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        if self.is_done || self.is_in_flight {
            return None;
        }
        if let Some(time) = self.backoff.blocked_until(cx.now.time) {
            return cx.defer(Task::CleanupSweep, time);
        }
        self.is_in_flight = true;
        Some(Call::FindLeftovers)
    }

    /// Handles the outcome, and returns the Services found.
    pub(crate) fn finish(&mut self, cx: &mut Context<'_>, outcome: Outcome) -> Vec<ServiceKey> {
        self.is_in_flight = false;
        cx.queue.push(Task::CleanupSweep);
        match outcome {
            Outcome::Done(stored) => {
                self.is_done = true;
                if let Stored::Leftovers(keys) = *stored {
                    return keys;
                }
            }
            Outcome::AlreadyExists | Outcome::Conflict | Outcome::NotFound | Outcome::Unknown => {
                self.backoff.on_error(cx.now.time);
            }
            Outcome::Throttled(_) => {}
            Outcome::Rejected(_) => {
                self.backoff.on_rejected(cx.now.time);
            }
        }
        Vec::new()
    }
}
