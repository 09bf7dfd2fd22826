//! `cargo xtask crds`: generates the chart's CRDs from the Rust types.

use std::process::Command;

use anyhow::Result;

use crate::packaging::binaries;
use crate::process;
use crate::workspace::Workspace;

/// Write the generated CRDs into `charts/ferrolb/crds/`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Write nothing; fail if the files are out of date.
    #[arg(long)]
    check: bool,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    generate(workspace, args.check)
}

/// Fails if the chart's CRDs are out of date.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    generate(workspace, true)
}

fn generate(workspace: &Workspace, check: bool) -> Result<()> {
    let mut command = Command::new(binaries::build_lab(workspace, &["crdgen"])?.join("crdgen"));
    if check {
        command.arg("--check");
    }
    process::run(command.arg(workspace.root().join("charts/ferrolb/crds")))
}
