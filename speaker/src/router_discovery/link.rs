//! Decides when to solicit a link's routers.

use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::time::Time;

use super::routers::{MAX_SOLICITATIONS, Routers, SOLICITATION_INTERVAL};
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
        self.is_settled |= needed.unwrap_or(0) == 0;
        let waited = self
            .solicited_at
            .map_or(Duration::MAX, |at| now.saturating_since(at));
        if waited < SOLICITATION_INTERVAL {
            return false;
        }
        self.routers.expire(now);
        let Some(needed) = needed else { return false };
        self.is_settled |= self.solicitations >= needed;
        let is_due = !self.is_settled
            || self.routers.has_unconfirmed()
            || self.routers.is_empty() && waited >= self.backoff();
        if is_due {
            self.solicitations = self.solicitations.saturating_add(1);
            self.solicited_at = Some(now);
            self.routers.count_solicitation();
        }
        is_due
    }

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

    pub(super) fn prefixes(&self, now: Time) -> [Vec<Prefix>; 2] {
        self.routers.prefixes(now)
    }
}
