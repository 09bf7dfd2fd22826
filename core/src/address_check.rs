//! Checks each VIP as a client uses it: a peer resolves it, and sends TCP SYNs through its owner.
//!
//! An owner can look healthy in gossip while a hypervisor filters its ARP replies, or its service proxy forwards nothing.
//! Each speaker therefore asks a peer, the *prober*, to try its VIPs, and judges its own node by the outcomes. A *check*
//! either resolves a VIP, or connects to one of its ports. Checks run in *rounds* of 1.5 s, and each is due once per
//! *cycle* of 30 s.
//!
//! For example, n1 owns a VIP that the datapath does not steer, and has lost its kube-proxy rules:
//!
//! 1. n1 asks n2 to send SYNs for the VIP to n1's MAC address. n2 reports that none was answered.
//! 2. n1 has n2 send the same SYNs through n3, where they are accepted. A move would therefore help.
//! 3. After eight failed rounds, n1's verdict is `NotForwarded`. It repeats that to its peers in every round. n1 stops
//!    being a candidate for the VIP, except as a last resort, so the VIP moves.
//! 4. n1 still checks itself once per cycle. When the check passes, n1 stops repeating the failure. Its peers forget
//!    it about 10 s later, and n1 is a candidate again.
//!
//! SYNs that fail on a node do not move a steered VIP, because they go through kube-proxy while its clients go through
//! the datapath. SYNs that never reach the node, and unanswered ARP or NDP requests, move steered VIPs too.
//!
//! `docs/address-check.md` describes what users see, and `docs/contributing/address-check.md` lists the rules.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `rounds`, `pacing`, `ports` | Which checks run when |
//! | `probe_set` | Which probes a check sends in a round |
//! | `batch`, `wire` | Requesting the probes from peers, and collecting their outcomes |
//! | `arrivals`, `own_connections` | What this node observes itself in a round |
//! | `evidence` | What the outcomes of one round show |
//! | `case` | When the rounds of a check amount to a verdict |
//! | `destinations` | Whether a VIP works through the node to which it should move |
//! | `other_nodes` | Whether another node answers for a VIP too |
//! | `report`, `failed_port` | One finding per VIP, from the verdicts of its checks |
//! | `prober`, `rejection`, `stand_ins` | Sending and answering probes |
//! | `silent_nodes` | Whether the pods of a silent node are reachable |
//! | [`coverage`], [`diagnosis`] | What is skipped and what a verdict means, also for the controller and the plugin |

mod arrivals;
mod batch;
mod case;
pub mod coverage;
mod destinations;
pub mod diagnosis;
mod evidence;
mod failed_port;
mod other_nodes;
mod own_connections;
mod pacing;
mod ports;
mod probe_set;
mod prober;
mod rejection;
mod report;
mod rounds;
mod silent_nodes;
mod stand_ins;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use self::destinations::Destinations;
pub use self::failed_port::{FailedPort, PortAnswer};
use self::prober::Prober;
use self::rounds::Rounds;
use self::silent_nodes::SilentNodes;
use self::stand_ins::StandIns;
use self::wire::{Check, PER_MESSAGE, Stage};
pub(crate) use self::wire::{EXTENSION, Message};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::{Ownership, PreflightResult};
use crate::reason::Reason;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::ethernet::EthernetFrame;
use crate::wire::neighbor::Reply;
use crate::wire::tcp::{SYN, Segment};

/// The SYNs come from this port and those above it, which Linux does not use as ephemeral ports.
pub const FIRST_PORT: u16 = 0xf000;

/// The port at which a pod without TCP ports is probed while its node is silent. Only on this port does a refused
/// connection count as an answer.
pub const DISCARD_PORT: u16 = 9;

/// How often each VIP is checked.
const CYCLE: Duration = Duration::from_secs(30);

/// The length of a round, which is a little longer than a probe with all its retransmissions.
const ROUND: Duration = Duration::from_millis(1_500);

/// A speaker repeats its failed checks to its peers in every round. They forget a failure after this many rounds
/// without a repetition.
const REPORT_LIFETIME_ROUNDS: u8 = 7;

/// The upper 16 bits of every TCP sequence number of a speaker with this seed. A socket filter can select the answers by
/// this tag, so that the segments of clients' connections neither pass for answers nor crowd them out.
pub const fn sequence_tag(seed: u64) -> u16 {
    seed as u16
}

