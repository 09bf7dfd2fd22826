//! MetalLB's three configuration formats: IPAddressPools with advertisements, the AddressPool resource of
//! version 0.11 and later, and the ConfigMap of versions before 0.13.
//!
//! Each `rest` field collects the keys that its struct does not name.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;

use crate::commands::migrate::fields::Rest;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Protocol {
    Layer2,
    Bgp,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PoolSpec {
    pub(super) addresses: Vec<String>,
    pub(super) auto_assign: Option<bool>,
    #[serde(rename = "avoidBuggyIPs")]
    pub(super) avoid_buggy_ips: bool,
    pub(super) service_allocation: Option<ServiceAllocation>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ServiceAllocation {
    /// 0 means none.
    pub(super) priority: u32,
    pub(super) namespaces: Vec<String>,
    pub(super) namespace_selectors: Vec<LabelSelector>,
    pub(super) service_selectors: Vec<LabelSelector>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AdvertisementSpec {
    pub(super) ip_address_pools: Vec<String>,
    pub(super) ip_address_pool_selectors: Vec<LabelSelector>,
    pub(super) service_selectors: Vec<LabelSelector>,
    pub(super) node_selectors: Vec<LabelSelector>,
    pub(super) preferred_node_selectors: Vec<Preference>,
    pub(super) interfaces: Vec<String>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Preference {
    pub(super) weight: u32,
    pub(super) preference: LabelSelector,
}

/// A pool of the ConfigMap, or the spec of an AddressPool.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct LegacyPool {
    pub(super) name: Option<String>,
    pub(super) protocol: Protocol,
    #[serde(default)]
    pub(super) addresses: Vec<String>,
    #[serde(alias = "autoAssign")]
    pub(super) auto_assign: Option<bool>,
    #[serde(default, alias = "avoidBuggyIPs")]
    pub(super) avoid_buggy_ips: bool,
    #[serde(flatten)]
    pub(super) rest: Rest,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct ConfigFile {
    #[serde(default)]
    pub(super) address_pools: Vec<LegacyPool>,
    #[serde(flatten)]
    pub(super) rest: Rest,
}
