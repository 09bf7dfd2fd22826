//! The speaker protocol without I/O: decides, together with the other nodes, which VIPs this node announces.
//!
//! A [`Speaker`] connects these components and orders their work. The result is its [`Plan`], which lists the VIPs and
//! interfaces on which to answer ARP and NDP.
//!
//! | Component | Responsibility |
//! |---|---|
//! | [`Membership`] | Encrypts gossip, and detects failed peers |
//! | [`Ownership`] | Elects the owner of each VIP |
//! | `peer_monitor` | Probes an absent peer's kernel, and makes routers avoid its BGP routes |
//! | `reachability` | Finds links that do not reach their network, and missing default routes |
//! | [`crate::address_check`] | Has peers try each VIP as a client would |
//!
//! In a *stall*, the speaker's process does not run for a while. In a *pause*, its whole node is frozen, as for a VM
//! snapshot. A *grace period* is how long peers wait for either to end before they take the node's VIPs. A *second
//! network* has VIPs but carries no gossip.
//!
//! # Turns
//!
//! The speaker binary, the simulator and the traffic benchmark each have a *driver*, which does the I/O for a
//! [`Speaker`]. After any input, when a socket is readable, and at [`Speaker::poll_timeout`], the driver runs a *turn*:
//! it calls [`Speaker::begin_turn`] and executes each [`Output`] of [`Speaker::poll_output`] until there is none.
//! A turn has a fixed order:
//!
//! 1. Read the sockets, so that a queued reply does not count as a timeout.
//! 2. Fire membership timers, then advance the last three components above, then fire ownership timers.
//! 3. Start heartbeats if the plan has its first VIP, so that peers watch an owner before it answers.
//! 4. Apply the plan.
//! 5. Send ownership messages. The old owner stops answering when it hears that this node owns the VIP, so a handover
//!    would have a gap if this came before step 4.
//!
//! # Example
//!
//! Two speakers find each other over a simulated network. With [cluster state](Speaker::handle_inputs), they would go on
//! to elect owners, and emit their plans in [`Output::Apply`].
//!
//! ```
//! use std::collections::VecDeque;
//! use std::net::SocketAddr;
//!
//! use ferrolb_core::k8s::node::Boot;
//! use ferrolb_core::membership::{Config, FailoverProfile, Keys, Peer};
//! use ferrolb_core::speaker::{Event, Output, Speaker};
//! use ferrolb_core::time::Time;
//!
//! let addresses = [1, 2].map(|host| SocketAddr::from(([192, 0, 2, host], 7979)));
//! let mut speakers = [0, 1].map(|index| {
//!     let config = Config {
//!         name: ["n1", "n2"][index].into(),
//!         boot: Boot(1),
//!         advertise: addresses[index],
//!         keys: Keys::parse(&[b'k'; 32]).unwrap(),
//!         profile: FailoverProfile::Fast,
//!         seed: index as u64,
//!     };
//!     Speaker::new(config, Time::ZERO)
//! });
//! speakers[0].set_seeds(Time::ZERO, [addresses[1]].into());
//!
//! let mut sockets: [VecDeque<Vec<u8>>; 2] = Default::default();
//! let mut joined = Vec::new();
//! for now in (0..100).map(Time::from_millis) {
//!     for (own, other) in [(0, 1), (1, 0)] {
//!         let speaker = &mut speakers[own];
//!         speaker.begin_turn();
//!         while let Some(output) = speaker.poll_output(|| now) {
//!             match output {
//!                 Output::Receive => {
//!                     if let Some(mut datagram) = sockets[own].pop_front() {
//!                         let from = Peer::Socket(addresses[other]);
//!                         // A real driver counts the rejected datagrams.
//!                         _ = speaker.handle_datagram(now, from, &mut datagram);
//!                     }
//!                 }
//!                 Output::Send { datagram, .. } => sockets[other].push_back(datagram),
//!                 Output::Event(Event::MemberUp(member)) => joined.push(member.name.to_string()),
//!                 _ => {}
//!             }
//!         }
//!     }
//! }
//! joined.sort();
//! assert_eq!(joined, ["n1", "n2"]);
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::address_check::{AddressCheck, Finding, WrongReply};
use crate::k8s::node::{Boot, NodeName};
use crate::membership::{self, Detection, FailoverProfile, Keys, Membership, Neighbor, Peer, Rejected};
use crate::net::address::Family;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::{self, ConflictingHost, Effect, MemberEvent, Message, Ownership, Timing};
use crate::placement::cluster_state::ClusterState;
use crate::placement::pods::Pods;
use crate::placement::protection::Protection;
use crate::placement::stance::Stances;
use crate::responder::plan::Plan;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::ethernet::EthernetFrame;

