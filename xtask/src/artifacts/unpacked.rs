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
    /// The arguments of each `apt-get` call.
    fetch: &'static [&'static [&'static str]],
}

/// Installing it would start a system service, but each lab node runs its own instance.
pub(super) const CONTAINERD: Unpacked = Unpacked {
    name: "containerd",
    fetch: &[&["download", "containerd"]],
};

/// Installing it would start a system service.
pub(super) const REGISTRY: Unpacked = Unpacked {
    name: "docker-registry",
    fetch: &[&["download", "docker-registry"]],
};

/// Installing it would start a system service. The pattern also covers releases where promtool has its own package.
pub(super) const PROMETHEUS: Unpacked = Unpacked {
    name: "prometheus",
    fetch: &[&["download", "^(prometheus|promtool)$"]],
};

/// Installing them would start a system service and change who may become root. Includes any missing libraries.
pub(super) const SSH_SERVER: Unpacked = Unpacked {
    name: "ssh-server",
    fetch: &[&[
        "install",
        "--download-only",
        "--reinstall",
        "--no-install-recommends",
        "--yes",
        "openssh-server",
        "sudo",
    ]],
};

/// FRR and BIRD 2. Installing them would start system services and add users. Includes any missing libraries.
pub(super) const ROUTERS: Unpacked = Unpacked {
    name: "routers",
    fetch: &[&[
        "install",
        "--download-only",
        "--reinstall",
        "--no-install-recommends",
        "--yes",
        "frr",
        "bird2",
    ]],
};

/// Programs that share a node with the control plane VIP. Installing them would start system services, and a
/// firewall on the host. Includes any missing libraries.
pub(super) const NODE_SERVICES: Unpacked = Unpacked {
    name: "node-services",
    fetch: &[&[
        "install",
        "--download-only",
        "--reinstall",
        "--no-install-recommends",
        "--yes",
        "dbus-daemon",
        "firewalld",
        "haproxy",
        "ufw",
    ]],
};

/// Two conflicting packages: iputils provides `usr/bin/arping`, and Thomas Habets' version `usr/sbin/arping`, along
/// with any missing libraries.
pub(super) const ARPING: Unpacked = Unpacked {
    name: "arping",
    fetch: &[
        &["download", "iputils-arping"],
        &["install", "--download-only", "--reinstall", "--yes", "arping"],
    ],
};

impl Unpacked {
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
            for arguments in self.fetch {
                fetch(arguments, &work)?;
            }
            unpack_all(&work)?;
            fs::rename(&work, &directory).with_context(|| format!("cannot create {}", directory.display()))
        })?;
        Ok(directory)
    }
}

/// Downloads packages into `directory`.
fn fetch(arguments: &[&str], directory: &Path) -> Result<()> {
    let mut command = Command::new("apt-get");
    command
        // apt's unprivileged user cannot access a cache in a home directory.
        .args(["-qq", "-o", "APT::Sandbox::User=root", "-o"])
        .arg(format!("Dir::Cache::archives={}", directory.display()))
        .args(arguments)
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
