//! Parses the entries of all pools and maps each address to one pool.
//!
//! Where pools overlap, the older one wins, with ties broken by name. An invalid `addresses` entry is
//! ignored. An invalid `exclude` entry stops all new allocations from its pool, because the addresses that it
//! should protect are unknown.
//!
//! An *entry* is one CIDR, range or address in those lists. For example, an older pool lists .10-.20 and a newer
//! one .15-.30. The newer pool gets only .21-.30, and both record the overlap .15-.20.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use rangemap::RangeInclusiveMap;

use crate::net::address::Family;
use crate::net::address_set::AddressSet;
use crate::net::range::{AddressRange, is_buggy, to_number};
use crate::resources::pool::host_bits::HostBits;
use crate::resources::pool::{Pool, PoolName, Sharing};

/// The addresses of every pool. Rebuilt when any pool changes.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    by_pool: BTreeMap<PoolName, PoolAddresses>,
    /// Maps each address, as a number, to the pool that gets it.
    v4: RangeInclusiveMap<u128, PoolName>,
    v6: RangeInclusiveMap<u128, PoolName>,
}

/// The addresses of one pool, after exclusions and overlaps.
#[derive(Clone, Debug, Default)]
pub struct PoolAddresses {
    /// The valid entries, in allocation order.
    pub entries: Vec<AddressRange>,
    /// The invalid entries.
    pub invalid: Vec<InvalidEntry>,
    /// The pools that overlap this one.
    pub overlaps: BTreeMap<PoolName, Overlap>,
    /// The pool's addresses. The set includes .0 and .255 addresses even with `avoidBuggyIPs`, because removing
    /// them from a /8 would create 65,536 intervals.
    belongs: AddressSet,
    excluded: AddressSet,
    avoids_buggy: bool,
    /// The CIDR entries with host bits set, such as `192.0.2.50/24`. Automatic allocation skips their network and
    /// broadcast addresses.
    pub(crate) host_bits: HostBits,
    /// How many addresses one namespace may hold.
    pub quota: Option<u32>,
    /// Which Services with the same sharing key may share an address.
    pub sharing: Sharing,
    /// Maps each address to its index in `entries`.
    indexes_v4: RangeInclusiveMap<u128, usize>,
    indexes_v6: RangeInclusiveMap<u128, usize>,
}

/// An invalid entry in a pool's address lists.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct InvalidEntry {
    /// The list: `addresses` or `exclude`.
    pub list: EntryList,
    /// Its index in the list.
    pub index: usize,
    /// What is wrong, and what to write instead.
    pub problem: String,
}

/// One of the two lists of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum EntryList {
    /// `spec.addresses`.
    Addresses,
    /// `spec.exclude`.
    Exclude,
    /// The whole object is malformed.
    Everything,
}

/// Two pools list the same addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Overlap {
    /// The first of the common ranges.
    pub range: AddressRange,
    /// Whether this pool is the older one and gets the addresses.
    pub has: bool,
}