mod advisories;
mod grace;
mod incoming;
mod inputs;
mod output;
mod peer_monitor;
mod reachability;
mod route_metric;
mod turn;

use grace::Loss;
pub use grace::PAUSE_MEMORY;
use incoming::Incoming;
pub use inputs::SpeakerInputs;
pub use output::{Event, Output};
use peer_monitor::PeerMonitor;
use reachability::Reachability;
pub use reachability::{Gateways, RouteCheck};
pub use route_metric::Routing;
use turn::{Step, Turn};

/// How long a speaker may go unscheduled before it must call [`Speaker::handle_stall`]. Peers take over after
/// 3.5 heartbeat intervals.
pub fn stall_threshold(profile: FailoverProfile) -> Duration {
    Detection::from(profile).stall_threshold()
}

/// The state of one *boot* of a speaker, which is one run from its start to its exit.
#[derive(Debug)]
pub struct Speaker {
    membership: Membership,
    ownership: Ownership,
    /// Has two parts: `grace` probes absent peers to tell a stall from a pause, and `route_metric` chooses the BGP
    /// MED.
    peers: PeerMonitor,
    reachability: Reachability,
    /// `None` while the address check is turned off.
    check: Option<AddressCheck>,
    turn: Turn,
    /// The sockets hold datagrams that arrived during a stall.
    has_backlog: bool,
    /// The plan last given to the driver.
    plan: Arc<Plan>,
    /// The election's revision of `plan`. `None` forces the next plan out, even if it is unchanged.
    plan_revision: Option<u64>,
    /// A peer's arrival or departure that the election has yet to handle. The driver logs it first, so that the log's
    /// timestamp excludes the time that the election takes.
    member_event: Option<MemberEvent>,
    outputs: VecDeque<Output>,
}

/// Construction and inputs.
impl Speaker {
    /// Creates a speaker without peers or cluster state.
    pub fn new(config: membership::Config, now: Time) -> Self {
        let detection = config.profile.into();
        Self::with_detection(config, detection, now)
    }

    /// Like [`Self::new`], with `detection` in place of the configured failover profile.
    pub fn with_detection(config: membership::Config, detection: Detection, now: Time) -> Self {
        Self::with_timing(config, detection, Timing::default(), now)
    }

    /// Like [`Self::with_detection`], with other intervals for the election.
    pub fn with_timing(config: membership::Config, detection: Detection, timing: Timing, now: Time) -> Self {
        let ownership = ownership::Config {
            node: config.name.clone(),
            boot: config.boot,
            timing,
        };
        let mut ownership = Ownership::new(ownership, now);
        if detection.has_grace() {
            ownership.enable_grace(now);
        }
        Self {
            membership: Membership::with_detection(config, detection, now),
            ownership,
            peers: PeerMonitor::new(detection.has_grace()),
            reachability: Reachability::default(),
            check: None,
            turn: Turn::default(),
            has_backlog: false,
            plan: Arc::default(),
            plan_revision: None,
            member_event: None,
            outputs: VecDeque::new(),
        }
    }

    /// Accepts the offer of a requested move even if this speaker's cluster state lacks the request. This is for
    /// groups without an API server, in which only the owner knows of a request.
    pub const fn trust_requested_moves(&mut self) {
        self.ownership.trust_requested_moves();
    }

    /// Replaces this node's *stance* on each VIP: keep it, yield it to a healthier peer, or never own it. Only the
    /// control plane VIP has a stance, because its nodes cannot read shared settings from the API server.
    pub fn set_stances(&mut self, now: Time, stances: Stances) {
        self.ownership.set_stances(now, stances);
    }

