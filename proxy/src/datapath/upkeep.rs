//! Keeps the installed rules in force: checks whether another program has changed them, and renews their permits.
//!
//! The rules stay in the kernel when the proxy exits. They should keep working through a restart, but not after an
//! uninstall. They therefore steer only while they have a *permit*, an expiring set element that the proxy renews.
//! There is one permit for new flows, and a longer one for established connections.

use std::time::Duration;

use ferrolb_core::net::address::Family;
use tracing::warn;

use super::metrics::Metrics;
use crate::backend::Backend;
use crate::steering::{Permit, Standing};

/// The interval between checks of the interfaces, the rules and the traffic.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between permit renewals, and between retries of rejected rules.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Upkeep {
    family: Family,
    check_at: Duration,
    renew_at: Duration,
}

impl Upkeep {
    pub(super) fn new(family: Family, now: Duration) -> Self {
        Self {
            family,
            check_at: now,
            renew_at: now + CHECK_INTERVAL,
        }
    }

    pub(super) fn is_check_due(&self, now: Duration) -> bool {
        now >= self.check_at
    }

    /// Verifies the rules, and renews their permits if due. Returns whether the rules must be installed again.
    /// `is_rejected` says that the kernel rejected the latest rules, which are then retried at each renewal.
    pub(super) fn check(
        &mut self,
        now: Duration,
        is_rejected: bool,
        backend: &mut impl Backend,
        metrics: &Metrics,
    ) -> bool {
        self.check_at = now + CHECK_INTERVAL;
        let family = self.family.as_str();
        let mut needs_reload = false;
        if !backend.verify() {
            warn!(
                event = "rules_damaged",
                family, "The table was changed externally; reloading it"
            );
            metrics.repaired();
            needs_reload = true;
        }
        if now >= self.renew_at {
            self.renew_at = now + RENEW_INTERVAL;
            if let Err(error) = backend.renew() {
                warn!(event = "update_rejected", family, %error, "Failed to renew the rules' permits; reloading the table");
                needs_reload = true;
            }
            needs_reload |= is_rejected;
        }
        needs_reload
    }

    /// Renews the permits of the previous process's rules while this process cannot list the cluster's objects.
    /// Those rules are the best available, because unlike kube-proxy's they avoid dead nodes.
    ///
    /// `has_steered` says whether such rules existed at startup.
    pub(super) fn renew_inherited(
        &mut self,
        now: Duration,
        has_steered: bool,
        standing: Standing,
        backend: &mut impl Backend,
    ) {
        if now < self.renew_at {
            return;
        }
        self.renew_at = now + RENEW_INTERVAL;
        if has_steered && !backend.was_steering() {
            warn!(
                event = "rules_damaged",
                family = self.family.as_str(),
                "The previous process's rules were deleted, and cannot be restored without the API server"
            );
        }
        for permit in Permit::ALL {
            // Once the rules have missed the cluster's changes for too long, kube-proxy should get the new flows.
            if permit == Permit::New && standing == Standing::Stale {
                continue;
            }
            if let Err(error) = backend.renew_inherited(permit) {
                warn!(
                    event = "update_rejected",
                    family = self.family.as_str(),
                    %error,
                    "Failed to renew the permits of the previous process's rules"
                );
            }
        }
    }
}
