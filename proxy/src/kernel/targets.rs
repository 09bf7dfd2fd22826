//! Numbers the local endpoints that the proxy has lately probed.
//!
//! A probe that imitates a client is addressed to a VIP, but must reach one particular pod. It therefore carries the
//! number of that endpoint, and a rule for each number does the DNAT. Unused numbers expire, along with their rules.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;

/// For how many calls of [`Targets::age`] an endpoint keeps its number after its last probe. They must span the
/// minute for which a pod repeats its SYN-ACK.
const LIFETIME: u32 = 8;

pub(super) struct Targets {
    known: BTreeMap<SocketAddr, Target>,
    /// The number that was assigned last.
    last: u16,
}

struct Target {
    number: u16,
    /// The calls of [`Targets::age`] until this entry expires.
    remaining: u32,
}

impl Targets {
    /// The numbers start at random, so that a client cannot name an endpoint.
    pub(super) fn new() -> Self {
        Self {
            known: BTreeMap::new(),
            last: RandomState::new().hash_one(()) as u16,
        }
    }

    pub(super) fn contains(&self, endpoint: SocketAddr) -> bool {
        self.known.contains_key(&endpoint)
    }

    /// Returns the endpoint's number, assigning one if needed, and restarts its lifetime.
    pub(super) fn touch(&mut self, endpoint: SocketAddr) -> u16 {
        let number = match self.known.get(&endpoint) {
            Some(target) => target.number,
            None => self.next_free_number(),
        };
        self.known.insert(
            endpoint,
            Target {
                number,
                remaining: LIFETIME,
            },
        );
        number
    }

    fn next_free_number(&mut self) -> u16 {
        let mut numbers = (1..=u16::MAX).map(|step| self.last.wrapping_add(step));
        let free = numbers.find(|number| self.known.values().all(|target| target.number != *number));
        self.last = free.unwrap_or_default();
        self.last
    }

    /// Counts down each entry's lifetime, and removes the expired entries. The kernel back end calls this every 10 s,
    /// when it renews the expiring set elements that keep the rules active.
    pub(super) fn age(&mut self) {
        self.known.retain(|_, target| {
            target.remaining -= 1;
            target.remaining > 0
        });
    }

    pub(super) fn numbers(&self) -> BTreeMap<SocketAddr, u16> {
        let known = self.known.iter();
        known
            .map(|(endpoint, target)| (*endpoint, target.number))
            .collect()
    }
}