    /// The membership state, for status and metrics.
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The election state, for status and metrics.
    pub const fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// Replaces the gossip keys.
    pub fn set_keys(&mut self, keys: Keys) {
        self.membership.set_keys(keys);
    }

    /// Replaces the addresses at which to look for peers.
    pub fn set_seeds(&mut self, now: Time, seeds: BTreeSet<SocketAddr>) {
        self.membership.set_seeds(seeds, now);
    }

    /// Applies all inputs from the cluster at once. Drivers should prefer it to the separate calls, whose order matters.
    pub fn handle_inputs(&mut self, now: Time, inputs: SpeakerInputs) {
        self.set_stances(now, inputs.stances);
        self.set_gateways(inputs.gateways);
        self.set_pods(now, inputs.pods);
        self.ownership.set_stopped_proxies(inputs.stopped_proxies);
        self.handle_cluster_state(now, inputs.cluster);
    }

    /// Replaces the pods behind the VIPs. Call [`Self::handle_cluster_state`] next, which acts on both.
    pub fn set_pods(&mut self, now: Time, pods: Arc<Pods>) {
        self.ownership.set_pods(now, pods);
    }

    /// Replaces the cluster state and the local interfaces.
    pub fn handle_cluster_state(&mut self, now: Time, cluster: Arc<ClusterState>) {
        self.membership.hasten_search(now);
        self.ownership.handle_cluster_state(now, cluster);
        self.follow_cluster_state(now);
    }

    /// Passes the state that the election uses, whether local or from a peer, to the other components.
    fn follow_cluster_state(&mut self, now: Time) {
        if !self.ownership.cluster_state().complete {
            return;
        }
        self.peers.handle_cluster_state(now, &self.ownership);
        // The set of links to probe may have changed.
        self.reachability.note_cluster_change();
    }

    /// Replaces the pools' gateways, which show whether this node reaches a second network.
    pub fn set_gateways(&mut self, gateways: Gateways) {
        self.reachability.set_gateways(gateways);
    }

    /// Replaces the Services that the datapath steers. Moving a steered VIP breaks no connection. It may therefore
    /// move to a node with its pods while clients use it, and a takeover needs no grace period. The exception is a
    /// silent node that has all the VIP's pods: peers still wait for it.
    pub fn set_protection(&mut self, protection: Arc<Protection>) {
        self.ownership.set_protection(protection);
    }

    /// Records an ARP request or neighbor solicitation for a VIP.
    pub fn handle_request(&mut self, now: Time, vip: IpAddr, from: MacAddress) {
        self.ownership.handle_asked(now, vip, from);
    }

    /// Records that another host uses a VIP. A `host` of `None` means that a round of probes for such hosts has ended.
    pub fn handle_conflicting_host(
        &mut self,
        now: Time,
        vip: IpAddr,
        link: IfIndex,
        host: Option<ConflictingHost>,
    ) {
        if let Some(host) = &host
            && let Some(check) = &self.check
            && check.resolving().any(|expected| expected == (vip, host.mac))
        {
            // The address check is resolving the VIP, and expects this very host to answer, so there is no conflict.
            return;
        }
        self.ownership.handle_conflicting_host(now, vip, link, host);
    }

    /// Starts handing over all VIPs, because this speaker is about to exit. Call [`Self::leave`] once
    /// [`Ownership::is_drained`].
    pub fn handle_drain(&mut self, now: Time) {
        self.ownership.handle_drain(now);
    }
}

/// The address check.
impl Speaker {
    /// Turns the [address check](crate::address_check) on. Clients must not be able to guess the seed.
    pub fn enable_address_check(&mut self, now: Time, seed: u64) {
        self.check = Some(AddressCheck::new(now, seed));
    }

    /// The VIPs that have not passed their check through this node.
    pub fn check_findings(&self) -> BTreeMap<IpAddr, &Finding> {
        self.check
            .as_ref()
            .map(AddressCheck::findings)
            .unwrap_or_default()
    }

