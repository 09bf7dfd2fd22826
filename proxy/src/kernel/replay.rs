//! Tells the peers about this node's idle UDP flows, and about the clients that session affinity binds to its pods.
//!
//! The rules send such *notices* only while a client sends packets. A *replay* reads the flows from conntrack and the
//! bindings from an nftables set, and sends a notice for each one that [`Replays`] selects.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{io, mem, thread};

use ferrolb_core::net::address::Family;
use tracing::warn;

use super::command::Scope;
use super::conntrack::each_flow;
use super::packet::Sender;
use super::table::Table;
use super::{set, table_family};
use crate::backend::Replays;
use crate::rules::{Role, Set};
use crate::steering::Flow;

/// The notices sent per millisecond. This rate takes a quarter of a 100 Mbit/s link.
const BURST: usize = 32;

/// Runs replays on a separate thread, because a dump of a large conntrack table is slow.
#[derive(Default)]
pub(super) struct Replayer {
    pending: Replays,
    running: Option<thread::JoinHandle<()>>,
}

impl Replayer {
    /// Starts the replays. If the thread is still busy, they wait for a later call.
    pub(super) fn start(&mut self, family: Family, replays: Replays) {
        self.pending.merge(replays);
        if self.pending.is_empty() || self.running.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let replays = mem::take(&mut self.pending);
        let spawned = thread::Builder::new().spawn(move || {
            if let Err(error) = replay(family, &replays) {
                log_failure(&error);
            }
        });
        if let Err(error) = &spawned {
            log_failure(error);
        }
        self.running = spawned.ok();
    }
}

fn log_failure(error: &io::Error) {
    warn!(event = "replay_failed", %error, "Failed to tell the peers about idle UDP flows and bound clients");
}

fn replay(family: Family, replays: &Replays) -> io::Result<()> {
    let table = Table::open(Scope::new(family, Role::Steering))?;
    let sender = Sender::open(family);
    let mut count = 0_usize;
    let mut send = |flow: Flow| {
        for peer in replays.audience(flow) {
            // Errors are ignored: a lost notice is repeated, and the path probes report a filter that blocks them all.
            let _ = sender.notify(flow, *peer);
            count += 1;
            if count.is_multiple_of(BURST) {
                #[expect(clippy::disallowed_methods, reason = "this thread has no runtime")]
                thread::sleep(Duration::from_millis(1));
            }
        }
    };
    if replays.has_bindings() {
        let bindings = table.keys(Set::Bindings).into_iter();
        replays
            .clients(bindings.filter_map(|key| set::binding(table_family(family), &key)))
            .for_each(&mut send);
    }
    if replays.has_flows() {
        // Conntrack may also list flows that are now on a peer (`Sessions`), or that kube-proxy handles (`Diverted`).
        let keys = [Set::Sessions, Set::Diverted]
            .into_iter()
            .flat_map(|set| table.keys(set));
        let excluded = BTreeSet::from_iter(keys.filter_map(|key| set::flow(table_family(family), &key)));
        each_flow(family, |entry| {
            if replays.includes(&entry) && !excluded.contains(&entry.flow) {
                send(entry.flow);
            }
        })?;
    }
    Ok(())
}
