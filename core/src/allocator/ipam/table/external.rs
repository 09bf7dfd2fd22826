//! Indexes the addresses in `spec.externalIPs`.
//!
//! kube-proxy sends traffic for such an address to the Service that lists it, so no other Service may get it.

use std::net::IpAddr;

use super::AddressTable;
use crate::k8s::service::ServiceKey;

impl AddressTable {
    /// Replaces the addresses that a Service lists.
    pub(crate) fn set_external_ips(&mut self, key: &ServiceKey, before: &[IpAddr], after: &[IpAddr]) {
        if before == after {
            return;
        }
        for address in before {
            let Some(keys) = self.external.get_mut(address) else {
                continue;
            };
            let was_listed = keys.remove(key);
            if was_listed && keys.is_empty() {
                self.external.remove(address);
            }
        }
        for address in after {
            self.external.entry(*address).or_default().insert(key.clone());
        }
        self.dirty.addresses.extend(before.iter().chain(after));
    }

    /// Another Service that has the address in `spec.externalIPs`. `None` if the Service `key` lists it too.
    pub(crate) fn other_with_external_ip(&self, address: IpAddr, key: &ServiceKey) -> Option<&ServiceKey> {
        let keys = self.external.get(&address)?;
        if keys.contains(key) {
            return None;
        }
        keys.iter().next()
    }
}
