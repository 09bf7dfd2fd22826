//! `cargo xtask cluster`: starts, lists and removes persistent local clusters.

use std::ffi::OsString;

use anyhow::Result;
use clap::Subcommand;

use crate::lab;
use crate::lab::artifacts::{Artifacts, Kubernetes, debian};
use crate::packaging::binaries::Profile;
use crate::workspace::Workspace;

/// Manage a local Kubernetes cluster for manual testing.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Start a cluster and print how to use it.
    Up {
        /// Number of nodes.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
        nodes: u8,
        /// Run workloads as pods, or as plain processes in the node's network namespace.
        #[arg(long, default_value = "pods", value_parser = ["pods", "processes"])]
        kind: String,
        /// kube-proxy mode.
        #[arg(long, default_value = "nftables", value_parser = ["nftables", "iptables"])]
        proxy: String,
        /// Start an image registry instead of preloading FerroLB's images, to try `cargo xtask install`.
        #[arg(long)]
        registry: bool,
        /// Start sshd on the nodes instead of preloading FerroLB's images, to try `cargo xtask install --ssh`.
        #[arg(long)]
        ssh: bool,
        #[command(flatten)]
        kubernetes: Kubernetes,
    },
    /// Remove the clusters started by `up` or `demo --keep`.
    Down {
        /// Remove only these labs, even if they are in use; `status` shows the IDs.
        labs: Vec<String>,
    },
    /// List running clusters and how to use them.
    Status,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let mut arguments: Vec<OsString> = vec!["cluster".into()];
    match &args.verb {
        Verb::Up {
            nodes,
            kind,
            proxy,
            registry,
            ssh,
            kubernetes,
        } => {
            arguments.push("up".into());
            for (flag, value) in [("nodes", &nodes.to_string()), ("kind", kind), ("proxy", proxy)] {
                arguments.push(format!("--{flag}={value}").into());
            }
            if !registry && !ssh {
                return lab::start(workspace, kubernetes, &arguments);
            }
            let mut artifacts = Artifacts::prepare(workspace, kubernetes, Profile::Lab)?;
            if *registry {
                arguments.push("--registry".into());
                artifacts.add(&debian::REGISTRY)?;
            }
            if *ssh {
                arguments.push("--ssh".into());
                artifacts.add(&debian::SSH)?;
            }
            lab::run(workspace, Some(&artifacts), &arguments)
        }
        // `down` and `status` need only `ferrolb-lab`, not the other artifacts.
        Verb::Down { labs } => {
            arguments.push("down".into());
            arguments.extend(labs.iter().map(OsString::from));
            lab::run(workspace, None, &arguments)
        }
        Verb::Status => {
            arguments.push("status".into());
            lab::run(workspace, None, &arguments)
        }
    }
}