/// Why a VIP has not passed its check through this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The reason code.
    pub reason: Reason,
    /// The TCP port to which the reason applies.
    pub port: Option<u16>,
    /// A node through which the same check has passed. For `OtherNode`, that is the node that answers too.
    pub passes_through: Option<NodeName>,
    /// The ports that fail because of their pods, in ascending order.
    pub ports: Vec<FailedPort>,
}

impl Finding {
    const fn new(reason: Reason) -> Self {
        Self::on_port(reason, None)
    }

    /// Whether the VIP must avoid this node. A closed port counts if another node's pods accept connections on it.
    fn disqualifies(&self) -> bool {
        diagnosis::avoids_node(self.reason)
            || (self.reason == Reason::PortClosed && self.passes_through.is_some())
    }

    const fn on_port(reason: Reason, port: Option<u16>) -> Self {
        Self {
            reason,
            port,
            passes_through: None,
            ports: Vec::new(),
        }
    }
}

/// A peer has resolved a VIP of this node, and got no reply or one from another host.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrongReply {
    pub(crate) vip: IpAddr,
    pub(crate) prober: NodeName,
    /// The other host that replied, if any did.
    pub mac: Option<MacAddress>,
}

/// The address check of one speaker.
#[derive(Debug)]
pub(crate) struct AddressCheck {
    started_at: Time,
    next_round: Time,
    /// The checks of this node, and their verdicts.
    rounds: Rounds,
    /// The probes that this node sends, mostly for its peers' checks.
    prober: Prober,
    /// The VIPs for which this node answers a prober's ARP or NDP requests without owning them. A hypervisor may
    /// filter each address differently, so only a reply for the VIP itself shows whether this node could announce it.
    stand_ins: StandIns,
    /// Probes the pods of nodes that have gone silent on the LAN. A VIP normally waits for a silent node that has all
    /// its pods. If those pods still answer, as over a second network, it need not wait.
    silent_nodes: SilentNodes,
    destinations: Destinations,
    /// The checks that fail through each peer, with the rounds since the peer last reported them. They do not age while
    /// the peer's speaker is down, so they survive its restart.
    peer_failures: BTreeMap<NodeName, BTreeMap<Check, u8>>,
    /// Whether [`Self::poll_failures`] has something to return.
    failures_may_have_changed: bool,
    /// The gossip messages to send, with their receivers.
    messages: VecDeque<(NodeName, Message)>,
    wrong_replies: Vec<WrongReply>,
}

impl AddressCheck {
    pub(crate) fn new(now: Time, seed: u64) -> Self {
        Self {
            started_at: now,
            next_round: now + ROUND,
            rounds: Rounds::default(),
            prober: Prober::new(seed),
            stand_ins: StandIns::default(),
            silent_nodes: SilentNodes::default(),
            destinations: Destinations::default(),
            peer_failures: BTreeMap::new(),
            failures_may_have_changed: false,
            messages: VecDeque::new(),
            wrong_replies: Vec::new(),
        }
    }

    pub(crate) fn findings(&self) -> BTreeMap<IpAddr, &Finding> {
        self.rounds.findings()
    }

    /// The VIPs for which this node answers a prober's ARP or NDP requests in place of the owner.
    pub(crate) fn stand_ins(&self) -> impl Iterator<Item = (IfIndex, IpAddr)> {
        self.stand_ins.addresses()
    }

    pub(crate) fn unresolved(&self) -> impl Iterator<Item = IpAddr> {
        self.rounds.unresolved()
    }

    /// The addresses that this node is resolving, and the node that should answer for each.
    pub(crate) fn resolving(&self) -> impl Iterator<Item = (IpAddr, MacAddress)> {
        self.prober.resolving()
    }

    /// Whether the pods of a node that is silent on the LAN still answer this node.
    pub(crate) fn reaches_pods_of(&self, node: &NodeName) -> bool {
        self.silent_nodes.reaches(node)
    }

    pub(crate) fn poll_timeout(&self) -> Time {
        self.prober
            .poll_timeout()
            .map_or(self.next_round, |at| at.min(self.next_round))
    }

    pub(crate) fn poll_message(&mut self) -> Option<(NodeName, Message)> {
        self.messages.pop_front()
    }

    /// The next ARP or NDP frame to send.
    pub(crate) fn poll_resolution(&mut self) -> Option<(IfIndex, Frame)> {
        self.prober.resolutions.pop_front()
    }

    /// The next Ethernet frame with a TCP segment to send.
    pub(crate) fn poll_segment(&mut self) -> Option<(IfIndex, Vec<u8>)> {
        self.prober.segments.pop_front()
    }

