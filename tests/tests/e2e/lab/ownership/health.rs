//! A node that cannot serve holds no VIPs, except for its own addresses.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually, throughout};
use ferrolb_tests::manual;
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use super::{OWNERS, four_monitored_nodes};
use crate::plugin::Plugin;

/// Covers the node controller's grace period, the detection of a dead watch and the speaker's debounce.
const NOT_READY_TIMEOUT: Duration = Duration::from_secs(90);

mod full {
    use super::*;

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

    #[tokio::test(flavor = "multi_thread")]
    async fn a_former_node_address_is_announced_only_on_request() -> Result<()> {
        let builder = Lab::builder().process_nodes(2).keep_nodes_ready().web(&["n2"]);
        let lab = builder.speakers(&["--failover-profile=relaxed"]).start().await?;
        let own @ [v4, v6] = serve_own_addresses(&lab, "n1").await?;
        eventually(REACTION, "the pool records the node", async || {
            let pool = lab.kubectl(["get", "addresspool", "own", "-o=yaml"])?;
            ensure!(pool.matches(": n1").count() == 2, "{pool}");
            Ok(())
        })
        .await?;
        let (user, client) = (Plugin::of(&lab), lab.client_host()?);
        let check_unannounced = async |cause: &str| {
            throughout(Duration::from_secs(6), "n2 takes no address of n1", async || {
                for vip in own {
                    ensure!(lab.answering_on("n2", vip).await? == 0, "n2 took {vip}");
                }
                Ok(())
            })
            .await?;
            client.forget_neighbor(v4)?;
            ensure!(client.http_get(v4, 80).await.is_err() && client.neighbor(v4)?.is_none());
            let report = user.json("doctor")?.to_string();
            ensure!(
                report.contains(cause) && report.contains("nodeAddresses"),
                "{report}"
            );
            Ok(())
        };

        lab.oracle()?.leave_alone("192.0.2.23".parse()?);
        let node = lab.node("n1")?.netns()?;
        node.sysctl(&[("net/ipv4/conf/eth0/promote_secondaries", "1")])?;
        node.ip(&[
            "addr add 192.0.2.23/24 dev eth0",
            &format!("addr del {v4}/24 dev eth0"),
        ])?;
        let addresses =
            ["192.0.2.23", &v6.to_string()].map(|it| json!({"type": "InternalIP", "address": it}));
        let patch = json!({"status": {"addresses": addresses}}).to_string();
        lab.kubectl([
            "patch",
            "node",
            "n1",
            "--subresource=status",
            "--type=merge",
            "-p",
            &patch,
        ])?;
        check_unannounced("Node n1, which now has 192.0.2.23").await?;

        lab.node("n1")?.power_off().await?;
        lab.kubectl(["delete", "node", "n1"])?;
        lab.kubectl(["delete", "addressclaim", &v4.to_string()])?;
        lab.node("n2")?.term_speaker().await?;
        lab.node("n2")?.start_speaker()?;
        lab.node("n2")?.wait_speaker_ready().await?;
        check_unannounced("Node n1, which no longer exists").await?;

        let [release] = manual::commands("configuration.md", "Use a node's own address")?;
        user.paste(&release.replace("192.168.1.", "192.0.2."))?
            .expect(0, &[])?;
        assert_eq!(lab.wait_served(v4).await?.node, "n2");
        assert_eq!(lab.answering_on("n2", v6).await?, 0);
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_stale_node_object_leaves_an_own_address_with_its_node() -> Result<()> {
        let builder = Lab::builder().process_nodes(2).keep_nodes_ready().web(&["n1"]);
        let lab = builder.speakers(&["--failover-profile=relaxed"]).start().await?;
        let node = lab.node("n2")?;
        let own: [IpAddr; 2] = [node.lan().ipv4().into(), node.lan().ipv6().into()];
        let stale = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": "old"},
            "status": {"addresses": own.map(|it| json!({"type": "InternalIP", "address": it}))},
        });
        lab.apply(&stale.to_string())?;
        let stored = lab.kubectl(["get", "node", "old", "-o=jsonpath={.status.addresses}"])?;
        ensure!(stored.contains("InternalIP"), "{stored}");
        serve_own_addresses(&lab, "n2").await?;

        node.term_speaker().await?;
        throughout(Duration::from_secs(3), "n1 takes no address of n2", async || {
            for vip in own {
                ensure!(lab.answering_on("n1", vip).await? == 0, "n1 took {vip}");
            }
            Ok(())
        })
        .await?;
        node.start_speaker()?;
        for vip in own {
            assert_eq!(lab.wait_served(vip).await?.node, "n2");
        }
        Ok(())
    }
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
