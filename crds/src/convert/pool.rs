//! Converts AddressPools for the controller and the speakers.

mod deprecated;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::placement::cluster_state::{Advertisement, PreferredNodes};
use ferrolb_core::resources::pool::allocation::Allocation;
use ferrolb_core::resources::pool::config::PoolConfig;
use ferrolb_core::resources::pool::prefix::PrefixMode;
use ferrolb_core::resources::pool::{Capacity, DEFAULT_QUARANTINE, Pool, PoolSpec, PoolStatus, Sharing};
use ferrolb_core::resources::selection::ServiceSelectors;
use ferrolb_core::time::Timestamp;
use kube::core::ObjectMeta;
use serde::Deserialize;
use serde_json::Value;

use super::condition::{api_condition, find};
use super::selector::selector;
use super::time::timestamp;
use crate::entry::AddressEntry;
use crate::pool::{
    AddressPool, AddressPoolSpec, AddressPoolStatus, ConflictDetection, FamilyCapacity, Layer2Advertisement,
    PoolAllocation, PoolCapacity, PoolSharing,
};

/// The type of the condition that reports invalid entries.
const READY: &str = "Ready";

/// The type of the condition that names another pool with the same addresses.
const OVERLAP: &str = "Overlap";

#[allow(deprecated)]
pub use self::deprecated::{advertisements, api_status, pool, quarantine};
pub use crate::pool::DEFAULT_ADVERTISEMENT;

impl AddressPoolSpec {
    /// The advertisements of a pool. Omitting `layer2` selects the default interfaces of every node. An empty
    /// list selects nothing.
    pub fn advertisements(&self) -> Vec<Advertisement> {
        match &self.layer2 {
            Some(entries) => entries.iter().map(advertisement).collect(),
            None => vec![Advertisement {
                name: DEFAULT_ADVERTISEMENT.to_owned(),
                node_selectors: Vec::new(),
                interfaces: Vec::new(),
                preferred_nodes: Vec::new(),
            }],
        }
    }

    /// The Services that each of [`Self::advertisements`] selects.
    pub fn layer2_selectors(&self) -> ServiceSelectors {
        let Some(entries) = &self.layer2 else {
            return vec![(DEFAULT_ADVERTISEMENT.to_owned(), Vec::new())];
        };
        entries
            .iter()
            .map(|entry| {
                (
                    entry.name.clone(),
                    entry.service_selectors.iter().map(selector).collect(),
                )
            })
            .collect()
    }

    /// The quarantine period, or `None` if it is not a valid duration. CRD validation normally prevents that.
    pub fn quarantine(&self) -> Option<Duration> {
        let parsed: kube::core::Duration = self.quarantine.parse().ok()?;
        (!parsed.is_negative()).then(|| parsed.into())
    }
}

impl AddressPool {
    /// The valid entries of `status.nodeAddresses`.
    pub fn node_addresses(&self) -> BTreeMap<IpAddr, String> {
        let entries = self.status.iter().flat_map(|status| &status.node_addresses);
        entries
            .filter_map(|(address, node)| Some((address.parse().ok()?, node.clone())))
            .collect()
    }

    /// The IPv6 prefix from the status, which replaces the prefix in the spec. `None` without `followPrefix`.
    pub fn prefix(&self) -> Option<Prefix> {
        if !self.spec.follow_prefix {
            return None;
        }
        let prefix_status = self.status.as_ref()?.prefix.as_ref()?;
        prefix_status.current.as_deref().and_then(Prefix::parse)
    }

    /// The settings that the allocator needs in addition to the result of [`Self::to_core`].
    pub fn config(&self) -> PoolConfig {
        PoolConfig::default()
            .with_prefix_mode(self.prefix_mode())
            .with_layer2_selectors(self.spec.layer2_selectors())
    }

    /// Which IPv6 prefix the pool uses: the router's with `followPrefix`, or else the one written in the spec.
    pub fn prefix_mode(&self) -> PrefixMode {
        match self.prefix() {
            Some(prefix) => PrefixMode::Following(prefix),
            None if self.spec.follow_prefix => PrefixMode::Unknown,
            None => PrefixMode::Written,
        }
    }

    /// Converts a pool for the allocator.
    pub fn to_core(&self) -> Pool {
        let AddressPoolSpec {
            addresses,
            exclude,
            auto_assign,
            avoid_buggy_ips,
            quarantine: _,
            conflict_detection,
            allocation,
            sharing,
            layer2: _,
            gateways: _,
            follow_prefix: _,
        } = &self.spec;
        let texts = |entries: &[AddressEntry]| entries.iter().map(|entry| entry.0.clone()).collect();
        Pool {
            name: self.metadata.name.as_deref().unwrap_or_default().into(),
            uid: self.metadata.uid.as_deref().unwrap_or_default().into(),
            resource_version: self
                .metadata
                .resource_version
                .as_deref()
                .unwrap_or_default()
                .into(),
            created: self
                .metadata
                .creation_timestamp
                .as_ref()
                .map_or(Timestamp(0), timestamp),
            spec: PoolSpec {
                addresses: texts(addresses),
                exclude: texts(exclude),
                auto_assign: *auto_assign,
                avoid_buggy_ips: *avoid_buggy_ips,
                quarantine: self.spec.quarantine().unwrap_or(DEFAULT_QUARANTINE),
                detects_conflicts: *conflict_detection == ConflictDetection::Probe,
                allocation: allocation.as_ref().map(core_allocation).unwrap_or_default(),
                sharing: match sharing {
                    PoolSharing::SameNamespace => Sharing::SameNamespace,
                    PoolSharing::CrossNamespace => Sharing::CrossNamespace,
                },
                advertisements: self
                    .spec
                    .advertisements()
                    .into_iter()
                    .map(|entry| entry.name)
                    .collect(),
            },
            unreadable: None,
            status: self.status.as_ref().and_then(pool_status),
        }
    }
}

