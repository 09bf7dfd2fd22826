//! Starts, stops and suspends a node's speaker and kube-proxy.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use parking_lot::MappedMutexGuard;

use super::{Node, NodeKind};
use crate::lab::kube_proxy::ProxyMode;
use crate::lab::lean;
use crate::lab::process::{Launch, Process};
use crate::oracle::{Cause, NodeEvent};

/// How long a speaker may take to exit after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

impl Node {
    /// Starts the speaker, now and at every later boot.
    pub(crate) fn launch_speaker(&self, launch: Launch) -> Result<()> {
        let launch = lean::prioritize(launch).env("FERROLB_STATE_FILE", self.state_file());
        let mut state = self.state.lock();
        let running = state.running.as_mut();
        let running = running.with_context(|| format!("{} is powered off", self.name()))?;
        if running.speaker.is_some() {
            bail!("{} has a speaker already", self.name());
        }
        // Dropping the old process waits for it to exit.
        drop(running.killed.take());
        let speaker = launch.start(&self.site.home)?;
        self.site.oracle.follow_process(&self.name(), speaker.pid());
        running.speaker = Some(speaker);
        state.speaker = Some(launch);
        Ok(())
    }

    /// Stands in for the file in the pod's shared memory.
    pub(super) fn state_file(&self) -> PathBuf {
        self.site.home.path(&format!("speaker-state-{}", self.name()))
    }

    /// Restarts a stopped speaker with the same arguments.
    pub fn start_speaker(&self) -> Result<()> {
        self.launch_speaker(self.last_speaker()?)
    }

    /// Restarts a stopped speaker from another executable.
    pub fn start_speaker_from(&self, program: PathBuf) -> Result<()> {
        self.launch_speaker(Launch {
            program,
            ..self.last_speaker()?
        })
    }

    /// Restarts a stopped speaker with a key file that the other speakers do not read.
    pub fn start_speaker_with_key(&self, file: &Path) -> Result<()> {
        const FLAG: &str = "--gossip-key-file=";
        let mut launch = self.last_speaker()?;
        launch
            .arguments
            .retain(|argument| !argument.to_string_lossy().starts_with(FLAG));
        self.launch_speaker(launch.args([format!("{FLAG}{}", file.display())]))
    }

    fn last_speaker(&self) -> Result<Launch> {
        let launch = self.state.lock().speaker.clone();
        launch.with_context(|| format!("{} never had a speaker", self.name()))
    }

    /// Kills the speaker with SIGKILL. The kernel closes its sockets asynchronously, and the next start waits for
    /// that.
    pub fn kill_speaker(&self) -> Result<()> {
        let mut running = self.running()?;
        let speaker = self.require_speaker(running.speaker.take())?;
        speaker.signal(Signal::SIGKILL)?;
        self.tell(NodeEvent::Ended);
        running.killed = Some(speaker);
        Ok(())
    }

    /// Sends the speaker SIGTERM and waits for a clean exit.
    pub async fn term_speaker(&self) -> Result<()> {
        let speaker = self.running()?.speaker.take();
        let speaker = self.require_speaker(speaker)?;
        speaker.term()?;
        let status = speaker.wait(SHUTDOWN_TIMEOUT).await?;
        self.tell(NodeEvent::Ended);
        if !status.success() {
            bail!(
                "the speaker of {} ended with {status} after SIGTERM: {}",
                self.name(),
                speaker.last_lines(12)
            );
        }
        Ok(())
    }

    /// Suspends the speaker.
    pub fn freeze_speaker(&self) -> Result<()> {
        self.tell(NodeEvent::Isolated(Cause::Freeze));
        match self.site.kind {
            NodeKind::Pods => self.pod_node().signal_speaker(Signal::SIGSTOP),
            NodeKind::Processes | NodeKind::Bare => self.speaker()?.freeze(),
        }
    }

    /// Resumes the speaker.
    pub fn thaw_speaker(&self) -> Result<()> {
        match self.site.kind {
            NodeKind::Pods => self.pod_node().signal_speaker(Signal::SIGCONT)?,
            NodeKind::Processes | NodeKind::Bare => self.speaker()?.thaw()?,
        }
        self.tell(NodeEvent::Reachable(Cause::Freeze));
        Ok(())
    }

    /// The running speaker. The guard locks the node's state.
    pub fn speaker(&self) -> Result<MappedMutexGuard<'_, Process>> {
        let running = self.running()?;
        MappedMutexGuard::try_map(running, |running| running.speaker.as_mut())
            .ok()
            .with_context(|| format!("{} has no speaker", self.name()))
    }

    /// Suspends kube-proxy. Its rules keep forwarding.
    pub fn freeze_proxy(&self) -> Result<()> {
        self.proxy()?.freeze()
    }

    /// Resumes kube-proxy.
    pub fn thaw_proxy(&self) -> Result<()> {
        self.proxy()?.thaw()
    }

    /// Kills its kube-proxy and starts a new one after `downtime`. The rules stay in the kernel.
    pub async fn restart_proxy(&self, downtime: std::time::Duration) -> Result<()> {
        self.proxy()?.kill()?;
        tokio::time::sleep(downtime).await;
        let restarted = self.kube_proxy(&self.netns()?)?.start(&self.site.home)?;
        *self.proxy()? = restarted;
        Ok(())
    }

    /// Restarts kube-proxy with other settings.
    pub async fn reconfigure_proxy(&self, mode: ProxyMode) -> Result<()> {
        *self.proxy_mode.lock() = mode;
        self.restart_proxy(Duration::ZERO).await
    }

    /// A process node's kube-proxy, which is the first entry in `programs`.
    fn proxy(&self) -> Result<MappedMutexGuard<'_, Process>> {
        if self.site.kind == NodeKind::Pods {
            bail!("the kube-proxy of {} runs in a pod", self.name());
        }
        MappedMutexGuard::try_map(self.running()?, |running| running.programs.first_mut())
            .ok()
            .with_context(|| format!("{} has no kube-proxy", self.name()))
    }

    fn require_speaker(&self, speaker: Option<Process>) -> Result<Process> {
        speaker.with_context(|| format!("{} has no speaker", self.name()))
    }
}
