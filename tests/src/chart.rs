//! Locates the Helm chart and extracts the installation commands from the manual and the chart's notes.

use std::env;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::lab::artifacts::Artifacts;
use crate::lab::netns::output;

/// The release name that the manual uses.
pub const RELEASE: &str = "ferrolb";

/// The namespace that the manual uses.
pub const NAMESPACE: &str = "ferrolb-system";

/// The repository root.
pub fn source() -> PathBuf {
    // Prefer the runtime value. Clones share build output, so the compiled-in path may belong to another clone.
    let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("..")
}

/// The directory of the chart.
pub fn directory() -> PathBuf {
    source().join("charts/ferrolb")
}

/// The arguments of the manual's `helm install` command, so that tests run what is documented.
pub fn documented_install() -> Result<Vec<String>> {
    let text = installation_page()?;
    let line = text
        .lines()
        .find(|line| line.starts_with("helm install ferrolb charts/"));
    let line = line.context("installation.md does not install charts/ferrolb")?;
    Ok(line.split_whitespace().skip(1).map(str::to_owned).collect())
}

/// Extracts the commands, which may span lines, from the notes in helm's output.
pub fn notes_commands(printed: &str) -> Result<Vec<String>> {
    let (_, notes) = printed
        .split_once("\nNOTES:\n")
        .context("helm printed no notes")?;
    // Commands are separate, indented paragraphs.
    let paragraphs = notes.split("\n\n").map(|paragraph| paragraph.trim_matches('\n'));
    let commands = paragraphs.filter(|paragraph| paragraph.starts_with("  "));
    Ok(commands.map(str::to_owned).collect())
}

/// The README.
pub fn readme() -> Result<String> {
    read("README.md")
}

/// The manual's installation page.
pub fn installation_page() -> Result<String> {
    read("docs/installation.md")
}

fn read(file: &str) -> Result<String> {
    let path = source().join(file);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Runs helm without a cluster and returns stdout. A non-zero exit is an error.
pub fn helm<S: AsRef<OsStr>>(
    artifacts: &Artifacts,
    arguments: impl IntoIterator<Item = S>,
) -> Result<String> {
    let mut command = Command::new(artifacts.kc());
    command
        .arg("helm")
        .args(arguments)
        .current_dir(source())
        .env("KUBECONFIG", "/dev/null");
    // Ignore the user's own helm settings.
    for variable in ["HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME"] {
        command.env(variable, "/nonexistent");
    }
    output(&mut command)
}
