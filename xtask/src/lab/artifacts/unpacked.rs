//! Unpacks Debian packages into the cache without installing them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::packages::Apt;
use crate::process;
use crate::workspace::Workspace;

/// Packages that are unpacked into one directory.
pub(super) struct Unpacked {
    /// The directory name.
    pub(super) name: &'static str,
    /// Packages that are fetched without their dependencies.
    pub(super) alone: &'static [&'static str],
    /// Packages that are fetched with the dependencies that the host lacks.
    pub(super) with_libraries: &'static [&'static str],
}

impl Unpacked {
    pub(super) const fn alone(name: &'static str, packages: &'static [&'static str]) -> Self {
        Self {
            name,
            alone: packages,
            with_libraries: &[],
        }
    }

    pub(super) const fn with_libraries(name: &'static str, packages: &'static [&'static str]) -> Self {
        Self {
            name,
            alone: &[],
            with_libraries: packages,
        }
    }

    /// Returns the directory, which holds `usr/bin` and the like.
    pub(super) fn ensure(&self, workspace: &Workspace, apt: &mut Apt) -> Result<PathBuf> {
        let directory = workspace.cache().join(self.name);
        if directory.join("usr").is_dir() {
            return Ok(directory);
        }
        let work = workspace.cache().join(format!("{}.new", self.name));
        if work.exists() {
            fs::remove_dir_all(&work).with_context(|| format!("cannot remove {}", work.display()))?;
        }
        fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
        apt.update(&[self.name])?;
        let title = format!("unpacking {} into the cache (ten seconds)", self.name);
        process::step(&title, || {
            fetch(&["download"], self.alone, &work)?;
            let install = [
                "install",
                "--download-only",
                "--reinstall",
                "--no-install-recommends",
                "--yes",
            ];
            fetch(&install, self.with_libraries, &work)?;
            unpack_all(&work)?;
            fs::rename(&work, &directory).with_context(|| format!("cannot create {}", directory.display()))
        })?;
        Ok(directory)
    }
}

/// Downloads packages into `directory`.
fn fetch(arguments: &[&str], packages: &[&str], directory: &Path) -> Result<()> {
    if packages.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("apt-get");
    command
        // apt's unprivileged user cannot access a cache in a home directory.
        .args(["-qq", "-o", "APT::Sandbox::User=root", "-o"])
        .arg(format!("Dir::Cache::archives={}", directory.display()))
        .args(arguments)
        .args(packages)
        .current_dir(directory)
        .stdout(Stdio::null());
    process::run(&mut command)
}

/// Replaces the packages in `directory` with their contents.
pub(super) fn unpack_all(directory: &Path) -> Result<()> {
    for archive in archives_in(directory)? {
        process::run(Command::new("dpkg-deb").arg("-x").arg(&archive).arg(directory))?;
        fs::remove_file(&archive)?;
    }
    Ok(())
}

fn archives_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.filter_map(|entry| Some(entry.ok()?.path()));
    Ok(paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .collect())
}
