//! A helper process that tears a lab down however its parent exits.
//!
//! It starts first and blocks on a pipe, which closes when the parent drops the lab, panics or is killed. Every
//! exit therefore takes the same cleanup path.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};

use super::artifacts::lab_program;
use super::home::{LabId, MARK};
use super::teardown::tear_down;

/// Sent before closing the pipe to skip teardown.
const KEEP: &[u8] = b"keep";

/// The parent's handle to the reaper.
#[derive(Debug)]
pub(crate) struct Reaper {
    child: Child,
}

impl Reaper {
    /// Starts a lab's reaper.
    pub(crate) fn start(lab: &LabId) -> Result<Self> {
        let child = Command::new(lab_program()?)
            .args(["reap", lab.as_str()])
            // A tagged reaper would kill itself during teardown.
            .env_remove(MARK)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::inherit())
            .spawn()
            .context("cannot start the lab's reaper")?;
        Ok(Self { child })
    }

    /// Triggers teardown and waits for it. Later calls do nothing.
    pub(crate) fn reap(&mut self) -> Result<()> {
        let Some(pipe) = self.child.stdin.take() else {
            return Ok(());
        };
        drop(pipe);
        let status = self.child.wait().context("cannot wait for the reaper")?;
        if !status.success() {
            bail!("the lab's reaper failed with {status}; see its output above");
        }
        Ok(())
    }

    /// Stops the reaper and leaves the lab running.
    pub(crate) fn keep(&mut self) -> Result<()> {
        if let Some(mut stdin) = self.child.stdin.take() {
            stdin.write_all(KEEP).context("cannot write to the reaper")?;
        }
        self.child.wait().context("cannot wait for the reaper")?;
        Ok(())
    }
}

/// Runs `ferrolb-lab reap ID`.
pub async fn main(lab: &LabId) -> Result<()> {
    // Detach from the terminal, so that Ctrl-C reaches only the parent. This fails harmlessly in a session leader.
    let _ = nix::unistd::setsid();
    let mut input = Vec::new();
    std::io::stdin()
        .read_to_end(&mut input)
        .context("cannot read from the parent")?;
    if input == KEEP {
        return Ok(());
    }
    tear_down(lab).await
}
