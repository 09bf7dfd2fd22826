//! Runs Debian's firewalld, ufw and HAProxy on a node, in a mount namespace that has them installed.

use std::fs;

use anyhow::{Result, ensure};

use super::HaNode;
use crate::lab::artifacts::Artifacts;
use crate::lab::eventually;
use crate::lab::home::Home;
use crate::lab::netns::Netns;
use crate::lab::process::{Launch, Process};
use crate::timeouts::REACTION;

/// A node's private `/etc`, `/usr`, `/run` and D-Bus.
#[derive(Debug)]
pub struct Services {
    home: Home,
    node: String,
    netns: Netns,
    /// It also keeps the mount namespace alive.
    bus: Process,
}

impl Services {
    pub(super) async fn install(home: &Home, artifacts: &Artifacts, node: &HaNode) -> Result<Self> {
        let bus = Launch::new(format!("dbus-{}", node.name()), node.netns(), "unshare")
            .args(["--mount", "sh", "-ec", include_str!("services.sh"), "sh"])
            .args([fs::canonicalize(artifacts.node_services())?])
            .start(home)?;
        eventually(REACTION, "D-Bus listens", async || {
            bus.check_running()?;
            ensure!(bus.read_log()?.contains(",guid="), "it has printed no address");
            Ok(())
        })
        .await?;
        Ok(Self {
            home: home.clone(),
            node: node.name(),
            netns: node.netns().clone(),
            bus,
        })
    }

    /// Runs a shell script. A non-zero exit is an error.
    pub fn run(&self, script: &str) -> Result<()> {
        let arguments = [&self.mount_flag(), "sh", "-ec", script];
        self.netns.exec("nsenter", &arguments).map(drop)
    }

    /// Starts a daemon that stays in the foreground.
    pub fn start(&self, program: &str, arguments: &[&str]) -> Result<Process> {
        Launch::new(format!("{program}-{}", self.node), &self.netns, "nsenter")
            .args([&self.mount_flag(), program])
            .args(arguments)
            .start(&self.home)
    }

    fn mount_flag(&self) -> String {
        format!("--mount=/proc/{}/ns/mnt", self.bus.pid())
    }
}
