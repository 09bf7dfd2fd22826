//! Reads this node's UDP flows and pins, and sends their notices.

use std::time::Duration;
use std::{io, mem, thread};

use ferrolb_core::net::address::Family;
use tracing::warn;

use super::command::Scope;
use super::conntrack::Conntrack;
use super::packet::Sender;
use super::table::Table;
use super::{set, table_family};
use crate::notices::Replays;
use crate::ruleset::{Role, Set};
use crate::steering::Flow;

/// So many notices a millisecond take a quarter of a 100 Mbit/s link.
const BURST: usize = 32;

/// Works on a thread of its own, because a dump of a large set is slow.
#[derive(Default)]
pub(super) struct Replayer {
    pending: Replays,
    running: Option<thread::JoinHandle<()>>,
}

impl Replayer {
    pub(super) fn start(&mut self, family: Family, replays: Replays) {
        self.pending.0.extend(replays.0);
        if self.pending.0.is_empty() || self.running.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let replays = mem::take(&mut self.pending);
        let report = |error: io::Error| warn!(event = "replay_failed", %error, "Failed to tell the peers about idle UDP flows and pinned clients");
        let work = move || replay(family, &replays).unwrap_or_else(report);
        self.running = thread::Builder::new().spawn(work).map_err(report).ok();
    }
}

fn replay(family: Family, replays: &Replays) -> io::Result<()> {
    let (table, sender) = (
        Table::open(Scope::new(family, Role::Steering))?,
        Sender::open(family),
    );
    let (conntrack, family) = (Conntrack::open(family)?, table_family(family));
    let flows = table.keys(Set::OwnSessions).into_iter();
    let flows = flows.filter_map(|key| set::flow(family, &key));
    // A flow whose pod is gone may have moved to a peer.
    send(
        &sender,
        replays,
        flows.filter(|flow| replays.0.contains_key(&flow.frontend) && conntrack.entry(*flow).is_some()),
    );
    if replays.has_pins() {
        let pins = table.keys(Set::Pins).into_iter();
        send(
            &sender,
            replays,
            replays.clients(pins.filter_map(|key| set::pin(family, &key))),
        );
    }
    Ok(())
}

fn send(sender: &Sender, replays: &Replays, flows: impl Iterator<Item = Flow>) {
    let notices = flows.flat_map(|flow| replays.audience(flow).iter().map(move |peer| (flow, *peer)));
    for (count, (flow, peer)) in (1_usize..).zip(notices) {
        // A lost notice is repeated, and the path probes report what blocks them all.
        let _ = sender.notify(flow, peer);
        if count.is_multiple_of(BURST) {
            #[expect(clippy::disallowed_methods, reason = "this thread has no runtime")]
            thread::sleep(Duration::from_millis(1));
        }
    }
}
