//! Collects [`Observations`] for the NodeState, and passes them to the API thread once a second and when a peer
//! joins.
//!
//! Observations consist of a *sample* of the speaker's current state, and the gossip events since the previous
//! sample.
//!
//! [Glossary](ferrolb_core::glossary): observations.

use std::mem;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::membership::{Departure, Peer, Rejected};
use ferrolb_core::speaker::Event;
use ferrolb_core::time::Time;
use tokio::sync::watch;

use crate::mailbox::Mailbox;
use crate::observations::{Observations, Rejection, Sample, SilentPeers};

const INTERVAL: Duration = Duration::from_secs(1);

/// The events since the last sample.
#[derive(Default)]
pub(super) struct Observer {
    pending: Observations,
    sample_at: Time,
}

impl Observer {
    pub(super) fn event(&mut self, event: &Event) {
        match event {
            // Make the next sample due at once.
            Event::MemberUp(_) => self.sample_at = Time::ZERO,
            Event::MemberDown(member, _, departure) => {
                self.pending.departures.insert(member.clone(), *departure);
            }
            Event::UnreadableMessage(member) | Event::UnreadableSnapshot(member) => {
                self.pending.unreadable.insert(member.clone());
            }
            _ => {}
        }
    }

    /// Records a rejected datagram. Ignores undecryptable Ethernet frames, because other clusters on the LAN
    /// broadcast them too.
    pub(super) fn rejected(&mut self, rejected: Rejected, sender: Option<&NodeName>, from: Peer) {
        match (rejected, from) {
            (Rejected::Malformed, _) => self.pending.unreadable.extend(sender.cloned()),
            (Rejected::UnknownKey(_) | Rejected::Unauthentic, Peer::Socket(from)) => {
                self.pending.add_rejected(from.ip(), Rejection::Key);
            }
            (Rejected::Version(_), Peer::Socket(from)) => {
                self.pending.add_rejected(from.ip(), Rejection::Version);
            }
            _ => {}
        }
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.sample_at <= now
    }

    pub(super) fn send(&mut self, sample: Option<Sample>, to: &Mailbox<Observations>, now: Time) {
        self.sample_at = now + INTERVAL;
        self.pending.sample = sample;
        to.merge(|unread| unread.extend(mem::take(&mut self.pending)));
    }
}

/// Updates the set of silent peers as soon as one times out or returns, without waiting for the next sample.
pub(super) fn track_silence(event: &Event, peers: &watch::Sender<SilentPeers>) {
    if peers.receiver_count() > 0 {
        peers.send_if_modified(|peers| match event {
            Event::MemberUp(member) => peers.remove(&member.name),
            Event::MemberDown(name, _, Departure::Silent) => peers.insert(name.clone()),
            _ => false,
        });
    }
}