/// A placeholder for a malformed pool. It keeps existing allocations and allows no new ones.
pub fn unreadable(metadata: &ObjectMeta, raw: &Value, error: &str) -> Pool {
    let known = raw
        .get("status")
        .and_then(|status| AddressPoolStatus::deserialize(status).ok());
    let nothing = AddressPoolSpec {
        auto_assign: false,
        ..AddressPoolSpec::default()
    };
    let object = AddressPool {
        metadata: metadata.clone(),
        spec: nothing,
        status: known,
    };
    Pool {
        unreadable: Some(error.to_owned()),
        ..object.to_core()
    }
}

impl From<&PoolStatus> for AddressPoolStatus {
    fn from(status: &PoolStatus) -> Self {
        let PoolStatus {
            v4,
            v6,
            ready,
            overlap,
        } = status;
        let conditions = [(READY, ready), (OVERLAP, overlap)];
        Self {
            prefix: None,
            node_addresses: BTreeMap::new(),
            capacity: Some(PoolCapacity {
                ipv4: api_capacity(*v4),
                ipv6: api_capacity(*v6),
            }),
            conditions: conditions
                .into_iter()
                .filter_map(|(type_, condition)| Some(api_condition(type_, condition.as_ref()?)))
                .collect(),
        }
    }
}

fn pool_status(status: &AddressPoolStatus) -> Option<PoolStatus> {
    let PoolCapacity { ipv4, ipv6 } = status.capacity.as_ref()?;
    Some(PoolStatus {
        v4: capacity(*ipv4),
        v6: capacity(*ipv6),
        ready: find(&status.conditions, READY),
        overlap: find(&status.conditions, OVERLAP),
    })
}

fn capacity(stored: FamilyCapacity) -> Capacity {
    Capacity {
        total: stored.total,
        assigned: stored.assigned,
        reserved: stored.reserved,
        quarantined: stored.quarantined,
        available: stored.available,
    }
}

fn api_capacity(counted: Capacity) -> FamilyCapacity {
    FamilyCapacity {
        total: counted.total,
        assigned: counted.assigned,
        reserved: counted.reserved,
        quarantined: counted.quarantined,
        available: counted.available,
    }
}

fn core_allocation(allocation: &PoolAllocation) -> Allocation {
    let PoolAllocation {
        priority,
        namespaces,
        namespace_selectors,
        service_selectors,
        max_per_namespace,
    } = allocation;
    Allocation {
        priority: *priority,
        namespaces: namespaces.iter().cloned().collect(),
        namespace_selectors: namespace_selectors.iter().map(selector).collect(),
        service_selectors: service_selectors.iter().map(selector).collect(),
        max_per_namespace: *max_per_namespace,
    }
}

fn advertisement(entry: &Layer2Advertisement) -> Advertisement {
    Advertisement {
        name: entry.name.clone(),
        node_selectors: entry.node_selectors.iter().map(selector).collect(),
        interfaces: entry.interfaces.clone(),
        preferred_nodes: entry
            .preferred_nodes
            .iter()
            .map(|preferred| PreferredNodes {
                weight: preferred.weight,
                selector: selector(&preferred.selector),
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_spec(json: serde_json::Value) -> AddressPoolSpec {
        serde_json::from_value(json).expect("a pool spec")
    }

    #[test]
    fn omitted_layer2_selects_every_node() {
        let spec = mk_spec(serde_json::json!({"addresses": ["192.0.2.1"]}));
        let expected = Advertisement {
            name: "default".to_owned(),
            node_selectors: vec![],
            interfaces: vec![],
            preferred_nodes: vec![],
        };
        assert_eq!(spec.advertisements(), [expected]);
    }

    #[test]
    fn empty_layer2_disables_announcements() {
        let spec = mk_spec(serde_json::json!({"addresses": ["192.0.2.1"], "layer2": []}));
        assert_eq!(spec.advertisements(), []);
    }

    #[test]
    fn quarantine_defaults_to_one_minute() {
        let spec = mk_spec(serde_json::json!({"addresses": ["192.0.2.1"]}));
        assert_eq!(spec.quarantine(), Some(Duration::from_secs(60)));
        let spec = mk_spec(serde_json::json!({"addresses": ["192.0.2.1"], "quarantine": "1h30m"}));
        assert_eq!(spec.quarantine(), Some(Duration::from_secs(5400)));
    }

    #[test]
    fn status_round_trips() {
        let status = PoolStatus {
            v4: Capacity {
                total: 41,
                assigned: 3,
                reserved: 1,
                quarantined: 2,
                available: 35,
            },
            v6: Capacity::default(),
            ready: Some(ferrolb_core::k8s::condition::Condition {
                status: true,
                reason: "Valid".to_owned(),
                message: String::new(),
                since: Timestamp(1_800_000_000),
            }),
            overlap: None,
        };
        let object = AddressPool {
            metadata: kube::core::ObjectMeta {
                name: Some("home".to_owned()),
                ..Default::default()
            },
            spec: mk_spec(serde_json::json!({"addresses": ["192.0.2.1"], "exclude": ["192.0.2.1"]})),
            status: Some((&status).into()),
        };
        let read = object.to_core();
        assert_eq!(read.status, Some(status));
        assert_eq!(read.spec.exclude, ["192.0.2.1"]);
        assert_eq!(*read.spec.advertisements, [DEFAULT_ADVERTISEMENT]);
    }
}
