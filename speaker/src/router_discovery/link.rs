//! Decides when to send router solicitations on one link.
//!
//! A new link solicits until it is *settled*, which means that its routers have had time to answer. After that it
//! solicits only to confirm a prefix that may have been replaced, or with backoff while it knows no router.

use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::time::Time;

use super::routers::{LinkPrefixes, MAX_SOLICITATIONS, Routers, SOLICITATION_INTERVAL};
use super::wire::Advertisement;

/// The limit of the backoff on a link without a router (RFC 7559, section 2).
const MAX_BACKOFF: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(super) struct Link {
    routers: Routers,
    solicitations: u32,
    solicited_at: Option<Time>,
    is_settled: bool,
}

impl Link {
    pub(super) fn receive(&mut self, now: Time, advertisement: &Advertisement) {
        self.routers.receive(now, advertisement);
    }

    /// Returns whether to solicit. The link settles after `needed` solicitations; `None` forbids sending any.
    pub(super) fn poll(&mut self, now: Time, needed: Option<u32>) -> bool {
        if matches!(needed, None | Some(0)) {
            self.is_settled = true;
        }
        let waited = self
            .solicited_at
            .map_or(Duration::MAX, |at| now.saturating_since(at));
        if waited < SOLICITATION_INTERVAL {
            return false;
        }
        self.routers.expire(now);
        let Some(needed) = needed else { return false };
        if self.solicitations >= needed {
            self.is_settled = true;
        }
        let is_retry_due = self.routers.is_empty() && waited >= self.backoff();
        let is_due = !self.is_settled || self.routers.has_unconfirmed() || is_retry_due;
        if is_due {
            self.solicitations = self.solicitations.saturating_add(1);
            self.solicited_at = Some(now);
            self.routers.count_solicitation();
        }
        is_due
    }

    /// The time between solicitations without a router. It starts doubling after the first [`MAX_SOLICITATIONS`].
    fn backoff(&self) -> Duration {
        let doublings = self.solicitations.saturating_sub(MAX_SOLICITATIONS - 1);
        MAX_BACKOFF.min(SOLICITATION_INTERVAL * 2_u32.saturating_pow(doublings))
    }

    pub(super) const fn is_settled(&self) -> bool {
        self.is_settled
    }

    pub(super) fn knows(&self, prefix: Prefix) -> bool {
        self.routers.knows(prefix)
    }

    pub(super) fn prefixes(&self, now: Time) -> LinkPrefixes {
        self.routers.prefixes(now)
    }
}