    /// The next pod or VIP to which the driver should send a SYN through this node's IP stack.
    pub(crate) fn poll_pod_probe(&mut self) -> Option<SocketAddr> {
        self.silent_nodes
            .probes
            .pop()
            .or_else(|| self.rounds.poll_own_connection())
    }

    /// The next result of trying a VIP through the node to which it should move.
    pub(crate) fn poll_preflight_result(&mut self) -> Option<(IpAddr, NodeName, PreflightResult)> {
        self.destinations.poll_result()
    }

    pub(crate) fn poll_wrong_reply(&mut self) -> Option<WrongReply> {
        self.wrong_replies.pop()
    }

    /// The nodes that fail the check of each VIP, if they may have changed. Call it after [`Self::poll_wrong_reply`].
    pub(crate) fn poll_failures(&mut self, local: &NodeName) -> Option<BTreeMap<IpAddr, BTreeSet<NodeName>>> {
        if !self.failures_may_have_changed {
            return None;
        }
        self.failures_may_have_changed = false;
        let mut failures = BTreeMap::<_, BTreeSet<_>>::new();
        for (peer, checks) in &self.peer_failures {
            for check in checks.keys() {
                failures.entry(check.vip).or_default().insert(peer.clone());
            }
        }
        for check in self.rounds.failed() {
            failures.entry(check.vip).or_default().insert(local.clone());
        }
        Some(failures)
    }

    /// Discards the current round after the process has not run for a while, because it may have missed frames.
    pub(crate) fn handle_stall(&mut self) {
        self.rounds.cancel();
        self.prober.clear();
    }

    /// The socket has missed frames, so the absence of an answer or of a peer's SYN proves nothing in this round.
    pub(crate) fn handle_overflow(&mut self) {
        self.rounds.handle_overflow();
        self.prober.abandon_unanswered();
    }

    pub(crate) fn handle_pod_answer(&mut self, pod: SocketAddr) {
        self.silent_nodes.note_answer(pod);
        self.rounds.handle_own_connection(pod);
    }

    pub(crate) fn handle_answer(&mut self, frame: &EthernetFrame<'_>, ownership: &Ownership) {
        self.prober.handle_frame(frame, ownership);
        if let Some(segment) = Segment::parse(frame)
            && segment.flags == SYN
            && ownership.node_with_mac(frame.source).is_some()
        {
            self.rounds.handle_arrival(segment.destination);
        } else if let Some(reply) = Reply::parse_payload(frame) {
            self.rounds.handle_reply(reply);
        }
    }

    /// Records that the host in a [`WrongReply`] is a Node without a speaker.
    pub(crate) fn handle_node_without_speaker(&mut self, vip: IpAddr) {
        self.rounds.note_other_node(vip, None);
    }

    /// Answers a prober's ARP or NDP request, if this node was asked to stand in for the VIP's owner.
    pub(crate) fn handle_request(&mut self, link: IfIndex, frame: &EthernetFrame<'_>, ownership: &Ownership) {
        if let Some(interface) = ownership
            .announcing_links()
            .find(|interface| interface.index == link)
            && let Some(reply) = self.stand_ins.answer(interface, frame)
        {
            self.prober.resolutions.push_back((link, reply));
        }
    }

    pub(crate) fn handle_message(
        &mut self,
        now: Time,
        from: &NodeName,
        message: Message,
        ownership: &Ownership,
    ) {
        let cluster = ownership.cluster_state();
        match message {
            Message::Probes { first, probes } => self.prober.start(from, first, probes, &cluster.interfaces),
            Message::Outcomes { first, outcomes } => {
                self.destinations.handle_outcomes(from, first, &outcomes);
                self.rounds.handle_outcomes(from, first, outcomes);
            }
            Message::StandIn { vip, link, prober } => {
                // Answer only for a real VIP, and only to a prober whose MAC address belongs to a node.
                if cluster.claims.contains_key(&vip) && ownership.node_with_mac(prober).is_some() {
                    self.stand_ins.add(now, link, vip, prober);
                }
            }
            Message::Failed { node, checks } => {
                if node == *from {
                    self.record_peer_failures(node, checks);
                } else if node == *ownership.node() {
                    // The peer reminds this node of failures that this node reported earlier.
                    self.restore_own_failures(now, checks);
                }
            }
        }
    }

    fn record_peer_failures(&mut self, peer: NodeName, checks: Vec<Check>) {
        let ages = self.peer_failures.entry(peer).or_default();
        for check in checks {
            let is_new = ages.insert(check, 0).is_none();
            if is_new {
                self.failures_may_have_changed = true;
            }
        }
    }

