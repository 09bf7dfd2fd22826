//! What every kind of lab has: directories, logs, binaries, a network and a teardown.

#![allow(clippy::print_stderr, reason = "the test harness shows this on failure")]

use anyhow::Result;

use super::artifacts::Artifacts;
use super::home::{Home, LabId};
use super::reaper::Reaper;
use crate::lab::host::Host;
use crate::lab::netns::Netns;
use crate::lab::network::Lan;

/// Dropping it removes the whole lab. A lab declares it as its first field, so that teardown runs while this process
/// still holds the other resources.
///
/// `L` is `Option<Lan>` in a lab that may have no nodes.
#[derive(Debug)]
pub struct Base<L = Lan> {
    pub(crate) reaper: Reaper,
    pub(crate) home: Home,
    pub(crate) artifacts: Artifacts,
    pub(crate) lan: L,
}

impl<L> Base<L> {
    /// The reaper starts before the network exists, so a failure leaves nothing behind.
    pub(crate) fn create(artifacts: Artifacts, create_lan: impl FnOnce(&LabId) -> Result<L>) -> Result<Self> {
        let home = Home::create(&artifacts.logs())?;
        let reaper = Reaper::start(home.id()).inspect_err(|_| {
            // Only the directory exists so far. Report the reaper's error, not a cleanup failure.
            let _ = std::fs::remove_dir_all(home.id().directory());
        })?;
        eprintln!("lab {}: logs in {}", home.id().as_str(), home.logs().display());
        Ok(Self {
            lan: create_lan(home.id())?,
            reaper,
            home,
            artifacts,
        })
    }

    /// The lab's ID and directories.
    pub fn home(&self) -> &Home {
        &self.home
    }

    /// The binaries that the lab runs.
    pub fn artifacts(&self) -> &Artifacts {
        &self.artifacts
    }

    pub(crate) fn tear_down(&mut self) {
        if let Err(error) = self.reaper.reap() {
            eprintln!("{error:#}");
        }
    }
}

impl Base {
    /// The client on the LAN.
    pub fn client_host(&self) -> Host {
        Host::new(&self.lan.client)
    }

    /// The client behind the router.
    pub fn remote_host(&self) -> Host {
        Host::new(&self.lan.remote)
    }

    /// The switch, whose ports are named after the nodes.
    pub fn bridge(&self) -> &Netns {
        &self.lan.bridge
    }
}

impl<L> Drop for Base<L> {
    fn drop(&mut self) {
        self.tear_down();
    }
}
