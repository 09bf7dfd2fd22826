//! Chooses the served clients that this node publishes in its Lease.
//!
//! A peer that finds one client blocked must decide whether the whole Service falls back, but may know no other client
//! to test with. For each Service with an obstacle on a peer, this node therefore *offers* a client that its own pods
//! have answered. The peer then sends probes with that client's address.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrolb_crds::datapath::{Clients, FamilyDetails};

use super::served::ServedClients;
use crate::health::evidence::LIFETIME;
use crate::steering::Subject;

#[derive(Default)]
pub(super) struct Offers {
    /// By Service UID.
    offers: BTreeMap<String, Offer>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Offer {
    subject: Subject,
    chosen_at: Duration,
    /// Whether any client was known to work on the direct path at that time. Such a client makes a better offer.
    had_direct_client: bool,
}

impl Offers {
    pub(super) fn get(&self, service: &str) -> Option<Subject> {
        self.offers.get(service).map(|offer| offer.subject)
    }

    /// Chooses an offer for each Service with an obstacle on a peer. Returns whether the offers have changed.
    pub(super) fn update(&mut self, now: Duration, peers: &[&FamilyDetails], served: &ServedClients) -> bool {
        let mut reports_by_service = BTreeMap::<&str, Vec<&Clients>>::new();
        for report in peers.iter().flat_map(|details| details.clients.values()) {
            if report.obstacle.is_some() {
                reports_by_service.entry(&report.uid).or_default().push(report);
            }
        }
        let mut offers = BTreeMap::new();
        for (service, reports) in reports_by_service {
            if let Some(offer) = self.choose(now, service, &reports, served) {
                offers.insert(service.to_owned(), offer);
            }
        }
        let has_changed = self.offers != offers;
        self.offers = offers;
        has_changed
    }

    /// Chooses a client that no peer reports as blocked. The current offer stays for a while, because each change is a
    /// write to the Lease.
    fn choose(
        &self,
        now: Duration,
        service: &str,
        reports: &[&Clients],
        served: &ServedClients,
    ) -> Option<Offer> {
        let is_blocked = |subject: &Subject| {
            reports
                .iter()
                .any(|report| report.steps.contains_key(&subject.client))
        };
        let has_direct_client = served.has_direct(service);
        if let Some(current) = self.offers.get(service)
            && !is_blocked(&current.subject)
            && current.had_direct_client == has_direct_client
            && now < current.chosen_at + LIFETIME
        {
            return Some(*current);
        }
        let subject = served.of(service).find(|subject| !is_blocked(subject))?;
        Some(Offer {
            subject,
            chosen_at: now,
            had_direct_client: has_direct_client,
        })
    }
}
