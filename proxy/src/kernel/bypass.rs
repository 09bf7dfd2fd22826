//! The *bypass program*: an eBPF program that lets steered packets skip Cilium's kube-proxy replacement.
//!
//! Cilium translates a Service's packets as they arrive on an interface, before any nftables rule sees them. This
//! program is attached ahead of Cilium's, with tcx. It passes the packets that the rules steer straight to the network
//! stack, and leaves all others to Cilium. Cilium still enforces its network policies, which it does at the pod.
//!
//! Like the rules, the program outlives the proxy, and stops acting some time after the proxy's last renewal. Its maps
//! and its links to the interfaces are pinned in a BPF file system, with one directory for each IP family.

mod assembler;
mod maps;
mod program;
mod selection;
#[allow(unsafe_code)]
mod sys;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result, bail};
use ferrolb_core::net::address::Family;
use nix::net::if_::if_indextoname;
use tracing::error;

use self::maps::Maps;
use self::selection::Selection;
use crate::steering::{Host, Steering, Subject};

/// A link's file name is this prefix and the interface's index.
const LINK_PREFIX: &str = "link-";

pub(crate) struct Bypass {
    family: Family,
    directory: PathBuf,
    probe_port: u16,
    /// The indexes of the steered interfaces. `None` until they are known, and while the datapath is off.
    interfaces: Option<BTreeSet<u32>>,
    /// `None` until the program is needed and the kernel has accepted it.
    loaded: Option<Loaded>,
    /// Whether the rules took new flows at the last renewal.
    has_rules: bool,
    /// The error that was logged last, while it persists.
    error: Option<String>,
}

struct Loaded {
    maps: Maps,
    program: OwnedFd,
    /// The indexes of the interfaces that run this process's program.
    attached: BTreeSet<u32>,
    /// What the maps should contain. Until the first selection, they keep the previous process's contents.
    selection: Selection,
    is_selection_pending: bool,
}

impl Bypass {
    pub(crate) fn new(family: Family, root: &Path, probe_port: u16) -> Self {
        let name = match family {
            Family::V4 => "ipv4",
            Family::V6 => "ipv6",
        };
        Self {
            family,
            directory: root.join(name),
            probe_port,
            interfaces: None,
            loaded: None,
            has_rules: false,
            error: None,
        }
    }

    /// Attaches the program to the host's steered interfaces at once, because the first path probes need it.
    pub(super) fn set_interfaces(&mut self, now: Duration, host: &Host) {
        let steered = host.interfaces().map(|link| link.index);
        // An interface without addresses stays steered for as long as it exists.
        let away = host
            .away
            .iter()
            .copied()
            .filter(|index| if_indextoname(*index).is_ok());
        self.interfaces = Some(steered.chain(away).collect());
        self.renew(now, self.has_rules);
    }

    /// Tells the program which flows the rules take. If that fails, the renewals try again and report it.
    pub(super) fn select(&mut self, steering: Steering<'_>) {
        if let Some(loaded) = &mut self.loaded {
            let maps = &loaded.maps;
            let previous = |frontend| maps.treatment(frontend);
            loaded.selection = Selection::new(steering, previous, maps.record_count());
            loaded.is_selection_pending = true;
            let _ = loaded.write_selection();
        }
    }

    /// Keeps this process's program in force, or the previous one's. `has_rules` says whether the rules take new flows.
    ///
    /// Returns false if the program does not work. The caller must select again once it does.
    pub(super) fn renew(&mut self, now: Duration, has_rules: bool) -> bool {
        self.has_rules = has_rules;
        let error = self.try_renew(now).err().map(|error| format!("{error:#}"));
        if error.is_some() && error != self.error {
            error!(
                event = "bypass_rejected",
                family = self.family.as_str(),
                error,
                "Cannot run the bypass program; Cilium serves the clients"
            );
        }
        self.error = error;
        self.error.is_none()
    }

    /// The clients that have fallen back and have started a flow since the last call, each with the peers to tell.
    pub(super) fn take_active_clients(&self) -> Vec<(Subject, &[IpAddr])> {
        let Some(loaded) = &self.loaded else {
            return Vec::new();
        };
        let mut active = Vec::new();
        for (subject, peers) in &loaded.selection.fallback_clients {
            if loaded.maps.take_activity(*subject) {
                active.push((*subject, peers.as_slice()));
            }
        }
        active
    }

    /// Detaches the program, and deletes its maps.
    pub(super) fn remove(&mut self) -> io::Result<()> {
        self.interfaces = None;
        self.loaded = None;
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn try_renew(&mut self, now: Duration) -> Result<()> {
        if !self.directory.exists() {
            if self.loaded.take().is_some() {
                bail!(
                    "{} was deleted, which detached the program",
                    self.directory.display()
                );
            }
            if self.interfaces.is_none() {
                return Ok(());
            }
        }
        let loaded = match self.loaded.take() {
            Some(loaded) => loaded,
            None => Loaded::new(self.family, &self.directory, self.probe_port)?,
        };
        let loaded = self.loaded.insert(loaded);
        let written = loaded.write_selection();
        // With an incomplete selection, the program may take flows that the rules ignore.
        loaded.maps.renew(now, self.has_rules && written.is_ok())?;
        written?;
        match &self.interfaces {
            Some(interfaces) => loaded.attach(interfaces, &self.directory),
            None => Ok(()),
        }
    }
}

impl Loaded {
    fn new(family: Family, directory: &Path, probe_port: u16) -> Result<Self> {
        let maps = fs::create_dir_all(directory)
            .and_then(|()| Maps::open(directory, family))
            .with_context(|| {
                format!(
                    "opening the maps in {}, which needs a BPF file system and the capability BPF",
                    directory.display()
                )
            })?;
        let instructions = program::assemble(family, probe_port, &maps);
        Ok(Self {
            program: sys::load_program(&instructions).context("loading the program")?,
            maps,
            attached: BTreeSet::new(),
            selection: Selection::default(),
            is_selection_pending: false,
        })
    }

    /// Makes the program run on exactly these interfaces.
    fn attach(&mut self, interfaces: &BTreeSet<u32>, directory: &Path) -> Result<()> {
        if self.attached == *interfaces {
            return Ok(());
        }
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let index = name
                .to_str()
                .and_then(|name| name.strip_prefix(LINK_PREFIX)?.parse().ok());
            if index.is_some_and(|index| !interfaces.contains(&index)) {
                fs::remove_file(entry.path())?;
            }
        }
        for &index in interfaces {
            link(
                &self.program,
                index,
                &directory.join(format!("{LINK_PREFIX}{index}")),
            )
            .with_context(|| format!("attaching to interface {index} with tcx, which needs Linux 6.6"))?;
        }
        self.attached.clone_from(interfaces);
        Ok(())
    }

    fn write_selection(&mut self) -> Result<()> {
        if self.is_selection_pending {
            self.maps
                .write(&self.selection)
                .context("listing the frontends")?;
            self.is_selection_pending = false;
        }
        Ok(())
    }
}

/// Attaches a program to an interface. It takes the place of a previous process's program without a gap.
fn link(program: &OwnedFd, interface: u32, path: &Path) -> io::Result<()> {
    if fs::exists(path)? {
        match sys::replace_program(&sys::open_pinned(path)?, program) {
            // The link's interface was deleted.
            Err(error) if error.raw_os_error() == Some(libc::ENOLINK) => fs::remove_file(path)?,
            result => return result,
        }
    }
    sys::pin(&sys::attach_first(program, interface)?, path)
}
