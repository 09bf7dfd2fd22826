//! Removes a lab's processes, mounts, namespaces, cgroups and files.
//!
//! Resources are discovered by lab ID, because a crash could leave a recorded list incomplete. A failed step does
//! not stop the others, and all errors are reported together.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::home::{LabId, MARK};
use crate::lab::eventually::eventually;
use crate::lab::netns;

/// The timeout for killed processes to exit, which includes dismantling their mounts and namespaces.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

/// The overall timeout, which allows for one retry.
const DEADLINE: Duration = Duration::from_secs(30);

/// The resources of a lab that still exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// Processes, by id.
    pub processes: BTreeSet<i32>,
    /// Network namespaces, by name.
    pub namespaces: BTreeSet<String>,
    /// Mount points, deepest first.
    pub mounts: Vec<PathBuf>,
    /// Directories of cgroups.
    pub cgroups: BTreeSet<PathBuf>,
    /// The directory of its state.
    pub directory: Option<PathBuf>,
}

impl Remains {
    /// Scans the host.
    pub fn of(lab: &LabId) -> Self {
        let namespaces = namespaces(lab);
        Self {
            processes: processes(lab, &namespaces),
            namespaces,
            mounts: mounts(lab),
            cgroups: cgroups(lab),
            directory: Some(lab.directory()).filter(|directory| directory.exists()),
        }
    }

    /// Whether nothing is left.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Removes a lab. Repeats until nothing is left, because a helper process may still be creating resources.
pub async fn tear_down(lab: &LabId) -> Result<()> {
    eventually(
        DEADLINE,
        &format!("lab {} is removed", lab.as_str()),
        async || {
            let errors = tear_down_once(lab).await;
            let remains = Remains::of(lab);
            if !remains.is_empty() {
                bail!("remaining: {remains:?}; {}", errors.join("; "));
            }
            Ok(())
        },
    )
    .await
}

async fn tear_down_once(lab: &LabId) -> Vec<String> {
    let mut errors = Vec::new();
    let mut note = |result: Result<()>| errors.extend(result.err().map(|error| format!("{error:#}")));
    note(kill_processes(lab).await);
    for mount in mounts(lab) {
        let done = umount2(&mount, MntFlags::MNT_DETACH);
        note(done.with_context(|| format!("cannot unmount {}", mount.display())));
    }
    for name in namespaces(lab) {
        note(netns::run(Command::new("ip").args(["netns", "del", &name])));
    }
    for cgroup in cgroups(lab) {
        note(remove_cgroup(&cgroup).await);
    }
    let directory = lab.directory();
    if directory.exists() {
        let done = fs::remove_dir_all(&directory);
        note(done.with_context(|| format!("cannot remove {}", directory.display())));
    }
    errors
}

/// Kills processes repeatedly, to catch those that start during a scan.
async fn kill_processes(lab: &LabId) -> Result<()> {
    eventually(KILL_TIMEOUT, "all processes of the lab are gone", async || {
        let left = processes(lab, &namespaces(lab));
        for pid in &left {
            // It may have exited already.
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        if !left.is_empty() {
            bail!("still running: {left:?}");
        }
        Ok(())
    })
    .await
}

/// Processes that have the lab's tag or are in one of its namespaces. Zombies match neither.
fn processes(lab: &LabId, namespaces: &BTreeSet<String>) -> BTreeSet<i32> {
    let mark = format!("{MARK}={}", lab.as_str());
    let inodes: BTreeSet<u64> = namespaces
        .iter()
        .filter_map(|name| Some(fs::metadata(Path::new("/run/netns").join(name)).ok()?.ino()))
        .collect();
    let is_ours = |directory: &Path| {
        let in_namespace = fs::metadata(directory.join("ns/net")).is_ok_and(|ns| inodes.contains(&ns.ino()));
        in_namespace
            || fs::read(directory.join("environ")).is_ok_and(|environment| {
                environment
                    .split(|byte| *byte == 0)
                    .any(|variable| variable == mark.as_bytes())
            })
    };
    let Ok(entries) = fs::read_dir("/proc") else {
        return BTreeSet::new();
    };
    entries
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let pid = entry.file_name().to_str()?.parse().ok()?;
            is_ours(&entry.path()).then_some(pid)
        })
        .collect()
}

fn namespaces(lab: &LabId) -> BTreeSet<String> {
    let Ok(entries) = fs::read_dir("/run/netns") else {
        return BTreeSet::new();
    };
    entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(&lab.netns_prefix()))
        .collect()
}

fn mounts(lab: &LabId) -> Vec<PathBuf> {
    let directory = lab.directory();
    let table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut mounts: Vec<PathBuf> = table
        .lines()
        .filter_map(|line| line.split(' ').nth(1).map(PathBuf::from))
        .filter(|path| path.starts_with(&directory))
        .collect();
    mounts.sort();
    mounts.reverse();
    mounts
}

/// The lab's cgroups in every v1 and v2 hierarchy.
fn cgroups(lab: &LabId) -> BTreeSet<PathBuf> {
    let root = Path::new("/sys/fs/cgroup");
    let mut parents = vec![root.to_path_buf()];
    if let Ok(entries) = fs::read_dir(root) {
        parents.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
    }
    parents
        .into_iter()
        .map(|parent| parent.join(lab.cgroup()))
        .filter(|path| path.is_dir())
        .collect()
}

/// Removes a cgroup tree bottom-up. Retries, because a cgroup stays busy briefly after its last process exits.
pub(crate) async fn remove_cgroup(top: &Path) -> Result<()> {
    eventually(Duration::from_secs(5), "the cgroup is gone", async || {
        let mut directories = vec![top.to_path_buf()];
        let mut next = 0;
        while let Some(directory) = directories.get(next).cloned() {
            next += 1;
            let Ok(entries) = fs::read_dir(&directory) else {
                continue;
            };
            let entries = entries.filter_map(Result::ok);
            directories.extend(
                entries
                    .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
                    .map(|entry| entry.path()),
            );
        }
        for directory in directories.iter().rev() {
            match fs::remove_dir(directory) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("cannot remove {}", directory.display()));
                }
                _ => {}
            }
        }
        Ok(())
    })
    .await
}
