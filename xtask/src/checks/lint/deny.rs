//! Checks the dependencies with cargo-deny, which is installed if needed.

use std::process::Command;

use anyhow::Result;

use crate::workspace::Workspace;
use crate::{process, tools};

/// Downloads the advisory database, and fails on an affected or yanked crate.
pub(crate) fn check_advisories(workspace: &Workspace) -> Result<()> {
    let mut deny = Command::new(tools::DENY.ensure(workspace)?);
    process::run(
        deny.args(["--locked", "check", "advisories"])
            .current_dir(workspace.root()),
    )
}

/// Checks licenses, banned crates and sources, offline.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let deny = tools::DENY.ensure(workspace)?;
    // The offline check cannot download crates itself.
    process::run(&mut workspace.cargo(&["fetch", "--quiet", "--locked"]))?;
    let mut command = Command::new(deny);
    command.args([
        "--offline",
        "--all-features",
        "--log-level",
        "error",
        "check",
        "--hide-inclusion-graph",
    ]);
    process::run(
        command
            .args(["licenses", "bans", "sources"])
            .current_dir(workspace.root()),
    )
}
