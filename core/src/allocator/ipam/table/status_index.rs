//! Indexes the addresses in Service statuses, whether or not FerroLB assigned them.
//!
//! Such an address is in use even without a claim: another load balancer may serve it, or the claim was
//! deleted. The index also tells which Services to reconcile when an address changes. For example, once
//! FerroLB allocates an address, it must remove that address from a pending Service's stale status.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::k8s::service::ServiceKey;
use crate::util::small::SmallMap;

/// The Services that have each address in their status.
#[derive(Clone, Debug, Default)]
pub(crate) struct StatusIndex {
    /// The flag is true for a Service of another class, whose address we cannot revoke.
    by_address: BTreeMap<IpAddr, SmallMap<ServiceKey, bool>>,
}

impl StatusIndex {
    pub(super) fn add(&mut self, address: IpAddr, service: &ServiceKey, is_foreign: bool) {
        let services = self.by_address.entry(address).or_default();
        services.insert(service.clone(), is_foreign);
    }

    pub(crate) fn remove(&mut self, address: IpAddr, service: &ServiceKey) {
        if let Some(services) = self.by_address.get_mut(&address) {
            services.remove(service);
            if services.is_empty() {
                self.by_address.remove(&address);
            }
        }
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.by_address.keys().copied()
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.by_address.contains_key(&address)
    }

    /// The Services that have the address in their status.
    pub(crate) fn services_with(&self, address: IpAddr) -> impl Iterator<Item = &ServiceKey> {
        self.by_address.get(&address).into_iter().flat_map(SmallMap::keys)
    }

    /// A Service of another class that has the address in its status.
    pub(crate) fn foreign_service_with(&self, address: IpAddr) -> Option<&ServiceKey> {
        let mut services = self.by_address.get(&address).into_iter().flatten();
        services
            .find(|(_, is_foreign)| **is_foreign)
            .map(|(service, _)| service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_an_address_with_its_last_service() {
        let address = "10.0.0.1".parse().expect("an address");
        let (a, b) = (ServiceKey::new("default", "a"), ServiceKey::new("default", "b"));
        let mut in_status = StatusIndex::default();
        in_status.add(address, &a, false);
        in_status.add(address, &b, true);
        assert!(in_status.services_with(address).eq([&a, &b]));
        assert_eq!(in_status.foreign_service_with(address), Some(&b));
        in_status.remove(address, &b);
        assert!(in_status.services_with(address).eq([&a]));
        assert_eq!(in_status.foreign_service_with(address), None);
        in_status.remove(address, &a);
        assert!(!in_status.contains(address));
        assert!(in_status.by_address.is_empty());
    }
}
