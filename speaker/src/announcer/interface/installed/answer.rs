//! Receives and sends the frames of one interface.
//!
//! Nothing is answered or announced while the watchdog is expired: the process has then stalled for so long that a
//! peer may have taken its VIPs over.
//!
//! The responder interprets and builds the frames. A *foreign claim* is a frame in which another host uses one of this
//! node's VIPs; it has nothing to do with an AddressClaim.
//!
//! [Glossary](ferrolb_core::glossary): responder.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::responder::{Handled, PacketType};
use ferrolb_core::time::Time;
use ferrolb_core::wire::Frame;
use ferrolb_runtime::clock;
use tokio::task::yield_now;

use super::super::Stop;
use super::Installed;
use crate::socket::{Failure, Listen};

/// Frames per socket between yields; about 0.5 ms of work.
const BATCH: usize = 32;

/// Polling interval while sending is suspended after a stall.
const SUSPENDED_POLL: Duration = Duration::from_millis(5);

/// The state of a socket's receive queue after a batch.
enum Queue {
    Empty,
    MayHaveMore,
}

impl Installed<'_> {
    /// Sends due announcements and probes. Stops if the process stalls, because peers may have taken over.
    pub(in super::super) fn send_due(&mut self, buffer: &mut [u8]) -> Result<(), Stop> {
        let now = self.now();
        let mut sent = Ok(());
        while !self.watchdog.is_expired()
            && sent.is_ok()
            && let Some(frame) = self.responder.poll_frame(now)
        {
            sent = self.send(&frame);
        }
        // The rate limit counts from when the frames actually left.
        self.responder.note_left(self.now());
        if self.watchdog.is_expired() {
            self.discard(buffer);
        } else {
            // Report the VIPs whose probing has finished or gone unanswered.
            while let Some(vip) = self.responder.poll_vacant(now) {
                self.reports.report_probe_end(&self.interface, vip);
            }
        }
        self.publish_counters();
        sent
    }

    /// When [`Self::send_due`] is next due. Received frames never make it earlier.
    pub(in super::super) fn next_frame_at(&self) -> Option<Time> {
        let at = self.responder.poll_timeout()?;
        if self.watchdog.is_expired() {
            // Poll, because the end of a suspension does not wake this task.
            return Some(at.max(self.now() + SUSPENDED_POLL));
        }
        Some(at)
    }

    /// Answers requests until a socket fails. Cancel safe.
    pub(in super::super) async fn answer(&mut self, buffer: &mut [u8]) -> Stop {
        loop {
            let listen = match self.sockets.ready().await {
                Ok(listen) => listen,
                Err(error) => return Stop::of(error),
            };
            let queue = self.answer_batch(listen, buffer);
            // Replies count against the rate limit of announcements.
            self.responder.pace_answers(self.now());
            // Tell the election which VIPs clients have asked for.
            while let Some((vip, by)) = self.responder.poll_asked() {
                self.reports.report_request(&self.interface, vip, by);
            }
            self.publish_counters();
            match queue {
                // Gossip shares this thread.
                Ok(Queue::MayHaveMore) => yield_now().await,
                // Other tasks run at the next wait, after at most one batch per socket.
                Ok(Queue::Empty) => {}
                Err(stop) => return stop,
            }
        }
    }

    /// Handles a DHCP broadcast that another component has received.
    pub(in super::super) fn handle_dhcp(&mut self, frame: &[u8]) -> Result<(), Stop> {
        // The responder needs the pools' current addresses, to detect a DHCP lease of one of them.
        self.responder
            .set_pooled(Arc::clone(&self.pool_addresses.borrow()));
        let handled = self.responder.handle_frame(frame, PacketType::Broadcast);
        self.publish_counters();
        self.act_on(handled)
    }

    /// Reads and handles up to [`BATCH`] frames from one socket.
    fn answer_batch(&mut self, listen: Listen, buffer: &mut [u8]) -> Result<Queue, Stop> {
        if listen == Listen::Dhcp {
            self.responder
                .set_pooled(Arc::clone(&self.pool_addresses.borrow()));
        }
        for _ in 0..BATCH {
            let received = match self.sockets.try_receive(listen, buffer) {
                Ok(received) => received,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Queue::Empty),
                Err(error) => match Failure::of(&error) {
                    Some(_) => return Err(Stop::of(error)),
                    None => continue,
                },
            };
            if self.watchdog.is_expired() {
                self.discard(buffer);
                return Ok(Queue::MayHaveMore);
            }
            let frame = buffer.get_mut(..received.length).unwrap_or_default();
            if let Listen::Ping(_) = listen {
                let length = self.responder.answer_ping(frame, received.packet_type);
                if let Some(reply) = length.and_then(|length| frame.get(..length)) {
                    // A lost reply is visible to the client and needs no report.
                    let _lost = self.sockets.send(listen, reply);
                }
                continue;
            }
            let handled = self.responder.handle_frame(frame, received.packet_type);
            self.act_on(handled)?;
            // A request that got a reply may also use another VIP as its sender address.
            if let Some(conflict) = self.responder.poll_sender_conflict() {
                self.act_on(conflict)?;
            }
        }
        Ok(Queue::MayHaveMore)
    }

    /// Sends or reports what the responder made of a received frame.
    fn act_on(&mut self, handled: Handled) -> Result<(), Stop> {
        match handled {
            Handled::Reply(frame) => self.send(&frame)?,
            Handled::ForeignClaim(claim) => {
                // Handovers are recorded on the protocol driver's clock.
                let boottime = Time::from_origin(clock::boottime());
                let is_handover = self.handovers.explains(boottime, claim.vip, claim.mac);
                if is_handover {
                    // Both nodes announce during a handover, so keep the frame out of the conflict counter.
                    self.responder.discount_foreign_claim();
                }
                let should_probe = self
                    .reports
                    .report(self.now(), &self.interface, claim, is_handover);
                if should_probe {
                    // Ask the other host by unicast whether it answers for the VIP.
                    let probe = self.responder.question(claim);
                    self.send(&probe)?;
                }
            }
            // A DHCP client has accepted a VIP or another pool address.
            Handled::Leased { lease, is_vip } => {
                self.observations
                    .merge(|unread| unread.add_leased(lease.address.into()));
                self.reports
                    .report_lease(self.now(), &self.interface, lease, is_vip);
            }
            // Another host uses a VIP that this node is probing, or is probing for it too.
            Handled::Answered(claim) => self.reports.report_answer(&self.interface, claim),
            Handled::Dropped(reason) => {
                tracing::trace!(
                    interface = self.interface.name,
                    reason = reason.as_str(),
                    "Dropped frame"
                );
            }
        }
        Ok(())
    }

    /// Drops frames that arrived during a stall. Their senders got a reply from another node or will retry.
    fn discard(&self, buffer: &mut [u8]) {
        self.sockets.discard(BATCH, buffer);
    }

    /// Sends a frame, or drops and counts it if the kernel's buffers are full. Announcements are repeated and
    /// clients retry.
    fn send(&mut self, frame: &Frame) -> Result<(), Stop> {
        let listen = match frame {
            Frame::Arp(_) => Listen::Arp,
            Frame::Ndp(_) | Frame::NdpProbe(_) => Listen::Ndp,
        };
        let Err(error) = self.sockets.send(listen, frame.as_bytes()) else {
            return Ok(());
        };
        match Failure::of(&error) {
            None | Some(Failure::NoBuffer) => {
                self.metrics.count(&self.interface.name, Failure::NoBuffer);
                Ok(())
            }
            Some(Failure::InterfaceGone | Failure::NoSocket | Failure::Unexpected) => Err(Stop::of(error)),
        }
    }

    fn publish_counters(&self) {
        let counters = self.responder.counters();
        self.metrics.set_frames(&self.interface.name, counters);
    }
}
