//! Chooses the served clients that this node publishes in its Lease.
//!
//! A peer that finds one client blocked must decide whether the whole Service falls back, but may know no other client
//! to test with. For each Service with an *obstacle* (a firewall or route) on a peer, this node therefore *offers* a
//! client that its own pods have answered. The peer then sends probes with that client's address.
//!
//! For example, n2 reports that client A is blocked, and this node has served A and B. It offers B. If B's probes pass
//! on n2, only A falls back.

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
    /// Whether any client was known to work without masquerading at that time. Such a client makes a better offer, so
    /// the choice is repeated when this changes.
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

#[cfg(test)]
mod tests {
    use ferrolb_crds::datapath::{Cause, Obstacle, Step};

    use super::*;
    use crate::steering::{Frontend, Protocol};

    const SERVICE: &str = "uid";
    const START: Duration = Duration::ZERO;

    fn client(number: u8) -> Subject {
        Subject {
            frontend: Frontend {
                vip: [10, 1, 0, 1].into(),
                protocol: Protocol::Tcp,
                port: 80,
            },
            client: [10, 3, 0, number].into(),
        }
    }

    /// This node has served these clients, in this order.
    fn served(numbers: &[u8]) -> ServedClients {
        let mut served = ServedClients::default();
        for &number in numbers {
            served.confirm(SERVICE, client(number));
        }
        served
    }

    fn peer_blocking(numbers: &[u8]) -> FamilyDetails {
        let mut report = Clients::new(SERVICE);
        for &number in numbers {
            let Subject { frontend, client } = client(number);
            let (server, is_udp) = frontend.published();
            report.obstacle = Some(Obstacle::new(
                Step::Masquerade,
                Cause::ForwardFilter,
                client,
                server,
                is_udp,
            ));
            report.steps.insert(client, Step::Masquerade);
        }
        let mut details = FamilyDetails::default();
        details.clients.insert("default/web".to_owned(), report);
        details
    }

    #[test]
    fn offers_a_client_only_while_a_peer_has_an_obstacle() {
        let mut offers = Offers::default();
        assert!(offers.update(START, &[&peer_blocking(&[9])], &served(&[1])));
        assert_eq!(offers.get(SERVICE), Some(client(1)));
        assert!(offers.update(START, &[&peer_blocking(&[])], &served(&[1])));
        assert_eq!(offers.get(SERVICE), None);
    }

    #[test]
    fn never_offers_a_client_that_any_peer_blocks() {
        let mut offers = Offers::default();
        let served = served(&[1, 2]);
        offers.update(START, &[&peer_blocking(&[2])], &served);
        assert_eq!(offers.get(SERVICE), Some(client(1)));
        offers.update(START, &[&peer_blocking(&[2]), &peer_blocking(&[1])], &served);
        assert_eq!(offers.get(SERVICE), None);
    }

    #[test]
    fn a_newer_client_replaces_the_offer_only_after_its_lifetime() {
        let mut offers = Offers::default();
        let peer = peer_blocking(&[9]);
        offers.update(START, &[&peer], &served(&[1]));
        assert!(!offers.update(LIFETIME / 2, &[&peer], &served(&[1, 2])));
        assert!(offers.update(LIFETIME, &[&peer], &served(&[1, 2])));
        assert_eq!(offers.get(SERVICE), Some(client(2)));
    }
}