    /// The VIPs for which this node answers a peer's check, without owning them. The driver joins their multicast groups.
    pub fn stand_ins(&self) -> impl Iterator<Item = (IfIndex, IpAddr)> {
        self.check.iter().flat_map(AddressCheck::stand_ins)
    }

    /// The VIPs that a peer could not resolve to this node, while the check looks for the cause. The driver rejoins
    /// their multicast groups.
    pub fn unresolved(&self) -> impl Iterator<Item = IpAddr> {
        self.check.iter().flat_map(AddressCheck::unresolved)
    }

    /// The next frame with a TCP segment of the check. Send them all after each turn.
    pub fn poll_check_segment(&mut self) -> Option<(IfIndex, Vec<u8>)> {
        self.check.as_mut()?.poll_segment()
    }

    /// Handles an ARP, NDP or TCP frame that may answer the check. Pass all of them before a turn.
    pub fn handle_check_answer(&mut self, frame: &[u8]) {
        if let Some(check) = &mut self.check
            && let Ok(frame) = EthernetFrame::parse(frame)
        {
            check.handle_answer(&frame, &self.ownership);
        }
    }

    /// Notes that some frames for [`Self::handle_check_answer`] were dropped or are still queued, as during a flood.
    /// Call it after passing the others, and before the turn.
    pub fn handle_check_overflow(&mut self) {
        if let Some(check) = &mut self.check {
            check.handle_overflow();
        }
    }

    /// The next VIP that a peer could not resolve to this node. Pass them all to [`Self::handle_wrong_reply`] before a turn.
    pub fn poll_wrong_reply(&mut self) -> Option<WrongReply> {
        self.check.as_mut()?.poll_wrong_reply()
    }

    /// Reports and defends a VIP that a peer could not resolve to this node. `is_node` says that the host that answered
    /// instead is a Node without a speaker, which only the driver can tell.
    pub fn handle_wrong_reply(&mut self, now: Time, reply: &WrongReply, is_node: bool) {
        // `reply.mac` is the host that answered in this node's place, if any did.
        let other = reply.mac.map(|mac| (mac, is_node));
        if let Some((mac, true)) = other
            && self.ownership.node_with_mac(mac).is_none()
            && let Some(check) = &mut self.check
        {
            check.handle_node_without_speaker(reply.vip);
        }
        self.ownership
            .handle_wrong_reply(now, reply.vip, &reply.prober, other);
    }
}

/// Probes of peers and networks, and their results.
impl Speaker {
    /// The next ARP or NDP frame to send. Send them all after each turn.
    ///
    /// A *kernel probe* asks for a silent peer's own address. The peer's kernel answers even while its speaker is
    /// stalled, so a reply tells a stall from a pause. The frames that test second networks, and those of the address
    /// check, are returned here too.
    pub fn poll_kernel_probe(&mut self) -> Option<(IfIndex, Frame)> {
        let probe = self
            .peers
            .grace
            .poll_probe()
            .or_else(|| self.reachability.poll_probe());
        probe.or_else(|| self.check.as_mut()?.poll_resolution())
    }

