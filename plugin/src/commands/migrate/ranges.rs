//! Divides addresses among pools, for products that accept overlapping pools.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::range::AddressRange;

/// Disjoint ranges, each with the position of its pool.
#[derive(Debug, Default)]
pub(super) struct Division {
    taken: AddressSet,
    by_start: BTreeMap<(Family, u128), (AddressRange, usize)>,
}

impl Division {
    /// Gives a pool the parts of a range that are still free, and returns them.
    pub(super) fn assign(&mut self, range: AddressRange, pool: usize) -> Vec<AddressRange> {
        let parts = without(range, &self.taken);
        self.taken.insert(range);
        for part in &parts {
            self.by_start.insert((part.family(), part.first()), (*part, pool));
        }
        parts
    }

    pub(super) fn pool_of(&self, address: IpAddr) -> Option<usize> {
        let single = AddressRange::single(address);
        let (_, (range, pool)) = self
            .by_start
            .range(..=(single.family(), single.first()))
            .next_back()?;
        range.contains(address).then_some(*pool)
    }
}

pub(super) fn without(range: AddressRange, removed: &AddressSet) -> Vec<AddressRange> {
    let mut rest = AddressSet::default();
    rest.insert(range);
    removed.within(range).for_each(|part| rest.remove(part));
    all(&rest)
}

/// All ranges of a set, IPv4 first.
pub(super) fn all(set: &AddressSet) -> Vec<AddressRange> {
    Family::ALL
        .into_iter()
        .flat_map(|family| set.ranges(family))
        .collect()
}

/// A CIDR without its first and last address, unless it has no others.
pub(super) fn without_ends(cidr: AddressRange) -> AddressRange {
    if cidr.last() - cidr.first() <= 1 {
        return cidr;
    }
    AddressRange::from_numbers(cidr.family(), cidr.first() + 1, cidr.last() - 1).unwrap_or(cidr)
}
