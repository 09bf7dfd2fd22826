//! The `AddressPool` resource. Administrators write the spec, and the controller writes the status.

// KubeSchema copies each struct into a function body, where `pub` cannot be reached.
#![allow(unreachable_pub)]
#![allow(
    clippy::duplicated_attributes,
    reason = "printer columns share their type and priority"
)]

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::entry::AddressEntry;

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
    attr = "non_exhaustive",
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
    ),
    printcolumn(name = "Prefix", type_ = "string", json_path = ".status.prefix.current", priority = 1)
)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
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

    /// The router's addresses on the pool's network, at most one per IP family. Replies to clients on
    /// other networks go there instead of following the node's routes. Needs the datapath.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "gateways_schema")]
    pub gateways: Vec<IpAddr>,

    /// Whether to replace the first 64 bits of the global IPv6 entries with the prefix that the router
    /// advertises to the nodes. Requests and reservations keep using the prefix that is written here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow_prefix: bool,
}

impl Default for AddressPoolSpec {
    fn default() -> Self {
        Self {
            addresses: Vec::new(),
            exclude: Vec::new(),
            auto_assign: default_auto_assign(),
            avoid_buggy_ips: false,
            quarantine: default_quarantine(),
            conflict_detection: ConflictDetection::default(),
            allocation: None,
            sharing: PoolSharing::default(),
            layer2: None,
            gateways: Vec::new(),
            follow_prefix: false,
        }
    }
}

/// Restricts which Services can use a pool. Omitted or empty fields impose no restriction.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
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

/// How address conflicts with other hosts are detected.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ConflictDetection {
    /// Probe with ARP or NDP.
    #[default]
    Probe,
    /// Do not probe. The value is not "Off", which YAML reads as a boolean.
    None,
}

/// Which Services with the same sharing key can share an address.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum PoolSharing {
    /// Services in the same namespace.
    #[default]
    SameNamespace,
    /// Services in any namespace that can use the pool.
    CrossNamespace,
}

/// Nodes and interfaces that may announce a pool's addresses.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Layer2Advertisement {
    /// Name of the entry, unique within the pool. Defaults to "default", so at most one entry can omit
    /// it.
    #[serde(default = "default_advertisement_name")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Only Services that match any of these selectors are announced. If omitted or empty, all are. The keys
    /// io.kubernetes.service.namespace and io.kubernetes.service.name match a Service's namespace and name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "crate::bgp::schema::selectors")]
    pub service_selectors: Vec<LabelSelector>,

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

/// A weighted preference for a set of nodes.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PreferredNodes {
    /// Weight added to the score of each matching node.
    #[schemars(range(min = 1, max = 100), extend("format" = "int32"))]
    pub weight: u32,

    /// Selects the preferred nodes by label.
    pub selector: LabelSelector,
}

/// The state of the pool, as observed by the controller.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct AddressPoolStatus {
    /// Address counts by IP family and state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<PoolCapacity>,

    /// Ready is False if an entry or selector is invalid. Overlap is True if addresses also belong to
    /// another pool or a node, or are reserved by their subnet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,

    /// The state of followPrefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<PrefixStatus>,

    /// The addresses that are or were a Node's own, each with its Node. Only a Node that lists one announces it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_addresses: BTreeMap<String, String>,
}

/// The prefix that a pool follows.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixStatus {
    /// The /64 in which the pool allocates. Absent until the nodes have agreed on one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// The prefix that the pool has left. The pool returns to it if it is advertised again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// The prefixes that have long been advertised beside the current one. They replace it only after 10 minutes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
    /// Why the pool cannot follow the prefix at present. It keeps its addresses meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Counts per family.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PoolCapacity {
    /// IPv4 addresses.
    pub ipv4: FamilyCapacity,
    /// IPv6 addresses.
    pub ipv6: FamilyCapacity,
}

/// Address counts of one IP family, capped at 2^63-1.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct FamilyCapacity {
    /// Sum of the assigned, reserved, quarantined and available addresses.
    pub total: i64,
    /// Addresses assigned to Services.
    pub assigned: i64,
    /// Unassigned addresses that an AddressClaim reserves or a pending Service requests.
    #[serde(default)]
    pub reserved: i64,
    /// Released addresses that are in quarantine.
    pub quarantined: i64,
    /// Addresses available for allocation.
    pub available: i64,
}

pub(crate) fn default_auto_assign() -> bool {
    true
}

/// The name of an unnamed `layer2` entry, and of the implicit one of a pool without `layer2`.
pub const DEFAULT_ADVERTISEMENT: &str = "default";

pub(crate) fn default_advertisement_name() -> String {
    DEFAULT_ADVERTISEMENT.to_owned()
}

pub(crate) fn default_quarantine() -> String {
    "60s".to_owned()
}

/// The quarantine is limited to a week, because the claim is retained until it ends.
pub(crate) fn quarantine_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "string",
        "minLength": 2,
        "maxLength": 32,
        "x-kubernetes-validations": [
            {
                "rule": "self.matches('^([0-9]{1,5}(ms|s|m|h)){1,3}$') && duration(self) <= duration('168h')",
                "messageExpression": "'\"' + self + '\" is not a duration from 0s to 168h, such as 60s, 5m or 1h30m'",
            },
        ],
    })
}

fn gateways_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "array",
        "maxItems": 2,
        "items": {
            "type": "string",
            "maxLength": 64,
            "x-kubernetes-validations": [{
                "rule": "isIP(self) && (ip(self).isGlobalUnicast() || (ip(self).family() == 6 && ip(self).isLinkLocalUnicast()))",
                "messageExpression": "'\"' + self + '\" must be one unicast address without a prefix length or zone, \
                    such as 192.168.30.1 or fe80::1'",
            }],
        },
        "x-kubernetes-validations": [{
            "rule": "self.size() < 2 || self[0].contains(':') != self[1].contains(':')",
            "messageExpression": "'\"' + self[0] + '\" and \"' + self[1] + '\" are of the same IP family; keep one of them'",
        }],
    })
}