    /// The addresses about which [`Self::handle_kernel_reply`] expects frames.
    pub fn probed_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let probed = self
            .peers
            .grace
            .probed_addresses()
            .chain(self.reachability.addresses());
        probed.chain(self.stand_ins().map(|(_, vip)| vip))
    }

    /// Handles a frame that may answer a [kernel probe](Self::poll_kernel_probe). Pass all of them before a turn.
    pub fn handle_kernel_reply(&mut self, frame: &[u8]) {
        self.peers.grace.handle_frame(frame, &self.ownership);
    }

    /// [`Self::handle_kernel_reply`] with the link that received the frame, which the probes of second networks need.
    pub fn handle_kernel_reply_on(&mut self, link: IfIndex, frame: &[u8]) {
        self.handle_kernel_reply(frame);
        self.reachability.handle_frame(link, frame, &self.ownership);
        if let Some(check) = &mut self.check
            && let Ok(frame) = EthernetFrame::parse(frame)
        {
            check.handle_request(link, &frame, &self.ownership);
        }
    }

    /// The next probe to send through the node's IP stack rather than as a raw frame. It tests a route for
    /// `reachability`, or a pod for the address check. The driver starts them all after each turn.
    pub fn poll_route_check(&mut self) -> Option<RouteCheck> {
        let check = self.reachability.poll_check();
        check.or_else(|| self.check.as_mut()?.poll_pod_probe().map(RouteCheck::Pod))
    }

    /// Records that a probe from `poll_route_check` has succeeded. A failure needs no call.
    pub fn pass_route_check(&mut self, check: RouteCheck) {
        match (check, &mut self.check) {
            (RouteCheck::Pod(pod), Some(address_check)) => address_check.handle_pod_answer(pod),
            _ => self.reachability.pass_check(check),
        }
    }

    /// The links that have a carrier, but are cut off: the hosts on their network answer a peer, and not this node.
    pub fn cut_off_links(&self) -> impl Iterator<Item = IfIndex> {
        self.reachability.cut_off()
    }

    /// The peers that lack a default route that other nodes have.
    pub fn unrouted_peers(&self) -> impl Iterator<Item = &(NodeName, Family)> {
        let missing = self.reachability.missing_routes().iter();
        missing.filter(|(node, _)| node != self.ownership.node())
    }

    /// How long ago this node paused, if a peer has just told it of a pause. Each pause is returned once.
    ///
    /// A VM's own clock may not show a pause, so its peers tell it. For the next 28 days, the node then asks them for
    /// a grace period for pauses. The driver should store the time, so that this survives a restart.
    pub const fn poll_pause(&mut self) -> Option<Duration> {
        self.peers.grace.poll_pause()
    }

    /// Restores a pause of this node that began `age` ago, which [`Self::poll_pause`] gave to an earlier boot.
    pub fn restore_pause(&mut self, now: Time, age: Duration) {
        self.peers.grace.remember_pause(now, age);
    }
}

/// BGP.
impl Speaker {
    /// Replaces the state of this speaker's BGP sessions; `None` without BGP.
    pub fn set_routing(&mut self, now: Time, routing: Option<Routing>) {
        self.peers.route_metric.set_routing(routing);
        self.update_heartbeats(now);
    }

    /// The MED for this node's BGP routes, which is lower than the MED of any failed peer. `None` while a peer runs a
    /// release that sends no MED, because that peer's routes would then always win.
    pub fn route_metric(&self) -> Option<u32> {
        self.peers.route_metric.metric()
    }

    /// The MED that the driver should store; `None` until a failure has lowered it.
    pub fn lowered_route_metric(&self) -> Option<u32> {
        self.peers.route_metric.lowered()
    }

    /// Restores the [`Self::lowered_route_metric`] of an earlier boot.
    pub fn restore_route_metric(&mut self, metric: u32) {
        self.peers.route_metric.restore(metric);
    }

    /// The nodes, including this one, that have reported that none of their BGP sessions is up.
    pub fn without_session(&self) -> impl Iterator<Item = &NodeName> {
        self.peers.route_metric.without_session(self.ownership.node())
    }
}

/// Turns.
impl Speaker {
    /// Starts recovery after the process did not run for [`Detection::stall_threshold`]. Call it before
    /// [`Self::begin_turn`].
    ///
    /// Peers may have taken over, so the speaker emits [`Output::Suspend`], and no plan until it has synced again.
    pub fn handle_stall(&mut self, now: Time) {
        // Keep the announcements, but drop the plan's probes, whose replies may have been missed.
        self.plan = Arc::new(Plan {
            announcements: self.plan.announcements.clone(),
            ..Plan::default()
        });
        self.plan_revision = None;
        self.outputs.push_back(Output::Suspend(Arc::clone(&self.plan)));
        self.has_backlog = true;
        if let Some(check) = &mut self.check {
            check.handle_stall();
        }
        // Despite their names, both methods handle any stall.
        self.membership.handle_pause(now);
        self.ownership.handle_pause(now);
    }

