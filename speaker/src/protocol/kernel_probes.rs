//! The packet sockets with which the protocol thread probes the kernels of silent peers, and second networks.
//!
//! The announcer's probes would not do: they are rate-limited, and a reply is needed within 50 ms.

use ferrolb_core::speaker::Speaker;

use super::route_checks::RouteChecks;
use crate::socket::{EVERY_INTERFACE, Failure, Listen, PacketSocket, SocketPool, Subjects};

/// Maximum frames read per socket and turn, so that a flood cannot starve the timers.
const MAX_FRAMES: usize = 256;

/// Room for an ARP reply or a neighbor advertisement.
const BUFFER: usize = 256;

/// One socket for ARP and one for NDP. They receive nothing while no host is probed.
pub(crate) struct KernelProbes(Vec<PacketSocket>, RouteChecks);

impl KernelProbes {
    /// Must be called within a runtime.
    pub(crate) fn new(pool: &SocketPool) -> Self {
        let take = |listen| pool.take(listen, EVERY_INTERFACE).inspect_err(warn).ok();
        Self(
            [Listen::Arp, Listen::Ndp].into_iter().filter_map(take).collect(),
            RouteChecks::default(),
        )
    }

    /// Passes the queued replies to the speaker.
    pub(super) fn receive(&mut self, speaker: &mut Speaker) {
        self.1.receive(speaker);
        let mut buffer = [0; BUFFER];
        for socket in &self.0 {
            for _ in 0..MAX_FRAMES {
                match socket.try_receive(&mut buffer) {
                    Ok(received) => {
                        speaker.handle_kernel_reply_on(
                            received.interface,
                            buffer.get(..received.length).unwrap_or_default(),
                        );
                    }
                    // The kernel reports a link going down once.
                    Err(error) if Failure::of(&error).is_some() => {}
                    Err(_) => break,
                }
            }
        }
    }

    /// Sends the speaker's probes, and listens for their replies.
    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        self.1.send(speaker);
        let subjects = Subjects::new(speaker.probed_addresses());
        for socket in &mut self.0 {
            if let Err(error) = socket.hear_of(&subjects) {
                tracing::debug!(%error, "Filter for kernel probes not set");
            }
        }
        while let Some((link, frame)) = speaker.poll_kernel_probe() {
            // A packet socket sends frames of any protocol.
            if let Some(Err(error)) = self
                .0
                .first()
                .map(|socket| socket.send_on(link, frame.as_bytes()))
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