impl Layout {
    /// Divides the addresses among pools.
    pub fn compile<'a>(pools: impl IntoIterator<Item = &'a Pool>) -> Self {
        let mut by_age: Vec<&Pool> = pools.into_iter().collect();
        by_age.sort_by_key(|pool| (pool.created, &pool.name));
        let mut layout = Self::default();
        for pool in by_age {
            layout.add(pool);
        }
        layout
    }

    /// Whether there is no pool at all.
    pub fn is_empty(&self) -> bool {
        self.by_pool.is_empty()
    }

    /// The addresses of one pool: its share of the address space. The name is unrelated to sharing keys.
    pub fn share(&self, pool: &PoolName) -> Option<&PoolAddresses> {
        self.pool_addresses(pool)
    }

    /// The same as [`Self::share`], under a clearer name. That method remains because it is part of the released API.
    pub(crate) fn pool_addresses(&self, pool: &PoolName) -> Option<&PoolAddresses> {
        self.by_pool.get(pool)
    }

    /// Every pool with its addresses, sorted by name.
    pub fn shares(&self) -> impl Iterator<Item = (&PoolName, &PoolAddresses)> {
        self.by_pool.iter()
    }

    /// The pool that covers an address.
    pub fn pool_of(&self, address: IpAddr) -> Option<&PoolName> {
        let name = self.family(Family::of(address)).get(&to_number(address))?;
        self.pool_addresses(name)?.covers(address).then_some(name)
    }

    /// Adds a pool. All older pools must have been added already.
    fn add(&mut self, pool: &Pool) {
        let mut pool_addresses = PoolAddresses::read(pool);
        for family in Family::ALL {
            let listed: Vec<AddressRange> = pool_addresses.belongs.ranges(family).collect();
            for range in listed {
                self.resolve_overlaps(&pool.name, &mut pool_addresses, range);
            }
            let map = self.family_mut(family);
            for range in pool_addresses.belongs.ranges(family) {
                map.insert(range.first()..=range.last(), pool.name.clone());
            }
        }
        self.by_pool.insert(pool.name.clone(), pool_addresses);
    }

    /// Removes the parts of `range` that belong to older pools, and records the overlap on both sides.
    fn resolve_overlaps(&mut self, name: &PoolName, pool_addresses: &mut PoolAddresses, range: AddressRange) {
        let family = range.family();
        let overlaps: Vec<(AddressRange, PoolName)> = self
            .family(family)
            .overlapping(range.first()..=range.last())
            .filter_map(|(taken, older)| {
                let first = range.first().max(*taken.start());
                let last = range.last().min(*taken.end());
                let common = AddressRange::from_numbers(family, first, last)?;
                Some((common, older.clone()))
            })
            .collect();
        for (range, older) in overlaps {
            pool_addresses.belongs.remove(range);
            if let Some(other) = self.by_pool.get_mut(&older) {
                let entry = Overlap { range, has: true };
                other.overlaps.entry(name.clone()).or_insert(entry);
            }
            let entry = Overlap { range, has: false };
            pool_addresses.overlaps.entry(older).or_insert(entry);
        }
    }

    fn family(&self, family: Family) -> &RangeInclusiveMap<u128, PoolName> {
        match family {
            Family::V4 => &self.v4,
            Family::V6 => &self.v6,
        }
    }

    fn family_mut(&mut self, family: Family) -> &mut RangeInclusiveMap<u128, PoolName> {
        match family {
            Family::V4 => &mut self.v4,
            Family::V6 => &mut self.v6,
        }
    }
}

impl PoolAddresses {
    /// Whether every address of a family in this pool is one of `addresses`.
    pub(crate) fn consists_of(&self, family: Family, addresses: impl IntoIterator<Item = IpAddr>) -> bool {
        self.belongs.consists_of(family, addresses)
    }

    /// Whether the pool can newly allocate an address.
    pub fn can_allocate(&self, address: IpAddr) -> bool {
        !self.is_frozen() && self.covers(address)
    }

    /// Whether an existing allocation of an address remains valid.
    pub fn covers(&self, address: IpAddr) -> bool {
        self.belongs.contains(address) && !self.avoids(address)
    }

    /// Whether an invalid entry may have been intended to cover an address. Such an address stays with its pool, so
    /// that a typo does not take it from its Service.
    pub fn may_have_meant(&self, address: IpAddr) -> bool {
        !self.invalid.is_empty() && !self.excluded.contains(address) && !self.avoids(address)
    }

    /// Whether an invalid `exclude` entry or a malformed object blocks new allocations.
    pub fn is_frozen(&self) -> bool {
        self.invalid.iter().any(|entry| match entry.list {
            EntryList::Exclude | EntryList::Everything => true,
            EntryList::Addresses => false,
        })
    }

    /// Whether the whole object is malformed.
    pub fn is_unreadable(&self) -> bool {
        let is_whole = |entry: &InvalidEntry| entry.list == EntryList::Everything;
        self.invalid.iter().any(is_whole)
    }

    /// The index and range of the entry that contains an address.
    pub fn entry_of(&self, address: IpAddr) -> Option<(usize, AddressRange)> {
        let indexes = match Family::of(address) {
            Family::V4 => &self.indexes_v4,
            Family::V6 => &self.indexes_v6,
        };
        let index = *indexes.get(&to_number(address))?;
        Some((index, *self.entries.get(index)?))
    }

