//! Established connections survive a short absence of the owner, and are reset after its death.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::ha::{HaNode, Mark, VIP4, VIP6, VIPS};
use ferrolb_tests::lab::{as_soon_as, clock, eventually};
use ferrolb_tests::timeouts::{FAILOVER, REACTION};

use super::site::{Access, Hypervisor, Site, check_none_failed, start_requests, wait_health};
use crate::suite::sized;

/// How soon the clients of a lost owner are reset.
pub(super) const RESET_LIMIT: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// The switch drops the node's frames.
    Silent,
    /// The program gets SIGSTOP.
    Stalled,
    /// The program gets SIGKILL.
    Killed,
    /// The program gets SIGTERM, as in an upgrade.
    Stopped,
}

pub(super) async fn survive(
    site: &mut Site<'_>,
    absence: Absence,
    duration: Duration,
    hypervisor: Hypervisor,
) -> Result<()> {
    site.settle(Access::Token, &[]).await?;
    let (lab, owner) = (site.lab, site.first);
    // The other API servers then fail their checks too while the owner is silent.
    lab.move_etcd_leader(owner).await?;
    let mut connections = site.hold(lab.nodes()).await?;
    let requests = match absence {
        Absence::Stopped => Some(start_requests(&site.client()?).await?),
        _ => None,
    };
    ensure!(!owner.rules()?.is_empty(), "the owner has no rules");
    let fault = Mark::now();
    take_owner_away(site, absence).await?;
    let interim = site.hold([]).await?;
    if !owner.program().is_started() {
        let (rules, addresses) = (owner.rules()?, owner.vips_on_interfaces()?);
        ensure!(
            rules.is_empty() && addresses.is_empty(),
            "left behind: {rules:?} {addresses:?}"
        );
    }
    tokio::time::sleep_until((fault.began() + duration).into()).await;
    lab.drop_frames(&[])?;
    owner.program().revive()?;

    site.wait_owns(owner).await?;
    let returned = clock::now();
    println!("    n1 has the VIPs back after {:.1?}", returned - fault.began());
    if let Some(requests) = requests {
        check_none_failed(requests, fault).await?;
    }
    for connection in interim {
        match hypervisor {
            Hypervisor::FiltersSources => _ = connection.wait_reset(returned, RESET_LIMIT).await?,
            Hypervisor::Plain | Hypervisor::DropsInvalid => connections.push(connection),
        }
    }
    // A wrong reset would come within the limit, counted from the first move or from the second.
    let until = returned.max(sized(fault.began(), returned) + RESET_LIMIT);
    for connection in connections {
        connection.wait_served(until).await?;
    }
    Ok(())
}

/// The client connects to the interim owner from a port that the first owner still tracks as closed.
pub(super) async fn survive_on_a_reused_port(site: &mut Site<'_>, absence: Absence) -> Result<()> {
    const PORTS: &str = "net/ipv4/ip_local_port_range";
    const TIME_WAIT_SOCKETS: &str = "net/ipv4/tcp_max_tw_buckets";

    site.settle(Access::Token, &[]).await?;
    let client = site.lab.client_host().netns().clone();
    let read = |name| client.exec("cat", &[&format!("/proc/sys/{name}")]);
    let (ports, sockets) = (read(PORTS)?, read(TIME_WAIT_SOCKETS)?);
    let port = 20_000 + absence as u16;
    client.sysctl(&[(PORTS, &format!("{port} {port}")), (TIME_WAIT_SOCKETS, "0")])?;
    let connect_twice = async {
        for vip in VIPS {
            site.client()?.read(vip).await?;
            wait_tracked_as_closed(site.first, vip, port).await?;
        }
        take_owner_away(site, absence).await?;
        site.hold([]).await
    };
    let connections = connect_twice.await;
    client.sysctl(&[(PORTS, &ports), (TIME_WAIT_SOCKETS, &sockets)])?;
    let connections = connections?;
    site.lab.drop_frames(&[])?;
    site.first.program().revive()?;
    site.wait_owns(site.first).await?;
    let returned = clock::now();
    for connection in connections {
        connection.wait_served(returned).await?;
    }
    Ok(())
}

async fn wait_tracked_as_closed(node: &HaNode, vip: IpAddr, client_port: u16) -> Result<()> {
    let (vip, port) = (vip.to_string(), client_port.to_string());
    let filter = ["-L", "-p", "tcp", "--orig-dst", &vip, "--sport", &port];
    eventually(REACTION, "the owner tracks a closed connection", async || {
        let entry = node.netns().exec("conntrack", &filter)?;
        ensure!(
            entry.contains(" TIME_WAIT ") || entry.contains(" CLOSE "),
            "its entry is {entry:?}"
        );
        Ok(())
    })
    .await
}

async fn take_owner_away(site: &Site<'_>, absence: Absence) -> Result<()> {
    let (lab, owner) = (site.lab, site.first);
    match absence {
        Absence::Silent => lab.drop_frames(&["iifname n1", "oifname n1"])?,
        Absence::Stalled => owner.program().process()?.freeze()?,
        Absence::Killed => owner.program().kill()?,
        Absence::Stopped => ensure!(owner.program().stop().await?.success()),
    }
    wait_moved(site).await
}

