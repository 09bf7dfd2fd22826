//! Measures what clients see when a node fails, first of the address and then of the whole Service.
//!
//! For the address, a client sends a datagram every millisecond. The endpoints are on a node that cannot own the
//! VIP, which excludes the time that kube-proxy keeps using a dead node's endpoints. `connections` has a pod on
//! every node, and `one_pod` on only one.
//!
//! The failover budget is enforced here because it needs several rounds and an idle machine.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::ValueEnum;
use serde_json::json;

mod connections;
mod idle;
mod keepalived;
mod moves;
mod one_pod;
mod replay_flood;
mod summary;

use self::connections::Setting;
use self::summary::{Round, Summary};
use crate::bench::rounds;
use crate::lab::owner_fault::Fault;
use crate::lab::prober::ProberOptions;
use crate::lab::{Lab, eventually};

/// Nodes with this label may not own addresses.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const SERVICE: &str = "web";
/// The longest outage before the benchmark gives up.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Replies to wait for before and after each fault.
const STEADY_REPLIES: u64 = 300;
/// Benchmark options.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Args {
    /// Rounds per fault, alternating between IPv4 and IPv6; 0 skips the address failover measurements.
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// Number of candidate nodes; one more node runs the endpoints.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=20))]
    nodes: u8,
    /// Inject only this fault, and skip the rounds with TCP connections.
    #[arg(long, value_enum)]
    fault: Option<Fault>,
    /// Number of planned handovers, in rounds of ten; 0 skips them.
    #[arg(long, default_value_t = 20)]
    moves: u32,
    /// Also kill speakers while each candidate receives this many replayed gossip datagrams per second; 0 skips
    /// this.
    #[arg(long, alias = "strangers", default_value_t = 0)]
    replay_rate: u32,
    /// Rounds per fault with keepalived, for comparison; 0 skips them.
    #[arg(long, default_value_t = 5)]
    keepalived_rounds: u32,
    /// Rounds with a pod on every node, TCP connections and the datapath; 0 skips them.
    #[arg(long, default_value_t = 10)]
    datapath_rounds: usize,
    /// Such rounds without the datapath, for comparison; 0 skips them.
    #[arg(long, default_value_t = 10)]
    kube_proxy_rounds: usize,
    /// Whether to compare nine applications with one pod each with an earlier release.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    one_pod: bool,
    /// Run only the rounds with the datapath, with the rapid profile and 5 ms probes, and measure idle CPU use.
    #[arg(long, conflicts_with_all = ["fault", "rounds", "kube_proxy_rounds"])]
    rapid: bool,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(args: Args) -> Result<()> {
    if args.rapid {
        let excesses = connections::measure(args.nodes, 0, args.datapath_rounds, &Setting::RAPID).await?;
        return super::verdict(&excesses);
    }
    let mut excesses = Vec::new();
    if args.rounds > 0 {
        excesses.extend(address_failover(args).await?);
    }
    if args.fault.is_none() && (args.kube_proxy_rounds > 0 || args.datapath_rounds > 0) {
        excesses.extend(
            connections::measure(
                args.nodes,
                args.kube_proxy_rounds,
                args.datapath_rounds,
                &Setting::DEFAULT,
            )
            .await?,
        );
    }
    if args.fault.is_none() && args.one_pod {
        excesses.extend(one_pod::measure().await?);
    }
    super::verdict(&excesses)
}

/// Returns the budget violations.
async fn address_failover(args: Args) -> Result<Vec<String>> {
    println!(
        "A client sends a datagram every millisecond. An outage lasts from the first one without a reply\n\
         within 50 ms to the next reply. {} candidate nodes, {} rounds per fault.\n",
        args.nodes, args.rounds
    );
    let mut excesses = Vec::new();
    for profile in ["auto", "fast"] {
        excesses.extend(with_profile(args, profile).await?);
    }
    if args.keepalived_rounds > 0 {
        keepalived::run(args.nodes, args.keepalived_rounds, args.fault).await?;
    }
    Ok(excesses)
}

