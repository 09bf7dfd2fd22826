//! `cargo xtask demo`: builds the artifacts and runs the demo.

use std::path::{self, PathBuf};

use anyhow::{Context, Result};

use crate::lab;
use crate::lab::artifacts::Kubernetes;
use crate::workspace::Workspace;

/// Start a local cluster, install FerroLB, serve a page over IPv4 and IPv6, and measure a failover.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Leave the cluster running and print how to use it.
    #[arg(long)]
    keep: bool,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=9))]
    nodes: u8,
    /// Also draw the measured failover as an SVG timeline in this file.
    #[arg(long, value_name = "FILE.svg")]
    picture: Option<PathBuf>,
    #[command(flatten)]
    kubernetes: Kubernetes,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let mut arguments = vec!["demo".into(), "--nodes".into(), args.nodes.to_string().into()];
    if args.keep {
        arguments.push("--keep".into());
    }
    if let Some(picture) = &args.picture {
        // The lab runs in the workspace root, which may not be the user's directory.
        let picture = path::absolute(picture)
            .with_context(|| format!("cannot resolve --picture {}", picture.display()))?;
        arguments.extend(["--picture".into(), picture.into_os_string()]);
    }
    lab::start(workspace, &args.kubernetes, &arguments)
}
