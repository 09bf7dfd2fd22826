//! Runs one boot of a [`Speaker`] on real sockets, timers and channels. The speaker decides the order of all work.
//!
//! This process measures a stall itself, as a gap between turns. It learns of a pause afterward, from its peers.
//!
//! [`Ports`] has the channels to the other components. The driver sends the announcer the announcement plan. It sends
//! the cluster source *status reports*, which say what to write to the claims' status.
//!
//! For example, the timer fires because an owner's heartbeat is overdue. In that turn the speaker asks for the
//! queued datagrams, takes the VIP, and outputs a new plan and gossip for its peers. The driver executes each
//! output, and then reports the new owner.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan, announcer, boot, cluster source, pause, stall, turn.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ferrolb_core::k8s::node::{Boot, NodeName};
use ferrolb_core::membership::{Config, Neighbor, Peer};
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::ownership::ConflictingHost;
use ferrolb_core::speaker::{Output, Speaker, SpeakerInputs};
use ferrolb_core::time::Time;
use ferrolb_runtime::clock;
use futures::StreamExt as _;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;
use tokio::task::yield_now;
use tokio::time::sleep;

mod observer;
mod telemetry;
mod unreadable;
mod wake;

use self::observer::Observer;
use self::telemetry::Telemetry;
use self::wake::{RareInputs, Wake};
use super::inputs::Inputs;
use super::report::{Context, Reporter};
use super::{Ports, Transport, state};
use crate::announcer::{ObservedHosts, Seen};
use crate::gossip::Sent;
use crate::netlink::neighbors::Neighbors;
use crate::observations::{Sample, reported_checks, reported_waits};
use crate::source::Role;
use crate::watchdog::StallDetector;

/// Minimum time between claim status reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(10);

/// The interval between status reports is at least this multiple of the time to build one, such as 50 ms for 5 ms.
/// Building one visits all VIPs, which is slow with 10,000.
const REPORT_BACKOFF_FACTOR: u32 = 10;

/// Minimum time between repetitions of a warning. Any host that reaches the gossip port can trigger some of them.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The leave packet is repeated, since datagrams can be lost.
const LEAVE_PACKETS: u32 = 3;
const LEAVE_INTERVAL: Duration = Duration::from_millis(5);

/// Why a boot ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The speaker handed over and left after a shutdown request.
    Left,
    /// Peers know a later boot of this node.
    Superseded(Boot),
    /// The advertised gossip address changed.
    Readdressed,
}

