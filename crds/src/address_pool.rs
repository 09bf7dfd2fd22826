//! The deprecated types of `AddressPool`. Adding a field to them would break the released Rust API, so the
//! extensible types in [`crate::pool`] replace them.

// KubeSchema copies each struct into a function body, where `pub` cannot be reached.
#![allow(unreachable_pub, deprecated)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::entry::AddressEntry;
use crate::pool::{
    self, default_advertisement_name, default_auto_assign, default_quarantine, quarantine_schema,
};
pub use crate::pool::{
    ConflictDetection, DEFAULT_ADVERTISEMENT, FamilyCapacity, PoolCapacity, PoolSharing, PreferredNodes,
};

/// A pool of addresses for Services of type LoadBalancer.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ferrolb.io",
    version = "v1alpha1",
    kind = "AddressPool",
    plural = "addresspools",
    shortname = "apool",
    category = "ferrolb",
    status = "AddressPoolStatus",
    derive = "PartialEq",
    attr = r#"expect(clippy::exhaustive_structs, reason = "released")"#,
    doc = "A pool of addresses that FerroLB allocates to Services of type LoadBalancer.",
    validation = Rule::new("self.metadata.name.size() <= 63")
        .message(Message::Expression(
            "'the name \"' + self.metadata.name + '\" is longer than 63 characters, the limit for a label value'".into()
        )),
    printcolumn(name = "Auto-Assign", type_ = "boolean", json_path = ".spec.autoAssign"),
    printcolumn(name = "IPv4-Assigned", type_ = "integer", json_path = ".status.capacity.ipv4.assigned"),
    printcolumn(name = "IPv4-Available", type_ = "integer", json_path = ".status.capacity.ipv4.available"),
    printcolumn(name = "IPv6-Assigned", type_ = "integer", json_path = ".status.capacity.ipv6.assigned"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Addresses", type_ = "string", json_path = ".spec.addresses", priority = 1),
    printcolumn(
        name = "IPv6-Available",
        type_ = "integer",
        json_path = ".status.capacity.ipv6.available",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct AddressPoolSpec {
    /// Addresses to allocate, in this order: IPv4 or IPv6 CIDRs, first-last ranges or single addresses.
    #[schemars(length(min = 1, max = 256))]
    pub addresses: Vec<AddressEntry>,

    /// Addresses that are never allocated, in the same notation as addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub exclude: Vec<AddressEntry>,

    /// Whether to allocate from this pool to Services that request neither a pool nor an address.
    #[serde(default = "default_auto_assign")]
    pub auto_assign: bool,

    /// Whether to exclude IPv4 addresses that end in .0 or .255, which some old equipment rejects.
    #[serde(default, rename = "avoidBuggyIPs")]
    pub avoid_buggy_ips: bool,

    /// How long a released address is quarantined before another Service can use it, such as 60s or 5m.
    #[serde(default = "default_quarantine")]
    #[schemars(schema_with = "quarantine_schema")]
    pub quarantine: String,

    /// Whether to probe for an address with ARP or NDP before its first use, which takes 0.6 s. An
    /// address that another host uses is not announced, and the Service gets a different one unless it
    /// requested this one.
    #[serde(default)]
    pub conflict_detection: ConflictDetection,

    /// Restricts which Services can use the pool and sets its priority and quota. Unrestricted by
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allocation: Option<PoolAllocation>,

    /// Which Services with the same sharing key can share an address.
    #[serde(default)]
    pub sharing: PoolSharing,

    /// Nodes and interfaces that announce the addresses. If omitted, any node can announce on its default
    /// interfaces. An empty list disables announcements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub layer2: Option<Vec<Layer2Advertisement>>,
}

/// Restricts which Services can use a pool. Omitted or empty fields impose no restriction.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PoolAllocation {
    /// Pools with a lower value are tried first, and pools without a priority last. Ties are broken by
    /// name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2147483647), extend("format" = "int32"))]
    pub priority: Option<u32>,

    /// Namespaces that can use the pool, in addition to those that match namespaceSelectors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 63)))]
    pub namespaces: Vec<String>,

    /// Namespaces that match any of these selectors can use the pool.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub namespace_selectors: Vec<LabelSelector>,

    /// Restricts the pool to Services that match any of these selectors, within the allowed namespaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub service_selectors: Vec<LabelSelector>,

    /// Maximum number of addresses per namespace. A shared address counts once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 2147483647), extend("format" = "int32"))]
    pub max_per_namespace: Option<u32>,
}

/// Nodes and interfaces that may announce a pool's addresses.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Layer2Advertisement {
    /// Name of the entry, unique within the pool. Defaults to "default", so at most one entry can omit
    /// it.
    #[serde(default = "default_advertisement_name")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Nodes that match any of these selectors can announce. If omitted or empty, all nodes can.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub node_selectors: Vec<LabelSelector>,

    /// Interfaces to announce on, such as eth0, bond* or !eth9. Defaults to the interfaces whose subnet
    /// contains the address, or else those with a default route. Only one interface per subnet announces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(min = 1, max = 16), regex(pattern = r"^!?[^!\s/]+$"))
    )]
    pub interfaces: Vec<String>,

    /// Node preferences. A node's score is the sum of the weights of all matching entries. The address
    /// moves to the node with the highest score once that node has been eligible for 10 s.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub preferred_nodes: Vec<PreferredNodes>,
}

/// The state of the pool, as observed by the controller.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct AddressPoolStatus {
    /// Address counts by IP family and state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<PoolCapacity>,

    /// Ready is False if an entry or selector is invalid. Overlap is True if addresses also belong to
    /// another pool or a node, or are reserved by their subnet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

impl From<AddressPool> for pool::AddressPool {
    fn from(object: AddressPool) -> Self {
        Self {
            metadata: object.metadata,
            spec: object.spec.into(),
            status: object.status.map(|status| pool::AddressPoolStatus {
                capacity: status.capacity,
                conditions: status.conditions,
                ..Default::default()
            }),
        }
    }
}

impl From<AddressPoolSpec> for pool::AddressPoolSpec {
    fn from(spec: AddressPoolSpec) -> Self {
        let allocation = |old: PoolAllocation| pool::PoolAllocation {
            priority: old.priority,
            namespaces: old.namespaces,
            namespace_selectors: old.namespace_selectors,
            service_selectors: old.service_selectors,
            max_per_namespace: old.max_per_namespace,
        };
        let entry = |old: Layer2Advertisement| pool::Layer2Advertisement {
            name: old.name,
            service_selectors: Vec::new(),
            node_selectors: old.node_selectors,
            interfaces: old.interfaces,
            preferred_nodes: old.preferred_nodes,
        };
        Self {
            addresses: spec.addresses,
            exclude: spec.exclude,
            auto_assign: spec.auto_assign,
            avoid_buggy_ips: spec.avoid_buggy_ips,
            quarantine: spec.quarantine,
            conflict_detection: spec.conflict_detection,
            sharing: spec.sharing,
            allocation: spec.allocation.map(allocation),
            layer2: spec
                .layer2
                .map(|entries| entries.into_iter().map(entry).collect()),
            ..Self::default()
        }
    }
}
