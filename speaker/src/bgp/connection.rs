//! Runs a [`Session`] on one TCP connection, and keeps its routes current.
//!
//! The session is the BGP state machine, without I/O. For example, when a VIP is added, [`Inputs`] wakes the loop
//! and computes a new *plan*, the complete set of routes for this router. The session turns the difference into an
//! UPDATE, which is written when the socket has room.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ferrolb_core::bgp::failure::Failure;
use ferrolb_core::bgp::next_hops;
use ferrolb_core::bgp::plan::NextHops;
use ferrolb_core::bgp::session::{Close, Session, Settings, State};
use ferrolb_core::net::address::Family;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::bfd::Bfd;
use super::detector::{Detector, DetectorEvent};
use super::dial::Connected;
use super::inputs::Change;
use super::status::{Reporter, Status};
use super::{Credentials, Inputs, Target, now};

/// The most that is read per [`READ_INTERVAL`], which makes 8 MB/s. A full table then takes seconds, and a flood
/// cannot use up the CPU limit that the protocol thread shares.
const READ_BYTES: usize = 16 << 10;
const READ_INTERVAL: Duration = Duration::from_millis(2);

/// Time allowed for the last output, and then for the router to close its side.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// How long a stopping speaker keeps the connection open after its last UPDATE. A router may discard the UPDATEs in
/// its queue when the connection closes, and would then keep withdrawn routes.
const LINGER: Duration = Duration::from_millis(200);

pub(super) struct Connection<'a> {
    stream: TcpStream,
    local: IpAddr,
    /// The peer's latest version, and the credentials of this connection.
    target: Target,
    router_id: Ipv4Addr,
    /// The families offered in the OPEN: those that had a next hop at the start. Some routers end a session that
    /// offers IPv6 on a link without it.
    offered: BTreeSet<Family>,
    session: Session,
    /// The accompanying BFD session.
    detector: Detector<'a>,
    inputs: &'a mut Inputs,
    /// Publishes the session's status, metrics and log events.
    reporter: &'a mut Reporter,
    next_hops: NextHops,
    /// The families whose routes are left out for lack of a next hop.
    without_next_hop: Vec<Family>,
    /// Set if a route is left out because it fits no UPDATE.
    oversized: Option<Failure>,
    /// The key of a password that has gone missing. The session continues, but could not be reopened.
    missing_key: Option<String>,
    /// The earliest time for the next read.
    read_at: Instant,
    /// A write has failed. Reading continues, because the router's NOTIFICATION may be waiting.
    is_broken: bool,
}

