//! Addresses that Services have requested but do not hold yet. Automatic allocation skips them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::k8s::service::ServiceKey;
use crate::util::small::SmallSet;

/// Index of outstanding requests. A granted request takes no space.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requested {
    by_service: BTreeMap<ServiceKey, SmallSet<IpAddr>>,
    /// The number of requests for each address. An exclusion, as of a control plane VIP, counts as one request.
    counts: BTreeMap<IpAddr, usize>,
}

impl Requested {
    /// Replaces a Service's request. Returns the addresses that entered or left the index.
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

    /// Counts one more request for an address. Returns whether it is the first.
    pub(super) fn add(&mut self, address: IpAddr) -> bool {
        let count = self.counts.entry(address).or_default();
        *count += 1;
        *count == 1
    }

    /// Counts one request fewer for an address. Returns whether it was the last.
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