    /// Handles the datagram that [`Output::Receive`] requested, decrypting it in place.
    ///
    /// Ignores Ethernet frames from links that announce no VIP: a peer that is reachable only there may be
    /// unreachable for clients.
    pub fn handle_datagram(&mut self, now: Time, from: Peer, datagram: &mut [u8]) -> Result<(), Rejected> {
        self.turn.note_datagram();
        if let Peer::Neighbor(Neighbor { interface, .. }) = from
            && !self.ownership.segments().contains(&interface)
        {
            return Ok(());
        }
        let result = self.membership.handle_datagram(from, datagram, now);
        if let Err(Rejected::Version(_) | Rejected::UnknownKey(_) | Rejected::Unauthentic) = result
            && let Peer::Socket(address) = from
        {
            // The sender may be a working owner with another key or version. A speaker that is still starting then
            // waits longer before it takes VIPs.
            self.ownership.handle_unreadable_gossip(now, address.ip());
        }
        result
    }

    /// Starts a turn.
    pub const fn begin_turn(&mut self) {
        self.turn = Turn::begin();
    }

    /// Starts a turn that tells peers that this speaker exits, without reading or firing timers. Repeat it a few
    /// times, since datagrams can be lost.
    pub fn leave(&mut self) {
        self.membership.leave();
        self.turn.next_step = Step::CheckPlan;
    }

    /// When the next turn is due.
    pub fn poll_timeout(&self) -> Option<Time> {
        let deadlines = [
            self.membership.wake_at(),
            self.ownership.poll_timeout(),
            self.peers.poll_timeout(),
            self.reachability.poll_timeout(),
            self.check.as_ref().map(AddressCheck::poll_timeout),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Advances the turn to its next output; `None` when the turn is over.
    ///
    /// Takes a clock rather than a time, because one step can take milliseconds with thousands of VIPs.
    pub fn poll_output(&mut self, clock: impl Fn() -> Time) -> Option<Output> {
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            } else if let Some(event) = self.member_event.take() {
                self.update_peer_states(clock());
                self.ownership.handle_member(clock(), &event);
            } else if let Some(output) = self.membership.poll_output() {
                self.handle_membership_output(&clock, output);
            } else if self.turn.next_step == Step::Idle {
                return None;
            } else {
                self.turn.next_step = self.run_step(&clock);
            }
        }
    }

    /// Runs the current step and returns the next.
    fn run_step(&mut self, clock: &impl Fn() -> Time) -> Step {
        match self.turn.next_step {
            Step::Receive => {
                self.outputs.push_back(Output::Receive);
                // If the driver has a datagram, `handle_datagram` sets the next step back to `Receive`.
                Step::MembershipTimers
            }
            Step::MembershipTimers => {
                if std::mem::take(&mut self.has_backlog) {
                    // All datagrams from the stall have been read, so the election can ask the peers for their
                    // current state.
                    self.ownership.handle_backlog_read(clock());
                }
                if self.membership.poll_timeout().is_some_and(|at| at <= clock()) {
                    self.membership.handle_timeout(clock());
                }
                Step::OwnershipTimers
            }
            Step::OwnershipTimers => {
                self.advance_peers(clock());
                self.advance_reachability(clock());
                self.advance_check(clock());
                if self.ownership.poll_timeout().is_some_and(|at| at <= clock()) {
                    self.ownership.handle_timeout(clock());
                }
                Step::CheckPlan
            }
            Step::CheckPlan => {
                let revision = Some(self.ownership.plan_revision());
                // After a stall, the election is *resuming* until it knows which VIPs the peers have taken. No plan
                // goes out meanwhile.
                if self.ownership.is_resuming() || self.plan_revision == revision {
                    return Step::NextEffect;
                }
                self.plan_revision = revision;
                self.plan = Arc::clone(self.ownership.plan());
                self.update_heartbeats(clock());
                Step::ApplyPlan
            }
            Step::ApplyPlan => {
                self.outputs.push_back(Output::Apply(Arc::clone(&self.plan)));
                Step::NextEffect
            }
            Step::NextEffect => {
                // An effect is a message or an event from the election. The plan is checked again before each one, so
                // that no message precedes the plan that it reports.
                let Some(effect) = self.ownership.poll_effect() else {
                    return Step::Idle;
                };
                self.handle_effect(clock, effect);
                Step::CheckPlan
            }
            Step::Idle => Step::Idle,
        }
    }

