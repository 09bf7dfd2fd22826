//! Reads this node's UDP flows and bindings, and sends their notices.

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

/// So many notices a millisecond take a quarter of a 100 Mbit/s link.
const BURST: usize = 32;

/// Works on a thread of its own, because a dump of a large table is slow.
#[derive(Default)]
pub(super) struct Replayer {
    pending: Replays,
    running: Option<thread::JoinHandle<()>>,
}

impl Replayer {
    pub(super) fn start(&mut self, family: Family, replays: Replays) {
        self.pending.merge(replays);
        if self.pending.0.is_empty() || self.running.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let replays = mem::take(&mut self.pending);
        let report = |error: io::Error| warn!(event = "replay_failed", %error, "Failed to tell the peers about idle UDP flows and bound clients");
        let work = move || replay(family, &replays).unwrap_or_else(report);
        self.running = thread::Builder::new().spawn(work).map_err(report).ok();
    }
}

fn replay(family: Family, replays: &Replays) -> io::Result<()> {
    let (table, sender) = (
        Table::open(Scope::new(family, Role::Steering))?,
        Sender::open(family),
    );
    let mut count = 0_usize;
    let mut send = |flow: Flow| {
        for peer in replays.audience(flow) {
            // A lost notice is repeated, and the path probes report what blocks them all.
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
