//! The packet socket with which the address check sends TCP segments and receives all its answers.
//!
//! Its filter runs for every packet, so it also receives the announcer's DHCP broadcasts. A socket for IPv4 alone would
//! make the kernel clone each IPv4 packet, which at least doubles the cost.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ferrolb_core::address_check::sequence_tag;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::responder::PacketType;
use ferrolb_core::speaker::Speaker;
use ferrolb_core::time::Time;

use crate::announcer::DhcpFrames;
use crate::entropy;
use crate::socket::groups::SolicitedNodeGroups;
use crate::socket::{PacketSocket, SocketPool};

/// Maximum frames read per turn, so that a flood cannot starve the timers.
const MAX_FRAMES: usize = 1024;

/// Room for a DHCP request at an MTU of 1500.
const BUFFER: usize = 2048;

/// The DHCP broadcasts that can wait for the announcer. More replace the oldest.
const DHCP_QUEUE: usize = 256;

pub(crate) struct CheckSocket {
    socket: PacketSocket,
    seed: u64,
    dhcp: DhcpFrames,
    /// For the VIPs that this node stands in for.
    groups: BTreeMap<IfIndex, SolicitedNodeGroups>,
}

impl CheckSocket {
    /// Must be called within a runtime.
    pub(crate) fn open(pool: &SocketPool) -> Option<Self> {
        let seed = entropy::random();
        let socket = pool.take_for_check(sequence_tag(seed)).inspect_err(|error| {
            tracing::warn!(
                event = "address_check_unavailable",
                %error,
                "Failed to open the socket for the address check; this node's addresses are not checked"
            );
        });
        Some(Self {
            socket: socket.ok()?,
            seed,
            dhcp: DhcpFrames::new(DHCP_QUEUE),
            groups: BTreeMap::new(),
        })
    }

    pub(crate) fn dhcp(&self) -> DhcpFrames {
        self.dhcp.clone()
    }

    pub(super) fn attach(&self, now: Time, speaker: &mut Speaker) {
        speaker.enable_address_check(now, self.seed);
    }

    pub(super) fn receive(&self, speaker: &mut Speaker) {
        let mut buffer = [0; BUFFER];
        for _ in 0..MAX_FRAMES {
            let Ok(received) = self.socket.try_receive(&mut buffer) else {
                break;
            };
            let frame = buffer.get(..received.length).unwrap_or_default();
            match received.packet_type {
                // Fails while no interface is served.
                PacketType::Broadcast => _ = self.dhcp.send((received.interface, frame.into())),
                _ => speaker.handle_check_answer(frame),
            }
        }
    }

    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        while let Some((link, frame)) = speaker.poll_check_segment() {
            if let Err(error) = self.socket.send_on(link, &frame) {
                tracing::debug!(%error, "Segment of the address check not sent");
            }
        }
        let mut wanted = BTreeMap::<_, Vec<Ipv6Addr>>::new();
        for (link, vip) in speaker.stand_ins() {
            if let IpAddr::V6(vip) = vip {
                wanted.entry(link).or_default().push(vip);
            }
        }
        self.groups.retain(|link, _| wanted.contains_key(link));
        for (link, vips) in wanted {
            let groups = self
                .groups
                .entry(link)
                .or_insert_with(|| SolicitedNodeGroups::new(link));
            // If this fails, so would announcing the VIP, and the check should show that.
            groups.join(vips.iter().copied());
            groups.leave_all_but(vips);
        }
    }
}
