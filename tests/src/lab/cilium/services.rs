//! Serves an application with Cilium's own LB IPAM and L2 announcements.

use std::net::IpAddr;

use anyhow::{Context, Result};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use serde_json::{Value, json};

use super::NAMESPACE;
use crate::lab::{Lab, eventually};
use crate::timeouts::SETTLING;

/// The spec of a Service for the pods `web`, with a traffic policy.
///
/// Each policy has its own port on the pods. Cilium keeps a client's address and port, so two connections from one
/// port to two VIPs would be the same connection to a pod, and the second would reset the first.
pub fn web_service(policy: &str) -> Value {
    let target = if policy == "Local" { 8081 } else { 8080 };
    let ports = [("tcp", "TCP"), ("udp", "UDP")].map(
        |(name, protocol)| json!({"name": name, "protocol": protocol, "port": 80, "targetPort": target}),
    );
    json!({"selector": {"app": "web"}, "externalTrafficPolicy": policy, "ports": ports})
}

impl Lab {
    /// Runs a pod of the application `web` on every node.
    pub fn run_web_everywhere(&self) -> Result<()> {
        self.apply(include_str!("web.yaml"))?;
        let status = ["rollout", "status", "daemonset/web", "--timeout=3m"];
        self.kubectl(status).map(drop)
    }

    /// Creates a CiliumLoadBalancerIPPool from the first and last address of each range.
    pub fn create_cilium_pool(&self, name: &str, ranges: &[(&str, &str)], is_disabled: bool) -> Result<()> {
        let blocks = ranges
            .iter()
            .map(|(start, stop)| json!({"start": start, "stop": stop}));
        let pool = json!({
            "apiVersion": "cilium.io/v2", "kind": "CiliumLoadBalancerIPPool", "metadata": {"name": name},
            "spec": {"blocks": Vec::from_iter(blocks), "disabled": is_disabled},
        });
        self.apply(&pool.to_string())
    }

    /// Lets Cilium announce every Service. Call it once they have addresses, because the agents can miss later ones.
    pub fn create_cilium_announcements(&self, name: &str) -> Result<()> {
        let policy = json!({
            "apiVersion": "cilium.io/v2alpha1", "kind": "CiliumL2AnnouncementPolicy", "metadata": {"name": name},
            "spec": {"loadBalancerIPs": true},
        });
        self.apply(&policy.to_string())
    }

    /// Waits until an agent announces a Service, and returns its node.
    pub async fn cilium_lease_holder(&self, service: &str) -> Result<String> {
        let leases: Api<Lease> = Api::namespaced(self.client(), NAMESPACE);
        let name = format!("cilium-l2announce-default-{service}");
        eventually(SETTLING, &format!("an agent holds {name}"), async || {
            let spec = leases.get(&name).await?.spec.unwrap_or_default();
            let holder = spec.holder_identity.filter(|node| !node.is_empty());
            holder.context("it has no holder")
        })
        .await
    }

    /// Waits until a dual-stack Service has addresses, which the packet oracle then lets Cilium announce.
    pub async fn wait_cilium_addresses(&self, service: &str) -> Result<Vec<IpAddr>> {
        let vips = self.wait_addresses(service, 2).await?;
        for vip in &vips {
            self.oracle()?.leave_alone(*vip);
        }
        Ok(vips)
    }
}
