//! Shows the advice of `kubectl ferrolb setup` before a first installation.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::Args;
use crate::packaging::binaries::PLUGIN;
use crate::process;
use crate::workspace::Workspace;

/// The first line of the values that `setup` writes.
const HEADER: &str = "# Written by kubectl ferrolb setup.";

/// Prints the advice, unless the user already follows it. A failure does not stop the installation.
pub(super) fn print(workspace: &Workspace, args: &Args) {
    if args.values.files().iter().any(|file| is_from_setup(file)) {
        return;
    }
    eprintln!("==> the advice of `kubectl ferrolb setup` for this cluster");
    match run_setup(workspace, args) {
        Ok(()) => eprintln!(
            "\nThis installation uses only your own flags. To follow the advice instead, interrupt the build and run \
             `kubectl ferrolb setup --pool RANGE > values.yaml`.\n"
        ),
        Err(error) => process::note(&format!("not available: {error:#}")),
    }
}

fn is_from_setup(file: &Path) -> bool {
    // Reading a pipe would leave nothing for Helm.
    file.is_file() && fs::read_to_string(file).is_ok_and(|text| text.starts_with(HEADER))
}

fn run_setup(workspace: &Workspace, args: &Args) -> Result<()> {
    let help = Command::new(PLUGIN).args(["setup", "--help"]).output();
    let mut plugin = if help.is_ok_and(|help| help.status.success()) {
        Command::new(PLUGIN)
    } else {
        ensure!(
            !args.binaries.is_prebuilt(),
            "no current {PLUGIN} is in the PATH, and --binaries builds nothing"
        );
        workspace.cargo(&["run", "--locked", "--package", PLUGIN, "--"])
    };
    plugin
        .arg("setup")
        .args(args.pool.iter().map(|range| format!("--pool={range}")));
    let status = plugin.stdout(std::io::stderr()).status()?;
    // With exit code 1, the advice includes an error.
    ensure!(
        matches!(status.code(), Some(0 | 1)),
        "{PLUGIN} failed with {status}"
    );
    Ok(())
}
