//! Collects the control plane VIPs from the watch of their pods.
//!
//! A control plane VIP is the API server's address, so no Service may get it. It stays excluded until the process
//! exits: an upgrade briefly removes a static pod from the API, while the address stays in use.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::time::Time;
use ferrolb_runtime::index::Change;
use tracing::{info, warn};

use super::list_wait::ListWait;

/// A change to the pods, each projected to its addresses.
pub(crate) type PodChange = Change<Vec<IpAddr>>;

/// Every control plane VIP seen so far.
pub(super) struct ControlPlaneVips {
    addresses: BTreeSet<IpAddr>,
    /// The wait for the first list of pods. It can time out, because older RBAC rules forbid that list.
    wait: ListWait,
}

impl ControlPlaneVips {
    pub(super) fn new(is_watched: bool) -> Self {
        Self {
            addresses: BTreeSet::new(),
            wait: ListWait::new(is_watched),
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().copied()
    }

    /// Applies a change and returns the new addresses.
    pub(super) fn absorb(&mut self, change: PodChange) -> Vec<IpAddr> {
        let mut addresses = match change {
            Change::Apply(_, addresses) => addresses,
            Change::Reset { objects, .. } => {
                self.wait = ListWait::Over;
                objects.into_values().flatten().collect()
            }
            Change::Delete(_) | Change::Following(_) => Vec::new(),
        };
        addresses.retain(|address| self.addresses.insert(*address));
        for address in &addresses {
            info!(
                event = "control_plane_vip_excluded",
                %address,
                "Excluding the control plane VIP from allocation"
            );
        }
        addresses
    }

    /// Whether allocation may start. The first call starts the timeout.
    pub(super) fn poll_listed(&mut self, now: Time) -> bool {
        if self.wait.poll_expired(now) {
            warn!(
                event = "control_plane_pods_not_listed",
                fix = "allow the controller to list and watch pods in kube-system, or set \
                       --watch-control-plane=false",
                "Cannot list the control plane pods; a pool that contains a control plane VIP may allocate it"
            );
        }
        self.wait.is_over()
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_runtime::index::ObjectKey;

    use super::*;

    #[test]
    fn reports_each_address_once_and_keeps_it_without_its_pod() {
        let [one, other] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let key = |name: &str| ObjectKey::namespaced("kube-system", name);
        let list = |names: &[&str]| Change::Reset {
            objects: names.iter().map(|name| (key(name), vec![one])).collect(),
            unreadable: BTreeSet::new(),
        };
        let mut vips = ControlPlaneVips::new(true);
        assert_eq!(vips.absorb(list(&["a", "b"])), [one]);
        assert_eq!(vips.absorb(Change::Apply(key("a"), vec![one, other])), [other]);
        assert!(vips.absorb(Change::Delete(key("a"))).is_empty());
        assert!(vips.absorb(list(&[])).is_empty());
        assert_eq!(vips.addresses().collect::<Vec<_>>(), [one, other]);
    }
}
