//! No request fails while the programs replace kube-vip, or keepalived with HAProxy, by the manual's steps.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::wire::{arp, ndp};
use ferrolb_crds::control_plane::{API_SERVER_PORT, Fault};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::ha::{HaNode, Mark, VIP4, VIP6, VIPS};
use ferrolb_tests::lab::keepalived::{Daemon, virtual_routers};
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::timeouts::REACTION;

use super::site::{Site, check_none_failed, remove_vips, start_requests, wait_fault, wait_health};

const HAPROXY_PORT: u16 = 8443;

/// Longer than a program takes to start and announce a free address.
const START: Duration = Duration::from_secs(4);

/// Longer than the programs wait for a master that neither gossips nor serves.
const EXPIRY: Duration = Duration::from_secs(35);

/// kube-vip is imitated: it puts the VIPs on an interface, and leaves them there when it stops.
pub(super) async fn from_kube_vip(site: &mut Site<'_>) -> Result<()> {
    site.start_without_programs().await?;
    site.first.netns().ip(&[
        &format!("addr add {VIP4}/32 dev eth0"),
        &format!("addr add {VIP6}/128 dev eth0 nodad"),
    ])?;
    let (requests, began) = (start_requests(&site.client()?).await?, Mark::now());
    let flags = ["--take-over", &site.token];
    let install = async {
        site.others
            .iter()
            .try_for_each(|node| node.start_program(&flags))?;
        check_only_first_answers(site, START).await?;
        site.first.start_program(&flags)?;
        site.wait_owns(site.first).await?;
        wait_fault(site.first, Fault::AddressConflict).await
    };
    tokio::select! {
        installed = install => installed?,
        failed = announce(site.first) => failed?,
    }
    remove_vips(site.first)?;
    site.wait_owns(site.first).await?;
    check_none_failed(requests, began).await
}

/// Announces the VIPs every 3 s, as kube-vip does.
async fn announce(node: &HaNode) -> Result<()> {
    let port = FramePort::open(node.netns(), "eth0")?;
    let octets = Vec::from_iter(
        node.lan()
            .mac()
            .split(':')
            .flat_map(|octet| u8::from_str_radix(octet, 16)),
    );
    let mac = MacAddress(octets.as_slice().try_into()?);
    let mut interval = tokio::time::interval(Duration::from_secs(3));
    loop {
        interval.tick().await;
        for vip in VIPS {
            port.send(
                match vip {
                    IpAddr::V4(vip) => arp::gratuitous_reply(mac, vip),
                    IpAddr::V6(vip) => ndp::unsolicited(mac, vip),
                }
                .as_bytes(),
            )?;
        }
    }
}

/// As Kubespray describes it: HAProxy listens on another port of the VIP itself, on every node.
async fn start_keepalived(site: &mut Site<'_>) -> Result<Vec<(Daemon, Process)>> {
    site.start_without_programs().await?;
    let (lab, mut old) = (site.lab, Vec::new());
    let servers = lab.nodes().iter();
    let servers = String::from_iter(
        servers.map(|node| format!("server {} {}:{API_SERVER_PORT}\n", node.name(), node.lan().ipv4())),
    );
    let configuration = format!(
        "global\nmaxconn 1000\nlisten api\ntimeout connect 5s\ntimeout client 1m\ntimeout server 1m\n\
         bind {VIP4}:{HAPROXY_PORT},[{VIP6}]:{HAPROXY_PORT} transparent\n{servers}"
    );
    for (node, services) in lab.nodes().iter().zip(&site.services) {
        services.run(&format!("echo '{configuration}' > /etc/haproxy/haproxy.cfg"))?;
        let haproxy = services.start("haproxy", &["-f", "/etc/haproxy/haproxy.cfg"])?;
        let priority = if node == site.first {
            "priority 255"
        } else {
            "priority 100"
        };
        let keepalived = Daemon::start(
            lab.home(),
            &node.name(),
            node.netns(),
            &virtual_routers(VIPS, priority),
        )?;
        old.push((keepalived, haproxy));
    }
    eventually(REACTION, "keepalived has a master", async || {
        check_only_first_answers(site, Duration::ZERO).await
    })
    .await?;
    Ok(old)
}

pub(super) async fn from_keepalived(site: &mut Site<'_>) -> Result<()> {
    let (lab, old) = (site.lab, start_keepalived(site).await?);
    let requests = start_requests(&site.client()?.with_port(HAPROXY_PORT)).await?;
    let began = Mark::now();

    lab.start_programs(&["--take-over", &site.token])?;
    check_only_first_answers(site, START).await?;
    for node in lab.nodes() {
        wait_fault(node, Fault::PortNotMapped).await?;
        ensure!(node.check_ready().await.is_err(), "{} is ready", node.name());
    }

    let endpoint = format!("--endpoint-port={HAPROXY_PORT}");
    for node in lab.nodes() {
        ensure!(node.program().stop().await?.success());
        node.start_program(&["--take-over", &site.token, &endpoint])?;
        wait_health(node, true).await?;
        eventually(REACTION, "the program is ready", async || {
            node.check_ready().await
        })
        .await?;
    }
    site.wait_owns(site.first).await?;
    for (keepalived, haproxy) in old.into_iter().rev() {
        keepalived.stop().await?;
        haproxy.kill()?;
    }
    ensure!(site.first.vips_on_interfaces()?.is_empty());
    site.wait_owns(site.first).await?;
    check_none_failed(requests, began).await
}

/// HAProxy's port is not mapped, so the other nodes leave the VIPs to the master for as long as it serves that port.
pub(super) async fn from_a_dead_master(site: &mut Site<'_>) -> Result<()> {
    let lab = site.lab;
    let (keepalived, haproxies): (Vec<_>, Vec<_>) = start_keepalived(site).await?.into_iter().unzip();
    lab.start_programs(&["--take-over", &site.token])?;
    check_only_first_answers(site, START).await?;
    site.first.program().kill()?;
    check_only_first_answers(site, EXPIRY).await?;

    for daemon in keepalived.into_iter().rev() {
        daemon.stop().await?;
    }
    eventually(EXPIRY + REACTION, "a survivor answers", async || {
        for vip in VIPS {
            ensure!(lab.answering(vip).await? != site.first, "n1 still has {vip}");
        }
        Ok(())
    })
    .await?;
    for haproxy in haproxies {
        haproxy.kill()?;
    }
    site.stop_programs()
}

async fn check_only_first_answers(site: &Site<'_>, duration: Duration) -> Result<()> {
    throughout(duration, "only n1 answers", async || {
        for vip in VIPS {
            ensure!(site.lab.answering(vip).await? == site.first, "{vip} has moved");
        }
        Ok(())
    })
    .await
}
