//! Assigns a lab its ID and directories.
//!
//! The ID tags the lab's state directory, network namespaces, cgroups and processes. This isolates concurrent labs
//! and lets teardown find every resource.

use std::collections::hash_map::RandomState;
use std::fs;
use std::hash::BuildHasher;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// The environment variable that tags a process with its lab ID.
pub(crate) const MARK: &str = "FERROLB_LAB";

/// Log directories to keep: more than one full test run creates.
const KEPT_LOGS: usize = 300;

/// The short name of a lab, unique on this machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LabId(String);

/// A lab's ID and directories.
#[derive(Clone, Debug)]
pub struct Home {
    id: LabId,
    logs: PathBuf,
}

impl LabId {
    /// Parses an ID from the command line.
    pub fn parse(text: &str) -> Result<Self> {
        if text.is_empty() || !text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit()) {
            bail!("{text:?} is not a lab ID: expected lowercase letters and digits, as in `cluster status`");
        }
        Ok(Self(text.to_owned()))
    }

    /// The ID as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The ids of all labs that have a directory on this machine.
    pub fn all() -> Vec<Self> {
        let Ok(entries) = fs::read_dir(base()) else {
            return Vec::new();
        };
        let mut ids: Vec<_> = entries
            .filter_map(|entry| Self::parse(entry.ok()?.file_name().to_str()?.strip_prefix("fl-")?).ok())
            .collect();
        ids.sort();
        ids
    }

    /// The state directory, on tmpfs to keep etcd fast. The path is short because containerd's socket path is
    /// limited to 108 bytes.
    pub fn directory(&self) -> PathBuf {
        base().join(format!("fl-{}", self.0))
    }

    /// The name prefix of the lab's network namespaces.
    pub(crate) fn netns_prefix(&self) -> String {
        format!("fl-{}-", self.0)
    }

    /// The name of its cgroup in every hierarchy.
    pub(crate) fn cgroup(&self) -> String {
        format!("ferrolb-{}", self.0)
    }

    fn random() -> Self {
        // No vowels, to avoid forming words, and no look-alike characters.
        const LETTERS: &[u8] = b"bcdfghjkmnpqrstvwxz23456789";
        // The standard hasher's random key is enough entropy for five characters.
        let mut number = RandomState::new().hash_one(std::process::id());
        let mut letter = || {
            let index = usize::try_from(number % 27).unwrap_or(0);
            number /= 27;
            LETTERS.get(index).copied().map(char::from)
        };
        Self((0..5).filter_map(|_| letter()).collect())
    }
}

impl Home {
    /// Creates a new lab's directories, with its logs under `logs`.
    pub(crate) fn create(logs: &Path) -> Result<Self> {
        Self::create_with(logs, LabId::random)
    }

    fn create_with(logs: &Path, mut next_id: impl FnMut() -> LabId) -> Result<Self> {
        let id = loop {
            let id = next_id();
            // Logs outlive their lab. A new lab would append to them, and read the old lab's ports and events.
            if logs.join(id.as_str()).exists() {
                continue;
            }
            match fs::create_dir(id.directory()) {
                Ok(()) => break id,
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    return Err(error).with_context(|| format!("cannot create {}", id.directory().display()));
                }
            }
        };
        let logs = logs.join(id.as_str());
        fs::create_dir_all(&logs).with_context(|| format!("cannot create {}", logs.display()))?;
        let home = Self { id, logs };
        home.prune_logs()?;
        Ok(home)
    }

    /// The lab's id.
    pub fn id(&self) -> &LabId {
        &self.id
    }

    /// A path in the lab's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.id.directory().join(name)
    }

    /// A path among the lab's certificates and kubeconfigs.
    pub fn pki(&self, name: &str) -> PathBuf {
        self.path("pki").join(name)
    }

    /// An admin kubeconfig that works from the host.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.pki("admin-local.kubeconfig")
    }

    /// The log file of one process.
    pub fn log(&self, process: &str) -> PathBuf {
        self.logs.join(format!("{process}.log"))
    }

    /// The directory of logs.
    pub fn logs(&self) -> &Path {
        &self.logs
    }

    /// Removes the logs of the oldest labs beyond [`KEPT_LOGS`].
    fn prune_logs(&self) -> Result<()> {
        let Some(all) = self.logs.parent() else {
            return Ok(());
        };
        let mut directories = Vec::new();
        for entry in fs::read_dir(all).with_context(|| format!("cannot read {}", all.display()))? {
            let entry = entry?;
            // Another lab may be pruning concurrently.
            if let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified()) {
                directories.push((modified, entry.path()));
            }
        }
        directories.sort();
        directories.reverse();
        for (_, path) in directories.into_iter().skip(KEPT_LOGS) {
            let _ = fs::remove_dir_all(path);
        }
        Ok(())
    }
}

/// The parent of all state directories: `FERROLB_LAB_DIR`, or tmpfs if available.
fn base() -> PathBuf {
    if let Some(directory) = std::env::var_os("FERROLB_LAB_DIR") {
        return directory.into();
    }
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        return memory.into();
    }
    std::env::temp_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn does_not_reuse_the_id_of_a_removed_lab_whose_logs_are_kept() {
        let logs = std::env::temp_dir().join(format!("ferrolb-logs-{}", std::process::id()));
        let old = LabId::random();
        fs::create_dir_all(logs.join(old.as_str())).unwrap();
        let mut first = Some(old.clone());
        let home = Home::create_with(&logs, || first.take().unwrap_or_else(LabId::random)).unwrap();
        fs::remove_dir(home.id().directory()).unwrap();
        fs::remove_dir_all(&logs).unwrap();
        assert_ne!(*home.id(), old);
    }
}
