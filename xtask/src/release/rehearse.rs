//! `cargo xtask rehearse`: runs the release's end-to-end tests without preparing the rest of the full suite.

use anyhow::{Context, Result};

use crate::lab::artifacts::{Artifacts, Kubernetes, debian};
use crate::packaging::binaries::{self, Profile};
use crate::workspace::Workspace;
use crate::{process, test};

/// Rehearse a release: push it to a local registry, install it as its notes and the README say, and reach a Service.
///
/// Builds the images for this machine's architecture, and publishes nothing. Needs root.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    kubernetes: Kubernetes,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let mut artifacts = Artifacts::prepare(workspace, &args.kubernetes, Profile::Release)?;
    artifacts.add(&debian::REGISTRY)?;
    artifacts.add_released_plugin()?;
    test::build(workspace)?;
    binaries::build_release(workspace)?;
    artifacts.add_product()?;
    let mut nextest = test::Args::default().nextest(workspace, "run", test::Suite::Full)?;
    artifacts.pass_to(nextest.args(["--no-capture", "cluster::install::release::"]));
    process::run(&mut nextest).context("the rehearsal failed")
}
