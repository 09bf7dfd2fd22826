//! Compares what an idle node costs with an earlier release. Both clusters run at the same time, because the cost of a
//! wake-up drifts with the machine's other load.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::{ListParams, WatchEvent, WatchParams};
use serde_json::json;
use tokio::time::sleep;

use super::baseline::{self, IDLE_BUDGET, Pair, RELEASE, Version};
use super::datapath::frame_rate;
use super::table::Table;
use super::{delivery, median};
use crate::lab::process::Process;
use crate::lab::product::NAMESPACE;
use crate::lab::{Lab, clock, eventually, writes};
use crate::survival::DATAPATH_SPEAKER_FLAGS;
use crate::timeouts::SETTLING;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// For the announcements, the gossip about changes and the proxies' first trials to end.
const WARM_UP: Duration = Duration::from_secs(15);

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Numbers of Services. Each has one pod and an IPv4 address on that pod's node.
    #[arg(long, value_delimiter = ',', default_value = "2,50", value_parser = clap::value_parser!(u8).range(1..=100))]
    services: Vec<u8>,
    /// The length of each measurement.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=280))]
    seconds: u64,
    /// Measurements of each case. Each has new clusters, so that no single start decides the ratio.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    pairs: u8,
}

/// Three nodes with the chart's settings and Kubernetes' default timers.
struct Cluster {
    lab: Lab,
    has_datapath: bool,
    services: usize,
}

/// What a cluster did in one period.
struct Cost {
    /// Thousandths of a core, on the average node.
    speaker: f64,
    proxy: f64,
    /// Per second, from the average node.
    frames: f64,
    /// Per minute, for the whole cluster.
    lease_renewals: f64,
    other_writes: f64,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(mut args: Args) -> Result<()> {
    let (mut table, period) = (Table::default(), Duration::from_secs(args.seconds));
    args.services.sort_unstable();
    for (has_datapath, mode) in [(false, "no datapath"), (true, "datapath")] {
        let mut costs = Vec::from_iter(args.services.iter().map(|_| Vec::new()));
        for round in 0..usize::from(args.pairs) {
            let Pair {
                current: mut new,
                baseline: mut old,
            } = Pair::in_turn(round, async |version| Cluster::start(has_datapath, version).await).await?;
            for (&services, costs) in args.services.iter().zip(&mut costs) {
                tokio::try_join!(old.grow(services.into()), new.grow(services.into()))?;
                sleep(WARM_UP).await;
                println!("Measuring {services} Services, {mode}.");
                let (baseline, current) = tokio::try_join!(old.measure(period), new.measure(period))?;
                costs.push(Pair { current, baseline });
            }
        }
        for (services, costs) in args.services.iter().zip(&costs) {
            report(
                &mut table,
                &format!("{services} Services, {mode}"),
                costs,
                has_datapath,
            )?;
        }
    }
    print!("\n{table}");
    super::verdict(&table.excesses())
}

fn report(table: &mut Table, name: &str, costs: &[Pair<Cost>], has_datapath: bool) -> Result<()> {
    let speakers = costs.iter().map(|pair| pair.map(|cost| cost.speaker));
    baseline::judge(table, &format!("{name}: speaker"), "mCPU", speakers, IDLE_BUDGET)?;
    if has_datapath {
        let proxies = costs.iter().map(|pair| pair.map(|cost| cost.proxy));
        baseline::judge(table, &format!("{name}: proxy"), "mCPU", proxies, IDLE_BUDGET)?;
    }
    let frames = median(costs.iter().map(|pair| pair.current.frames))?;
    table.row(format!("{name}: frames per node"), frames, "/s", None);
    let frames = median(costs.iter().map(|pair| pair.baseline.frames))?;
    table.row(format!("{name}: frames per node, {RELEASE}"), frames, "/s", None);
    let renewals = median(costs.iter().map(|pair| pair.current.lease_renewals))?;
    table.row(format!("{name}: Lease renewals"), renewals, "/min", None);
    let most = costs
        .iter()
        .map(|pair| pair.current.other_writes)
        .fold(0.0, f64::max);
    table.row(format!("{name}: other API writes"), most, "/min", Some(0.0));
    Ok(())
}

impl Cluster {
    async fn start(has_datapath: bool, version: Version) -> Result<Self> {
        let (controller, speaker): (&[&str], &[&str]) = match has_datapath {
            true => (&["--datapath"], &DATAPATH_SPEAKER_FLAGS),
            false => (&[], &["--failover-profile=auto"]),
        };
        let builder = Lab::builder().process_nodes(3).default_node_timers();
        let builder = builder.pool(&["192.0.2.120-192.0.2.219"]).candidates(&NODES);
        let lab = builder
            .controllers(1, controller)
            .speakers(speaker)
            .start_with(version.artifacts()?)
            .await?;
        if has_datapath {
            lab.start_datapath(&[]).await?;
        }
        delivery::in_threads(&lab)?;
        Ok(Self {
            lab,
            has_datapath,
            services: 0,
        })
    }

