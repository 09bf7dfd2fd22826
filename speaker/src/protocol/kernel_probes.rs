//! The packet sockets on which the protocol thread sends its own ARP and NDP probes.
//!
//! If a peer's gossip stops but its kernel answers a probe, only its speaker has stalled and the node still
//! forwards. Probes also show whether this node reaches the hosts on its other networks.
//!
//! The announcer's probes would not do: they are rate-limited, and a reply is needed within 50 ms.

use ferrolb_core::speaker::Speaker;

use super::route_checks::RouteChecks;
use crate::socket::{EVERY_INTERFACE, Listen, OnFailure, PacketSocket, SocketPool, Subjects};

/// Maximum frames read per socket and call, so that a flood cannot starve the timers.
const MAX_FRAMES: usize = 256;

/// Room for an ARP reply or a neighbor advertisement.
const BUFFER: usize = 256;

pub(crate) struct KernelProbes {
    /// One socket for ARP and one for NDP. They receive nothing while no host is probed.
    sockets: Vec<PacketSocket>,
    /// The probes that use ordinary IP sockets.
    route_checks: RouteChecks,
}

impl KernelProbes {
    /// Takes the sockets from the pool. Must be called within a runtime.
    pub(crate) fn new(pool: &SocketPool) -> Self {
        let take = |listen| pool.take(listen, EVERY_INTERFACE).inspect_err(warn).ok();
        Self {
            sockets: [Listen::Arp, Listen::Ndp].into_iter().filter_map(take).collect(),
            route_checks: RouteChecks::default(),
        }
    }

    /// Passes the queued replies to the speaker.
    pub(super) fn receive(&mut self, speaker: &mut Speaker) {
        self.route_checks.receive(speaker);
        let mut buffer = [0; BUFFER];
        for socket in &self.sockets {
            socket.receive_batch(MAX_FRAMES, OnFailure::Continue, &mut buffer, |received, frame| {
                speaker.handle_kernel_reply_on(received.interface, frame);
            });
        }
    }

    /// Sends the speaker's probes, and listens for their replies.
    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        self.route_checks.send(speaker);
        // `hear_of` sets a socket's filter to accept frames about the probed addresses, the *subjects*. Do that before
        // sending, so that no reply is filtered out.
        let subjects = Subjects::new(speaker.probed_addresses());
        for socket in &mut self.sockets {
            if let Err(error) = socket.hear_of(&subjects) {
                tracing::debug!(%error, "Filter for kernel probes not set");
            }
        }
        while let Some((link, frame)) = speaker.poll_kernel_probe() {
            // A packet socket sends frames of any protocol.
            if let Some(socket) = self.sockets.first()
                && let Err(error) = socket.send_on(link, frame.as_bytes())
            {
                tracing::debug!(%error, "Kernel probe not sent");
            }
        }
    }
}

fn warn(error: &impl std::fmt::Display) {
    tracing::warn!(
        event = "kernel_probes_unavailable",
        %error,
        "Failed to open a socket for probing peers; a stalled speaker will look like a silent node"
    );
}
