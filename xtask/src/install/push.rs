//! `cargo xtask push`: publishes a source build for GitOps tools, which upgrade only when the version changes.

use std::process::Command;

use anyhow::Result;

use crate::packaging::arch::Arch;
use crate::packaging::binaries::{self, SHIPPED};
use crate::packaging::registry::{self, Registry};
use crate::packaging::{chart, image};
use crate::process;
use crate::workspace::Workspace;

/// Build and push the images and the chart under a new version, for Flux, Argo CD or Helm, and print that version.
///
/// The version ends with the time in UTC, so later builds sort higher. The chart goes to oci://HOST/PATH/charts/ferrolb,
/// and its defaults name the pushed images. Needs Helm and skopeo, and changes no cluster.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    registry: Registry,
    /// The same registry as the nodes know it, if the name differs.
    #[arg(long, value_name = "HOST/PATH", value_parser = registry::parse)]
    pull_from: Option<String>,
    #[command(flatten)]
    binaries: binaries::Selection,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let registry = &args.registry;
    let pull_from = args.pull_from.as_ref().unwrap_or(&registry.path);
    chart::require_helm()?;
    registry.check()?;
    let builds = args
        .binaries
        .build(workspace, &SHIPPED, || Ok(Arch::ALL.into()))?;

    let version = new_version()?;
    let directory = workspace.target().join("push");
    image::pack_tagged(&builds, pull_from, &version, &directory)?;
    process::output(
        Command::new("helm")
            .arg("package")
            .arg(chart::stamp(workspace, pull_from)?)
            .args(["--version", &version, "--app-version", &version])
            .arg("--destination")
            .arg(&directory),
    )?;

    for name in SHIPPED {
        registry.push(&directory, name, &version)?;
    }
    // The chart goes last, so that a tool that follows the newest version never finds it without its images.
    registry.push_chart(&directory.join(format!("ferrolb-{version}.tgz")))?;
    println!("{version}");
    Ok(())
}

/// A version such as `0.8.0-build.20270102173000`.
///
/// The time is a pre-release identifier, because SemVer does not order by build metadata, and neither an OCI tag nor
/// a label value can contain its `+`. The chart reads the leading numbers to choose the update strategy, and
/// recognizes a source build by `-build.`.
fn new_version() -> Result<String> {
    let time = process::output(Command::new("date").args(["-u", "+%Y%m%d%H%M%S"]))?;
    Ok(format!("{}-build.{}", image::TAG, time.trim()))
}
