//! The fields of MetalLB's BGP resources, up to version 0.16. The aliases are their names in the ConfigMap.

use ferrolb_core::k8s::selector::Labels;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use serde::Deserialize;
use serde_json::Value;

use crate::commands::migrate::fields::Rest;

/// A BGPPeer's spec. As in Go, 0 and an empty string mean unset.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PeerSpec {
    #[serde(rename = "myASN", alias = "my-asn")]
    pub(super) my_asn: u32,
    /// Replaces `my_asn` in this session.
    #[serde(rename = "localASN")]
    pub(super) local_asn: u32,
    #[serde(rename = "peerASN", alias = "peer-asn")]
    pub(super) peer_asn: u32,
    #[serde(alias = "peer-address")]
    pub(super) peer_address: String,
    #[serde(alias = "peer-port")]
    pub(super) peer_port: u16,
    #[serde(alias = "source-address")]
    pub(super) source_address: String,
    #[serde(rename = "routerID", alias = "router-id")]
    pub(super) router_id: String,
    #[serde(alias = "hold-time")]
    pub(super) hold_time: String,
    #[serde(alias = "keepalive-time")]
    pub(super) keepalive_time: String,
    pub(super) connect_time: String,
    #[serde(alias = "node-selectors")]
    pub(super) node_selectors: Vec<Selector>,
    /// This field and `password_secret` accept any type, because a type error would quote the value.
    pub(super) password: Value,
    pub(super) password_secret: Value,
    #[serde(alias = "bfd-profile")]
    pub(super) bfd_profile: String,
    #[serde(alias = "ebgp-multihop")]
    pub(super) ebgp_multi_hop: bool,
    #[serde(rename = "disableMP")]
    pub(super) disable_mp: bool,
    pub(super) dual_stack_address_family: bool,
    pub(super) enable_graceful_restart: bool,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ProfileSpec {
    #[serde(rename = "name")]
    _name: String,
    #[serde(alias = "receive-interval")]
    pub(super) receive_interval: Option<u32>,
    #[serde(alias = "transmit-interval")]
    pub(super) transmit_interval: Option<u32>,
    #[serde(alias = "detect-multiplier")]
    pub(super) detect_multiplier: Option<u8>,
    #[serde(alias = "echo-mode")]
    pub(super) echo_mode: bool,
    /// Accepted and ignored, because it has no effect without `echo_mode`.
    #[serde(rename = "echoInterval", alias = "echo-interval")]
    _echo_interval: u32,
    #[serde(alias = "passive-mode")]
    pub(super) passive_mode: bool,
    #[serde(alias = "minimum-ttl")]
    pub(super) minimum_ttl: Option<u8>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AdvertisementSpec {
    pub(super) ip_address_pools: Vec<String>,
    pub(super) ip_address_pool_selectors: Vec<Selector>,
    pub(super) node_selectors: Vec<Selector>,
    pub(super) service_selectors: Vec<Selector>,
    pub(super) peers: Vec<String>,
    #[serde(alias = "aggregation-length")]
    pub(super) aggregation_length: Option<u8>,
    #[serde(alias = "aggregation-length-v6")]
    pub(super) aggregation_length_v6: Option<u8>,
    /// 0 means unset.
    #[serde(alias = "localpref")]
    pub(super) local_pref: u32,
    pub(super) communities: Vec<String>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CommunitySpec {
    pub(super) communities: Vec<Alias>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Alias {
    pub(super) name: String,
    pub(super) value: String,
}

/// A label selector that rejects unknown fields. If they were ignored, a mistyped selector would match everything.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Selector {
    #[serde(alias = "match-labels")]
    match_labels: Option<Labels>,
    #[serde(alias = "match-expressions")]
    match_expressions: Option<Vec<LabelSelectorRequirement>>,
}

pub(super) fn selectors(all: &[Selector]) -> Vec<LabelSelector> {
    let convert = |selector: &Selector| LabelSelector {
        match_labels: selector.match_labels.clone(),
        match_expressions: selector.match_expressions.clone(),
    };
    all.iter().map(convert).collect()
}
