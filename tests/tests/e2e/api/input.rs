//! Manifests with typos, loose notation and the annotations of other load balancers.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::{Value, json};

use super::shared::with_sole_tenant;
use super::tenant::Tenant;

#[test]
fn input_is_honored_or_causes_one_warning() -> Result<()> {
    with_sole_tenant("input", async |tenant| {
        let pool = json!({
            "addresses": ["10.30.0.50/24"],
            "autoAssign": true,
            "layer2": [{"interfaces": ["eth0"]}],
        });
        tenant.pool("mask", pool).await?;
        // Events for cluster-scoped objects are in the default namespace.
        let cluster = Tenant {
            namespace: "default".to_owned(),
            ..tenant.clone()
        };
        has_one_warning(&cluster, "AddressPool", "mask", "means 10.30.0.0-10.30.0.255").await?;

        let honored = [
            ("comma", "metallb.io/loadBalancerIPs", "10.30.0.11,", "10.30.0.11"),
            (
                "mask",
                "metallb.io/loadBalancerIPs",
                "10.30.0.12/32",
                "10.30.0.12",
            ),
            ("cilium", "lbipam.cilium.io/ips", "10.30.0.13", "10.30.0.13"),
            (
                "kube-vip",
                "kube-vip.io/loadbalancerIPs",
                "10.30.0.14",
                "10.30.0.14",
            ),
        ];
        let ignored = [
            ("renamed", "ferrolb.io/loadBalancerIPs", "10.30.0.15", "10.30.0.1"),
            ("case", "metallb.io/loadbalancerIPs", "10.30.0.16", "10.30.0.2"),
            ("dhcp", "kube-vip.io/loadbalancerIPs", "0.0.0.0", "10.30.0.3"),
        ];
        for (name, key, value, address) in honored.into_iter().chain(ignored) {
            tenant.service(name, annotated(key, value)).await?;
            tenant.wait_for_ingress(name, &[address]).await?;
        }

        tenant
            .change("kube-vip", annotated("kube-vip.io/loadbalancerIPs", "10.30.0.20"))
            .await?;
        has_one_warning(&tenant, "Service", "kube-vip", "already has an address").await?;
        tenant
            .service("next", annotated("io.cilium/lb-ipam-ips", "10.30.0.20"))
            .await?;
        tenant.wait_for_ingress("next", &["10.30.0.20"]).await?;
        tenant.wait_for_ingress("kube-vip", &["10.30.0.14"]).await?;

        // Events are written in order, so duplicates would exist by now.
        for (name, ..) in ignored {
            has_one_warning(&tenant, "Service", name, "ferrolb.io/load-balancer-ips").await?;
        }
        Ok(())
    })
}

fn annotated(key: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {key: value}}})
}

async fn has_one_warning(tenant: &Tenant, kind: &str, name: &str, text: &str) -> Result<()> {
    let expectation = format!("{kind} {name} has one Warning with {text:?}");
    eventually(RECONCILE, &expectation, async || {
        let events = tenant.events(kind, name).await?;
        let matching = events
            .iter()
            .filter(|[type_, _, note]| type_ == "Warning" && note.contains(text));
        ensure!(matching.count() == 1, "{events:?}");
        Ok(())
    })
    .await
}
