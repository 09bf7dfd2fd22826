//! The `BGPPeer` resource.

// KubeSchema copies each struct into a function body, where `pub` cannot be reached.
#![allow(unreachable_pub)]
#![allow(
    clippy::duplicated_attributes,
    reason = "printer columns share their type and priority"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema;

/// A router that the nodes connect to.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ferrolb.io",
    version = "v1alpha1",
    kind = "BGPPeer",
    plural = "bgppeers",
    category = "ferrolb",
    derive = "PartialEq",
    attr = r#"expect(clippy::exhaustive_structs, reason = "released")"#,
    doc = "A router to which the nodes advertise addresses by BGP.",
    printcolumn(name = "Address", type_ = "string", json_path = ".spec.address"),
    printcolumn(name = "ASN", type_ = "integer", json_path = ".spec.asn"),
    printcolumn(name = "Local-ASN", type_ = "integer", json_path = ".spec.localASN"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Next-Hops",
        type_ = "string",
        json_path = ".spec.nextHops",
        priority = 1
    )
)]
#[x_kube(
    validation = Rule::new(schema::SOURCE_HAS_SAME_FAMILY)
        .field_path(".sourceAddress")
        .message("must have the same IP family as the router's address"),
    validation = Rule::new(schema::NEXT_HOPS_ARE_UNUSED)
        .field_path(".nextHops")
        .message("must list unused addresses, not the router's address or the source address"),
    validation = Rule::new(schema::KEEPALIVE_FITS_HOLD_TIME)
        .field_path(".keepaliveSeconds")
        .message("must be at most a third of holdTimeSeconds, which defaults to 9")
)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BGPPeerSpec {
    /// The router's IPv4 or IPv6 address.
    #[schemars(schema_with = "schema::endpoint")]
    pub address: String,

    /// The router's AS number.
    #[schemars(schema_with = "schema::as_number")]
    pub asn: u32,

    /// The nodes' AS number. If it equals asn, the sessions are iBGP.
    #[serde(rename = "localASN")]
    #[schemars(schema_with = "schema::as_number")]
    pub local_asn: u32,

    /// Unused addresses on the subnet that the nodes share with the router, ideally one per node and IP family. Routes
    /// use them as next hops, and a failed node's address moves to another node by ARP or NDP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::next_hops")]
    pub next_hops: Vec<String>,

    /// The key in the Secret ferrolb-bgp that holds the TCP MD5 password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[-._a-zA-Z0-9]+$"))]
    pub password_key: Option<String>,

    /// Nodes that match any of these selectors connect. If omitted or empty, all nodes do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::selectors")]
    pub node_selectors: Vec<LabelSelector>,

    /// The IP families to advertise. Defaults to both, if the router accepts them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    pub families: Vec<IpFamily>,

    /// The router's TCP port. Defaults to 179.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535), extend("format" = "int32"))]
    pub port: Option<u16>,

    /// The address to connect from. Use it with a selector for the one node that has this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "schema::endpoint")]
    pub source_address: Option<String>,

    /// The BGP identifier, written as an IPv4 address. Defaults to an address of the node.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "routerID")]
    #[schemars(schema_with = "schema::router_id")]
    pub router_id: Option<String>,

    /// Seconds of silence after which the session ends. Defaults to 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 3, max = 65535), extend("format" = "int32"))]
    pub hold_time_seconds: Option<u16>,

    /// Seconds between keepalives. Defaults to a third of the hold time, which is also the maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 21845), extend("format" = "int32"))]
    pub keepalive_seconds: Option<u16>,

    /// Forces multihop BFD. By default, it is used if the router is outside the node's subnets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub multihop: bool,

    /// Enables BFD, with which the router detects a failed node before the hold time ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bfd: Option<BfdSettings>,

    /// Whether routes carry a MED, which the surviving nodes lower when one fails. Defaults to true without BFD. Turn it
    /// off for anycast beside other advertisers in the nodes' AS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub med_failover: Option<bool>,

    /// Whether the router may keep a node's routes for 30 s after its speaker stops. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graceful_restart: Option<bool>,
}

/// An IP family.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum IpFamily {
    /// IPv4 unicast.
    IPv4,
    /// IPv6 unicast.
    IPv6,
}

/// The settings of the BFD sessions with a router.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BfdSettings {
    /// The shortest interval at which the router may send, in milliseconds. Defaults to 300.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 60000), extend("format" = "int32"))]
    pub receive_interval_ms: Option<u32>,

    /// The shortest interval at which a node sends, in milliseconds. Defaults to 300.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 60000), extend("format" = "int32"))]
    pub transmit_interval_ms: Option<u32>,

    /// The number of missed packets after which the router declares a node down. Defaults to 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 255), extend("format" = "int32"))]
    pub multiplier: Option<u8>,

    /// Whether the nodes wait for the router to start the session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passive: bool,

    /// The lowest TTL that a multihop session accepts. Defaults to any.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "minimumTTL")]
    #[schemars(range(min = 1, max = 255), extend("format" = "int32"))]
    pub minimum_ttl: Option<u8>,
}
