//! `cargo xtask ci`: what continuous integration runs.

use anyhow::Result;

use crate::checks::lint;
use crate::test;
use crate::workspace::Workspace;

/// Run the same checks as CI: lint, then test.
#[derive(clap::Args)]
pub(crate) struct Args {}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, _args: &Args) -> Result<()> {
    lint::run(workspace, &lint::Args::default())?;
    test::run(workspace, &test::Args::default())
}
