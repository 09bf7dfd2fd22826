//! The documented migration from kube-vip and from Cilium. Neither runs: the test creates their objects, and the
//! Service status that they leave.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::{Value, json};

use crate::plugin::Plugin;
use crate::tenant::Tenant;

/// The product, and the namespace, name and address of each Service in its sample.
const SAMPLES: [(&str, &[[&str; 3]]); 2] = [
    (
        "kube-vip",
        &[
            ["default", "web", "192.0.2.17"],
            ["shop", "cart", "192.0.2.22"],
            ["default", "mail", "192.0.2.24"],
            ["default", "dns", "192.0.2.53"],
        ],
    ),
    (
        "cilium",
        &[
            ["default", "dns", "198.51.100.200"],
            ["shop", "cart", "203.0.113.21"],
        ],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn services_of_kube_vip_and_cilium_keep_their_addresses() -> Result<()> {
    let lab = Lab::builder().crds().start().await?;
    let plugin = Plugin::of(&lab);
    let (home, shop) = (
        Tenant::new(&lab, "default").await?,
        Tenant::new(&lab, "shop").await?,
    );
    let tenant = |namespace: &str| if namespace == "shop" { &shop } else { &home };
    plugin.expect("migrate cilium", 2, &["found no CiliumLoadBalancerIPPool"])?;
    lab.apply(&crd("CiliumLoadBalancerIPPool", "ciliumloadbalancerippools", "v2").to_string())?;
    lab.apply(
        &crd(
            "CiliumL2AnnouncementPolicy",
            "ciliuml2announcementpolicies",
            "v2alpha1",
        )
        .to_string(),
    )?;

    for (product, services) in SAMPLES {
        let path = chart::source().join(format!("tests/samples/{product}/resources.yaml"));
        let sample = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        eventually(RECONCILE, "the CRDs are served", async || lab.apply(&sample)).await?;
        for [namespace, name, address] in services {
            let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
            tenant(namespace).change_status(name, status).await?;
        }
        let kept = format!("keep their address: {}; that do not: 0", services.len());
        let pools = plugin.expect(&format!("migrate {product}"), 0, &[&kept])?.stdout;
        let offline = plugin
            .run(&format!("migrate {product} -f -"), &sample)?
            .expect(0, &[&kept])?;
        ensure!(
            offline.stdout == pools,
            "files give {} but the cluster {pools}",
            offline.stdout
        );

        lab.apply(&pools)?;
        let controllers = lab.start_controller(1, &["--leader-elect=false"]).await?;
        for [namespace, name, address] in services {
            tenant(namespace).claim_is(address, "Held").await?;
            tenant(namespace).wait_for_ingress(name, &[address]).await?;
        }
        drop(controllers);
        for [namespace, name, _] in services {
            tenant(namespace).delete(name).await?;
        }
        lab.kubectl(["delete", "addresspools,addressclaims", "--all", "--wait=false"])?;
    }
    Ok(())
}

fn crd(kind: &str, plural: &str, version: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.cilium.io")},
        "spec": {
            "group": "cilium.io", "scope": "Cluster", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
        },
    })
}
