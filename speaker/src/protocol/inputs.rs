//! Merges cluster state, local interfaces and proxy health into the election's `ClusterState`.
//!
//! An interface without working sockets counts as down, because an owner must be able to answer.
//!
//! In the state that the cluster source supplies, `interfaces` are this node's working links, and `away` has the
//! subnets of those that are down.
//!
//! [Glossary](ferrolb_core::glossary): cluster source.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::ownership::NamedOwner;
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::stopped_proxies::StoppedProxies;

use crate::announcer::Unserved;
use crate::netlink::Interfaces;
use crate::proxy_health::ProxyHealth;
use crate::source::ApiState;

/// The inputs other than gossip. They are kept when the speaker rejoins with a new boot ID.
#[derive(Debug, Default)]
pub(super) struct Inputs {
    /// The merged result.
    cluster: Arc<ClusterState>,
    /// The previous process's state from the state file. It is used until the source delivers a complete state.
    restored: Option<ClusterState>,
    /// The owner in each claim's status.
    named_owners: BTreeMap<IpAddr, NamedOwner>,
    interfaces: Arc<Interfaces>,
    has_interfaces: bool,
    /// The interfaces without working sockets.
    unserved: Unserved,
    /// The result of polling `--proxy-health-url`.
    proxy_health: ProxyHealth,
    /// The source of cluster state found this node unhealthy. Either result makes it unhealthy in `cluster`.
    is_source_unhealthy: bool,
}

impl Inputs {
    /// Replaces the cluster state.
    pub(super) fn set_cluster_state(&mut self, api: ApiState) {
        let ApiState {
            facts: mut cluster,
            named_owners,
        } = api;
        let (interfaces, away) = self.interfaces.without(&self.unserved);
        cluster.interfaces = interfaces;
        cluster.away = away;
        self.is_source_unhealthy = cluster.is_proxy_unhealthy;
        cluster.is_proxy_unhealthy |= self.proxy_health.is_unhealthy;
        if cluster.complete {
            self.restored = None;
        }
        self.cluster = Arc::new(cluster);
        self.named_owners = named_owners;
    }

    /// Sets the health of the node's proxies.
    pub(super) fn set_proxy_health(&mut self, health: ProxyHealth) {
        self.proxy_health = health;
        let is_unhealthy = health.is_unhealthy || self.is_source_unhealthy;
        if self.cluster.is_proxy_unhealthy != is_unhealthy {
            Arc::make_mut(&mut self.cluster).is_proxy_unhealthy = is_unhealthy;
        }
    }

    /// The proxies whose stop is all that makes this node unhealthy.
    pub(super) fn stopped_proxies(&self) -> StoppedProxies {
        if self.is_source_unhealthy {
            return StoppedProxies::default();
        }
        self.proxy_health.stopped
    }

    /// Replaces the interfaces. Does nothing for `None`, which precedes the first netlink dump.
    pub(super) fn set_interfaces(&mut self, interfaces: Option<Arc<Interfaces>>, unserved: Unserved) {
        let Some(interfaces) = interfaces else {
            return;
        };
        self.interfaces = interfaces;
        self.unserved = unserved;
        self.has_interfaces = true;
        let (interfaces, away) = self.interfaces.without(&self.unserved);
        if self.cluster.interfaces != interfaces || self.cluster.away != away {
            let cluster = Arc::make_mut(&mut self.cluster);
            cluster.interfaces = interfaces;
            cluster.away = away;
        }
    }

    /// The merged state, without the data from the state file. Use this for writing claim status, which must never
    /// rest on restored data.
    pub(super) fn cluster_state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.cluster)
    }

    /// Adopts the state from the state file, unless a complete state has arrived meanwhile.
    pub(super) fn restore(&mut self, cluster: ClusterState) {
        self.restored = if self.cluster.complete {
            None
        } else {
            Some(cluster)
        };
    }

    /// The state for the election: the restored state if there is one, with this node's current links and health.
    pub(super) fn election_state(&self) -> Arc<ClusterState> {
        let Some(restored) = self.restored.clone() else {
            return self.cluster_state();
        };
        Arc::new(ClusterState {
            interfaces: self.cluster.interfaces.clone(),
            away: self.cluster.away.clone(),
            is_proxy_unhealthy: self.cluster.is_proxy_unhealthy,
            ..restored
        })
    }

    pub(super) fn interfaces(&self) -> &Interfaces {
        &self.interfaces
    }

    /// Whether the first netlink dump is complete.
    pub(super) const fn has_interfaces(&self) -> bool {
        self.has_interfaces
    }

    pub(super) const fn named_owners(&self) -> &BTreeMap<IpAddr, NamedOwner> {
        &self.named_owners
    }
}

#[cfg(test)]
mod tests;
