//! The chart and its Helm release, as `install`, `dist` and `push` use them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::packaging::image::{REPOSITORY, SOURCE_URL, TAG};
use crate::process;
use crate::workspace::Workspace;

pub(crate) const DIRECTORY: &str = "charts/ferrolb";
pub(crate) const NAMESPACE: &str = "ferrolb-system";

/// Speakers need the host network, which stricter Pod Security levels forbid.
pub(crate) const NAMESPACE_MANIFEST: &str = "\
apiVersion: v1
kind: Namespace
metadata:
  name: ferrolb-system
  labels:
    pod-security.kubernetes.io/enforce: privileged
";

/// The flags that are passed on to Helm.
#[derive(clap::Args)]
pub(crate) struct Values {
    /// Set a chart value, such as datapath.enabled=true; may be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Read chart values from a file; may be repeated.
    #[arg(long, short = 'f', value_name = "FILE")]
    values: Vec<PathBuf>,
}

impl Values {
    pub(crate) fn files(&self) -> &[PathBuf] {
        &self.values
    }

    /// `helm VERB` for the release.
    pub(crate) fn helm(&self, verb: &str, chart: &Path) -> Result<Command> {
        require_helm()?;
        let mut helm = Command::new("helm");
        helm.args([verb, "ferrolb"])
            .arg(chart)
            .args(["--namespace", NAMESPACE]);
        for file in &self.values {
            helm.arg("--values").arg(file);
        }
        helm.args(self.set.iter().map(|value| format!("--set={value}")));
        Ok(helm)
    }
}

pub(crate) fn require_helm() -> Result<()> {
    process::require("helm", "Install Helm 3.14 or newer")
}

/// Copies the chart, makes `registry` its default, and links its README to the manual of this version.
pub(crate) fn stamp(workspace: &Workspace, registry: &str) -> Result<PathBuf> {
    let copy = workspace.target().join("stamped-chart");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    fs::create_dir_all(workspace.target())?;
    process::run(
        Command::new("cp")
            .arg("-R")
            .arg(workspace.root().join(DIRECTORY))
            .arg(&copy),
    )?;
    let values = copy.join("values.yaml");
    let metadata = copy.join("Chart.yaml");
    fs::write(
        &values,
        fs::read_to_string(&values)?.replace(REPOSITORY, registry),
    )?;
    let readme = copy.join("README.md");
    let mut text = fs::read_to_string(&readme)?.replace(REPOSITORY, registry);
    if !SOURCE_URL.is_empty() {
        text = text.replace("](../../", &format!("]({SOURCE_URL}/blob/v{TAG}/"));
    }
    fs::write(readme, text)?;
    let annotation = format!("annotations:\n  ferrolb.io/published-to: {registry}\n");
    fs::write(&metadata, fs::read_to_string(&metadata)? + &annotation)?;
    Ok(copy)
}