    /// Adopts the failures that a peer remembers about this node.
    ///
    /// A peer sends such a reminder when this node stops repeating a failure. Just after startup, the cause is that
    /// the restart erased the failure. Later, the cause is that the check has passed, so the reminder is ignored.
    fn restore_own_failures(&mut self, now: Time, checks: Vec<Check>) {
        if now >= self.started_at + ROUND * REPORT_LIFETIME_ROUNDS.into() {
            return;
        }
        for check in checks {
            self.rounds.restore(check);
        }
        self.failures_may_have_changed = true;
    }

    /// Starts the next round and sends the probes, as far as they are due. Call it at [`Self::poll_timeout`].
    pub(crate) fn advance(&mut self, now: Time, ownership: &Ownership) {
        self.stand_ins.expire(now);
        if self.next_round <= now {
            self.next_round = now + ROUND;
            // During startup and while it resumes from a stall, this speaker does not know which VIPs it owns.
            if ownership.is_synced() && !ownership.is_resuming() {
                let rechecked = self.rechecked_by_peers();
                self.wrong_replies = self.rounds.finish(&rechecked, ownership);
                let requests = self.rounds.start(ownership);
                let questions = self.rounds.ask_probers(&rechecked, ownership);
                self.prober.resolutions.extend(questions);
                self.send(now, requests, ownership);
                self.silent_nodes.start_round(ownership);
                let attempts = self.destinations.start_round(now, &self.rounds, ownership);
                self.send(now, attempts, ownership);
            } else {
                self.rounds.cancel();
            }
            self.exchange_failures(ownership);
        }
        let outcomes = self.prober.advance(now, ownership);
        self.send(now, outcomes, ownership);
    }

    /// The VIPs that have failed to resolve to a peer. Its rechecks make other nodes answer for them as stand-ins.
    fn rechecked_by_peers(&self) -> BTreeSet<IpAddr> {
        let checks = self.peer_failures.values().flat_map(BTreeMap::keys);
        let resolutions = checks.filter(|check| check.stage == Stage::Resolve);
        resolutions.map(|check| check.vip).collect()
    }

    /// Queues the messages for peers, and handles those for this node at once.
    fn send(&mut self, now: Time, messages: Vec<(NodeName, Message)>, ownership: &Ownership) {
        for (to, message) in messages {
            if to == *ownership.node() {
                self.handle_message(now, &to, message, ownership);
            } else {
                self.messages.push_back((to, message));
            }
        }
    }

    /// Repeats this node's failures to each live peer, and ages the peer's own. A peer that has stopped repeating a
    /// failure is reminded of it until it expires, in case the peer has restarted.
    fn exchange_failures(&mut self, ownership: &Ownership) {
        let mut send = |to: &NodeName, failing_node: &NodeName, checks: &[Check]| {
            for chunk in checks.chunks(PER_MESSAGE) {
                let message = Message::Failed {
                    node: failing_node.clone(),
                    checks: chunk.to_vec(),
                };
                self.messages.push_back((to.clone(), message));
            }
        };
        let own_failures = Vec::from_iter(self.rounds.failed());
        for (peer, _) in ownership.peer_interfaces() {
            send(peer, ownership.node(), &own_failures);
            let Some(ages) = self.peer_failures.get_mut(peer) else {
                continue;
            };
            let mut unrepeated = Vec::new();
            for (check, age) in ages.iter_mut() {
                // Each report resets the age to 0, so this failure was not reported in the last round.
                if *age > 0 {
                    unrepeated.push(*check);
                }
                *age += 1;
            }
            // Remind the peer of its own failures, which it has forgotten if it restarted.
            send(peer, peer, &unrepeated);
            ages.retain(|_, age| *age < REPORT_LIFETIME_ROUNDS);
        }
        let is_known = |peer: &NodeName| ownership.macs_of(peer).is_some();
        self.peer_failures
            .retain(|peer, ages| !ages.is_empty() && is_known(peer));
        self.failures_may_have_changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulator::fixtures::mk_vip;

    #[test]
    fn own_failures_are_restored_only_in_the_first_seven_rounds() {
        let failed = Check {
            vip: mk_vip(0),
            stage: Stage::Connect,
        };
        for (rounds, is_restored) in [(6, true), (7, false)] {
            let mut check = AddressCheck::new(Time::ZERO, 0);
            check.restore_own_failures(Time::ZERO + ROUND * rounds, vec![failed]);
            assert_eq!(check.findings().contains_key(&failed.vip), is_restored);
        }
    }
}
