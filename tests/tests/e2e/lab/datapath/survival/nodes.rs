//! Nodes that are unusual, cut off, added or deleted.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::lease_name;
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::product::NAMESPACE;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{Held, Loss, Protocol, Scenario, Stage};
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, ResourceExt};
use tokio::time::sleep;

use super::{LOAD, check, check_held, first_reset, return_one_of_two_nodes, stage_with_ready_nodes};
use crate::lab::datapath::networks::bridge_lan_interfaces;

mod full {
    use super::*;

    /// The node cannot tell whether it or its peer is gone.
    #[tokio::test(flavor = "multi_thread")]
    async fn one_of_two_that_was_cut_off_with_its_carrier_up_resets_nothing() -> Result<()> {
        return_one_of_two_nodes(Loss::Frames).await
    }

    /// Linux sends three ARP or NDP requests a second apart. If the link returns after the third, the kernel waits out
    /// the last second and drops what it has queued for that neighbor.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_whose_link_returns_gets_no_vip_before_it_can_reach_its_gateway() -> Result<()> {
        let stage = stage_with_ready_nodes(3).await?;
        stage.enable_datapath().await?;
        let mut scenario = Scenario::start(&stage, LOAD).await?;
        let node = stage.node(0)?;
        scenario.move_vips([node; 4]).await?;
        scenario.fail(node, Loss::Cable, false).await?;
        node.exec("ip", &["neigh", "flush", "dev", "eth0", "nud", "all"])?;
        for gateway in [
            LanHost::ROUTER.ipv4().to_string(),
            LanHost::ROUTER.ipv6().to_string(),
        ] {
            node.exec("ip", &["neigh", "replace", &gateway, "dev", "eth0", "use"])?;
        }
        sleep(Duration::from_millis(2_100)).await;
        scenario.restore().await?;
        check(&scenario.finish().await?)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn resets_reach_the_client_through_linux_bridges() -> Result<()> {
        // In this mode, kube-proxy drops forwarded packets that conntrack finds invalid.
        let builder = Lab::builder().process_nodes(3).proxy(ProxyMode::Iptables);
        let lab = builder.keep_nodes_ready().start().await?;
        bridge_lan_interfaces(&lab)?;
        let stage = Stage::start_in(lab, &[]).await?;
        stage.enable_datapath().await?;
        let mut scenario = Scenario::start(&stage, LOAD).await?;
        // The search for a connection ends on the owner for some VIPs, and on the other survivor for the rest.
        let (one, other) = (stage.node(0)?, stage.node(2)?);
        scenario.move_vips([one, other, other, one]).await?;
        scenario.fail(stage.node(1)?, Loss::Cable, false).await?;
        let outcomes = scenario.finish().await?;
        check(&outcomes)?;
        first_reset(&outcomes).map(drop)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_33rd_node_breaks_no_connection() -> Result<()> {
        let stage = stage_with_ready_nodes(3).await?;
        stage.enable_datapath().await?;
        let held = Held::open(&stage.lab().remote_host()?, &stage.vips(), &[Protocol::Udp]).await?;
        let mut scenario = Scenario::start(&stage, LOAD).await?;
        scenario.begin("30 Nodes are added");
        // Their names, and some of their addresses, come before those of the running nodes.
        for number in (2..=10).chain(20..=40) {
            let ipv6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number.into());
            let addresses = [IpAddr::from([192, 0, 2, number]), ipv6.into()];
            stage
                .lab()
                .add_node_object(&format!("added-{number}"), &addresses)
                .await?;
        }
        scenario.settle().await?;
        for number in [1, 2] {
            scenario.move_vips([stage.node(number)?; 4]).await?;
            scenario.reach_every_pod().await?;
        }
        check_held(&held, "adding Nodes").await?;
        check(&scenario.finish().await?)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_deleted_node_takes_its_lease_along() -> Result<()> {
        let stage = Stage::start(2).await?;
        stage.enable_datapath().await?;
        let nodes = Api::<Node>::all(stage.lab().client());
        let leases = Api::<Lease>::namespaced(stage.lab().client(), NAMESPACE);
        let uid = nodes.get("n2").await?.uid().context("the Node has no UID")?;
        eventually(SETTLING, "the Node owns the Lease", async || {
            let lease = leases.get(&lease_name("n2")).await?;
            let owners = lease.owner_references();
            ensure!(
                owners
                    .iter()
                    .any(|owner| owner.kind == "Node" && owner.uid == uid),
                "its owners are {owners:?}"
            );
            Ok(())
        })
        .await?;
        stage.node(1)?.power_off().await?;
        nodes.delete("n2", &Default::default()).await?;
        eventually(SETTLING, "the Lease is gone", async || {
            ensure!(leases.get_opt(&lease_name("n2")).await?.is_none());
            Ok(())
        })
        .await?;
        Ok(leases.get(&lease_name("n1")).await.map(drop)?)
    }
}
