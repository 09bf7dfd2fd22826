//! A reference-counted set of the addresses that automatic allocation must skip, even if they have no claim.
//!
//! An address is withheld for each Service that asks for it, and for each use outside Services, such as a control
//! plane VIP. For example, if two pending Services request 192.0.2.10, it stays withheld until both requests are
//! gone.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::k8s::service::ServiceKey;
use crate::util::small::SmallSet;

/// The withheld addresses.
#[derive(Clone, Debug, Default)]
pub(crate) struct WithheldAddresses {
    /// The addresses that are withheld for each Service. Services without any have no entry.
    by_service: BTreeMap<ServiceKey, SmallSet<IpAddr>>,
    /// The reference count of each address: one per Service in `by_service`, plus one per use outside Services.
    /// The caller counts the latter with [`Self::add`] and [`Self::remove`].
    counts: BTreeMap<IpAddr, usize>,
}

impl WithheldAddresses {
    /// Replaces the addresses that are withheld for a Service. Returns those that entered or left the set.
    pub(super) fn replace(&mut self, key: &ServiceKey, after: SmallSet<IpAddr>) -> SmallSet<IpAddr> {
        let before = self.by_service.remove(key).unwrap_or_default();
        let mut toggled = SmallSet::default();
        for address in before.difference(&after) {
            if self.remove(*address) {
                toggled.insert(*address);
            }
        }
        for address in after.difference(&before) {
            if self.add(*address) {
                toggled.insert(*address);
            }
        }
        if !after.is_empty() {
            self.by_service.insert(key.clone(), after);
        }
        toggled
    }

    /// Adds a reference to an address. Returns whether it is the first.
    pub(super) fn add(&mut self, address: IpAddr) -> bool {
        let count = self.counts.entry(address).or_default();
        *count += 1;
        *count == 1
    }

    /// Removes a reference to an address. Returns whether it was the last.
    pub(super) fn remove(&mut self, address: IpAddr) -> bool {
        match self.counts.get_mut(&address) {
            Some(count) if *count > 1 => {
                *count -= 1;
                false
            }
            _ => self.counts.remove(&address).is_some(),
        }
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.counts.contains_key(&address)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.counts.keys().copied()
    }
}
