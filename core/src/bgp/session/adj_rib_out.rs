//! The routes that a router has been sent, and the UPDATEs that bring it to the desired ones.
//!
//! Routes are sent in passes. A pass compares two snapshots once and queues the difference. Changes and refresh
//! requests that arrive meanwhile collapse into the next pass, so neither a slow router nor frequent changes add work
//! or memory, and no prefix starves. The snapshots are shared with the caller, not copied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use crate::bgp::routes::{Attributes, Routes};
use crate::bgp::wire::{Action, Encoder, MAX_MESSAGE};
use crate::net::address::Family;
use crate::time::Time;

/// The most bytes that one call of [`AdjRibOut::write`] generates.
pub(super) const MAX_OUTPUT: usize = 4 * MAX_MESSAGE;
/// The shortest time between two answers to route refresh requests.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The Adj-RIB-Out (RFC 4271, section 3.2).
#[derive(Debug, Default)]
pub(super) struct AdjRibOut {
    /// The routes of the next pass, if they may have changed.
    desired: Option<Arc<Routes>>,
    /// The routes of the latest pass.
    sent: Option<Arc<Routes>>,
    /// The announcements and withdrawals of the latest pass that are not written yet.
    queue: VecDeque<(Action, VecDeque<IpNet>)>,
    /// The number of advertised routes after the latest pass.
    planned: usize,
    /// The number of advertised routes after the latest complete pass.
    advertised: usize,
    /// Families whose refresh waits for `next_refresh`.
    refresh_requested: BTreeSet<Family>,
    /// The earliest time to answer another route refresh request.
    next_refresh: Time,
    /// Families that the next pass sends in full.
    refresh_due: BTreeSet<Family>,
}

impl AdjRibOut {
    pub(super) fn set(&mut self, routes: Arc<Routes>) {
        let is_sent = self.sent.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, &routes));
        self.desired = (!is_sent).then_some(routes);
    }

    pub(super) fn request_refresh(&mut self, family: Family) {
        self.refresh_requested.insert(family);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.refresh_requested.is_empty()).then_some(self.next_refresh)
    }

    pub(super) fn tick(&mut self, now: Time) {
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.refresh_due.append(&mut self.refresh_requested);
            self.next_refresh = now + REFRESH_INTERVAL;
        }
    }

    pub(super) const fn advertised(&self) -> usize {
        self.advertised
    }

    pub(super) fn is_synced(&self) -> bool {
        self.sent.is_some() && self.desired.is_none() && self.queue.is_empty()
    }

    /// Appends the next UPDATEs.
    pub(super) fn write(&mut self, encoder: &Encoder, out: &mut Vec<u8>) {
        while out.len() + MAX_MESSAGE <= MAX_OUTPUT {
            if self.queue.is_empty() {
                self.start_pass(encoder);
            }
            let Some((action, prefixes)) = self.queue.front_mut() else {
                break;
            };
            encoder.write(action, prefixes, out);
            if prefixes.is_empty() {
                self.queue.pop_front();
            }
            if self.queue.is_empty() {
                self.advertised = self.planned;
            }
        }
    }

    /// Queues the difference between the sent and the desired routes, and all routes of the families that are due a
    /// refresh.
    fn start_pass(&mut self, encoder: &Encoder) {
        let refresh_due = mem::take(&mut self.refresh_due);
        let new = match (self.desired.take(), &self.sent) {
            (Some(desired), _) => desired,
            (None, Some(sent)) if !refresh_due.is_empty() => Arc::clone(sent),
            (None, _) => return,
        };
        let previous = self.sent.replace(Arc::clone(&new));
        let is_first = previous.is_none();
        let old = previous.unwrap_or_default();

        let mut announced: BTreeMap<&Arc<Attributes>, VecDeque<IpNet>> = BTreeMap::new();
        self.planned = 0;
        for (prefix, attributes) in carried(&new, encoder) {
            self.planned += 1;
            if old.get(prefix) != Some(attributes) || refresh_due.contains(&Family::of(prefix.addr())) {
                announced.entry(attributes).or_default().push_back(*prefix);
            }
        }
        let mut withdrawn: BTreeMap<Family, VecDeque<IpNet>> = BTreeMap::new();
        for (prefix, _) in carried(&old, encoder) {
            let is_still_advertised = new
                .get(prefix)
                .is_some_and(|attributes| encoder.carries(prefix, attributes));
            if !is_still_advertised {
                withdrawn
                    .entry(Family::of(prefix.addr()))
                    .or_default()
                    .push_back(*prefix);
            }
        }
        if is_first {
            // The first pass withdraws nothing, and an empty withdrawal is End-of-RIB.
            withdrawn.extend(encoder.families.iter().map(|family| (*family, VecDeque::new())));
        }

        // Announcements go first, so that an address stays reachable while an aggregate replaces its host route.
        for (attributes, prefixes) in announced {
            self.queue
                .push_back((Action::Announce(Arc::clone(attributes)), prefixes));
        }
        for (family, prefixes) in withdrawn {
            self.queue.push_back((Action::Withdraw(family), prefixes));
        }
    }
}

/// The routes that the session can carry.
fn carried<'a>(
    routes: &'a Routes,
    encoder: &Encoder,
) -> impl Iterator<Item = (&'a IpNet, &'a Arc<Attributes>)> {
    routes
        .iter()
        .filter(move |(prefix, attributes)| encoder.carries(prefix, attributes))
}
