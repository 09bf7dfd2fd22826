//! Addresses that a host outside the cluster used first.
//!
//! The host keeps such an address. A Service that did not request it gets a different one, and the
//! claim remains until a speaker finds the host gone. A router that replies for every address would
//! exhaust a pool this way, so reallocation is rate-limited (RFC 5227 section 2.1.1).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use crate::time::Time;

/// The number of conflicts from which the rate limit applies (RFC 5227 section 1.1).
const MAX_CONFLICTS: usize = 10;

/// `RATE_LIMIT_INTERVAL`: the minimum time between reallocations after [`MAX_CONFLICTS`].
const RATE_LIMIT_INTERVAL: Duration = Duration::from_secs(60);

/// The addresses that automatic allocation avoids because of a conflict.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConflictedAddresses {
    addresses: BTreeSet<IpAddr>,
    /// When the latest conflict was added.
    last: Option<Time>,
}

impl ConflictedAddresses {
    pub(super) fn new(addresses: BTreeSet<IpAddr>) -> Self {
        Self {
            addresses,
            last: None,
        }
    }

    /// Whether only a Service that requests the address may hold it.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address)
    }

    /// Adds an address, or returns the time at which the rate limit allows it.
    pub(super) fn try_insert(&mut self, address: IpAddr, now: Time) -> Result<(), Time> {
        if let Some(last) = self.last
            && self.addresses.len() >= MAX_CONFLICTS
            && last + RATE_LIMIT_INTERVAL > now
        {
            return Err(last + RATE_LIMIT_INTERVAL);
        }
        self.addresses.insert(address);
        self.last = Some(now);
        Ok(())
    }

    pub(super) fn remove(&mut self, address: IpAddr) {
        self.addresses.remove(&address);
    }
}