    /// Adds Services until there are so many, and checks that each is served.
    async fn grow(&mut self, services: usize) -> Result<()> {
        let (lab, mut vips) = (&self.lab, Vec::new());
        for (number, node) in (0..services).zip(NODES.into_iter().cycle()).skip(self.services) {
            let name = format!("app{number}");
            let spec = json!({"ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"]});
            lab.create_load_balancer(&name, spec).await?;
            lab.run_app(&name, &[node]).await?;
            vips.push((lab.wait_addresses(&name, 1).await?.pop().context("no VIP")?, node));
        }
        // Only owners send heartbeats, so both clusters need the same placement.
        try_join_all(
            vips.iter()
                .map(async |(vip, node)| lab.pin(*vip, lab.node(node)?).await),
        )
        .await?;
        let client = lab.remote_host()?;
        for (vip, node) in vips {
            eventually(SETTLING, &format!("{node} serves {vip}"), async || {
                let served = client.http_get(vip, 80).await?;
                ensure!(served.node == node, "{served:?}");
                Ok(())
            })
            .await?;
        }
        self.services = services;
        Ok(())
    }

    async fn measure(&self, period: Duration) -> Result<Cost> {
        let client = self.lab.client();
        let written = writes::count(&client).await?;
        let began = clock::now();
        let [speakers_before, proxies_before] = self.cpu_times()?;
        let (frames, renewals) = tokio::try_join!(frame_rate(&self.lab, period), self.renewals(period))?;
        let [speakers, proxies] = self.cpu_times()?;
        let scale = 1e3 / began.elapsed().as_secs_f64() / NODES.len() as f64;
        let mut written = writes::between(&written, &writes::count(&client).await?);
        // That is the kubelets' heartbeat.
        written.retain(|what, _| !what.ends_with(" nodes/status"));
        let minutes = period.as_secs_f64() / 60.0;
        Ok(Cost {
            speaker: (speakers - speakers_before).as_secs_f64() * scale,
            proxy: (proxies - proxies_before).as_secs_f64() * scale,
            frames,
            lease_renewals: renewals / minutes,
            other_writes: written.values().sum::<u64>() as f64 / minutes,
        })
    }

    /// The totals of the speakers and of the proxies.
    fn cpu_times(&self) -> Result<[Duration; 2]> {
        let [mut speakers, mut proxies] = [Duration::ZERO; 2];
        for node in self.lab.nodes() {
            speakers += node.speaker()?.processor_time()?;
            if self.has_datapath {
                proxies += node.with_datapath(Process::processor_time)?;
            }
        }
        Ok([speakers, proxies])
    }

    /// The API server's metrics do not tell FerroLB's Leases from those of Kubernetes.
    async fn renewals(&self, period: Duration) -> Result<f64> {
        let leases = Api::<Lease>::namespaced(self.lab.client(), NAMESPACE);
        let version = leases
            .list(&ListParams::default())
            .await?
            .metadata
            .resource_version;
        let events = leases
            .watch(&WatchParams::default(), &version.unwrap_or_default())
            .await?;
        let events: Vec<_> = events.take_until(sleep(period)).try_collect().await?;
        Ok(events
            .iter()
            .filter(|it| matches!(it, WatchEvent::Modified(_)))
            .count() as f64)
    }
}
