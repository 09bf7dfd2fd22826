//! The `BGPPeer` resource.

// KubeSchema copies each struct into a function body, where `pub` cannot be reached.
#![allow(unreachable_pub)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A router that the nodes connect to.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ferrolb.io",
    version = "v1alpha1",
    kind = "BGPPeer",
    plural = "bgppeers",
    category = "ferrolb",
    derive = "PartialEq",
    doc = "A router to which the nodes advertise addresses by BGP."
)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BGPPeerSpec {
    /// The router's IPv4 or IPv6 address.
    pub address: String,

    /// The router's AS number.
    pub asn: u32,

    /// The nodes' AS number. If it equals asn, the sessions are iBGP.
    #[serde(rename = "localASN")]
    pub local_asn: u32,

    /// Unused addresses on the subnet that the nodes share with the router, ideally one per node and IP family. Routes
    /// use them as next hops, and a failed node's address moves to another node by ARP or NDP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub next_hops: Vec<String>,

    /// The key in the Secret ferrolb-bgp that holds the TCP MD5 password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_key: Option<String>,

    /// Nodes that match any of these selectors connect. If omitted or empty, all nodes do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_selectors: Vec<LabelSelector>,

    /// The IP families to advertise. Defaults to both, if the router accepts them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub families: Vec<IpFamily>,

    /// The router's TCP port. Defaults to 179.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,

    /// The address to connect from. Use it with a selector for the one node that has this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_address: Option<String>,

    /// The BGP identifier, written as an IPv4 address. Defaults to an address of the node.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "routerID")]
    pub router_id: Option<String>,

    /// Seconds of silence after which the session ends. Defaults to 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_time_seconds: Option<u16>,

    /// Seconds between keepalives. Defaults to a third of the hold time, which is also the maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keepalive_seconds: Option<u16>,

    /// Whether a router in another AS may be more than one hop away.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub multihop: bool,

    /// Enables BFD, with which the router detects a failed node before the hold time ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bfd: Option<BfdSettings>,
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
    pub receive_interval_ms: Option<u32>,

    /// The shortest interval at which a node sends, in milliseconds. Defaults to 300.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transmit_interval_ms: Option<u32>,

    /// The number of missed packets after which the router declares a node down. Defaults to 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multiplier: Option<u8>,

    /// Whether the nodes wait for the router to start the session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passive: bool,

    /// The lowest TTL that a multihop session accepts. Defaults to any.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "minimumTTL")]
    pub minimum_ttl: Option<u8>,
}
