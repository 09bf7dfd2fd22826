//! Runs keepalived, which the benchmarks compare with and the control plane VIP takes over from.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::netns::Netns;
use crate::lab::home::Home;
use crate::lab::process::{Launch, Process};
use crate::timeouts::RECONCILE;

/// keepalived on one node.
#[derive(Debug)]
pub struct Daemon {
    parent: Process,
    /// The PID file of the VRRP child process.
    worker: PathBuf,
    /// The length of the log that earlier daemons on this node wrote.
    log_start: usize,
}

impl Daemon {
    /// Starts it without waiting.
    pub fn start(home: &Home, node: &str, netns: &Netns, configuration: &str) -> Result<Self> {
        let name = format!("keepalived-{node}");
        let [file, pid, worker] =
            ["conf", "pid", "vrrp.pid"].map(|kind| home.path(&format!("{name}.{kind}")));
        fs::write(&file, configuration).with_context(|| format!("cannot write {}", file.display()))?;
        let log_start = fs::read(home.log(&name)).map_or(0, |log| log.len());
        let launch = Launch::new(name, netns, "keepalived")
            .args(["--dont-fork", "--log-console", "--vrrp", "--use-file"])
            .args([file])
            .args(["--pid".into(), pid, "--vrrp_pid".into(), worker.clone()]);
        Ok(Self {
            parent: launch.start(home)?,
            worker,
            log_start,
        })
    }

    /// Stops the daemon, which removes the addresses from the node.
    pub async fn stop(&self) -> Result<()> {
        self.parent.term()?;
        self.parent.wait(RECONCILE).await?;
        Ok(())
    }

    /// Fails if the daemon has exited.
    pub(crate) fn check_running(&self) -> Result<()> {
        self.parent.check_running()
    }

    /// The log since this daemon started.
    pub(crate) fn log(&self) -> Result<String> {
        let log = self.parent.read_log()?;
        Ok(log.get(self.log_start..).unwrap_or_default().to_owned())
    }

    pub(crate) fn kill(&self) -> Result<()> {
        // Kill the parent first, or it would respawn the child.
        self.parent.kill()?;
        kill(self.worker()?, Signal::SIGKILL)?;
        // A new daemon refuses to start while the process in the PID file exists.
        fs::remove_file(&self.worker)?;
        Ok(())
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        self.parent.signal(signal)?;
        kill(self.worker()?, signal)?;
        Ok(())
    }

    fn worker(&self) -> Result<Pid> {
        let pid = fs::read_to_string(&self.worker)?;
        Ok(Pid::from_raw(pid.trim().parse()?))
    }
}

/// Configures one virtual router per address family (RFC 9568), both with these settings.
pub fn virtual_routers([ipv4, ipv6]: [IpAddr; 2], settings: &str) -> String {
    let instance = |name: &str, id: u8, addresses: &str| {
        format!(
            "vrrp_instance {name} {{\n state BACKUP\n interface eth0\n virtual_router_id {id}\n {settings}\n \
             virtual_ipaddress {{\n {addresses}\n }}\n}}\n"
        )
    };
    let ipv4 = instance("ipv4", 51, &format!("{ipv4}/32"));
    // The first IPv6 address must be link-local.
    let ipv6 = instance("ipv6", 52, &format!("fe80::220/64\n {ipv6}/128"));
    format!("global_defs {{\n vrrp_version 3\n}}\n{ipv4}{ipv6}")
}
