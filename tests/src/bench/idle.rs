//! Compares what an idle node costs with an earlier release. Both clusters run at the same time, because the cost of a
//! wake-up drifts with the machine's other load.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::{ListParams, WatchEvent, WatchParams};
use serde_json::json;
use tokio::time::sleep;

use super::datapath::frame_rate;
use super::delivery;
use super::table::Table;
use crate::lab::artifacts::Artifacts;
use crate::lab::process::Process;
use crate::lab::product::NAMESPACE;
use crate::lab::{Lab, clock, eventually, writes};
use crate::survival::DATAPATH_SPEAKER_FLAGS;
use crate::timeouts::SETTLING;

const BASELINE: &str = "0.6.0";

/// Each program's CPU time, relative to the baseline.
const BUDGET: f64 = 1.1;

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
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=280))]
    seconds: u64,
}

/// Three nodes with the chart's settings and Kubernetes' default timers.
struct Cluster {
    lab: Lab,
    has_datapath: bool,
    services: usize,
}

/// What a cluster did in one period.
struct Cost {
    /// Each program's name and its thousandths of a core, on the average node.
    cpu: Vec<(&'static str, f64)>,
    /// Per second, from the average node.
    frames: f64,
    /// Per minute, for the whole cluster.
    lease_renewals: f64,
    other_writes: f64,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(mut args: Args) -> Result<()> {
    let baseline = Artifacts::from_env()?.optimized_release(BASELINE)?;
    let (mut table, period) = (Table::default(), Duration::from_secs(args.seconds));
    args.services.sort_unstable();
    for (has_datapath, mode) in [(false, "no datapath"), (true, "datapath")] {
        let mut old = Cluster::start(has_datapath, Some(&baseline)).await?;
        let mut new = Cluster::start(has_datapath, None).await?;
        for &services in &args.services {
            tokio::try_join!(old.grow(services.into()), new.grow(services.into()))?;
            sleep(WARM_UP).await;
            let name = format!("{services} Services, {mode}");
            println!("Measuring {name}.");
            let costs = tokio::try_join!(old.measure(period), new.measure(period))?;
            report(&mut table, &name, costs.into());
        }
    }
    print!("\n{table}");
    super::verdict(&table.excesses())
}

fn report(table: &mut Table, name: &str, [old, new]: [Cost; 2]) {
    for ((program, old), (_, new)) in old.cpu.iter().zip(&new.cpu) {
        table.row(format!("{name}: {program}, {BASELINE}"), *old, "mCPU", None);
        table.row(format!("{name}: {program}"), *new, "mCPU", None);
        table.row(
            format!("{name}: {program} vs. {BASELINE}"),
            new / old,
            "x",
            Some(BUDGET),
        );
    }
    table.row(
        format!("{name}: frames per node, {BASELINE}"),
        old.frames,
        "/s",
        None,
    );
    table.row(format!("{name}: frames per node"), new.frames, "/s", None);
    table.row(
        format!("{name}: Lease renewals"),
        new.lease_renewals,
        "/min",
        None,
    );
    table.row(
        format!("{name}: other API writes"),
        new.other_writes,
        "/min",
        Some(0.0),
    );
}

impl Cluster {
    /// Takes the speaker and the proxy from `programs`, or else from the working tree.
    async fn start(has_datapath: bool, programs: Option<&Path>) -> Result<Self> {
        let (controller, speaker): (&[&str], &[&str]) = match has_datapath {
            true => (&["--datapath"], &DATAPATH_SPEAKER_FLAGS),
            false => (&[], &["--failover-profile=auto"]),
        };
        let builder = Lab::builder().process_nodes(3).default_node_timers();
        let builder = builder.pool(&["192.0.2.120-192.0.2.219"]).candidates(&NODES);
        let lab = builder
            .controllers(1, controller)
            .speakers(speaker)
            .start()
            .await?;
        if let Some(directory) = programs {
            lab.use_programs(directory).await?;
        }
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
        let (began, before) = (clock::now(), self.cpu_times()?);
        let (frames, renewals) = tokio::try_join!(frame_rate(&self.lab, period), self.renewals(period))?;
        let times = self.cpu_times()?.into_iter().zip(before);
        let scale = 1e3 / began.elapsed().as_secs_f64() / NODES.len() as f64;
        let mut written = writes::between(&written, &writes::count(&client).await?);
        // That is the kubelets' heartbeat.
        written.retain(|what, _| !what.ends_with(" nodes/status"));
        let minutes = period.as_secs_f64() / 60.0;
        Ok(Cost {
            cpu: times
                .map(|((name, after), (_, before))| (name, (after - before).as_secs_f64() * scale))
                .collect(),
            frames,
            lease_renewals: renewals / minutes,
            other_writes: written.values().sum::<u64>() as f64 / minutes,
        })
    }

    /// Each program's total on all nodes.
    fn cpu_times(&self) -> Result<Vec<(&'static str, Duration)>> {
        let nodes = || self.lab.nodes().iter();
        let speakers = nodes().map(|node| node.speaker()?.processor_time());
        let mut times = vec![("speaker", speakers.sum::<Result<_>>()?)];
        if self.has_datapath {
            let proxies = nodes().map(|node| node.with_datapath(Process::processor_time));
            times.push(("proxy", proxies.sum::<Result<_>>()?));
        }
        Ok(times)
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
