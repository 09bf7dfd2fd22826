//! The subcommands and flags of `migrate`.

use std::path::PathBuf;

use crate::args::{Depth, Wait};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print AddressPools and BGP objects for MetalLB's configuration, and report each Service's address on standard error
    Metallb(MetalLb),
    /// Print AddressPools for kube-vip's configuration, with the same report
    KubeVip(Input),
    /// Print AddressPools for Cilium's IP pools and L2 announcement policies, with the same report
    Cilium(Cilium),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Input {
    /// Read this file or directory instead of the cluster, or - for standard input; may be repeated
    #[arg(short, long, value_name = "FILE")]
    pub(super) filename: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) depth: Depth,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MetalLb {
    #[command(flatten)]
    pub(super) input: Input,
    /// Also create the objects, and wait until FerroLB announces every address. Stop MetalLB's controller first. With BGP, it takes two runs and interrupts traffic
    #[arg(long, conflicts_with_all = ["filename", "recursive"])]
    pub(super) cut_over: bool,
    #[command(flatten)]
    pub(super) wait: Wait,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Cilium {
    #[command(flatten)]
    pub(super) input: Input,
    /// Also create the pools, and wait until FerroLB announces every address, on Cilium's node where possible. Stop Cilium's operator first
    #[arg(long, conflicts_with_all = ["filename", "recursive"])]
    pub(super) cut_over: bool,
    #[command(flatten)]
    pub(super) wait: Wait,
}