/// The input that ended a wait.
enum Wake {
    Readable,
    Writable,
    Input(Change),
    BfdDown,
    Other,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        connected: Connected,
        target: Target,
        inputs: &'a mut Inputs,
        reporter: &'a mut Reporter,
        bfd: &'a Bfd,
    ) -> Self {
        let Connected { stream, local } = connected;
        let router_id = next_hops::router_id(&inputs.own_addresses(local), &inputs.node);
        let mut offered = BTreeSet::from_iter(inputs.next_hops(&target.peer, local).into_keys());
        // Also count the floating next hops: spare addresses that this node may come to own later.
        offered.extend(target.peer.next_hops.iter().copied().map(Family::of));
        let mut peer = target.peer.clone();
        // Offer only the families that have a next hop, unless that leaves none.
        if !peer.families.is_disjoint(&offered) {
            peer.families = &peer.families & &offered;
        }
        Self {
            stream,
            local,
            router_id,
            session: Session::new(Settings::new(&peer, router_id), now()),
            detector: Detector::new(bfd, local, inputs.is_multihop(&peer, local)),
            offered: peer.families,
            target,
            inputs,
            reporter,
            next_hops: NextHops::new(),
            without_next_hop: Vec::new(),
            oversized: None,
            missing_key: None,
            read_at: Instant::now(),
            is_broken: false,
        }
    }

    /// Runs until the session has ended, reports why, and closes the connection.
    pub(super) async fn run(mut self) {
        let closed_by = self.exchange().await;
        let was_up = self.reporter.is_established();
        match closed_by {
            Ok(why) => self.reporter.closed(why),
            Err(failure) => self.reporter.failed(failure),
        }
        self.reporter.disconnected(State::Connect, &self.target.peer);
        // The session is over whether or not the router gets these bytes.
        let _unsent = timeout(FLUSH_TIMEOUT, self.flush()).await;
        if was_up && self.inputs.stopping.is_requested() {
            // Ask the router to keep BFD up during the restart, so that it keeps the routes.
            self.detector.suspend().await;
            sleep(LINGER).await;
        } else {
            self.detector.stop().await;
        }
        let _unread = timeout(CLOSE_TIMEOUT, self.shut_down()).await;
    }

    /// Exchanges messages until this speaker closes the session (`Ok`) or it fails (`Err`).
    async fn exchange(&mut self) -> Result<Close, Failure> {
        let mut buffer = vec![0; READ_BYTES];
        // Start as if everything had changed, which computes the first plan.
        let mut wake = Wake::Input(Change::Anything);
        loop {
            match wake {
                Wake::Readable => self.read(&mut buffer)?,
                Wake::Writable => self.write(),
                Wake::Input(change) => {
                    if let Some(why) = self.apply_change(change) {
                        self.session.close(why);
                        return Ok(why);
                    }
                }
                Wake::BfdDown => self.session.close(Close::BfdDown),
                Wake::Other => {}
            }
            self.session.tick(now());
            if let Some(failure) = self.session.failure() {
                return Err(failure.clone());
            }
            if self.session.state() == State::Established {
                self.detector.configure(&self.target.peer).await;
            }
            // `output` generates the pending UPDATEs. Call it first, so that the session's status counts their
            // routes.
            let has_output = !self.session.output(now()).is_empty();
            self.report();
            // The socket may stay ready, and other sessions have timers too.
            yield_now().await;
            wake = self.wait(has_output && !self.is_broken).await;
        }
    }

    async fn wait(&mut self, has_output: bool) -> Wake {
        let deadline = self.session.next_deadline();
        let readable = async {
            sleep_until(self.read_at).await;
            self.stream.readable().await
        };
        tokio::select! {
            // The read or write that follows returns any error.
            _ = readable => Wake::Readable,
            _ = self.stream.writable(), if has_output => Wake::Writable,
            () = sleep(deadline.map_or(Duration::MAX, |at| at - now())) => Wake::Other,
            change = self.inputs.changed() => Wake::Input(change),
            event = self.detector.changed() => match event {
                DetectorEvent::RouterDown => Wake::BfdDown,
                DetectorEvent::Other => Wake::Other,
            },
        }
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<(), Failure> {
        let cause = match self.stream.try_read(buffer) {
            Ok(0) => "the router closed it".to_owned(),
            Ok(length) => {
                self.session
                    .receive(buffer.get(..length).unwrap_or_default(), now());
                self.read_at = Instant::now() + READ_INTERVAL;
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => error.to_string(),
        };
        Err(match self.session.state() {
            State::Established => Failure::ConnectionLost(cause),
            _ => Failure::ConnectionRefused,
        })
    }

    fn write(&mut self) {
        match self.stream.try_write(self.session.output(now())) {
            Ok(written) => self.session.consume(written, now()),
            Err(error) => self.is_broken = error.kind() != ErrorKind::WouldBlock,
        }
    }

    /// Updates the routes, or returns why the session must end.
    fn apply_change(&mut self, change: Change) -> Option<Close> {
        // The target is gone if the BGPPeer no longer applies to this node, or if the speaker is stopping.
        let Some(Target { peer, credentials }) = self.inputs.target(&self.target.peer.name) else {
            if !self.inputs.stopping.is_requested() {
                return Some(Close::Deconfigured);
            }
            // The speaker is stopping. Send the routes that the router should keep as a last resort during the
            // restart.
            let plan = self.inputs.final_plan(&self.target.peer, self.local);
            self.session.set_routes(plan.routes.into());
            return Some(Close::Restart);
        };
        if Settings::new(&peer, self.router_id) != Settings::new(&self.target.peer, self.router_id) {
            return Some(Close::Reconfigured);
        }
        // A changed password needs a new connection. A missing one does not, because the socket still has it.
        self.missing_key = match credentials {
            Credentials::Known(_) if credentials != self.target.credentials => {
                return Some(Close::Reconfigured);
            }
            Credentials::Known(_) | Credentials::Pending => None,
            Credentials::Missing(key) => Some(key),
        };
        let next_hops = self.inputs.next_hops(&peer, self.local);
        if change == Change::Anything || next_hops != self.next_hops {
            let plan = self.inputs.plan(&peer, &next_hops);
            if plan
                .routes
                .keys()
                .any(|prefix| !self.offered.contains(&Family::of(prefix.addr())))
            {
                // A route has a family that the OPEN did not offer, which needs a new session. With a graceful
                // restart, the router keeps the other routes meanwhile.
                return Some(Close::Restart);
            }
            self.session.set_routes(plan.routes.into());
            self.without_next_hop = plan.without_next_hop.into_iter().collect();
            self.oversized = plan.oversized;
        }
        self.target.peer = peer;
        self.next_hops = next_hops;
        None
    }

    fn report(&mut self) {
        let negotiated = self.session.families();
        let carried = negotiated
            .iter()
            .filter(|family| self.next_hops.contains_key(*family));
        self.reporter.update(Status {
            state: self.session.state(),
            families: carried.copied().collect(),
            routes: self.session.advertised(),
            is_synced: self.session.is_synced(),
            bfd: self.target.peer.bfd.map(|_| self.detector.state()),
            failure: None,
        });
        // Report the first family that lacks a next hop, unless the router has declined that family anyway.
        let is_declined = |family: &Family| self.offered.contains(family) && !negotiated.contains(family);
        let unreachable = self.without_next_hop.iter().find(|family| !is_declined(family));
        let missing = self.missing_key.clone().map(Failure::PasswordMissing);
        let fault = self.oversized.clone().or(missing);
        self.reporter
            .degraded(fault.or_else(|| unreachable.copied().map(Failure::NoNextHop)));
    }

    async fn flush(&mut self) -> io::Result<()> {
        while !self.session.output(now()).is_empty() {
            let written = self.stream.write(self.session.output(now())).await?;
            self.session.consume(written, now());
        }
        Ok(())
    }

    /// Sends a FIN, and reads until the router closes its side. Closing with unread input would reset the
    /// connection, and discard the output that is still queued.
    async fn shut_down(&mut self) -> io::Result<u64> {
        self.stream.shutdown().await?;
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
    }
}
