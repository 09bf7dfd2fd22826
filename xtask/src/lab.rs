//! Prepares and runs `ferrolb-lab`, which implements `demo`, `cluster` and `bench`.
//!
//! xtask prepares the artifacts and then calls `exec`, so that Ctrl-C reaches the process that cleans up.

pub(crate) mod artifacts;
pub(crate) mod cilium;
pub(crate) mod cluster;
pub(crate) mod demo;
pub(crate) mod preflight;

use std::ffi::OsString;
use std::process::Command;

use anyhow::Result;

use self::artifacts::{Artifacts, Kubernetes};
use crate::packaging::binaries::{self, Profile};
use crate::process;
use crate::workspace::Workspace;

const LAB: &str = "ferrolb-lab";

/// Prepares a cluster with a quick build of FerroLB, then runs [`exec`].
pub(crate) fn start(workspace: &Workspace, kubernetes: &Kubernetes, arguments: &[OsString]) -> Result<()> {
    let artifacts = Artifacts::prepare(workspace, kubernetes, Profile::Lab)?;
    binaries::build_lab(workspace, &[&binaries::SHIPPED[..], &[LAB]].concat())?;
    artifacts.add_product()?;
    exec(workspace, Some(&artifacts), arguments)
}

/// Builds `ferrolb-lab` alone, then runs [`exec`].
pub(crate) fn run(
    workspace: &Workspace,
    artifacts: Option<&Artifacts<'_>>,
    arguments: &[OsString],
) -> Result<()> {
    binaries::build_lab(workspace, &[LAB])?;
    exec(workspace, artifacts, arguments)
}

/// Replaces this process with `ferrolb-lab`. Returns only on failure.
fn exec(workspace: &Workspace, artifacts: Option<&Artifacts<'_>>, arguments: &[OsString]) -> Result<()> {
    let mut lab = Command::new(Profile::Lab.directory(workspace).join(LAB));
    if let Some(artifacts) = artifacts {
        artifacts.pass_to(&mut lab);
    }
    Err(process::exec(lab.args(arguments).current_dir(workspace.root())))
}
