//! Explains in a claim's `Announced` condition why no speaker advertises its VIP by BGP.
//!
//! The election does that for layer 2 VIPs. A BGP-only VIP has no election, so its reason comes from the route
//! planner.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::bgp::plan::{Planner, Speakers};
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::placement::cluster_state::ClaimInfo;
use ferrolb_crds::convert::time::timestamp;
use ferrolb_runtime::clock;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tokio::time::Instant;

use crate::bgp::Snapshot;

/// How long a reason must hold, so that a speaker's restart causes no condition.
pub(super) const DELAY: Duration = Duration::from_secs(5);

/// The addresses that no speaker advertises, and when each condition is due.
#[derive(Default)]
pub(super) struct Unrouted(BTreeMap<IpAddr, (Instant, Arc<Condition>)>);

impl Unrouted {
    /// Diagnoses the claims that match `is_wanted`. A claim whose reason is unchanged keeps its due time.
    pub(super) fn update(
        &mut self,
        snapshot: &Snapshot,
        speakers: &Speakers,
        is_wanted: impl Fn(&ClaimInfo) -> bool,
    ) {
        let planner = Planner::new(&snapshot.config, &snapshot.cluster, speakers);
        let mut previous = std::mem::take(&mut self.0);
        for (vip, claim) in snapshot
            .cluster
            .claims
            .iter()
            .filter(|(_, claim)| is_wanted(claim))
        {
            let Some(reason) = planner.unannounced(*vip) else {
                continue;
            };
            let known = previous
                .remove(vip)
                .filter(|(_, known)| known.reason == reason.as_str());
            let entry = known.unwrap_or_else(|| {
                let condition = Condition::new(false, reason.as_str(), reason.message(*vip, &claim.pool));
                let since = timestamp(&Time(clock::timestamp()));
                // `begin` sets the condition's transition time.
                (Instant::now() + DELAY, condition.begin(None, since).into())
            });
            self.0.insert(*vip, entry);
        }
    }

    /// Adds the due conditions to the pending writes in `conditions`, where `None` means a removal. A claim whose
    /// condition is not due yet gets no write at all.
    pub(super) fn amend(&self, conditions: &mut BTreeMap<IpAddr, Option<Arc<Condition>>>) {
        for (vip, (due, condition)) in &self.0 {
            if *due <= Instant::now() {
                conditions.insert(*vip, Some(Arc::clone(condition)));
            } else {
                conditions.remove(vip);
            }
        }
    }
}
