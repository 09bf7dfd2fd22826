//! Installs missing Debian packages for the lab and the tests.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, bail};

use crate::lab::preflight;
use crate::process;

/// apt, whose package lists are fetched at most once a run.
#[derive(Default)]
pub(crate) struct Apt {
    is_updated: bool,
}

/// Installs the package of each listed program that is missing.
pub(crate) fn ensure_these(apt: &mut Apt, programs: &[(&str, &str)]) -> Result<()> {
    let is_installed = |program: &str| match program.starts_with('/') {
        true => Path::new(program).is_file(),
        false => process::find(program).is_some(),
    };
    let missing: Vec<&str> = programs
        .iter()
        .filter(|(program, _)| !is_installed(program))
        .map(|(_, package)| *package)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    apt.update(&missing)?;
    process::step(
        &format!(
            "installing Debian packages: {} (half a minute)",
            missing.join(" ")
        ),
        || {
            let mut command = Command::new("apt-get");
            command
                .args(["install", "--yes", "-qq", "--no-install-recommends"])
                .args(&missing)
                .env("DEBIAN_FRONTEND", "noninteractive")
                .stdout(Stdio::null());
            process::run(&mut command)
        },
    )
}

impl Apt {
    /// Fetches the package lists once per run. Errors name the `wanted` packages.
    pub(crate) fn update(&mut self, wanted: &[&str]) -> Result<()> {
        if self.is_updated {
            return Ok(());
        }
        if process::find("apt-get").is_none() {
            bail!(
                "apt-get is not in the PATH. Install the equivalent of these Debian packages and retry: {}",
                wanted.join(", ")
            );
        }
        if !preflight::is_root() {
            bail!(
                "Debian packages are missing. Run: sudo apt-get install {}",
                wanted.join(" ")
            );
        }
        process::step("fetching Debian's package lists (ten seconds)", || {
            process::run(Command::new("apt-get").args(["update", "-qq"]))
        })?;
        self.is_updated = true;
        Ok(())
    }
}
