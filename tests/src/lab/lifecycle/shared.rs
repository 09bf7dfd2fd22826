//! Shares a lab among tests that run at the same time, because starting it costs more than a short test.
//!
//! nextest runs each test in its own process. The first test starts the lab and names it in a file. The others hold a
//! shared lock on the lab's kubeconfig, and the first waits for an exclusive one before it removes the lab.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, Result};

use super::artifacts::Artifacts;
use crate::lab::kubernetes::control_plane;
use crate::lab::{Lab, LabBuilder};

/// Access to a lab that other tests use too.
pub struct SharedLab {
    client: kube::Client,
    /// The lab, if this test started it. Declared before the lock, so that it is removed while the lock is held.
    lab: Option<Lab>,
    lock: File,
}

impl LabBuilder {
    /// Joins the running lab of this name, or starts it. All users of a name must configure the lab alike.
    pub async fn share(self, name: &str) -> Result<SharedLab> {
        let pointer = Artifacts::from_env()?
            .logs()
            .with_file_name(format!("shared-lab-{name}"));
        let starting = File::options().create(true).append(true).open(&pointer);
        let starting = starting.with_context(|| format!("cannot write {}", pointer.display()))?;
        starting.lock()?;
        // A lab of another test run may have other binaries.
        let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
        let named = fs::read_to_string(&pointer)?;
        if let Some(kubeconfig) = named.strip_prefix(&format!("{run} ")).map(Path::new)
            && let Ok(lock) = File::open(kubeconfig)
            && lock.try_lock_shared().is_ok()
            // The lab may have been removed since the file was opened.
            && kubeconfig.exists()
        {
            #[allow(clippy::print_stderr, reason = "points to a failed test's lab")]
            {
                eprintln!("sharing the lab of {}", kubeconfig.display());
            }
            let client = control_plane::client(kubeconfig).await?;
            return Ok(SharedLab {
                client,
                lab: None,
                lock,
            });
        }
        let lab = self.start().await?;
        let lock = File::open(lab.kubeconfig())?;
        fs::write(&pointer, format!("{run} {}", lab.kubeconfig().display()))?;
        Ok(SharedLab {
            client: lab.client(),
            lab: Some(lab),
            lock,
        })
    }
}

impl SharedLab {
    /// An admin client.
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }
}

impl Drop for SharedLab {
    fn drop(&mut self) {
        if self.lab.is_some() {
            // Waits for the other users. If that fails, they fail for lack of a lab.
            let _ = self.lock.lock();
        }
    }
}
