//! Adjusts the election's diagnoses of unowned VIPs, so that they also tell whether BGP advertises the VIP.
//!
//! A *diagnosis* is a claim's `Announced` condition, which says why no node announces the VIP. The election knows only
//! layer 2, but a claim that also uses BGP has one reason for both modes. The controller takes `NoLocalEndpoint` and
//! `NoEligibleNode` to mean that BGP has no routes either, and any other reason to mean that a speaker with a session
//! advertises the VIP.
//!
//! The *combined reason* is the election's reason, unless that would mislead the controller:
//!
//! - If it implies routes, but all speakers withhold the VIP, their reason for withholding replaces it.
//! - If it implies no routes, but a node advertises the VIP, the reason why that node cannot own it replaces it.
//!
//! The first combined reason is reported at once, and a later change only after it has lasted for [`DELAY`].
//!
//! For example, the election reports `NoInterface` for a VIP that BGP advertises. If the nodes with a session then
//! become ineligible, this module reports `NoEligibleNode` 5 s later, which tells the controller that the routes
//! are gone too.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::bgp::plan::Planner;
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::reason::Unannounced;
use ferrolb_core::time::Timestamp;
use ferrolb_crds::convert::time::timestamp;
use ferrolb_runtime::clock;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tokio::time::Instant;

use super::unrouted::DELAY;
use crate::source::{Desired, Reports};

/// The VIPs for which this speaker reports a diagnosis.
#[derive(Default)]
pub(super) struct Unowned(BTreeMap<IpAddr, Entry>);

struct Entry {
    /// The election's diagnosis.
    layer2: Arc<Condition>,
    /// The reason that was last reported for this diagnosis.
    reported: Option<Unannounced>,
    /// When to report a changed reason; `None` while the reported one still applies.
    due: Option<Instant>,
}

impl Unowned {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores the diagnoses in the election's status reports, and forgets the VIPs that are reported without one.
    /// Returns whether it stored any.
    pub(super) fn record(&mut self, reports: &Reports) -> bool {
        let mut has_diagnosis = false;
        for (vip, desired) in reports {
            self.0.remove(vip);
            if let Some(layer2) = desired.as_ref().and_then(|desired| desired.diagnosis.clone()) {
                self.0.insert(
                    *vip,
                    Entry {
                        layer2,
                        reported: None,
                        due: None,
                    },
                );
                has_diagnosis = true;
            }
        }
        has_diagnosis
    }

    /// Returns a status report for each VIP whose combined reason is new, or has changed for long enough.
    pub(super) fn revise(&mut self, planner: &Planner<'_>) -> Reports {
        let mut reports = Reports::new();
        for (vip, entry) in &mut self.0 {
            if let Some(diagnosis) = entry.revise(*vip, planner) {
                let desired = Desired::unannounced(diagnosis.into());
                reports.insert(*vip, Some(desired.into()));
            }
        }
        reports
    }
}

impl Entry {
    /// Returns the combined diagnosis if it is due to be reported.
    fn revise(&mut self, vip: IpAddr, planner: &Planner<'_>) -> Option<Condition> {
        let now = Instant::now();
        let layer2 = Unannounced::from_code(&self.layer2.reason);
        let reason = planner.combined_reason(vip, layer2);
        if self.reported == Some(reason) {
            self.due = None;
            return None;
        }
        let is_revision = self.reported.is_some();
        let due = *self.due.get_or_insert(now + DELAY);
        if is_revision && now < due {
            return None;
        }
        self.due = None;
        self.reported = Some(reason);

        let mut condition = Condition::clone(&self.layer2);
        if is_revision {
            // The status writer replaces a stored diagnosis only by one with a later `since`, in whole seconds. The
            // revision must therefore be at least 1 s later than the election's diagnosis that it revises. It must also
            // be earlier than the election's next diagnosis, so it is backdated by `DELAY`, to when its reason began to
            // apply.
            let Timestamp(wall) = timestamp(&Time(clock::timestamp()));
            let Timestamp(layer2_since) = condition.since;
            let applies_since = wall - DELAY.as_secs().cast_signed();
            condition.since = Timestamp(applies_since.max(layer2_since + 1));
        }
        if reason != layer2 {
            reason.as_str().clone_into(&mut condition.reason);
            condition.message = format!(
                "The nodes with a BGP session are ineligible ({}). On layer 2, {}",
                condition.reason, condition.message
            );
        }
        Some(condition)
    }
}
