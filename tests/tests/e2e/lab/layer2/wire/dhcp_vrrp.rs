//! Third-party programs that compete for a VIP: a DHCP server and a VRRP router.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::node_state::FaultReason;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::process::{Launch, Process};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;

use super::conflicts::wait_conflict;
use super::tools::{HABETS, arping};
use super::{VIP4, allocate, hex, resolves_to, start};

/// Both run on the router, outside the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn defends_a_vip_against_dhcp_and_vrrp() -> Result<()> {
    let lab = start(1).await?;
    let (vip, client) = (VIP4.parse()?, lab.client_host()?);
    let (owner, competitor) = (lab.node("n1")?.lan().mac(), LanHost::ROUTER.mac());
    allocate(&lab, "lan", VIP4).await?;
    resolves_to(&lab, VIP4, &owner).await?;
    is_declined(&lab).await?;

    let port = FramePort::open(client.netns(), "eth0")?;
    let keepalived = start_keepalived(&lab, &lab.router()?)?;
    wait_conflict(&lab, vip, "ForeignHost", &competitor).await?;
    // This is how the tool reports two replies to one request.
    let (ended, output) = arping(&lab, HABETS, &format!("-r -d -c 1 -i eth0 {VIP4}"))?;
    ensure!(
        ended == 1 && output.contains(&owner) && output.contains(&competitor),
        "{ended}: {output}"
    );

    wait_final_announcement(&port, &competitor)?;
    client.ask_for(vip)?;
    let found = client.neighbor(vip)?;
    ensure!(
        found.as_ref() == Some(&owner),
        "the client takes {found:?} for the owner"
    );

    keepalived.term()?;
    keepalived.wait(REACTION).await?;
    // Mimics a client with the wrong MAC at its next reachability check.
    client.netns().ip(&[&format!(
        "neigh replace {VIP4} lladdr {competitor} dev eth0 nud probe"
    )])?;
    eventually(REACTION, "the client is back", async || {
        client.ask_for(vip)?;
        let found = client.neighbor(vip)?.context("no answer yet")?;
        ensure!(found == owner, "the client still resolves the VIP to {found}");
        Ok(())
    })
    .await
}

mod full {
    use super::super::start_with;
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reports_dhcp_leases_without_the_address_check() -> Result<()> {
        let lab = start_with(1, &["--check-addresses=false"]).await?;
        allocate(&lab, "lan", VIP4).await?;
        resolves_to(&lab, VIP4, &lab.node("n1")?.lan().mac()).await?;
        is_declined(&lab).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn defends_a_vip_against_vrrp_on_another_node() -> Result<()> {
        let lab = start(2).await?;
        let (vip, client) = (VIP4.parse()?, lab.client_host()?);
        allocate(&lab, "lan", VIP4).await?;
        lab.wait_owner(vip, None).await?;
        // Both speakers may take a new VIP at once, so the claim's first owner may not last.
        let held = lab.wait_agreed(&["n1", "n2"]).await?;
        let owner = lab.node(&held[&vip].owner)?;
        resolves_to(&lab, VIP4, &owner.lan().mac()).await?;
        let other = lab.nodes().iter().find(|node| node.name() != owner.name());
        let other = other.context("there are two")?;

        lab.oracle()?.leave_alone(vip);
        let port = FramePort::open(client.netns(), "eth0")?;
        let _keepalived = start_keepalived(&lab, &other.as_host()?)?;
        wait_final_announcement(&port, &other.lan().mac())?;
        client.ask_for(vip)?;
        ensure!(client.neighbor(vip)? == Some(owner.lan().mac()));
        Ok(())
    }
}

/// keepalived announces the VIP five times, and five more times after 5 s. Waits for the owner's announcement
/// after those.
fn wait_final_announcement(port: &FramePort, competitor: &str) -> Result<()> {
    let competitor = hex(competitor);
    let has_last_word = |kept: &[Vec<u8>]| {
        let is_competitors = |frame: &Vec<u8>| frame.get(6..12) == Some(&competitor);
        kept.iter().filter(|frame| is_competitors(frame)).count() >= 10
            && kept.last().is_some_and(|frame| !is_competitors(frame))
    };
    port.receive(REACTION, announces_the_vip, has_last_word).map(drop)
}

fn announces_the_vip(frame: &[u8]) -> bool {
    let vip = Some(&[192, 0, 2, 200][..]);
    frame.get(12..14) == Some(&[8, 6]) && frame.get(28..32) == vip && frame.get(38..42) == vip
}

/// Makes a DHCP server offer the VIP and another pool address. Waits until a client declines the first and
/// accepts the second.
async fn is_declined(lab: &Lab) -> Result<()> {
    let server = Launch::new("dnsmasq", lab.router()?.netns(), "dnsmasq")
        .args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--leasefile-ro",
            "--port=0",
        ])
        .args([
            "--interface=eth0".to_owned(),
            format!("--dhcp-range={VIP4},192.0.2.201"),
        ])
        .start(lab.home())?;
    let _client = Launch::new("udhcpc", lab.client_host()?.netns(), "busybox")
        .args(["udhcpc", "-f", "-A", "1", "-a", "-i", "eth0", "-s", "/bin/true"])
        .start(lab.home())?;
    eventually(REACTION, "the client declines the VIP", async || {
        server.check_running()?;
        let log = server.read_log()?;
        ensure!(log.contains(&format!("DHCPDECLINE(eth0) {VIP4}")), "{log}");
        let log = lab.node("n1")?.speaker()?.read_log()?;
        let lines = logs::select(&log, "dhcp_conflict")?;
        for leased in [VIP4, "192.0.2.201"] {
            ensure!(
                lines.iter().any(|line| line["address"] == leased),
                "the speaker has not logged {leased}"
            );
        }
        Ok(())
    })
    .await?;
    lab.wait_fault("n1", FaultReason::DhcpConflict, &[VIP4, "192.0.2.201"])
        .await
}

/// Starts a VRRP router configured with the VIP.
fn start_keepalived(lab: &Lab, host: &Host) -> Result<Process> {
    let file = |name: &str| lab.home().path(&format!("keepalived.{name}"));
    let configuration = format!(
        "vrrp_instance competitor {{\n state MASTER\n interface eth0\n virtual_router_id 51\n priority 255\n \
         virtual_ipaddress {{\n {VIP4}/32\n }}\n}}\n"
    );
    std::fs::write(file("conf"), configuration)?;
    Launch::new("keepalived", host.netns(), "keepalived")
        .args(["--dont-fork", "--log-console", "--vrrp", "--use-file"])
        .args([file("conf")])
        .args(["--pid".into(), file("pid"), "--vrrp_pid".into(), file("vrrp.pid")])
        .start(lab.home())
}