    /// Tells the election what is known of each peer's node, which decides how long the peer's VIPs wait for it.
    fn update_peer_states(&mut self, now: Time) {
        for (node, mut state) in self.peers.grace.states(now) {
            // A node may be silent on the LAN while its pods still answer.
            state.has_reachable_pods = self
                .check
                .as_ref()
                .is_some_and(|check| check.reaches_pods_of(node));
            self.ownership.handle_peer_state(now, node, state);
        }
    }

    /// Probes absent peers, lowers the BGP metric below that of failed peers, and tells the peers what has changed.
    fn advance_peers(&mut self, now: Time) {
        self.peers
            .grace
            .advance(now, &mut self.membership, &self.ownership);
        self.update_peer_states(now);
        // Lowering this node's MED draws traffic away from a peer that is down. That waits until the peer's grace
        // period ends, at `routes_until`.
        self.peers
            .route_metric
            .advance(now, |node| self.ownership.routes_until(node));
        self.peers.send_advisories(now, &mut self.membership);
    }

    /// Probes this node's links and routes, and passes the results to the election and the peers.
    fn advance_reachability(&mut self, now: Time) {
        self.reachability.advance(now, &mut self.ownership);
        while let Some((peer, report)) = self.reachability.poll_report() {
            // If sending fails, the next round of probes repeats this reachability report.
            _ = self.membership.send(&peer, &report);
        }
    }

    /// Runs the address check, passes its failures to the election, and sends its messages.
    fn advance_check(&mut self, now: Time) {
        let Some(check) = &mut self.check else {
            return;
        };
        // Poll before `advance`, so that a new failure reaches the election one turn after it is found. By the time that
        // the VIP moves, the peers have then been told of the failure, and the driver has logged it.
        if let Some(failures) = check.poll_failures(self.ownership.node()) {
            self.ownership.set_failed_checks(now, failures);
        }
        if now < check.poll_timeout() {
            return;
        }
        check.advance(now, &self.ownership);
        while let Some((vip, destination, result)) = check.poll_preflight_result() {
            self.ownership
                .handle_preflight_result(now, vip, &destination, result);
        }
        while let Some((peer, message)) = check.poll_message() {
            _ = self.membership.send(&peer, &message.encode());
        }
        // The check may ask a peer to answer for a VIP of this node. `resolving` lists each VIP under test with the MAC
        // address that should answer. Tell the driver to expect that reply, as in a handover, or it would see a conflict.
        for (vip, mac) in check.resolving() {
            if self.plan.announcements.contains_key(&vip)
                && let Some(peer) = self.ownership.node_with_mac(mac)
            {
                self.outputs.extend(handover(&self.ownership, peer, [vip]));
            }
        }
    }

    /// Sends heartbeats while this node has VIPs or BGP routes, so that peers detect its failure quickly.
    fn update_heartbeats(&mut self, now: Time) {
        let draws_traffic = !self.plan.announcements.is_empty() || self.peers.route_metric.has_routes();
        self.membership.set_owner(draws_traffic, now);
    }

    fn handle_membership_output(&mut self, clock: &impl Fn() -> Time, output: membership::Output) {
        match output {
            membership::Output::Send { to, datagram } => {
                self.outputs.push_back(Output::Send { to, datagram });
            }
            membership::Output::Broadcast { datagram } => {
                // Broadcast on the links that carry VIPs.
                let links = self.ownership.segments().clone();
                self.outputs.push_back(Output::Broadcast { links, datagram });
            }
            membership::Output::Up(member) => {
                self.peers.handle_up(clock(), &member.name, member.boot);
                self.member_event = Some(MemberEvent::Up {
                    node: member.name.clone(),
                    boot: member.boot,
                });
                self.report(Event::MemberUp(member));
            }
            membership::Output::Down {
                name,
                boot,
                departure,
            } => {
                let loss = self
                    .peers
                    .handle_down(clock(), &name, boot, departure, &self.membership);
                if matches!(loss, Some(Loss::Unconfirmed { .. })) {
                    // No other peer is heard either, so this node may be the one that is cut off.
                    self.ownership.suspect_isolation();
                }
                let node = name.clone();
                self.member_event = Some(MemberEvent::Down { node, boot });
                self.report(Event::MemberDown(name, boot, departure));
            }
            membership::Output::Message { from, boot, bytes } => {
                self.receive_message(clock(), from, boot, &bytes);
            }
            // The peers ignore this speaker, because they know a later boot of its node. The driver must replace it.
            membership::Output::Superseded { known } => self.outputs.push_back(Output::Superseded(known)),
        }
    }

