//! `cargo xtask bench`: builds the release binaries and runs a benchmark.

use std::ffi::OsString;

use anyhow::Result;
use clap::ValueEnum;

use crate::lab;
use crate::lab::artifacts::{Artifacts, Kubernetes, debian};
use crate::packaging::binaries::{self, Profile};
use crate::release::history::Release;
use crate::workspace::Workspace;

/// Run a benchmark and compare the results with their budgets.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The benchmark to run.
    #[arg(value_enum)]
    benchmark: Benchmark,
    #[command(flatten)]
    kubernetes: Kubernetes,
    /// Use the tests' unoptimized binaries, which build faster. Only figures of the kernel's work stay meaningful.
    #[arg(long)]
    unoptimized: bool,
    /// Passed to the benchmark; list them with `cargo xtask bench failover -- --help`.
    #[arg(last = true)]
    options: Vec<OsString>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Benchmark {
    /// Client outage when the owner's speaker, link or node fails.
    Failover,
    /// CPU use and gossip traffic of idle speakers, by cluster size.
    Rest,
    /// CPU use, frames and API writes of an idle node, compared with an earlier release.
    Idle,
    /// Time for a restarted speaker to sync its state without the API server.
    Restart,
    /// ARP and NDP reply latency, announcement latency and packet filter cost.
    Wire,
    /// Allocation latency, throughput and memory, compared with plain API writes.
    Allocate,
    /// The datapath's speed compared with kube-proxy, and its cost with many Services, nodes and flows.
    Datapath,
    /// Outage of the control plane VIP when a node, its API server or etcd fails, compared with keepalived.
    ControlPlane,
    /// BGP failover, planned changes, ECMP and scale with FRR and BIRD as routers, compared with BIRD on the nodes.
    Bgp,
    /// Failed requests behind Traefik when a node loses power, with retries, endpoint withdrawal or neither.
    Ingress,
    /// Failover and rates compared with Cilium's own announcements. FERROLB_CILIUM_DIR names its chart and images.
    Cilium,
}

impl Benchmark {
    /// Whether some of its budgets are ratios to the baseline release.
    fn depends_on_processor(self) -> bool {
        !matches!(
            self,
            Self::Failover | Self::ControlPlane | Self::Ingress | Self::Cilium
        )
    }
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let benchmark = match args.benchmark {
        Benchmark::Failover => "failover",
        Benchmark::Rest => "rest",
        Benchmark::Idle => "idle",
        Benchmark::Restart => "restart",
        Benchmark::Wire => "wire",
        Benchmark::Allocate => "allocate",
        Benchmark::Datapath => "datapath",
        Benchmark::ControlPlane => "control-plane",
        Benchmark::Bgp => "bgp",
        Benchmark::Ingress => "ingress",
        Benchmark::Cilium => "cilium",
    };
    let mut arguments: Vec<OsString> = vec!["bench".into(), benchmark.into()];
    arguments.extend(args.options.iter().cloned());
    if args
        .options
        .iter()
        .any(|option| option == "--help" || option == "-h")
    {
        return lab::run(workspace, None, &arguments);
    }
    if matches!(args.benchmark, Benchmark::Cilium) {
        lab::cilium::directory()?;
    }
    let profile = if args.unoptimized {
        Profile::Lab
    } else {
        Profile::Release
    };
    let mut artifacts = Artifacts::prepare(workspace, &args.kubernetes, profile)?;
    if args.benchmark.depends_on_processor() {
        artifacts.add_optimized_release(&Release::baseline()?)?;
    }
    if args.unoptimized {
        binaries::build_lab(workspace, &binaries::SHIPPED)?;
    } else {
        binaries::build_release(workspace)?;
    }
    artifacts.add_product()?;
    match args.benchmark {
        // keepalived is the baseline.
        Benchmark::ControlPlane => artifacts.add(&debian::NEIGHBORS)?,
        Benchmark::Failover => {
            artifacts.add(&debian::NEIGHBORS)?;
            // The baseline for Services with one pod. A shallow clone cannot build it.
            let is_skipped = |option: &OsString| {
                ["--one-pod=false", "--rapid", "--fault"]
                    .iter()
                    .any(|flag| option.to_string_lossy().starts_with(flag))
            };
            if !args.options.iter().any(is_skipped) {
                artifacts.add_release(&Release::baseline()?)?;
            }
        }
        Benchmark::Allocate => artifacts.add_allocations()?,
        Benchmark::Ingress => artifacts.add_example_images()?,
        Benchmark::Bgp => {
            artifacts.add(&debian::ROUTERS)?;
            // It prints the routers' configuration.
            binaries::build_lab(workspace, &[binaries::PLUGIN])?;
            artifacts.add_plugin()?;
        }
        Benchmark::Datapath | Benchmark::Cilium => {
            artifacts.add(&debian::WEB)?;
            artifacts.add(&debian::DNS)?;
        }
        Benchmark::Rest | Benchmark::Idle | Benchmark::Restart | Benchmark::Wire => {}
    }
    lab::run(workspace, Some(&artifacts), &arguments)
}
