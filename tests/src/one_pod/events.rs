//! The events, and what each may cost the clients.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use serde_json::json;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::site::{App, NODES, Site};
use crate::lab::node::Node;
use crate::lab::owner_fault::Fault;
use crate::lab::{as_soon_as, clock, eventually};
use crate::survival::Held;
use crate::timeouts::{FAILOVER, SETTLING};

/// Something that happens to a [`Site`].
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// Each application gets its pod. This must be the first event.
    FirstPods,
    /// Each pod is deleted, and recreated on the next node.
    Recreate,
    /// Nothing fails, and the switch counts the packets that reach another node than their pod's.
    Traffic,
    /// Each node in turn loses power and boots.
    Reboots,
    /// The speakers restart in turn.
    Restarts,
    /// The switch drops a node's frames for so many seconds.
    Silence(&'static str, u64),
    /// A node has no carrier for so many seconds.
    Unplugged(&'static str, u64),
    /// A speaker ends and stays away.
    SpeakerAway(Fault),
    /// The applications of a silent node get a pod on the next.
    Replacement,
    /// Each pod is replaced by one on the next node, without a gap.
    RollingUpdate,
    /// A pod's node loses a second network that has an address of that pod. It can happen once.
    NetworkLoss,
}

/// One result of an event.
#[derive(Clone, Debug)]
pub struct Figure {
    /// What was counted or timed.
    pub name: String,
    /// A count, or milliseconds.
    pub value: u128,
    /// The most that the working tree may show.
    pub limit: u128,
}

impl Figure {
    fn failures(event: &str, what: &str, results: &[bool]) -> Self {
        Self {
            name: format!("{event}: {what}, of {}", results.len()),
            value: results.iter().filter(|is_good| !**is_good).count() as u128,
            limit: 0,
        }
    }

    fn time(event: &str, took: Duration, limit: u128) -> Self {
        Self {
            name: format!("{event}: ms until a new client is served"),
            value: took.as_millis(),
            limit,
        }
    }

    /// Describes the figure if it is above its limit.
    pub fn excess(&self) -> Option<String> {
        let Self { name, value, limit } = self;
        (value > limit).then(|| format!("{name}: {value} exceeds {limit}"))
    }
}

const BROKEN: &str = "applications with broken connections";
const AWAY: &str = "applications with an address elsewhere after 1 s";

impl Event {
    /// The whole table.
    pub const ALL: [Self; 13] = [
        Self::FirstPods,
        // Before any pod moves or dies, because the datapath then searches other nodes for its connections.
        Self::Traffic,
        Self::Recreate,
        Self::Reboots,
        Self::Restarts,
        Self::Silence("n1", 1),
        Self::Unplugged("n2", 8),
        Self::Silence("n3", 30),
        Self::SpeakerAway(Fault::Killed),
        Self::SpeakerAway(Fault::Leaves),
        Self::Replacement,
        Self::RollingUpdate,
        Self::NetworkLoss,
    ];

    /// Runs the event and repairs its fault.
    pub async fn run(self, site: &mut Site) -> Result<Vec<Figure>> {
        match self {
            Self::FirstPods => start_pods(site, "The first pod starts").await,
            Self::Recreate => recreate(site).await,
            Self::Traffic => count_detours(site).await,
            Self::Reboots => reboot_in_turn(site).await,
            Self::Restarts => restart_in_turn(site).await,
            Self::Silence(node, seconds) => silence(site, node, seconds, true).await,
            Self::Unplugged(node, seconds) => silence(site, node, seconds, false).await,
            Self::SpeakerAway(fault) => remove_speaker(site, fault).await,
            Self::Replacement => replace_silent_pods(site).await,
            Self::RollingUpdate => roll(site).await,
            Self::NetworkLoss => lose_network(site).await,
        }
        .with_context(|| format!("{self:?}"))
    }
}

/// Whether each application's sessions still have their pod and their source address. TCP's backoff can be as long as
/// the outage.
async fn survivors(held: &[(&App, Held)], outage: Duration) -> Vec<bool> {
    let lost = join_all(held.iter().map(|(_, held)| held.lost(FAILOVER + outage))).await;
    lost.iter().map(Vec::is_empty).collect()
}

async fn start_pods(site: &Site, event: &str) -> Result<Vec<Figure>> {
    let mut results = Vec::new();
    for app in &site.apps {
        results.push(site.start_pod(app).await?);
    }
    Ok(vec![Figure::failures(event, AWAY, &results)])
}

async fn recreate(site: &mut Site) -> Result<Vec<Figure>> {
    for app in &site.apps {
        site.terminate_pod(app).await?;
    }
    for app in &site.apps {
        site.lab.stop_app(&app.name, app.node).await?;
    }
    site.apps = site.apps.iter().map(App::on_next_node).collect();
    start_pods(site, "The pod is recreated on another node").await
}

/// Counts the packets with the client's address, which searches and notices keep. The nodes' own probes also go to the
/// applications' ports, but cross the links whether or not there is any traffic.
#[expect(clippy::print_stderr, reason = "a figure has no room for the packets")]
async fn count_detours(site: &Site) -> Result<Vec<Figure>> {
    let (held, bridge) = (site.hold().await?, site.lab.bridge()?);
    let (mut sets, mut rules) = (String::new(), String::new());
    for (family, ttl, client) in [
        ("ip", "ttl", "198.51.100.100"),
        ("ip6", "hoplimit", "2001:db8:1::100"),
    ] {
        let key = format!("{family} daddr . meta l4proto . {family} {ttl}");
        sets += &format!("set by-{family} {{ typeof {key}; flags dynamic; }}\n");
        for App { name, node, vips } in &site.apps {
            for vip in vips.iter().filter(|vip| vip.is_ipv4() == (family == "ip")) {
                let leaves_by = format!("{family} saddr {client} {family} daddr {vip} th dport 80 oifname");
                rules += &format!(
                    "{leaves_by} {node} counter comment \"direct {name}\"
                    {leaves_by} != {node} counter add @by-{family} {{ {key} }} comment \"detour {name}\"\n"
                );
            }
        }
    }
    let chain = format!("chain forward {{ type filter hook forward priority 0\n{rules}}}");
    bridge.exec("nft", &[&format!("table bridge detours {{ {sets}{chain}; }}")])?;
    survivors(&held, Duration::ZERO).await;
    let counters = bridge.exec("nft", &["list table bridge detours"])?;
    bridge.exec("nft", &["delete table bridge detours"])?;
    let used = Vec::from_iter(counters.lines().filter(|line| !line.contains("packets 0 ")));
    let is_used = |way: &str, app: &App| {
        used.iter()
            .any(|line| line.contains(&format!("{way} {}", app.name)))
    };
    let results = Vec::from_iter(
        site.apps
            .iter()
            .map(|app| is_used("direct", app) && !is_used("detour", app)),
    );
    if results.contains(&false) {
        eprintln!("The switch saw these packets:\n{}", used.join("\n"));
    }
    Ok(vec![Figure::failures(
        "No fault",
        "applications whose packets cross another node's link",
        &results,
    )])
}

async fn reboot_in_turn(site: &Site) -> Result<Vec<Figure>> {
    let (owners, mut results) = (site.owners().await?, Vec::new());
    for node in site.lab.nodes() {
        let mut held = site.hold().await?;
        held.retain(|(app, _)| app.node != node.name());
        node.power_off().await?;
        sleep(Duration::from_secs(1)).await;
        block_in_place(|| node.boot())?;
        node.wait_speaker_ready().await?;
        results.extend(survivors(&held, Duration::ZERO).await);
        site.restore(&owners).await?;
    }
    Ok(vec![Figure::failures("Another node is reset", BROKEN, &results)])
}

async fn restart_in_turn(site: &Site) -> Result<Vec<Figure>> {
    let (owners, held, mut slowest) = (site.owners().await?, site.hold().await?, Duration::ZERO);
    for node in site.lab.nodes() {
        slowest = slowest.max(site.restart_speaker(node).await?);
    }
    let (event, results) = ("The speakers restart", survivors(&held, Duration::ZERO).await);
    site.restore(&owners).await?;
    Ok(vec![
        Figure::failures(event, BROKEN, &results),
        Figure::time(event, slowest, 5_000),
    ])
}

async fn silence(site: &Site, name: &str, seconds: u64, has_carrier: bool) -> Result<Vec<Figure>> {
    let (node, outage, owners) = (
        site.lab.node(name)?,
        Duration::from_secs(seconds),
        site.owners().await?,
    );
    let (own, others): (Vec<_>, Vec<_>) = site
        .hold()
        .await?
        .into_iter()
        .partition(|(app, _)| app.node == name);
    node.cut_management()?;
    match has_carrier {
        true => site.lab.block_port(name)?,
        false => node.cut_link()?,
    }
    sleep(outage).await;
    match has_carrier {
        true => site.lab.heal_lan()?,
        false => node.restore_link()?,
    }
    node.restore_management()?;
    let (own, others) = (
        survivors(&own, outage).await,
        survivors(&others, Duration::ZERO).await,
    );
    site.restore(&owners).await?;
    let state = if has_carrier { "silent" } else { "unplugged" };
    Ok(vec![
        Figure::failures(
            &format!("The pod's node is {state} for {seconds} s"),
            BROKEN,
            &own,
        ),
        Figure::failures(
            &format!("Another node is {state} for {seconds} s"),
            BROKEN,
            &others,
        ),
    ])
}

async fn remove_speaker(site: &Site, fault: Fault) -> Result<Vec<Figure>> {
    let (node, owners) = (site.lab.node(NODES[0])?, site.owners().await?);
    let since = clock::now();
    fault.inject(node).await?;
    site.connect_afresh().await?;
    let took = since.elapsed();
    fault.repair(node)?;
    site.restore(&owners).await?;
    Ok(vec![Figure::time(
        &format!("A speaker stays away ({})", fault.as_str()),
        took,
        10_000,
    )])
}

async fn replace_silent_pods(site: &mut Site) -> Result<Vec<Figure>> {
    let (silent, mut results) = (NODES[0], Vec::new());
    let node = site.lab.node(silent)?;
    node.cut_management()?;
    site.lab.block_port(silent)?;
    sleep(Duration::from_secs(1)).await;
    for app in site.apps.iter().filter(|app| app.node == silent) {
        results.push(site.start_pod(&app.on_next_node()).await?);
    }
    site.lab.heal_lan()?;
    node.restore_management()?;
    for app in site.apps.iter().filter(|app| app.node == silent) {
        site.terminate_pod(app).await?;
    }
    for app in site.apps.iter_mut().filter(|app| app.node == silent) {
        site.lab.stop_app(&app.name, silent).await?;
        *app = app.on_next_node();
    }
    site.restore(&site.owners().await?).await?;
    Ok(vec![Figure::failures(
        "A pod replaces that of a silent node",
        AWAY,
        &results,
    )])
}

/// TCP connections to the old pods must last while those terminate, and all sessions with the new ones beyond that.
async fn roll(site: &mut Site) -> Result<Vec<Figure>> {
    let (old, mut before) = (site.apps.clone(), site.hold().await?);
    for (app, held) in &mut before {
        held.forget_udp();
        let new = app.on_next_node();
        site.lab.run_app(&new.name, &[new.node]).await?;
        site.wait_listed(&new).await?;
        site.terminate_pod(app).await?;
    }
    let mut results = survivors(&before, Duration::ZERO).await;
    site.apps = old.iter().map(App::on_next_node).collect();
    let after = site.hold().await?;
    for app in &old {
        site.lab.stop_app(&app.name, app.node).await?;
    }
    let followed = join_all(site.apps.iter().map(|app| site.follows(app))).await;
    for (result, is_kept) in results.iter_mut().zip(survivors(&after, Duration::ZERO).await) {
        *result &= is_kept;
    }
    let (event, limit) = (
        "A rolling update moves the pod",
        if site.has_datapath { 0 } else { u128::MAX },
    );
    Ok(vec![
        Figure::failures(event, BROKEN, &results),
        Figure {
            limit,
            ..Figure::failures(event, AWAY, &followed)
        },
    ])
}

async fn lose_network(site: &Site) -> Result<Vec<Figure>> {
    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 200));
    let (lab, app) = (&site.lab, site.apps.first().context("there is no application")?);
    let (bridge, client) = (lab.bridge()?, lab.client_host()?);
    bridge.ip(&["link add lan1 up type bridge"])?;
    for (number, name) in (1..).zip(["client"].into_iter().chain(NODES)) {
        let netns = lab
            .node(name)
            .map_or_else(|_| Ok(client.netns().clone()), Node::netns)?;
        bridge.ip(&[&format!(
            "link add leg-{name} up master lan1 type veth peer name vlan30 netns {}",
            netns.name()
        )])?;
        netns.ip(&[
            &format!("address add 203.0.113.{number}/24 dev vlan30"),
            "link set vlan30 up",
        ])?;
    }
    lab.oracle()?.leave_alone(VIP);
    lab.create_pool("second", &[&VIP.to_string()]).await?;
    let spec = json!({"selector": {"app": app.name}, "ipFamilyPolicy": "SingleStack", "loadBalancerIP": VIP});
    lab.create_load_balancer("second", spec).await?;
    lab.wait_owner(VIP, None).await?;
    lab.hand_over(VIP, lab.node(app.node)?).await?;
    for node in lab.nodes() {
        node.wait_forwards(&[VIP]).await?;
    }
    let request = async || client.http_get(VIP, 80).await;
    eventually(SETTLING, "the second network is served", request).await?;
    bridge.ip(&[&format!("link set leg-{} down", app.node)])?;
    let since = clock::now();
    lab.wait_moved_from(VIP, app.node).await?;
    let moved = since.elapsed();
    as_soon_as(SETTLING, "another node serves", request).await?;
    let event = "The pod's node loses the address's network";
    Ok(vec![
        // The kernel can take a second to report the loss of a carrier.
        Figure {
            name: format!("{event}: ms until the address has moved"),
            value: moved.as_millis(),
            limit: 2_000,
        },
        Figure::time(event, since.elapsed(), 10_000),
    ])
}
