//! The command line.

mod connection;
mod control_plane;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};

pub(crate) use self::connection::Connection;
pub(crate) use self::control_plane::ControlPlane;
use crate::output::Format;

/// Inspect and operate FerroLB.
#[derive(Debug, Parser)]
#[command(
    name = "kubectl-ferrolb",
    bin_name = "kubectl ferrolb",
    version,
    after_help = "Exit codes: 0 success; 1 errors or differences were found, or a wait timed out; 2 the command failed."
)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show problems, pools, nodes and the owner of each address
    Status,
    /// Explain a Service's address, the node that announces it and the path to its pods
    Explain {
        /// NAME or NAMESPACE/NAME of a Service, or an IP address
        target: String,
    },
    /// Check the cluster for known setup mistakes
    Doctor {
        /// Also connect from this machine to the Services' TCP ports; -n limits that to a namespace
        #[arg(long)]
        connect: bool,
    },
    /// Show the Services that applying AddressPools would affect, without changing anything
    Diff {
        /// File or directory with AddressPools, or - for standard input; may be repeated
        #[arg(short, long, required = true, value_name = "FILE")]
        filename: Vec<PathBuf>,
    },
    /// Move all addresses off a node, and keep them off
    Drain {
        /// Name of the Node
        node: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a drained node announce addresses again
    Undrain {
        /// Name of the Node
        node: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move an address, or all addresses of a Service, to a node
    Move {
        /// NAME or NAMESPACE/NAME of a Service, or an IP address
        target: String,
        /// Name of the Node
        node: String,
        /// Keep the ferrolb.io/move-to annotation, so that the address returns to the node after a failover
        #[arg(long)]
        pin: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Serve a live, read-only page on this machine's loopback address
    Ui {
        /// Port to listen on; 0 picks a free one
        #[arg(long, default_value_t = 0)]
        port: u16,
    },
    /// Print the router's side of the BGP sessions
    Router(Router),
    /// Convert the configuration of another load balancer
    #[command(subcommand)]
    Migrate(Migrate),
    /// Print a manifest that gives the API server a highly available address; needs no cluster
    ControlPlane(ControlPlane),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Router {
    /// The router's software
    pub(crate) software: Software,
    /// Name of the BGPPeer, if there are several; may be repeated for peers that are the same router
    #[arg(long = "peer", value_name = "NAME")]
    pub(crate) peers: Vec<String>,
    /// Print the password from the Secret ferrolb-bgp instead of a placeholder
    #[arg(long)]
    pub(crate) show_password: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Software {
    /// FRRouting, as in UniFi, OPNsense and VyOS
    Frr,
    /// BIRD 2
    Bird,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Migrate {
    /// Print AddressPools and BGP objects for MetalLB's configuration, and report each Service's address on standard error
    Metallb(MetalLb),
    /// Print AddressPools for kube-vip's configuration, with the same report
    KubeVip(Input),
    /// Print AddressPools for Cilium's IP pools and L2 announcement policies, with the same report
    Cilium(Input),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Input {
    /// Read this file or directory instead of the cluster, or - for standard input; may be repeated
    #[arg(short, long, value_name = "FILE")]
    pub(crate) filename: Vec<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MetalLb {
    #[command(flatten)]
    pub(crate) input: Input,
    /// Also create the objects, and wait until FerroLB announces every address. Stop MetalLB's controller first. With BGP, it takes two runs and interrupts traffic
    #[arg(long, conflicts_with = "filename")]
    pub(crate) cut_over: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Wait {
    /// How long to wait for the result
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

fn duration(text: &str) -> Result<Duration, String> {
    let parsed = text.parse::<kube::core::Duration>().ok();
    parsed
        .filter(|duration| !duration.is_negative())
        .map(Duration::from)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "use a positive duration such as 30s or 2m".to_owned())
}
