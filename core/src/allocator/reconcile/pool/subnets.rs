//! Tracks the subnets in claim statuses, to find their special addresses (such as broadcast) in pools.
//!
//! Nodes do not publish their subnets, and speakers write only claims. A subnet is therefore known
//! once its first VIP is announced. All pool addresses, allocated or not, are then checked against it.

use std::collections::BTreeMap;

use ipnet::IpNet;

use crate::net::subnet::reserved_addresses;
use crate::resources::pool::layout::PoolAddresses;

/// The number of claims that report each subnet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subnets {
    claims: BTreeMap<IpNet, usize>,
}

impl Subnets {
    /// Replaces the subnet of one claim. Returns whether the set of subnets changed.
    pub(super) fn replace(&mut self, before: Option<IpNet>, after: Option<IpNet>) -> bool {
        if before == after {
            return false;
        }
        let mut has_changed = false;
        if let Some(after) = after {
            let claims = self.claims.entry(after).or_default();
            *claims += 1;
            has_changed |= *claims == 1;
        }
        if let Some(before) = before
            && let Some(claims) = self.claims.get_mut(&before)
        {
            *claims -= 1;
            if *claims == 0 {
                self.claims.remove(&before);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Describes each special address that a pool contains.
    pub(super) fn special_addresses(&self, pool_addresses: &PoolAddresses) -> Vec<String> {
        let mut descriptions = Vec::new();
        for subnet in self.claims.keys() {
            for (address, role) in reserved_addresses(*subnet) {
                if pool_addresses.covers(address) {
                    descriptions.push(format!("{address}, {} of {subnet}", role.as_str()));
                }
            }
        }
        descriptions
    }
}
