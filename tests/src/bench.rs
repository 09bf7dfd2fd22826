//! `ferrolb-lab bench`: measures performance and compares it with the budgets.
//!
//! Machines are noisy, so each baseline is measured in the same run. Wall-clock budgets are checked here rather
//! than in tests.

#![allow(clippy::print_stdout, reason = "command-line output")]

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;

mod allocate;
mod baseline;
mod bgp;
mod cilium;
mod comparison;
mod control_plane;
mod datapath;
mod delivery;
mod failover;
mod idle;
mod ingress;
mod load;
mod rest;
mod restart;
mod rounds;
mod table;
mod wire;

/// The benchmarks.
#[derive(Clone, Debug, Subcommand)]
pub enum Bench {
    /// Client outage when the owner's speaker, link or node fails, or the speaker shuts down.
    Failover(failover::Args),
    /// CPU use and gossip traffic of idle speakers, by cluster size.
    Rest(rest::Args),
    /// CPU use, frames and API writes of an idle node, compared with an earlier release.
    Idle(idle::Args),
    /// Time for a restarted speaker to sync its state without the API server.
    Restart(restart::Args),
    /// ARP and NDP reply latency, announcement latency and packet filter cost.
    Wire(wire::Args),
    /// Allocation latency, throughput and memory, compared with plain API writes.
    Allocate(allocate::Args),
    /// The datapath's speed compared with kube-proxy, and its cost with many Services, nodes and flows.
    Datapath(datapath::Args),
    /// Outage of the control plane VIP when a node, its API server or etcd fails, compared with keepalived.
    ControlPlane(control_plane::Args),
    /// BGP failover, planned changes, ECMP and scale with FRR and BIRD as routers, compared with BIRD on the nodes.
    Bgp(bgp::Args),
    /// Failed requests behind Traefik when a node loses power, with retries, endpoint withdrawal or neither.
    Ingress,
    /// Failover and rates compared with Cilium's own announcements. FERROLB_CILIUM_DIR names its chart and images.
    Cilium(cilium::Args),
}

impl Bench {
    /// Runs the benchmark and prints the results.
    pub async fn run(self) -> Result<()> {
        match self {
            Self::Failover(args) => failover::run(args).await,
            Self::Rest(args) => rest::run(args).await,
            Self::Idle(args) => idle::run(args).await,
            Self::Restart(args) => restart::run(args).await,
            Self::Wire(args) => wire::run(args).await,
            Self::Allocate(args) => allocate::run(args).await,
            Self::Datapath(args) => datapath::run(args).await,
            Self::ControlPlane(args) => control_plane::run(args).await,
            Self::Bgp(args) => bgp::run(args).await,
            Self::Cilium(args) => cilium::run(args).await,
            Self::Ingress => ingress::run().await,
        }
    }
}

/// Fails the benchmark, and so the process, if any budget was exceeded.
fn verdict(excesses: &[String]) -> Result<()> {
    ensure!(excesses.is_empty(), "budget exceeded: {}", excesses.join("; "));
    Ok(())
}

/// The nearest-rank percentile.
fn percentile(sorted: &[Duration], percent: usize) -> Result<Duration> {
    let rank = (sorted.len() * percent).div_ceil(100);
    sorted.get(rank.saturating_sub(1)).copied().context("no samples")
}

fn median(samples: impl IntoIterator<Item = f64>) -> Result<f64> {
    let mut samples = Vec::from_iter(samples);
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().context("no samples")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_one_of_the_samples() {
        let samples: Vec<_> = (1..=10).map(Duration::from_millis).collect();
        assert_eq!(percentile(&samples, 50).unwrap(), Duration::from_millis(5));
        assert_eq!(percentile(&samples, 99).unwrap(), Duration::from_millis(10));
        assert_eq!(percentile(&samples, 100).unwrap(), Duration::from_millis(10));
        assert!(percentile(&[], 50).is_err());
    }
}
