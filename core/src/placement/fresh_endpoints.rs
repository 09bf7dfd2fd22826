//! Tracks the endpoints that became ready so recently that their node's proxy may still drop their traffic.
//!
//! Such an endpoint is *fresh* for a short time, in which nodes with older endpoints are preferred.
//!
//! For example, a rolling update starts a pod on n2 while the old pod on n1 terminates. [`FreshEndpoints::observe`]
//! starts the new endpoint's grace period, and [`FreshEndpoints::mark`] flags it in the snapshot. n1 therefore keeps
//! the traffic until kube-proxy on n2 has had time to program the new pod.

use std::collections::BTreeMap;

use crate::k8s::node::NodeName;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::placement::cluster_state::{ClusterState, EndpointState, Hosts};

/// The grace periods of endpoints, on a clock whose instants have type `T`.
#[derive(Clone, Debug)]
pub struct FreshEndpoints<T> {
    /// The endpoints at the last call of [`Self::observe`].
    known: BTreeMap<Family, BTreeMap<ServiceKey, Hosts>>,
    /// When the grace period of each fresh endpoint ends.
    until: BTreeMap<(Family, ServiceKey, NodeName), T>,
}

impl<T> Default for FreshEndpoints<T> {
    fn default() -> Self {
        Self {
            known: BTreeMap::new(),
            until: BTreeMap::new(),
        }
    }
}

impl<T: Copy + Ord> FreshEndpoints<T> {
    /// Starts a grace period for each endpoint that has become ready since the last call.
    pub fn observe(&mut self, new: &ClusterState, until: T) {
        if self.known == new.local_endpoints {
            return;
        }
        let is_ready = |hosts: &Hosts, node: &NodeName| hosts.get(node) == Some(&EndpointState::Ready);
        self.until.retain(|(family, service, node), _| {
            new.hosts_in(*family, service)
                .is_some_and(|hosts| is_ready(hosts, node))
        });
        for (&family, services) in &new.local_endpoints {
            for (service, hosts) in services {
                // The endpoints of a newly listed Service are of unknown age.
                let Some(before) = self.known.get(&family).and_then(|known| known.get(service)) else {
                    continue;
                };
                for node in hosts.keys() {
                    if is_ready(hosts, node) && !is_ready(before, node) {
                        self.until.insert((family, service.clone(), node.clone()), until);
                    }
                }
            }
        }
        self.known.clone_from(&new.local_endpoints);
    }

    /// Ends the grace periods of each Service that has only fresh endpoints. For lack of a better node, all their
    /// nodes already advertise the VIP by BGP. If one period ended first, the other nodes would briefly withdraw
    /// their routes.
    pub fn expire_without_alternative(&mut self) {
        let fresh = self.until.clone();
        self.until.retain(|(family, service, _), _| {
            let hosts = self.known.get(family).and_then(|known| known.get(service));
            let is_older = |node: &NodeName| !fresh.contains_key(&(*family, service.clone(), node.clone()));
            hosts.is_some_and(|hosts| hosts.keys().any(is_older))
        });
    }

    /// Ends the grace periods that are over.
    pub fn expire(&mut self, now: T) {
        self.until.retain(|_, until| *until > now);
    }

    /// When the next grace period ends; `None` if no endpoint is fresh.
    pub fn next_expiry(&self) -> Option<T> {
        self.until.values().min().copied()
    }

    /// Sets the state of the fresh endpoints to [`EndpointState::Fresh`].
    pub fn mark(&self, cluster: &mut ClusterState) {
        for (family, service, node) in self.until.keys() {
            let services = cluster.local_endpoints.get_mut(family);
            if let Some(state) = services.and_then(|services| services.get_mut(service)?.get_mut(node)) {
                *state = EndpointState::Fresh;
            }
        }
    }
}
