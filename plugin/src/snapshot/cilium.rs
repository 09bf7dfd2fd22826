//! Cilium's mode, from the ConfigMap that its chart writes, and its network policies.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::DynamicObject;

use super::workload::is_true;
use crate::client::{Client, Selector};

pub(crate) const GROUP: &str = "cilium.io";
pub(crate) const CONFIG_MAP: &str = "cilium-config";

const KUBE_PROXY_REPLACEMENT: &str = "kube-proxy-replacement";

#[derive(Clone, Debug, Default)]
pub(crate) struct Cilium {
    pub(crate) namespace: String,
    pub(crate) settings: BTreeMap<String, String>,
    /// The CiliumNetworkPolicies and CiliumClusterwideNetworkPolicies. `None` if they could not be listed.
    pub(crate) policies: Option<Vec<DynamicObject>>,
}

impl Cilium {
    /// Reads the settings. Many clusters have no Cilium, so a failed request is ignored.
    pub(super) async fn read(client: &Client) -> Option<Self> {
        let by_name = format!("metadata.name={CONFIG_MAP}");
        let config_maps = client.readable::<ConfigMap>(Selector::ALL.fields(&by_name)).await;
        let found = config_maps.ok()?.into_iter().map(|config_map| Self {
            namespace: config_map.metadata.namespace.unwrap_or_default(),
            settings: config_map.data.unwrap_or_default(),
            policies: None,
        });
        // Users also give this name to a ConfigMap with Cilium's Helm values.
        found
            .filter(|cilium| cilium.settings.contains_key(KUBE_PROXY_REPLACEMENT))
            .min_by_key(|cilium| cilium.namespace != "kube-system")
    }

    pub(super) async fn read_policies(&mut self, client: &Client) -> Result<()> {
        let list = |kind| client.list_foreign(GROUP, kind, &["v2"], Selector::ALL);
        let (namespaced, clusterwide) = tokio::try_join!(
            list("CiliumNetworkPolicy"),
            list("CiliumClusterwideNetworkPolicy")
        )?;
        self.policies = Some([namespaced, clusterwide].concat());
        Ok(())
    }

    /// The value of a key of the ConfigMap, unless it is absent or empty.
    pub(crate) fn setting(&self, key: &str) -> Option<&str> {
        let value = self.settings.get(key)?;
        (!value.is_empty()).then_some(value)
    }

    /// Whether a setting that is off by default is on.
    pub(crate) fn is_enabled(&self, key: &str) -> bool {
        self.setting(key).is_some_and(is_true)
    }

    /// Whether a setting that is on by default is off.
    pub(crate) fn is_disabled(&self, key: &str) -> bool {
        self.setting(key).is_some_and(|value| !is_true(value))
    }

    /// Whether Cilium forwards the traffic of LoadBalancer Services. `None` for the modes of old versions in which
    /// the agent decides that.
    pub(crate) fn replaces_kube_proxy(&self) -> Option<bool> {
        match self.setting(KUBE_PROXY_REPLACEMENT) {
            _ if self.is_enabled("enable-node-port") => Some(true),
            Some("true" | "strict") => Some(true),
            Some("false" | "disabled") => Some(false),
            _ => None,
        }
    }

    /// Whether pods' packets leave the node without passing netfilter. That is Cilium's default, but it falls back to
    /// legacy host routing if kube-proxy or its own masquerading needs iptables.
    pub(crate) fn has_bpf_host_routing(&self) -> bool {
        let masquerades =
            !self.is_disabled("enable-ipv4-masquerade") || !self.is_disabled("enable-ipv6-masquerade");
        let needs_iptables = masquerades && !self.is_enabled("enable-bpf-masquerade");
        matches!(self.setting(KUBE_PROXY_REPLACEMENT), Some("true" | "strict"))
            && !self.is_enabled("enable-host-legacy-routing")
            && !needs_iptables
    }

    pub(crate) fn has_xdp(&self) -> bool {
        let mode = self
            .setting("node-port-acceleration")
            .or(self.setting("bpf-lb-acceleration"));
        mode.is_some_and(|mode| mode != "disabled")
    }

    /// Whether a node replaces the client's address when it forwards this protocol to a pod on another node. The
    /// alternative is direct server return (DSR).
    pub(crate) fn uses_snat(&self, protocol: &str) -> bool {
        match self.setting("bpf-lb-mode") {
            Some("dsr") => false,
            Some("hybrid") => protocol != "TCP",
            _ => true,
        }
    }

    /// Whether all nodes choose the same pod for a connection.
    pub(crate) fn uses_maglev(&self) -> bool {
        self.setting("bpf-lb-algorithm") == Some("maglev")
    }

    pub(crate) fn uses_tunnel(&self) -> bool {
        self.setting("routing-mode") != Some("native") && self.setting("tunnel") != Some("disabled")
    }

    /// Whether Cilium's pools, if there are any, serve the Services without a class.
    pub(crate) fn allocates_from_pools(&self) -> bool {
        self.default_ipam() == "lbipam" && !self.is_disabled("enable-lb-ipam")
    }

    /// Whether Cilium gives the nodes' addresses to the Services without a class.
    pub(crate) fn allocates_node_addresses(&self) -> bool {
        self.default_ipam() == "nodeipam" && self.is_enabled("enable-node-ipam")
    }

    fn default_ipam(&self) -> &str {
        self.setting("default-lb-service-ipam").unwrap_or("lbipam")
    }
}

/// Names the ConfigMap.
impl fmt::Display for Cilium {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConfigMap {}/{CONFIG_MAP}", self.namespace)
    }
}
