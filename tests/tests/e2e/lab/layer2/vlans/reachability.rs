//! A node whose port lacks the VLAN gives up that network's VIPs, and only those.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::node_state::FaultReason;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::{VIPS, as_soon_as, clock, eventually, throughout};
use ferrolb_tests::survival::{Held, Protocol};

use super::site::{GATEWAYS, Site, VLAN_VIPS};
use crate::plugin::Plugin;

pub(super) const MOVE_LIMIT: Duration = Duration::from_secs(5);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn two_nodes_without_the_datapath() -> Result<()> {
        let site = Site::start(2).await?;
        let router = site.lab.router()?;
        site.set_port(11, false)?;
        site.start_ferrolb(false).await?;
        check_cut_off(&site, &router).await?;
        site.set_port(11, true)?;
        lose_and_regain(&site, &router).await?;

        let epochs = async || {
            let statuses =
                futures::future::try_join_all(VLAN_VIPS.map(|vip| site.lab.claim_status(vip))).await?;
            anyhow::Ok(Vec::from_iter(statuses.iter().map(|status| status.epoch)))
        };
        let before = epochs().await?;
        let isolate = ["leg11", "leg12"].map(|port| format!("link set {port} type bridge_slave isolated on"));
        site.lab.bridge()?.ip(&[&isolate[0], &isolate[1]])?;
        for is_router_up in [true, false, true] {
            site.set_port(1, is_router_up)?;
            throughout(
                MOVE_LIMIT * 3 / 2,
                "nothing moves between isolated ports",
                async || {
                    ensure!(epochs().await? == before);
                    Ok(())
                },
            )
            .await?;
        }
        site.set_gateways(&GATEWAYS).await?;
        site.wait_finding("doctor", &["GatewayUnused", "the datapath is off"])
            .await?;
        site.wait_served(&router, &VLAN_VIPS, None).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn three_nodes_with_the_datapath() -> Result<()> {
        let site = Site::start(3).await?;
        let remote = site.lab.remote_host()?;
        site.set_port(11, false)?;
        site.start_ferrolb(true).await?;
        site.set_gateways(&GATEWAYS).await?;
        site.wait_served(&remote, &VLAN_VIPS, None).await?;
        site.set_port(11, true)?;
        move_to_n1(&site, &VLAN_VIPS).await?;
        site.wait_served(&remote, &VLAN_VIPS, Some(true)).await?;
        let mut held = Held::open(&remote, &VLAN_VIPS, &[Protocol::Tcp, Protocol::Udp]).await?;
        held.forget_node("n1");
        lose_and_regain(&site, &remote).await?;
        let lost = held.lost(site.timeout).await;
        ensure!(held.count() > 0 && lost.is_empty(), "{lost:#?}");
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_interface_on_the_main_lan_gives_way_with_the_datapath() -> Result<()> {
        attach_to_the_main_lan(3, true).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_interface_on_the_main_lan_gives_way_without_the_datapath() -> Result<()> {
        attach_to_the_main_lan(2, false).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_interface_on_a_third_vlan_gives_way_with_the_datapath() -> Result<()> {
        attach_to_a_third_vlan(3, true).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_interface_on_a_third_vlan_gives_way_without_the_datapath() -> Result<()> {
        attach_to_a_third_vlan(2, false).await
    }
}

/// The router answers ARP for its VLAN address there too.
async fn attach_to_the_main_lan(nodes: u8, has_datapath: bool) -> Result<()> {
    let site = Site::start(nodes).await?;
    let (lab, client) = (&site.lab, site.add_client()?);
    site.start_ferrolb(has_datapath).await?;
    site.set_gateways(&GATEWAYS[..1]).await?;
    move_to_n1(&site, &VLAN_VIPS).await?;
    site.wait_served(&client, &VLAN_VIPS, None).await?;
    for host in 11..11 + nodes {
        lab.oracle()?.leave_alone([203, 0, 113, host].into());
    }
    lab.bridge()?.ip(&["link set leg11 master lan0"])?;
    tokio::try_join!(
        check_cut_off(&site, &client),
        check_recovery(&client, VLAN_VIPS[0])
    )?;

    // Two subnets on one segment work.
    for host in (12..11 + nodes).chain([1, 100]) {
        lab.bridge()?.ip(&[&format!("link set leg{host} master lan0")])?;
    }
    move_to_n1(&site, &VLAN_VIPS).await?;
    check_stays_on_n1(&site, &VLAN_VIPS).await?;
    site.wait_served(&client, &VLAN_VIPS, None).await
}

/// As on a trunk, the router has the same MAC address on both VLANs.
async fn attach_to_a_third_vlan(nodes: u8, has_datapath: bool) -> Result<()> {
    let site = Site::start(nodes).await?;
    let (switch, router, client) = (site.lab.bridge()?, site.lab.router()?, site.add_client()?);
    switch.ip(&[
        "link add lan2 up type bridge",
        &format!(
            "link add third up master lan2 type veth peer name vlan40 netns {}",
            router.netns().name()
        ),
    ])?;
    router.netns().ip(&[
        "link set vlan30 address 02:00:00:00:30:01",
        "link set vlan40 address 02:00:00:00:30:01 up",
        "address add 10.0.40.1/24 dev vlan40",
    ])?;
    site.start_ferrolb(has_datapath).await?;
    site.set_gateways(&GATEWAYS[..1]).await?;
    move_to_n1(&site, &VLAN_VIPS).await?;
    site.wait_served(&client, &VLAN_VIPS, None).await?;
    switch.ip(&["link set leg11 master lan2"])?;
    tokio::try_join!(
        check_cut_off(&site, &client),
        check_recovery(&client, VLAN_VIPS[0])
    )?;
    let answered = router.exec("ip", &["neighbor", "show", "dev", "vlan40"])?;
    ensure!(
        answered.contains("203.0.113.11"),
        "the router ignored ARP on the third VLAN"
    );

    switch.ip(&["link set leg11 master lan1"])?;
    move_to_n1(&site, &VLAN_VIPS).await?;
    site.wait_served(&client, &VLAN_VIPS, None).await
}

pub(super) async fn check_stays_on_n1(site: &Site, vips: &[IpAddr]) -> Result<()> {
    throughout(MOVE_LIMIT, "nothing moves", async || {
        for vip in vips {
            ensure!(
                site.lab.owner(*vip).await?.as_deref() == Some("n1"),
                "{vip} moved"
            );
        }
        Ok(())
    })
    .await
}

/// Connects every 100 ms from now on, and checks that the failures end within the limit.
pub(super) async fn check_recovery(client: &Host, vip: IpAddr) -> Result<()> {
    let attempts = (0..90).map(|step| {
        let (client, at) = (client.clone(), Duration::from_millis(100 * step));
        tokio::spawn(async move {
            tokio::time::sleep(at).await;
            // A retransmitted SYN counts as a failure.
            let served = tokio::time::timeout(Duration::from_millis(900), client.http_get(vip, 80)).await;
            (!matches!(served, Ok(Ok(_)))).then_some(at)
        })
    });
    let failed = futures::future::try_join_all(Vec::from_iter(attempts)).await?;
    let failed = Vec::from_iter(failed.into_iter().flatten());
    println!("the last connection to {vip} failed after {:?}", failed.last());
    ensure!(
        failed.last().is_some_and(|at| *at <= MOVE_LIMIT),
        "{vip} failed at {failed:?}"
    );
    Ok(())
}

pub(super) async fn lose_and_regain(site: &Site, client: &Host) -> Result<()> {
    move_to_n1(site, &[VIPS, VLAN_VIPS].concat()).await?;
    site.wait_served(client, &VLAN_VIPS, None).await?;
    let other = site.lab.claim_status(VIPS[0]).await?.epoch;
    site.set_port(11, false)?;
    check_cut_off(site, client).await?;
    ensure!(
        site.lab.claim_status(VIPS[0]).await?.epoch == other,
        "the other VIP moved"
    );
    site.set_port(11, true)?;
    move_to_n1(site, &VLAN_VIPS).await?;
    site.wait_served(client, &VLAN_VIPS, None).await
}

async fn check_cut_off(site: &Site, client: &Host) -> Result<()> {
    let since = clock::now();
    for vip in VLAN_VIPS {
        as_soon_as(site.timeout, "the VIP leaves n1", async || {
            ensure!(site.lab.owner(vip).await?.is_some_and(|owner| owner != "n1"));
            Ok(())
        })
        .await?;
    }
    let moved = clock::now() - since;
    site.wait_served(client, &VLAN_VIPS, None).await?;
    println!(
        "moved after {moved:.1?}; all pods served after {:.1?}",
        clock::now() - since
    );
    ensure!(moved <= MOVE_LIMIT, "the move took {moved:?}");
    site.lab
        .wait_fault("n1", FaultReason::NetworkUnreachable, &["vlan30"])
        .await?;
    let other = tokio::task::block_in_place(|| Plugin::of(&site.lab).json("explain lan"))?;
    ensure!(!other.to_string().contains("NetworkUnreachable"), "{other}");
    for command in ["doctor", "explain dmz"] {
        let report = site
            .wait_finding(command, &["NetworkUnreachable", "Node n1", "vlan30"])
            .await?;
        // The site lacks the manual's routing rule on every node.
        let report = report.replace(r#""Node n2","reason":"AsymmetricReplies""#, "");
        ensure!(
            !report.contains("SourceFilter") && !report.contains("Node n2"),
            "{report}"
        );
    }
    Ok(())
}

/// A preferred node would wait longer after each move.
pub(super) async fn move_to_n1(site: &Site, vips: &[IpAddr]) -> Result<()> {
    let lab = &site.lab;
    eventually(site.timeout, "n1 has no fault", || {
        lab.wait_node_state("n1", |it| it.faults.is_empty())
    })
    .await?;
    for vip in vips {
        lab.hand_over(*vip, lab.node("n1")?).await?;
    }
    Ok(())
}