    fn receive_message(&mut self, now: Time, from: NodeName, boot: Boot, bytes: &[u8]) {
        // Any message is a sign of life, and its boot shows whether the peer has restarted.
        self.peers.note_contact(&from, boot);
        match Incoming::decode(bytes) {
            Some(Incoming::Election(message)) => {
                self.report_handover(&from, &message);
                // `Facts` carries a peer's cluster state, which the election may adopt.
                let has_cluster_state = matches!(message, Message::Facts(_));
                self.ownership.handle_message(now, &from, boot, message);
                if has_cluster_state {
                    self.follow_cluster_state(now);
                }
            }
            Some(Incoming::Advisory(advisory)) => {
                let own_boot = self.membership.boot();
                self.peers.handle_advisory(now, &from, boot, own_boot, advisory);
            }
            Some(Incoming::Reachability(report)) => {
                self.reachability
                    .handle_report(now, &from, report, &self.ownership);
            }
            Some(Incoming::Routes(report)) => {
                self.reachability
                    .handle_route_report(now, &from, &report, &self.ownership);
            }
            Some(Incoming::AddressCheck(message)) => {
                if let Some(check) = &mut self.check {
                    check.handle_message(now, &from, message, &self.ownership);
                }
            }
            Some(Incoming::UnknownExtension(id)) => self.report(Event::UnknownExtension(from, id)),
            None => self.report(Event::UnreadableMessage(from)),
        }
        // The message may have completed a copy of the peer's cluster state that then failed to decode.
        if let Some(peer) = self.ownership.poll_unreadable_snapshot() {
            self.report(Event::UnreadableSnapshot(peer));
        }
    }

    fn handle_effect(&mut self, clock: &impl Fn() -> Time, effect: Effect) {
        match effect {
            Effect::Send { to, message } => {
                self.report_handover(&to, &message);
                // An offer asks the peer to take over VIPs, so the peer should reply promptly. If it does not,
                // membership suspects that UDP is blocked, and probes the peer over Ethernet.
                if matches!(message, Message::Offers(_)) {
                    self.membership.expect_reply(&to, clock());
                }
                if !self.membership.send(&to, &message.encode()) {
                    self.report(Event::MessageNotSent(to));
                }
            }
            // The peer `by` resolved a VIP of this node, and got no reply or a reply from another host.
            Effect::Unconfirmed {
                vip,
                by,
                answered_by,
                reason,
            } => {
                self.report(Event::ProbeFailed {
                    vip,
                    by,
                    answered_by,
                    reason,
                });
            }
            Effect::Moved(moved) => self.report(Event::OwnerChanged(moved)),
        }
    }

    /// If `message` offers VIPs for a handover, tells the driver that `peer` may announce them too for a moment.
    fn report_handover(&mut self, peer: &NodeName, message: &Message) {
        if let Message::Offers(offers) = message {
            let vips = offers.iter().map(|offer| offer.vip);
            self.outputs.extend(handover(&self.ownership, peer, vips));
        }
    }

    fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }
}

/// The output that tells the driver to expect a peer's announcements of `vips`; `None` if the peer is unknown.
fn handover(
    ownership: &Ownership,
    peer: &NodeName,
    vips: impl IntoIterator<Item = IpAddr>,
) -> Option<Output> {
    let macs = ownership.macs_of(peer)?;
    Some(Output::Handover {
        peer: peer.clone(),
        macs: macs.clone(),
        vips: vips.into_iter().collect(),
    })
}

#[cfg(test)]
mod tests;
