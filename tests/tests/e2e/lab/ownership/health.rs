//! A node that cannot serve holds no VIPs, except for its own addresses.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually, throughout};
use serde_json::json;

use super::{OWNERS, four_monitored_nodes};

/// Covers the node controller's grace period, the detection of a dead watch and the speaker's debounce.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
async fn not_ready_and_out_of_service_nodes_keep_only_their_own_addresses() -> Result<()> {
    let lab = four_monitored_nodes().start().await?;
    lab.separate().await?;
    let [v4, v6] = VIPS;
    let tainted = lab.wait_owned(v4).await?.node;
    let not_ready = lab.wait_owned(v6).await?.node;
    let own = serve_own_addresses(&lab, &tainted).await?;

    let taint = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";
    lab.kubectl(["taint", "node", &tainted, taint])?;
    lab.node(&not_ready)?.cut_management()?;
    eventually(NOT_READY_TIMEOUT, "the healthy node owns both VIPs", async || {
        for vip in VIPS {
            let owner = lab.owned(vip).await?.node;
            ensure!(owner != tainted && owner != not_ready, "{owner} owns {vip}");
        }
        Ok(())
    })
    .await?;
    for vip in VIPS {
        lab.wait_served(vip).await?;
    }
    for vip in own {
        assert_eq!(lab.wait_owned(vip).await?.node, tainted);
    }

    lab.node(&tainted)?.term_speaker().await?;
    throughout(
        Duration::from_secs(1),
        "no node takes another's address",
        async || {
            for name in OWNERS.into_iter().filter(|name| *name != tainted) {
                for vip in own {
                    ensure!(lab.answering_on(name, vip).await? == 0, "{name} took {vip}");
                }
            }
            Ok(())
        },
    )
    .await
}

/// Creates a pool of a node's addresses and a Service, and checks that the node serves it without a warning.
async fn serve_own_addresses(lab: &Lab, name: &str) -> Result<[IpAddr; 2]> {
    let lan = lab.node(name)?.lan();
    let [v4, v6]: [IpAddr; 2] = [lan.ipv4().into(), lan.ipv6().into()];
    let pool = json!({
        "apiVersion": "ferrolb.io/v1alpha1",
        "kind": "AddressPool",
        "metadata": {"name": "own"},
        "spec": {"addresses": [format!("{v4}/32"), format!("{v6}/128")], "autoAssign": false},
    });
    lab.apply(&pool.to_string())?;
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "own", "annotations": {"metallb.io/address-pool": "own"}},
        "spec": {
            "type": "LoadBalancer",
            "ipFamilyPolicy": "RequireDualStack",
            "selector": {"app": WEB},
            "ports": [{"port": 80, "targetPort": 8080}],
        },
    });
    lab.apply(&service.to_string())?;
    for vip in [v4, v6] {
        assert_eq!(lab.wait_served(vip).await?.node, name);
    }
    assert_eq!(
        lab.speaker_state(name).await?["api"]["answeredByKernel"],
        json!({})
    );
    let events = lab.kubectl(["get", "events", "--all-namespaces"])?;
    ensure!(
        !events.contains("AddressConflict") && !events.contains("NodeAddress"),
        "{events}"
    );
    Ok([v4, v6])
}