/// etcd loses its quorum, and the API servers recover in any order.
pub(super) async fn survive_a_silent_switch(site: &mut Site<'_>) -> Result<()> {
    site.settle(Access::Refused, &[]).await?;
    for round in 1..=20 {
        silence_the_switch(site)
            .await
            .with_context(|| format!("round {round}"))?;
    }
    Ok(())
}

async fn silence_the_switch(site: &Site<'_>) -> Result<()> {
    let connections = site.hold([site.first]).await?;
    site.lab.drop_frames(&[
        "iifname n1",
        "oifname n1",
        "iifname n2",
        "oifname n2",
        "iifname n3",
        "oifname n3",
    ])?;
    tokio::time::sleep(Duration::from_secs(4)).await;
    for node in site.lab.nodes() {
        ensure!(
            !node.is_healthy().await?,
            "{} is healthy without a quorum",
            node.name()
        );
    }
    site.lab.drop_frames(&[])?;
    let restored = clock::now();
    let recoveries = site
        .lab
        .nodes()
        .iter()
        .map(async |node| wait_health(node, true).await.map(|()| restored.elapsed()));
    let recoveries = futures::future::try_join_all(recoveries).await?;
    println!("    n1, n2 and n3 are healthy after {recoveries:.1?}");
    site.wait_owns(site.first).await?;
    let recovered = clock::now();
    for connection in connections {
        connection.wait_served(recovered).await?;
    }
    Ok(())
}

/// After two moves, the owner's neighbor entry for the VIP names the second owner, which must not reset its connections.
pub(super) async fn survive_a_second_move(site: &mut Site<'_>) -> Result<()> {
    site.settle(Access::Token, &[]).await?;
    let (lab, owner) = (site.lab, site.first);
    let connections = site.hold(lab.nodes()).await?;
    owner.program().process()?.freeze()?;
    wait_moved(site).await?;
    let second = lab.answering(VIP4).await?;
    second.api_server().process()?.freeze()?;
    as_soon_as(REACTION, "the VIP moves again", async || {
        ensure!(lab.answering(VIP4).await? != second, "it has not moved");
        Ok(())
    })
    .await?;
    second.api_server().revive()?;
    wait_health(second, true).await?;
    let recovered = clock::now();
    for connection in &connections {
        connection.wait_served(recovered).await?;
    }
    site.stop_programs()
}

/// The third owner's neighbor entry names the second, whose kernel routes segments for the VIP back.
pub(super) async fn do_not_loop(site: &mut Site<'_>) -> Result<()> {
    site.settle(Access::Token, &[]).await?;
    let _connections = site.hold(site.others).await?;
    site.first.program().kill()?;
    wait_moved(site).await?;
    let second = site.lab.answering(VIP6).await?;
    let third = site.others[usize::from(site.others[0] == second)];
    let forwarded = || -> Result<u64> {
        let counters = third.netns().exec("cat", &["/proc/net/snmp6"])?;
        let count = counters
            .lines()
            .find_map(|line| line.strip_prefix("Ip6OutForwDatagrams"));
        Ok(count.context("no forwarding counter")?.trim().parse()?)
    };
    let before = forwarded()?;
    second.program().kill()?;
    site.wait_owns(third).await?;
    // Each connection sends a request in this time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let count = forwarded()? - before;
    ensure!(count < 1000, "{} forwarded {count} packets", third.name());
    site.hold([third]).await?;
    site.stop_programs()
}

pub(super) async fn are_reset_after_a_death(site: &mut Site<'_>) -> Result<()> {
    site.settle(Access::Token, &[]).await?;
    site.lab.move_etcd_leader(site.others[0]).await?;
    let connections = site.hold(site.others).await?;
    let requests = start_requests(&site.client()?).await?;
    let fault = Mark::around(|| site.first.cut_link())?;
    for requests in requests {
        // The benchmark has the budget. New requests must not wait for the resets, though.
        let gap = requests.gap(fault).await?;
        ensure!(gap < FAILOVER, "the first request succeeded after {gap:?}");
        println!("    served again after {gap:.1?}");
    }
    let mut slowest = Duration::ZERO;
    for connection in connections {
        slowest = slowest.max(connection.wait_reset(fault.began(), RESET_LIMIT).await?);
    }
    println!("    all reset after {slowest:.1?}");
    site.stop_programs()
}

/// Waits until other nodes answer for both VIPs.
async fn wait_moved(site: &Site<'_>) -> Result<()> {
    let client = site.lab.client_host();
    as_soon_as(FAILOVER, "other nodes announce the VIPs", async || {
        for vip in VIPS {
            ensure!(
                client.neighbor(vip)? != Some(site.first.lan().mac()),
                "{vip} has not moved"
            );
        }
        Ok(())
    })
    .await
}