/// Measures the faults that belong to one failover profile, and returns the budget violations.
async fn with_profile(args: Args, profile: &str) -> Result<Vec<String>> {
    let mut faults = Fault::value_variants().to_vec();
    faults.retain(|&fault| fault.profile() == profile && args.fault.is_none_or(|only| only == fault));
    let has_moves = args.moves > 0 && profile == Fault::Leaves.profile();
    let has_replays = args.replay_rate > 0 && profile == Fault::Killed.profile();
    let mut excesses = Vec::new();
    if faults.is_empty() && !has_moves && !has_replays {
        return Ok(excesses);
    }
    let lab = Lab::builder().process_nodes(args.nodes + 1).start().await?;
    lab.install_crds().await?;
    let _controllers = lab.start_controller(1, &[]).await?;
    let vips = prepare(&lab, profile).await?;
    if has_moves {
        excesses.extend(moves::measure(&lab, vips, args.nodes, args.moves).await?);
    }
    println!("Profile {profile}:\n{}", Summary::HEADING);
    for fault in faults {
        let (name, vips) = (
            format!("FerroLB, {}", fault.as_str()),
            rounds::alternate(&vips, args.rounds),
        );
        let seen = rounds::run(&name, vips, async |vip| measure(&lab, fault, vip).await).await?;
        let summary = Summary::of(name, &seen)?;
        println!("{summary}");
        excesses.extend(summary.excess(fault));
    }
    if has_replays {
        excesses.extend(replay_flood::measure(&lab, &vips, args.rounds, args.replay_rate).await?);
    }
    Ok(excesses)
}

/// Starts the speakers, with a Service whose endpoints are on the last node, which owns nothing.
/// Returns the Service's addresses.
async fn prepare(lab: &Lab, profile: &str) -> Result<[IpAddr; 2]> {
    let last = lab.nodes().last().context("the lab has no nodes")?.name();
    lab.label_node(&last, EXCLUDED, Some("")).await?;
    lab.create_pool("bench", &["192.0.2.200-192.0.2.209", "2001:db8::200/124"])
        .await?;
    lab.start_speakers(&[&format!("--failover-profile={profile}")])
        .await?;
    lab.run_app(SERVICE, &[&last]).await?;
    lab.create_load_balancer(SERVICE, json!({})).await?;
    let vips = lab.wait_addresses(SERVICE, 2).await?;
    for node in lab.nodes().iter().filter(|node| node.name() != last) {
        node.wait_forwards(&vips).await?;
    }
    vips.try_into()
        .map_err(|vips| anyhow!("{SERVICE} has the addresses {vips:?}"))
}

/// Injects one fault, measures the outage, and repairs the fault.
async fn measure(lab: &Lab, fault: Fault, vip: IpAddr) -> Result<Round> {
    let owner = lab.wait_owner(vip, None).await?;
    let node = lab.node(&owner)?;
    let client = lab.client_host()?;
    eventually(TIMEOUT, "the page is served", async || {
        client.http_get(vip, 80).await
    })
    .await?;
    lab.oracle()?.expect(vip);
    let prober = client.probe(vip, 80, ProberOptions::default())?;
    prober.wait_for_answers(STEADY_REPLIES, TIMEOUT).await?;
    fault.inject_for(node, &client, vip).await?;
    // Wait for the new owner first, because replies through the old one may still be in flight.
    lab.wait_owner(vip, Some(&owner)).await?;
    prober.wait_for_answers(STEADY_REPLIES, TIMEOUT).await?;
    let report = prober.stop()?;
    fault.repair(node)?;
    node.wait_speaker_ready().await?;
    node.wait_forwards(&lab.wait_addresses(SERVICE, 2).await?).await?;
    Ok(Round::from(&report))
}
