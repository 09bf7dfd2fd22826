//! The packet socket with which the address check sends TCP segments and receives all its answers.
//!
//! In the address check, speakers test each other's VIPs with ARP, NDP and TCP SYNs; see
//! `ferrolb_core::address_check`.
//!
//! The socket also receives the DHCP broadcasts for the announcer, which answers ARP and NDP. They are unrelated to
//! the check, but this socket's filter runs for every packet anyway. A separate IPv4 socket for them would make the
//! kernel clone each IPv4 packet, which at least doubles the cost.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ferrolb_core::address_check::sequence_tag;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::responder::PacketType;
use ferrolb_core::speaker::Speaker;
use ferrolb_core::time::Time;
use tokio::sync::watch;

use crate::announcer::{DhcpFrames, Unresolved};
use crate::entropy;
use crate::socket::groups::SolicitedNodeGroups;
use crate::socket::{OnFailure, PacketSocket, SocketPool};

/// Maximum frames read per call, so that a flood cannot starve the timers.
const MAX_FRAMES: usize = 1024;

/// Room for a DHCP request at an MTU of 1500.
const BUFFER: usize = 2048;

/// How many DHCP broadcasts can be queued for the announcer. Further ones replace the oldest.
const DHCP_QUEUE: usize = 256;

pub(crate) struct CheckSocket {
    socket: PacketSocket,
    /// The random seed of the check. It determines the tag in the SYNs' sequence numbers, which the filter matches.
    seed: u64,
    dhcp: DhcpFrames,
    /// The address check can have this node answer NDP for a VIP in place of its owner. These are the multicast
    /// groups that it joins to receive those solicitations.
    groups: BTreeMap<IfIndex, SolicitedNodeGroups>,
    unresolved: watch::Sender<Unresolved>,
}

impl CheckSocket {
    /// Takes a socket from the pool, or warns and returns `None`. Must be called within a runtime.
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
            unresolved: watch::Sender::default(),
        })
    }

    pub(crate) fn dhcp(&self) -> DhcpFrames {
        self.dhcp.clone()
    }

    pub(crate) fn unresolved(&self) -> watch::Receiver<Unresolved> {
        self.unresolved.subscribe()
    }

    /// Enables the address check in a new speaker.
    pub(super) fn attach(&self, now: Time, speaker: &mut Speaker) {
        speaker.enable_address_check(now, self.seed);
    }

    /// Passes the queued answers to the speaker, and the DHCP broadcasts to the announcer.
    pub(super) fn receive(&self, speaker: &mut Speaker) {
        let mut frames_read = 0;
        self.socket.receive_batch(
            MAX_FRAMES,
            OnFailure::Stop,
            &mut [0; BUFFER],
            |received, frame| {
                frames_read += 1;
                if received.packet_type == PacketType::Broadcast {
                    // Sending fails while the announcer serves no interface.
                    let _unread = self.dhcp.send((received.interface, frame.into()));
                } else {
                    speaker.handle_check_answer(frame);
                }
            },
        );
        if self.has_overflowed(frames_read) {
            tracing::debug!("Socket of the address check overflowed");
            speaker.handle_check_overflow();
        }
    }

    /// Whether the last batch may have missed frames, which the kernel dropped or which are still queued.
    fn has_overflowed(&self, frames_read: usize) -> bool {
        // An empty socket has dropped nothing, which saves most turns a system call.
        if frames_read == 0 {
            return false;
        }
        self.socket.take_drop_count().is_ok_and(|drops| drops > 0) || frames_read == MAX_FRAMES
    }

    /// Sends the speaker's TCP segments, and updates the multicast groups.
    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        while let Some((link, frame)) = speaker.poll_check_segment() {
            if let Err(error) = self.socket.send_on(link, &frame) {
                tracing::debug!(%error, "Segment of the address check not sent");
            }
        }
        self.update_groups(speaker);
        self.publish_unresolved(speaker);
    }

    fn publish_unresolved(&self, speaker: &Speaker) {
        let unresolved: Unresolved = speaker.unresolved().filter(IpAddr::is_ipv6).collect();
        if *self.unresolved.borrow() != unresolved {
            self.unresolved.send_replace(unresolved);
        }
    }

    fn update_groups(&mut self, speaker: &Speaker) {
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
            // A failed join is ignored: announcing the VIP would fail too, and the check should show that.
            groups.join(vips.iter().copied());
            groups.leave_all_but(vips);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use ferrolb_core::address_check::FIRST_PORT;
    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::socket::groups::tests::LOOPBACK;

    /// A frame to the loopback interface, with only the fields by which the filter recognizes a peer's SYN.
    fn imitated_syn() -> [u8; 54] {
        let mut frame = [0; 54];
        frame[12..15].copy_from_slice(&[0x08, 0x00, 0x45]); // IPv4 without options
        frame[23] = 6; // TCP
        frame[34..36].copy_from_slice(&FIRST_PORT.to_be_bytes());
        frame[46..50].copy_from_slice(&[0x50, 0x02, 0, 1]); // SYN with a window of 1
        frame
    }

    #[tokio::test]
    #[ignore = "needs root; run by cargo xtask test"]
    async fn a_syn_of_the_check_passes_also_in_ipip() {
        unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
        let status = Command::new("ip").args(["link", "set", "lo", "up"]).status();
        assert!(status.unwrap().success());
        let check = CheckSocket::open(&SocketPool::open(1, false).unwrap()).unwrap();
        let plain = imitated_syn();
        let mut wrapped = [&plain[..34], &plain[14..]].concat();
        wrapped[23] = 4; // IPIP
        let mut of_client = wrapped.clone();
        of_client[68] = 0xff; // the window
        for frame in [&of_client[..], &wrapped, &plain] {
            check.socket.send_on(LOOPBACK, frame).unwrap();
        }
        // The frames are queued already, but the runtime learns that only when it polls for I/O.
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        let mut received = Vec::new();
        check
            .socket
            .receive_batch(MAX_FRAMES, OnFailure::Stop, &mut [0; BUFFER], |_, frame| {
                received.push(frame.to_vec());
            });
        assert_eq!(received, [wrapped, plain.to_vec()]);
    }

    #[tokio::test]
    #[ignore = "needs root; run by cargo xtask test"]
    async fn dropped_or_unread_frames_are_an_overflow() {
        unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
        let status = Command::new("ip").args(["link", "set", "lo", "up"]).status();
        assert!(status.unwrap().success());
        let check = CheckSocket::open(&SocketPool::open(1, false).unwrap()).unwrap();
        let send = |count: usize| {
            for _ in 0..count {
                check.socket.send_on(LOOPBACK, &imitated_syn()).unwrap();
            }
        };
        send(10);
        assert!(!check.has_overflowed(10));
        assert!(check.has_overflowed(MAX_FRAMES));
        send(20_000);
        assert!(check.has_overflowed(10));
    }
}
