//! A process that tests stop and start again.

use std::process::ExitStatus;
use std::sync::Arc;

use anyhow::{Context, Result};
use parking_lot::Mutex;

use crate::lab::home::Home;
use crate::lab::process::{Launch, Process};
use crate::timeouts::REACTION;

/// One program on one node. It counts as started until a test stops it, so that a crash causes an error.
#[derive(Debug)]
pub struct Unit {
    home: Home,
    name: String,
    launch: Mutex<Option<Launch>>,
    process: Mutex<Option<Arc<Process>>>,
}

impl Unit {
    pub(super) fn new(home: &Home, name: String) -> Self {
        Self {
            home: home.clone(),
            name,
            launch: Mutex::new(None),
            process: Mutex::new(None),
        }
    }

    /// Starts a process under the unit's name, in place of any earlier one.
    pub(super) fn start(&self, mut launch: Launch) -> Result<()> {
        launch.name.clone_from(&self.name);
        *self.launch.lock() = Some(launch);
        *self.process.lock() = None;
        self.revive()
    }

    /// Restarts it with the same arguments if it was stopped, and resumes it if it is suspended.
    pub fn revive(&self) -> Result<()> {
        let mut process = self.process.lock();
        if let Some(process) = &*process {
            process.check_running()?;
            return process.thaw();
        }
        let launch = self.launch.lock().clone();
        let launch = launch.with_context(|| format!("{} was never started", self.name))?;
        *process = Some(Arc::new(launch.start(&self.home)?));
        Ok(())
    }

    /// Whether it was started and not stopped since.
    pub fn is_started(&self) -> bool {
        self.process.lock().is_some()
    }

    /// The process, to suspend or inspect.
    pub fn process(&self) -> Result<Arc<Process>> {
        let process = self.process.lock().clone();
        process.with_context(|| format!("{} is not running", self.name))
    }

    /// Kills it with SIGKILL and waits until it is gone.
    pub fn kill(&self) -> Result<()> {
        self.take()?.kill()
    }

    /// Sends SIGTERM. Dropping the result kills the process, like the end of a pod's grace period.
    pub fn term(&self) -> Result<Arc<Process>> {
        let process = self.take()?;
        process.term()?;
        Ok(process)
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn stop(&self) -> Result<ExitStatus> {
        self.term()?.wait(REACTION).await
    }

    fn take(&self) -> Result<Arc<Process>> {
        let process = self.process()?;
        process.check_running()?;
        *self.process.lock() = None;
        Ok(process)
    }
}
