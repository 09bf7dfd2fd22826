//! Numbers the endpoints of recent trials, so that a probe can name its endpoint to the rules.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;

/// For how many permit renewals an endpoint's rules outlast its last trial. A pod repeats its SYN-ACK for a minute.
const RENEWALS: u32 = 8;

pub(super) struct Targets {
    /// Each endpoint's number and remaining renewals.
    known: BTreeMap<SocketAddr, (u16, u32)>,
    last: u16,
}

impl Targets {
    /// The numbers start at random, so that a client cannot name an endpoint.
    pub(super) fn new() -> Self {
        Self {
            known: BTreeMap::new(),
            last: RandomState::new().hash_one(()) as u16,
        }
    }

    /// Returns the endpoint's number, and whether it is new.
    pub(super) fn touch(&mut self, endpoint: SocketAddr) -> (u16, bool) {
        let known = self.known.get(&endpoint).map(|(number, _)| *number);
        let number = known.unwrap_or_else(|| {
            let mut numbers = (1..=u16::MAX).map(|step| self.last.wrapping_add(step));
            let free = numbers.find(|number| self.known.values().all(|(used, _)| used != number));
            self.last = free.unwrap_or_default();
            self.last
        });
        self.known.insert(endpoint, (number, RENEWALS));
        (number, known.is_none())
    }

    /// Call this at every permit renewal.
    pub(super) fn age(&mut self) {
        self.known.retain(|_, (_, renewals)| {
            *renewals -= 1;
            *renewals > 0
        });
    }

    pub(super) fn numbers(&self) -> BTreeMap<SocketAddr, u16> {
        let known = self.known.iter();
        known
            .map(|(endpoint, (number, _))| (*endpoint, *number))
            .collect()
    }
}
