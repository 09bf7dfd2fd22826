//! Records the addresses that have a use outside Services: the control plane VIPs, and BGP routers and next hops.
//!
//! Automatic allocation skips them, because they are entered in the index of withheld addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::AddressTable;

/// Why an address is excluded from allocation. A Service that already has the address keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exclusion {
    ControlPlaneVip,
    Bgp,
}

impl AddressTable {
    /// Withholds an address and stops offering it for sharing, or undoes that. Returns whether it changed anything.
    pub(crate) fn set_excluded(&mut self, address: IpAddr, why: Exclusion, is_excluded: bool) -> bool {
        if self.excluded.contains(&(address, why)) == is_excluded {
            return false;
        }
        // Comparing the address's summary before and after shows which free list, counters and indexes to update.
        let before = self.summary(address);
        if is_excluded {
            self.excluded.insert((address, why));
            self.withheld.add(address);
        } else {
            self.excluded.remove(&(address, why));
            self.withheld.remove(address);
        }
        let after = self.summary(address);
        if before != after {
            self.reindex(address, before, after);
        }
        true
    }

    /// Replaces the addresses that are excluded for BGP. Returns whether they differ.
    pub(crate) fn set_bgp_addresses(&mut self, addresses: &BTreeSet<IpAddr>) -> bool {
        let known = self.excluded.iter().map(|(address, _)| address);
        let either: Vec<IpAddr> = known.chain(addresses).copied().collect();
        let mut has_changed = false;
        for address in either {
            has_changed |= self.set_excluded(address, Exclusion::Bgp, addresses.contains(&address));
        }
        has_changed
    }

    pub(crate) fn exclusion(&self, address: IpAddr) -> Option<Exclusion> {
        [Exclusion::ControlPlaneVip, Exclusion::Bgp]
            .into_iter()
            .find(|why| self.excluded.contains(&(address, *why)))
    }

    pub(crate) fn is_excluded(&self, address: IpAddr) -> bool {
        self.exclusion(address).is_some()
    }
}
