//! The `AddressClaim` resource: the Services that a VIP is allocated to, and the node that announces it.
//!
//! Each claim is named after its address. Object names are unique, so creating one is a compare-and-set that
//! prevents double allocation, even with two leaders. The controller writes the spec and speakers write the
//! status. Users write only `reserved` and `reservedFor`.

// KubeSchema copies each struct into a function body, where `pub` cannot be reached.
#![allow(unreachable_pub)]

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, MicroTime, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pool::ConflictDetection;

/// The name must be the address as formatted by `ferrolb_core::net::address::claim_name`.
///
/// Compares canonical strings, because Kubernetes 1.31 estimates an unbounded cost for comparing two IPs.
const NAME_IS_ADDRESS: &str = "isIP(self.metadata.name) \
     ? self.metadata.name == self.spec.address \
     : self.metadata.name.matches('^([0-9a-f]{4}-){7}[0-9a-f]{4}$') \
         && string(ip(self.metadata.name.replace('-', ':'))) == self.spec.address";

/// A rule on the whole object, because one on the status could be bypassed by removing the status.
const EPOCH_IS_MONOTONIC: &str = "!has(oldSelf.status) || !has(oldSelf.status.epoch) \
     || (has(self.status) && has(self.status.epoch) && self.status.epoch >= oldSelf.status.epoch)";

/// An address and the Services that it is allocated to or reserved for.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ferrolb.io",
    version = "v1alpha1",
    kind = "AddressClaim",
    plural = "addressclaims",
    shortname = "aclaim",
    category = "ferrolb",
    status = "AddressClaimStatus",
    derive = "PartialEq",
    attr = r#"expect(clippy::exhaustive_structs, reason = "released")"#,
    doc = "An allocated or reserved IP address, the Services that use it, and the node that announces it.",
    validation = Rule::new(NAME_IS_ADDRESS)
        .message(Message::Expression(
            "'the name \"' + self.metadata.name + '\" does not match the address \"' + self.spec.address + \
             '\": use an IPv4 address unchanged, and write IPv6 as eight groups of four hex digits joined by \"-\"'".into()
        )),
    validation = Rule::new(EPOCH_IS_MONOTONIC)
        .message("status.epoch must not decrease: get the latest claim before updating its status"),
    printcolumn(name = "Address-Pool", type_ = "string", json_path = ".spec.pool"),
    printcolumn(name = "Services", type_ = "string", json_path = ".spec.heldBy"),
    printcolumn(name = "Node", type_ = "string", json_path = ".status.owner.node"),
    printcolumn(name = "Interface", type_ = "string", json_path = ".status.owner.interfaces[*]"),
    printcolumn(name = "State", type_ = "string", json_path = ".spec.state"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Address", type_ = "string", json_path = ".spec.address", priority = 1),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.epoch", priority = 1),
    printcolumn(name = "Subnet", type_ = "string", json_path = ".status.subnet", priority = 1),
    printcolumn(name = "Reserved", type_ = "boolean", json_path = ".spec.reserved", priority = 1),
    printcolumn(name = "Reserved-For", type_ = "string", json_path = ".spec.reservedFor[*].name", priority = 1),
    printcolumn(name = "Not-Announced", type_ = "string", json_path = ".status.conditions[?(@.type==\"Announced\")].reason")
)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct AddressClaimSpec {
    /// The IP address, in canonical form. Immutable.
    #[schemars(schema_with = "address_schema")]
    pub address: String,

    /// Reserves the address for the Services in reservedFor, and keeps the claim while the address is
    /// unallocated. Set by users, never by the controller.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reserved: bool,

    /// Services that can use the reserved address. If empty, none can. Set by users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["namespace".into(), "name".into()]))]
    pub reserved_for: Vec<ServiceReference>,

    /// The pool that the address was allocated from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub pool: Option<String>,

    /// Allocation state of the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<ClaimState>,

    /// When the state last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_since: Option<Time>,

    /// Comma-separated names of the holders, for display.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_by: Option<String>,

    /// The previous holder, which can get the address back during quarantine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_holder: Option<ServiceReference>,

    /// How to check for a conflicting host before the address is first used. If omitted, as for an address
    /// that a Service already had, there is no check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict_detection: Option<ConflictDetection>,

    /// Services that the address is allocated to. A shared address has more than one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["namespace".into(), "name".into()]))]
    pub holders: Vec<ClaimHolder>,
}

/// Allocation state of an address.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ClaimState {
    /// The address is allocated to at least one Service.
    Held,
    /// The last holder is gone, and the owner must stop announcing the address.
    Releasing,
    /// The address is no longer announced, and other Services cannot use it yet.
    Quarantined,
}

/// Namespace and name of a Service.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ServiceReference {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service.
    pub name: String,
}

/// A Service that the address is allocated to.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClaimHolder {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service.
    pub name: String,
    /// UID of the Service, which distinguishes it from a re-created Service of the same name.
    pub uid: String,
    /// Ports of the Service. Holders of the same address cannot use the same port and protocol.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<ClaimPort>,
    /// External traffic policy of the Service: Cluster or Local.
    #[serde(default)]
    pub external_traffic_policy: ClaimTrafficPolicy,
    /// Only Services with the same sharing key can share the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharing_key: Option<String>,
    /// Pod selector of the Service. Set only for sharing with traffic policy Local.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub selector: BTreeMap<String, String>,
    /// Names of the pool's layer2 entries that apply to the Service, and bgp:NAME for each BGPAdvertisement
    /// whose serviceSelectors match it. Unknown names are ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertisements: Vec<String>,
}

/// A Service port.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClaimPort {
    /// Transport protocol of the port.
    pub protocol: ClaimProtocol,
    /// Port number that clients connect to.
    #[schemars(range(min = 1, max = 65535))]
    pub port: i32,
}

/// A transport protocol.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ClaimProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// A Service's `externalTrafficPolicy`.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ClaimTrafficPolicy {
    /// Any node forwards to any endpoint.
    #[default]
    Cluster,
    /// A node forwards only to its own endpoints.
    Local,
}

/// Announcement state of the address, as reported by the speakers.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct AddressClaimStatus {
    /// A counter that increases when the owner changes. It never decreases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub epoch: Option<i64>,

    /// The node that announces the address, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<ClaimOwner>,

    /// The subnet on the owner's interfaces that contains the address, if any. Retained while there is no
    /// owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 43))]
    pub subnet: Option<String>,

    /// The most recent change of owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_move: Option<ClaimMove>,

    /// Conflict: True while a host outside the cluster uses the address.
    /// Announced: False or Unknown, with the cause, while no node announces the address; otherwise absent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// The node that announces an address.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClaimOwner {
    /// Name of the Node.
    pub node: String,
    /// Interfaces on which the address is announced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interfaces: Vec<String>,
    /// MAC address of the first of the interfaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac_address: Option<String>,
    /// When the node started announcing the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<MicroTime>,
}

/// A change of owner.
#[derive(JsonSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClaimMove {
    /// The previous owner, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Reason code, such as NodeDown or Drain.
    pub reason: String,
    /// When the owner changed.
    pub at: MicroTime,
}

fn address_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "string",
        "minLength": 2,
        "maxLength": 45,
        "x-kubernetes-validations": [
            {
                "rule": "isIP(self) && ip.isCanonical(self)",
                "messageExpression": "'\"' + self + '\" is not an IP address in canonical form'",
            },
            {
                "rule": "self == oldSelf",
                "messageExpression": "'the address is immutable: it is \"' + oldSelf + '\", not \"' + self + '\"'",
            },
        ],
    })
}