/// The event loop of one boot.
pub(super) struct Driver<'a> {
    transport: &'a mut Transport,
    ports: &'a mut Ports,
    /// The latest cluster state, interfaces and proxy health.
    inputs: &'a mut Inputs,
    /// Works out which claims need a new status.
    reporter: &'a mut Reporter,
    speaker: Speaker,
    stalls: StallDetector,
    /// Turns events and state into logs and metrics.
    telemetry: Telemetry,
    /// Collects what the NodeState shows about this node.
    observer: Observer,
    /// The kernel's neighbor table, for finding the Node that has a MAC address.
    neighbors: Neighbors,
    advertised: SocketAddr,
    /// When the next status report is due; `None` if nothing changed.
    report_at: Option<Time>,
    /// The earliest time for the next status report.
    report_not_before: Time,
    /// The election's change counter when a status report was last scheduled.
    revision: Option<u64>,
    /// The last pause that the speaker knows of.
    last_pause: Option<Timestamp>,
    /// Shutdown was requested, and the speaker is handing its VIPs over.
    is_draining: bool,
    /// Why this boot ends after the current turn. The first reason stays.
    end: Option<End>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        transport: &'a mut Transport,
        ports: &'a mut Ports,
        inputs: &'a mut Inputs,
        reporter: &'a mut Reporter,
        config: Config,
    ) -> Self {
        let advertised = config.advertise;
        let mut speaker = Speaker::with_timing(config, ports.detection, ports.role.timing(), now());
        if ports.role == Role::ControlPlane {
            // A speaker normally checks a requested move against its own cluster state. Control plane speakers share
            // no API objects, so only the owner knows of the request, and its peers must take its word.
            speaker.trust_requested_moves();
        }
        // Enable the address check, in which speakers test each other's VIPs.
        if let Some(socket) = &ports.check_socket {
            socket.attach(now(), &mut speaker);
        }
        Self {
            advertised,
            speaker,
            stalls: StallDetector::new(ports.watchdog.clone()),
            telemetry: Telemetry::new(ports.metrics.clone()),
            observer: Observer::default(),
            transport,
            ports,
            inputs,
            reporter,
            neighbors: Neighbors::default(),
            report_at: None,
            report_not_before: Time::ZERO,
            revision: None,
            last_pause: None,
            is_draining: false,
            end: None,
        }
    }

    /// Runs until the boot ends.
    pub(super) async fn run(mut self) -> End {
        self.inputs
            .set_proxy_health(*self.ports.proxy_health.borrow_and_update());
        self.update_cluster_state();
        // A new speaker must be told the state of the BGP sessions, even if it has not changed.
        self.ports.routing.mark_changed();
        // The channels that seldom change are merged into one stream, which is cheaper to wait on.
        let mut rare = wake::rare_inputs(self.ports);
        loop {
            self.turn().await;
            if let Some(end) = self.end {
                if end == End::Left {
                    self.leave().await;
                }
                return end;
            }
            match self.wait(&mut rare).await {
                Wake::Turn => {}
                Wake::Keys => {
                    let keys = self.ports.keys.borrow_and_update().clone();
                    self.speaker.set_keys(keys);
                }
                Wake::ClusterState(api) => {
                    self.inputs.set_cluster_state(api);
                    self.update_cluster_state();
                }
                Wake::Interfaces => {
                    let interfaces = self.ports.interfaces.borrow_and_update().clone();
                    // The interfaces on which the announcer has no working sockets.
                    let unserved = self.ports.unserved.borrow_and_update().clone();
                    self.inputs.set_interfaces(interfaces, unserved);
                    self.update_cluster_state();
                }
                Wake::Proxy => {
                    let health = *self.ports.proxy_health.borrow_and_update();
                    self.inputs.set_proxy_health(health);
                    self.update_cluster_state();
                }
                Wake::Routing => {
                    let routing = *self.ports.routing.borrow_and_update();
                    self.speaker.set_routing(now(), routing);
                }
                Wake::ObservedHosts(observed_hosts) => self.handle_observed_hosts(observed_hosts).await,
                Wake::Ask(ask) => {
                    // An HTTP client wants the debug state. Sending fails if it has disconnected.
                    let _gone = ask.send(self.state());
                }
                Wake::Shutdown => {
                    self.is_draining = true;
                    self.speaker.handle_drain(now());
                }
            }
        }
    }

    /// Waits for an input or the next deadline.
    async fn wait(&mut self, rare: &mut RareInputs) -> Wake {
        // Peers send their heartbeats at the same time, and reading them in one batch saves wake-ups.
        if let Some(until) = self.speaker.membership().reads_after() {
            self.ports.timer.until(until).await;
        }
        let deadlines = [
            self.speaker.poll_timeout(),
            self.report_at.or(self.reporter.poll_timeout()),
        ];
        // Even an idle loop wakes at `stalls.next()`, so that a long gap between turns always means a stall.
        let deadline = deadlines
            .into_iter()
            .flatten()
            .fold(self.stalls.next(), Time::min);
        if deadline <= now() {
            // More work is due; let other tasks run first.
            yield_now().await;
        }
        let Ports {
            cluster,
            state_requests,
            timer,
            ..
        } = &mut *self.ports;
        tokio::select! {
            // A socket error needs no handling here: peers time out as if the network had failed.
            _ = self.transport.udp.readable() => Wake::Turn,
            _ = self.transport.ethernet.readable() => Wake::Turn,
            // The election splits long work into batches, and is "interrupted" between them. New cluster state
            // could restart that work, so it waits until the last batch is done.
            api = cluster.take(), if !self.speaker.ownership().is_interrupted() => Wake::ClusterState(api),
            Some(wake) = rare.next() => wake,
            Some(ask) = state_requests.recv() => Wake::Ask(ask),
            () = timer.until(deadline) => Wake::Turn,
        }
    }

    /// Gives the speaker its pending inputs, executes its outputs, and publishes the results.
    async fn turn(&mut self) {
        // The address check asks whether an unexpected ARP or NDP reply came from a Node or from a foreign host.
        while let Some(reply) = self.speaker.poll_wrong_reply() {
            let is_node = match reply.mac {
                Some(mac) => self.node_with_mac(mac).await.is_some(),
                None => false,
            };
            self.speaker.handle_wrong_reply(now(), &reply, is_node);
        }
        if let Some(silent) = self.stalls.begin() {
            let silent_ms = u64::try_from(silent.as_millis()).unwrap_or(u64::MAX);
            tracing::info!(
                event = "stall_detected",
                silent_ms,
                "Process stalled; suspending ARP and NDP until state is synced with peers"
            );
            self.speaker.handle_stall(now());
        }
        // Tell the election which Services the datapath steers. Their VIPs can move without breaking connections.
        self.speaker
            .set_protection(self.ports.steered_services.borrow().clone());
        self.restore_pause();
        self.poll_state_file();
        self.exchange_route_metric();
        // Read the replies to probes: those that ask whether a silent peer's kernel still runs, and those of the
        // address check. New probes of both kinds are sent after the speaker has run.
        self.ports.kernel_probes.receive(&mut self.speaker);
        if let Some(socket) = &self.ports.check_socket {
            socket.receive(&mut self.speaker);
        }
        self.speaker.begin_turn();
        self.execute().await;
        self.ports.kernel_probes.send(&mut self.speaker);
        if let Some(socket) = &mut self.ports.check_socket {
            socket.send(&mut self.speaker);
        }
        self.store_pause();
        self.publish();
        if self.is_draining && self.speaker.ownership().is_drained() {
            self.end.get_or_insert(End::Left);
        }
    }

    /// Saves the cluster state when that is due. At startup, falls back to the state that the previous process
    /// saved.
    fn poll_state_file(&mut self) {
        // Until the interfaces are known, the election gets no state from the API server, and asks no peer for it.
        if !self.inputs.has_interfaces() {
            return;
        }
        if let Some(cluster) = self.ports.state_file.poll(now(), self.speaker.ownership()) {
            tracing::warn!(
                event = "state_restored",
                vips = cluster.claims.len(),
                "Neither the API server nor a peer supplies the cluster state; using that of the previous process"
            );
            self.inputs.restore(cluster);
            self.update_cluster_state();
        }
    }

    /// Syncs the BGP metric (MED) with the source, which stores it across restarts. The lower value wins.
    ///
    /// A router keeps a failed node's routes for a while, so the other speakers lower their MED to be preferred.
    /// Those stale routes can outlast a restart of this speaker, so the lowered MED must too.
    fn exchange_route_metric(&mut self) {
        self.ports.route_metric.send_if_modified(|shared| {
            if let Some(metric) = *shared {
                self.speaker.restore_route_metric(metric);
            }
            // `None` until the failure of a peer has made this speaker lower its MED.
            let lowered = self.speaker.lowered_route_metric();
            let has_changed = *shared != lowered;
            *shared = lowered;
            has_changed
        });
    }

    /// Tells the speaker of a pause that an earlier boot or process stored. A node that has paused, as for a VM
    /// snapshot, asks its peers to wait longer before a takeover. That holds for 28 days, and so must survive
    /// restarts.
    fn restore_pause(&mut self) {
        let stored = *self.ports.last_pause.borrow();
        if stored != self.last_pause
            && let Some(at) = stored
        {
            self.last_pause = stored;
            let age = clock::timestamp().duration_since(at).try_into();
            self.speaker.restore_pause(now(), age.unwrap_or_default());
        }
    }

    /// If peers have just told this node that it paused, passes the time to the source, which stores it.
    fn store_pause(&mut self) {
        if let Some(age) = self.speaker.poll_pause() {
            tracing::info!(
                event = "pause_recorded",
                "Peers saw this node pause; they will wait longer before a takeover that breaks connections"
            );
            self.last_pause = clock::timestamp().checked_sub(age).ok();
            self.ports.last_pause.send_replace(self.last_pause);
        }
    }

    /// Executes the outputs of one turn. The announcer runs on this thread, so yielding lets it install a new plan.
    async fn execute(&mut self) {
        while let Some(output) = self.speaker.poll_output(now) {
            match output {
                Output::Receive => self.receive(),
                Output::Send { to, datagram } => self.send(to, &datagram),
                Output::Broadcast { links, datagram } => {
                    let mac = MacAddress::BROADCAST;
                    for interface in links {
                        if self.inputs.interfaces().get(interface).is_some() {
                            self.send(Peer::Neighbor(Neighbor { interface, mac }), &datagram);
                        }
                    }
                }
                Output::Apply(plan) => {
                    self.telemetry.announced(plan.announcements.len());
                    self.ports.plan.send_replace(plan);
                    yield_now().await;
                    // A stall suspends the announcer, because peers may have taken this node's VIPs meanwhile. It now
                    // has an up-to-date plan, so it may answer again.
                    if self.stalls.resume() {
                        tracing::info!(
                            event = "stall_recovered",
                            "Recovered from stall; resuming ARP and NDP"
                        );
                    }
                }
                Output::Suspend(plan) => {
                    self.telemetry.announced(0);
                    self.ports.plan.send_replace(plan);
                    yield_now().await;
                }
                Output::Handover { peer, macs, vips } => {
                    self.ports.handovers.record(now(), &peer, &macs, vips);
                }
                Output::Superseded(known) => {
                    self.end.get_or_insert(End::Superseded(known));
                }
                Output::Event(event) => {
                    self.observer.event(&event);
                    observer::track_silence(&event, &self.ports.silent_peers);
                    self.telemetry.event(event, now());
                }
            }
        }
    }

    /// Passes one queued gossip datagram to the speaker, if there is one.
    fn receive(&mut self) {
        let (from, datagram) = if let Some((address, datagram)) = self.transport.udp.receive() {
            (Peer::Socket(address), datagram)
        } else if let Some((neighbor, datagram)) = self.transport.ethernet.receive() {
            (Peer::Neighbor(neighbor), datagram)
        } else {
            return;
        };
        self.ports.metrics.received.inc();
        if let Err(rejected) = self.speaker.handle_datagram(now(), from, datagram) {
            let sender = self.speaker.membership().sender_of(datagram);
            self.observer.rejected(rejected, sender, from);
            self.telemetry.rejected(rejected, sender, from, now());
        }
    }

    fn send(&self, to: Peer, datagram: &[u8]) {
        let sent = match to {
            Peer::Socket(address) => self.transport.udp.send(address, datagram),
            Peer::Neighbor(Neighbor { interface, mac }) => match self.inputs.interfaces().get(interface) {
                Some(link) => self.transport.ethernet.send(link, mac, datagram),
                None => Sent::Lost(io::ErrorKind::NotFound),
            },
        };
        self.ports.metrics.sent.inc();
        if let Sent::Lost(error) = sent {
            self.ports.metrics.unsent();
            tracing::debug!(%to, %error, "Gossip datagram not sent");
        }
    }

    /// Updates claim status reports, observations, metrics and readiness.
    fn publish(&mut self) {
        let now = now();
        if self.revision != Some(self.speaker.ownership().revision()) {
            self.revision = Some(self.speaker.ownership().revision());
            self.report_soon();
        }
        if self.reporter.poll_timeout().is_some_and(|at| at <= now) {
            self.report_soon();
        }
        if self.report_at.is_some_and(|at| at <= now) {
            self.report(now);
        }
        if self.observer.is_due(now) {
            let sample = self.sample(now);
            if let Some(sample) = &sample {
                self.telemetry.checks(&sample.checks);
            }
            self.observer.send(sample, &self.ports.observations, now);
        }
        let membership = self.speaker.membership();
        let ownership = self.speaker.ownership();
        // Log or export the peers, where the cluster state comes from, and the links that do not reach their
        // network.
        self.telemetry
            .membership(membership, self.ports.addresses.bound.port(), now);
        self.telemetry.state_source(ownership);
        self.telemetry
            .cut_off(self.speaker.cut_off_links().collect(), self.inputs.interfaces());
        // The guards are the conditions of this pod's readiness probe.
        self.ports.guards.update(membership, ownership, now);
        // Refresh the list of running speakers for its subscribers, such as the BGP thread.
        if self.ports.members.receiver_count() > 0 && ownership.is_synced() {
            self.ports
                .members
                .send_if_modified(|members| members.follow(now, self.ports.role, &self.speaker));
        }
    }

    /// The current state, for the NodeState; `None` until the first netlink dump is complete.
    fn sample(&self, now: Time) -> Option<Sample> {
        let membership = self.speaker.membership();
        let interfaces = self.ports.interfaces.borrow().clone()?;
        Some(Sample {
            advertised: self.advertised,
            members: membership.members().map(|member| member.name.clone()).collect(),
            // The peers that lack a default route.
            unrouted: self.speaker.unrouted_peers().cloned().collect(),
            waits: reported_waits(self.speaker.ownership()),
            checks: reported_checks(&self.speaker),
            without_udp: membership.heard_in_frames(now).cloned().collect(),
            interfaces,
            unserved: self.ports.unserved.borrow().clone(),
            cut_off: self.speaker.cut_off_links().collect(),
            is_proxy_unhealthy: self.ports.proxy_health.borrow().is_unhealthy,
        })
    }

    fn report_soon(&mut self) {
        self.report_at.get_or_insert(self.report_not_before);
    }

    /// Sends the changes of the desired claim status to the source of cluster state.
    fn report(&mut self, began: Time) {
        let cluster = self.inputs.cluster_state();
        // Work out why each unowned VIP is not announced. The changes include those explanations.
        self.reporter
            .diagnose(self.speaker.ownership(), began, clock::timestamp());
        let changes = self.reporter.changes(&Context {
            node: &self.ports.addresses.node,
            ownership: self.speaker.ownership(),
            interfaces: self.inputs.interfaces(),
            cluster: &cluster,
            named_owners: self.inputs.named_owners(),
            wall: clock::timestamp(),
        });
        // An excluded or drained node keeps the VIPs that no other node can serve. Make that visible to operators.
        self.telemetry.last_resort(self.speaker.ownership().last_resort());
        self.ports.state_file.note_change(began);
        self.report_at = None;
        self.report_not_before = began + REPORT_INTERVAL.max((now() - began) * REPORT_BACKOFF_FACTOR);
        if !changes.is_empty() {
            self.ports.reports.merge(|reports| reports.extend(changes));
        }
    }

    /// Passes the current cluster state and interfaces to the speaker.
    fn update_cluster_state(&mut self) {
        let cluster = self.inputs.election_state();
        self.speaker
            .set_seeds(now(), self.ports.addresses.seeds(&cluster));
        let advertised = self.ports.addresses.advertised(&cluster);
        if advertised.is_some_and(|advertised| advertised != self.advertised) {
            self.end.get_or_insert(End::Readdressed);
            return;
        }
        if self.inputs.has_interfaces() {
            // The first netlink dump is complete, which is one condition of readiness.
            self.ports.guards.netlink();
            // Whether this node would keep, yield or refuse each control plane VIP.
            let stances = self.ports.stances.borrow().clone();
            let pods = self.ports.pods.borrow().clone();
            let gateways = self.ports.gateways.borrow().clone();
            let inputs = SpeakerInputs::new(cluster, pods, stances, gateways)
                .with_stopped_proxies(self.inputs.stopped_proxies());
            self.speaker.handle_inputs(now(), inputs);
        }
        self.report_soon();
    }

    /// Leaves the group, so that peers need not wait for a timeout.
    async fn leave(&mut self) {
        for _ in 0..LEAVE_PACKETS {
            self.speaker.leave();
            self.execute().await;
            sleep(LEAVE_INTERVAL).await;
        }
    }

    /// Passes on what the announcer has seen: clients that resolved a VIP, and other hosts that use one.
    async fn handle_observed_hosts(&mut self, observed_hosts: ObservedHosts) {
        for ((vip, link), seen) in observed_hosts {
            let Seen {
                hosts,
                asked_by,
                is_over,
            } = seen;
            if let Some(mac) = asked_by {
                self.speaker.handle_request(now(), vip, mac);
            }
            for (mac, answers) in hosts {
                let node = self.node_with_mac(mac).await;
                let host = ConflictingHost { mac, node, answers };
                self.speaker.handle_conflicting_host(now(), vip, link, Some(host));
            }
            if is_over {
                // `None` tells the speaker that the probing of this VIP has ended.
                self.speaker.handle_conflicting_host(now(), vip, link, None);
            }
        }
    }

    async fn node_with_mac(&mut self, mac: MacAddress) -> Option<NodeName> {
        let addresses = self.neighbors.addresses_of(mac).await;
        // The election's list of Nodes may come from a peer rather than the API server.
        self.speaker
            .ownership()
            .cluster_state()
            .node_at(&addresses)
            .cloned()
    }

    /// The debug state as JSON. It lists no answered VIPs while ARP and NDP are suspended after a stall.
    fn state(&self) -> Value {
        let answering = self.ports.answering.borrow();
        let answering = if self.stalls.is_suspended() {
            None
        } else {
            Some(&*answering)
        };
        state::state(self.speaker.membership(), self.speaker.ownership(), answering)
    }
}

fn now() -> Time {
    Time::from_origin(clock::boottime())
}
