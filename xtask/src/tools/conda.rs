//! Installs prebuilt programs from conda-forge into the cache.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::process;
use crate::workspace::Workspace;

/// The first conda client in the PATH.
pub(crate) fn client() -> Option<PathBuf> {
    ["micromamba", "mamba", "conda"]
        .into_iter()
        .find_map(process::find)
}

/// Installs `packages` (`NAME=VERSION`) unless they are cached, and returns their `bin` directory.
pub(crate) fn install(workspace: &Workspace, packages: &[&str]) -> Result<PathBuf> {
    let _lock = workspace.lock_cache()?;
    let root = workspace.cache().join("conda");
    let prefix = root.join(packages.join("_").replace('=', "-"));
    // An environment cannot be renamed into place, so a file marks it as complete.
    let complete = prefix.join("complete");
    if !complete.exists() {
        if prefix.exists() {
            fs::remove_dir_all(&prefix).with_context(|| format!("cannot remove {}", prefix.display()))?;
        }
        let mut create = Command::new(client().context("micromamba is not in the PATH")?);
        create
            .args(["create", "--yes", "--quiet", "--override-channels"])
            .args(["--channel", "conda-forge", "--prefix"])
            .arg(&prefix)
            .args(packages)
            .env("CONDA_PKGS_DIRS", root.join("packages"))
            .stdout(Stdio::null());
        let title = format!("installing {} from conda-forge", packages.join(", "));
        process::step(&title, || process::run(&mut create))?;
        fs::write(&complete, "").with_context(|| format!("cannot write {}", complete.display()))?;
    }
    Ok(prefix.join("bin"))
}
