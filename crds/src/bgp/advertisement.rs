//! The `BGPAdvertisement` resource.

// KubeSchema copies each struct into a function body, where `pub` cannot be reached.
#![allow(unreachable_pub)]
#![allow(
    clippy::duplicated_attributes,
    reason = "printer columns share their type and priority"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use super::schema;

/// Which addresses are advertised, by which nodes, to which routers.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "ferrolb.io",
    version = "v1alpha1",
    kind = "BGPAdvertisement",
    plural = "bgpadvertisements",
    category = "ferrolb",
    derive = "PartialEq",
    attr = r#"expect(clippy::exhaustive_structs, reason = "released")"#,
    doc = "Advertises the allocated addresses of pools to BGPPeers.",
    printcolumn(name = "Pools", type_ = "string", json_path = ".spec.pools"),
    printcolumn(name = "Peers", type_ = "string", json_path = ".spec.peers"),
    printcolumn(name = "Communities", type_ = "string", json_path = ".spec.communities"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Pool-Selectors",
        type_ = "string",
        json_path = ".spec.poolSelectors",
        priority = 1
    ),
    printcolumn(
        name = "Peer-Selectors",
        type_ = "string",
        json_path = ".spec.peerSelectors",
        priority = 1
    ),
    printcolumn(
        name = "Node-Selectors",
        type_ = "string",
        json_path = ".spec.nodeSelectors",
        priority = 1
    )
)]
// All fields are optional, so a manifest may omit the spec.
#[schemars(extend("default" = {}))]
#[x_kube(validation = Rule::new(schema::SELECTED_ROUTES_ARE_HOST_ROUTES).message(schema::AGGREGATE_OF_SELECTED))]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BGPAdvertisementSpec {
    /// Names of AddressPools, in addition to those that match poolSelectors. Without both, all pools are advertised.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 63)))]
    pub pools: Vec<String>,

    /// AddressPools that match any of these selectors are advertised.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::selectors")]
    pub pool_selectors: Vec<LabelSelector>,

    /// Only Services that match any of these selectors are advertised. If omitted or empty, all are. The keys
    /// io.kubernetes.service.namespace and io.kubernetes.service.name match a Service's namespace and name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::selectors")]
    pub service_selectors: Vec<LabelSelector>,

    /// Names of BGPPeers, in addition to those that match peerSelectors. Without both, all peers get the routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 253)))]
    pub peers: Vec<String>,

    /// BGPPeers that match any of these selectors get the routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::selectors")]
    pub peer_selectors: Vec<LabelSelector>,

    /// Nodes that match any of these selectors advertise. If omitted or empty, all nodes do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::selectors")]
    pub node_selectors: Vec<LabelSelector>,

    /// The prefix length of IPv4 routes. Defaults to 32, one route per address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32), extend("format" = "int32"))]
    pub aggregation_length: Option<u8>,

    /// The prefix length of IPv6 routes. Defaults to 128, one route per address.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        rename = "aggregationLengthV6"
    )]
    #[schemars(range(min = 1, max = 128), extend("format" = "int32"))]
    pub aggregation_length_v6: Option<u8>,

    /// The local preference of the routes, for iBGP peers. Defaults to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = u32::MAX), extend("format" = "int64"))]
    pub local_preference: Option<u32>,

    /// Communities such as 65000:100 or no-export, and large communities such as 65000:1:100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "schema::communities")]
    pub communities: Vec<String>,
}