    /// All addresses of the pool, including those that it [avoids](Self::avoids).
    pub fn belongs(&self) -> &AddressSet {
        &self.belongs
    }

    /// The number of addresses of a family that the pool covers.
    pub fn count(&self, family: Family) -> u128 {
        let buggy: u128 = if self.avoids_buggy {
            self.belongs.ranges(family).map(AddressRange::count_buggy).sum()
        } else {
            0
        };
        self.belongs.count(family) - buggy
    }

    /// Whether automatic allocation skips an address.
    pub(crate) fn skips(&self, address: IpAddr) -> bool {
        self.avoids(address) || self.host_bits.skipped().contains(&address)
    }

    /// The number of addresses of a family that automatic allocation can use.
    pub(crate) fn count_automatic(&self, family: Family) -> u128 {
        let is_counted = |address: &&IpAddr| Family::of(**address) == family && self.covers(**address);
        self.count(family) - self.host_bits.skipped().iter().filter(is_counted).count() as u128
    }

    /// Parses a pool's entries, ignoring other pools.
    fn read(pool: &Pool) -> Self {
        let mut pool_addresses = Self {
            avoids_buggy: pool.spec.avoid_buggy_ips,
            host_bits: HostBits::find(&pool.spec),
            quota: pool.spec.allocation.max_per_namespace,
            sharing: pool.spec.sharing,
            ..Self::default()
        };
        if let Some(problem) = &pool.unreadable {
            pool_addresses.invalid.push(InvalidEntry {
                list: EntryList::Everything,
                index: 0,
                problem: problem.clone(),
            });
        }
        for (index, text) in pool.spec.addresses.iter().enumerate() {
            match pool_addresses.read_entry(text) {
                Ok(range) => {
                    let indexes = match range.family() {
                        Family::V4 => &mut pool_addresses.indexes_v4,
                        Family::V6 => &mut pool_addresses.indexes_v6,
                    };
                    indexes.insert(range.first()..=range.last(), pool_addresses.entries.len());
                    pool_addresses.entries.push(range);
                    pool_addresses.belongs.insert(range);
                }
                Err(problem) => pool_addresses.invalid.push(InvalidEntry {
                    list: EntryList::Addresses,
                    index,
                    problem,
                }),
            }
        }
        for (index, text) in pool.spec.exclude.iter().enumerate() {
            match text.parse::<AddressRange>() {
                Ok(range) => {
                    pool_addresses.belongs.remove(range);
                    pool_addresses.excluded.insert(range);
                }
                Err(error) => pool_addresses.invalid.push(InvalidEntry {
                    list: EntryList::Exclude,
                    index,
                    problem: error.to_string(),
                }),
            }
        }
        pool_addresses
    }

    /// Parses one entry of `spec.addresses`, which must not overlap an earlier entry.
    fn read_entry(&self, text: &str) -> Result<AddressRange, String> {
        let range: AddressRange = text
            .parse()
            .map_err(|error: crate::net::range::RangeError| error.to_string())?;
        let indexes = match range.family() {
            Family::V4 => &self.indexes_v4,
            Family::V6 => &self.indexes_v6,
        };
        let index = indexes
            .overlapping(range.first()..=range.last())
            .map(|(_, index)| *index)
            .min();
        match index.and_then(|index| self.entries.get(index)) {
            Some(earlier) => Err(format!(
                "\"{}\" overlaps the earlier entry {earlier}: list each address once",
                text.trim()
            )),
            None => Ok(range),
        }
    }

    /// Whether `avoidBuggyIPs` excludes an address.
    pub fn avoids(&self, address: IpAddr) -> bool {
        self.avoids_buggy && is_buggy(address)
    }
}

impl fmt::Display for InvalidEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = match self.list {
            EntryList::Addresses => "addresses",
            EntryList::Exclude => "exclude",
            EntryList::Everything => {
                return write!(f, "the object is malformed: {}", self.problem);
            }
        };
        write!(f, "spec.{list}[{}]: {}", self.index, self.problem)
    }
}

#[cfg(test)]
pub(super) mod tests;
