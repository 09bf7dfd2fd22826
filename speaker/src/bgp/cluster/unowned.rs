//! Adjusts the election's diagnoses of unowned VIPs, so that they also tell whether BGP advertises the VIP.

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
    layer2: Arc<Condition>,
    /// The reason that was last reported for this diagnosis.
    reported: Option<Unannounced>,
    /// When to report the other reason that applies now.
    due: Option<Instant>,
}

impl Unowned {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Follows the election's reports. Returns whether they have a diagnosis.
    pub(super) fn record(&mut self, reports: &Reports) -> bool {
        let mut has_diagnosis = false;
        for (vip, desired) in reports {
            self.0.remove(vip);
            if let Some(layer2) = desired.as_ref().and_then(|it| it.diagnosis.clone()) {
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

    /// Returns the reports that replace the election's, or those of an earlier call.
    pub(super) fn revise(&mut self, planner: &Planner<'_>) -> Reports {
        let revised = self.0.iter_mut().filter_map(|(vip, entry)| {
            let desired = Desired::unannounced(entry.revise(*vip, planner)?.into());
            Some((*vip, Some(desired.into())))
        });
        revised.collect()
    }
}

impl Entry {
    fn revise(&mut self, vip: IpAddr, planner: &Planner<'_>) -> Option<Condition> {
        let (now, layer2) = (Instant::now(), Unannounced::from_code(&self.layer2.reason));
        let reason = planner.combined_reason(vip, layer2);
        self.due = (self.reported != Some(reason)).then(|| self.due.unwrap_or(now + DELAY));
        self.due.take_if(|due| *due <= now || self.reported.is_none())?;
        let mut condition = Condition::clone(&self.layer2);
        if self.reported.replace(reason).is_some() {
            // Only a later diagnosis replaces a stored one. This one is dated when it began to apply, so that the
            // election's next one is later still.
            let Timestamp(wall) = timestamp(&Time(clock::timestamp()));
            condition.since = Timestamp((wall - DELAY.as_secs().cast_signed()).max(condition.since.0 + 1));
        }
        if reason != layer2 {
            reason.as_str().clone_into(&mut condition.reason);
            condition.message = format!(
                "The nodes with a BGP session have the obstacle {}. On layer 2, {}",
                condition.reason, condition.message
            );
        }
        Some(condition)
    }
}
