//! Indexes the addresses in `spec.externalIPs`.
//!
//! kube-proxy sends traffic for such an address to the Service that lists it, so no other Service may get it.

use std::net::IpAddr;

use super::AddressTable;
use crate::k8s::service::ServiceKey;

impl AddressTable {
    /// Replaces the addresses that a Service lists.
    pub(crate) fn list_external(&mut self, key: &ServiceKey, before: &[IpAddr], after: &[IpAddr]) {
        if before == after {
            return;
        }
        for address in before {
            if let Some(keys) = self.external.get_mut(address)
                && keys.remove(key)
                && keys.is_empty()
            {
                self.external.remove(address);
            }
        }
        for address in after {
            self.external.entry(*address).or_default().insert(key.clone());
        }
        self.dirty.addresses.extend(before.iter().chain(after));
    }

    /// Another Service that lists the address, unless this one lists it too.
    pub(crate) fn external_of_other(&self, address: IpAddr, key: &ServiceKey) -> Option<&ServiceKey> {
        let keys = self.external.get(&address)?;
        keys.iter().next().filter(|_| !keys.contains(key))
    }
}
