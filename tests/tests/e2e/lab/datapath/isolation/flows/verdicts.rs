//! A client keeps its lower step for as long as it sends, and no longer.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::survival::Protocol::{Tcp, Udp};
use ferrolb_tests::survival::Session;
use ferrolb_tests::timeouts::SETTLING;
use futures::future::join_all;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::steady::Steady;
use super::{OWNER, Run, block_on};
use crate::lab::datapath::isolation::programs::PORT;
use crate::lab::datapath::isolation::swarm;
use crate::lab::datapath::nftables::take_count;

/// A verdict ends so long after its client's last packet.
const LIFETIME: Duration = Duration::from_secs(60);

/// Longer than the interval between a verdict's trials.
const TRIAL_PERIOD: Duration = Duration::from_secs(10);

/// For so long after a step down, the proxy may delete the client's flows again.
const STEPPING_DOWN: Duration = Duration::from_secs(5);

/// The host numbers of a client without an obstacle, and the first ones of those with each kind.
const ADMITTED: u16 = 0xf000;
const DENIED_BY_NODE: u16 = 0xf100;
const DENIED_BY_POD: u16 = 0xf200;
const TUNNELED: u16 = 0xf300;
const DEPARTING: u16 = 0xf400;

/// More denied clients than a Service has room for try to connect, and leave.
pub(super) async fn depart(run: &Run<'_>) -> Result<String> {
    let (lab, node) = (run.lab, run.lab.node(OWNER)?);
    let vips = run
        .create_with_one_pod(OWNER, json!({"externalTrafficPolicy": "Local"}))
        .await?;
    let (netns, admitted) = (node.netns()?, Steady::start(lab, &vips, ADMITTED, Tcp)?);
    deny(&netns, "forward", DEPARTING)?;
    eventually(SETTLING, "the verdicts fill their set", async || {
        let clients = vips
            .iter()
            .flat_map(|vip| (0..70).map(|host| knock(*vip, DEPARTING + host)));
        let knocks = join_all(Vec::from_iter(clients));
        block_on(lab.remote_host()?.netns(), async { Ok(knocks.await) })?;
        ensure!(full_families(node).await? == vips.len());
        Ok(())
    })
    .await?;
    take_count(&netns, "denied")?;
    sleep(LIFETIME + TRIAL_PERIOD).await;
    let early = take_count(&netns, "denied")?;
    ensure!(early > 0, "the filter counted no trial");
    sleep(TRIAL_PERIOD).await;
    let (late, full) = (take_count(&netns, "denied")?, full_families(node).await?);
    ensure!(
        late + full == 0,
        "{late} late probes, and set_full is on in {full} IP families"
    );
    admitted.wait_served(true).await?;
    Ok(format!("{early} probes in the clients' names, then none"))
}

/// At the step kube-proxy, the owner masquerades the client, so the node with the verdict no longer sees it.
pub(super) async fn stay(run: &Run<'_>) -> Result<String> {
    let (lab, node) = (run.lab, run.lab.node("n3")?);
    let vips = run.create_with_one_pod("n3", json!({})).await?;
    let mut all = vec![Steady::start(lab, &vips, ADMITTED, Tcp)?];
    all[0].wait_served(true).await?;
    deny(&node.netns()?, "forward", DENIED_BY_NODE)?;
    deny(&node.app_network(&run.name)?.0, "input", DENIED_BY_POD)?;
    for first in [DENIED_BY_NODE, DENIED_BY_POD] {
        for (host, protocol) in [(first, Tcp), (first + 1, Udp)] {
            all.push(Steady::start(lab, &vips, host, protocol)?);
        }
    }
    for clients in &all[1..] {
        clients.wait_served(false).await?;
    }
    let changes = || logs::select(&node.with_datapath(Process::read_log)?, "client_step_changed");
    let (mut count, mut changed) = (0, clock::now());
    eventually(STEPPING_DOWN * 2, "the last step down is complete", async || {
        let latest = changes()?.len();
        if latest != count {
            (count, changed) = (latest, clock::now());
        }
        ensure!(changed.elapsed() >= STEPPING_DOWN, "{count} steps down so far");
        Ok(())
    })
    .await?;
    let (settled, known) = (clock::now(), changes()?);
    for step in ["masquerade", "kube-proxy"] {
        ensure!(
            known.iter().any(|line| line["step"] == step),
            "no client took the step {step}"
        );
    }
    sleep(LIFETIME + TRIAL_PERIOD * 2).await;
    let again = changes()?.split_off(known.len());
    ensure!(again.is_empty(), "clients stepped down again: {}", json!(again));
    all.iter()
        .try_for_each(|clients| clients.check_unchanged(settled))?;
    Ok(format!("{} steps down, and none later", known.len()))
}

/// Replies arrive through a link that has no address, which to the proxy is the same as a VPN's.
pub(super) async fn reply_through_tunnel(run: &Run<'_>) -> Result<String> {
    const END: &str = "tailscale0 address 02:fe:00:00:04:01";
    let (lab, router) = (run.lab, run.lab.router()?);
    let (vips, netns) = (
        run.create_with_one_pod(OWNER, json!({})).await?,
        lab.node(OWNER)?.netns()?,
    );
    netns.ip(&[&format!(
        "link add {END} type veth peer name {END} netns {}",
        router.netns().name()
    )])?;
    for end in [&netns, router.netns()] {
        end.ip(&["link set tailscale0 arp off up"])?;
    }
    for vip in &vips {
        netns.ip(&[&format!(
            "route add {} dev tailscale0",
            swarm::address(*vip, TUNNELED)
        )])?;
    }
    // Without a client that it serves, the whole Service would step down.
    let admitted = Steady::start(lab, &vips, ADMITTED, Tcp)?;
    let tunneled = Steady::start(lab, &vips, TUNNELED, Udp)?;
    tunneled.wait_served(false).await?;
    sleep(STEPPING_DOWN).await;
    let settled = clock::now();
    sleep(TRIAL_PERIOD * 2).await;
    tunneled.check_unchanged(settled)?;
    admitted.wait_served(true).await?;
    Ok("each flow kept its source port".to_owned())
}

/// Counts and drops the packets of 256 clients.
fn deny(netns: &Netns, hook: &str, first: u16) -> Result<()> {
    let table = format!(
        "table inet test {{ counter denied {{}}; chain {hook} {{ type filter hook {hook} priority 0
            ip saddr 198.18.{}.0/24 counter name denied drop
            ip6 saddr 2001:db8:18::{first:x}/120 counter name denied drop; }}; }}",
        first >> 8
    );
    netns.exec("nft", &[&table]).map(drop)
}

/// Sends one SYN.
async fn knock(vip: IpAddr, host: u16) {
    let connect = Session::connect_from(swarm::address(vip, host), (vip, PORT).into(), Tcp);
    let _ = timeout(Duration::from_millis(900), connect).await;
}

/// The number of IP families that have no room for further verdicts.
async fn full_families(node: &Node) -> Result<usize> {
    let page = node.datapath_metrics().await?;
    let samples = page
        .lines()
        .filter(|line| line.starts_with("ferrolb_proxy_set_full{"));
    Ok(samples
        .filter(|line| line.ends_with("set=\"clients\"} 1"))
        .count())
}
