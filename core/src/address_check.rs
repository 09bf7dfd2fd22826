//! Checks each VIP as a client uses it: a peer resolves it, and sends TCP SYNs through its owner.
//! `docs/address-check.md` describes what users see.
//!
//! Each speaker judges only its own node, from the probes that its peers send. A node that fails tells its peers,
//! ranks lower for that VIP, and keeps checking itself after the VIP has moved.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `rounds` | Which checks run when |
//! | `case` | When the rounds of a check amount to a verdict |
//! | `trial` | The probes of one round, and what they show |
//! | `prober`, `stand_ins` | Sending and answering probes |
//! | `silent_nodes` | Whether the pods of a silent node are reachable |

mod case;
pub mod coverage;
pub mod diagnosis;
mod prober;
mod rounds;
mod silent_nodes;
mod stand_ins;
mod trial;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use self::prober::Prober;
use self::rounds::Rounds;
use self::silent_nodes::SilentNodes;
use self::stand_ins::StandIns;
use self::wire::{Check, PER_MESSAGE};
pub(crate) use self::wire::{EXTENSION, Message};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::reason::Reason;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::ethernet::EthernetFrame;

/// The SYNs come from this port and those above it, which Linux does not use as ephemeral ports.
pub const FIRST_PORT: u16 = 0xf000;

/// Where a pod without TCP ports is probed while its node is silent. Only there does a refusal count as its answer.
pub const DISCARD_PORT: u16 = 9;

/// How often each VIP is checked.
const CYCLE: Duration = Duration::from_secs(30);

/// A little longer than a probe can take.
const ROUND: Duration = Duration::from_millis(1_500);

/// The rounds for which a live peer's failure stands unless the peer repeats it.
const REPORT_LIFETIME: u8 = 7;

/// The upper half of all sequence numbers of a speaker with this seed. A socket filter can select the answers by it, so
/// that TCP segments from a client can neither forge them nor crowd them out.
pub const fn sequence_tag(seed: u64) -> u16 {
    seed as u16
}

/// Why a VIP has not passed its check through this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The reason code.
    pub reason: Reason,
    /// The first TCP port that fails.
    pub port: Option<u16>,
    /// A node through which the same check has passed.
    pub passes_through: Option<NodeName>,
}

impl Finding {
    const fn new(reason: Reason) -> Self {
        Self {
            reason,
            port: None,
            passes_through: None,
        }
    }
}

/// A peer has resolved a VIP of this node, and got no reply or one from another host.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrongReply {
    pub(crate) vip: IpAddr,
    pub(crate) prober: NodeName,
    /// The other host.
    pub mac: Option<MacAddress>,
}

/// The address check of one speaker.
#[derive(Debug)]
pub(crate) struct AddressCheck {
    started_at: Time,
    next_round: Time,
    rounds: Rounds,
    prober: Prober,
    stand_ins: StandIns,
    silent_nodes: SilentNodes,
    /// The checks that fail through each peer, with their age in rounds. They outlast its speaker.
    reported: BTreeMap<NodeName, BTreeMap<Check, u8>>,
    has_news: bool,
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
            reported: BTreeMap::new(),
            has_news: false,
            messages: VecDeque::new(),
            wrong_replies: Vec::new(),
        }
    }

    pub(crate) fn findings(&self) -> BTreeMap<IpAddr, &Finding> {
        self.rounds.findings()
    }

    pub(crate) fn stand_ins(&self) -> impl Iterator<Item = (IfIndex, IpAddr)> {
        self.stand_ins.addresses()
    }

    /// The addresses that this node is resolving, and the node that should answer for each.
    pub(crate) fn resolving(&self) -> impl Iterator<Item = (IpAddr, MacAddress)> {
        self.prober.resolving()
    }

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

    pub(crate) fn poll_resolution(&mut self) -> Option<(IfIndex, Frame)> {
        self.prober.resolutions.pop_front()
    }

    pub(crate) fn poll_segment(&mut self) -> Option<(IfIndex, Vec<u8>)> {
        self.prober.segments.pop_front()
    }

    pub(crate) fn poll_pod_probe(&mut self) -> Option<SocketAddr> {
        self.silent_nodes.probes.pop()
    }

    pub(crate) fn poll_wrong_reply(&mut self) -> Option<WrongReply> {
        self.wrong_replies.pop()
    }

    /// The nodes that fail for each VIP, if they may have changed. Call it after [`Self::poll_wrong_reply`].
    pub(crate) fn poll_failures(&mut self, local: &NodeName) -> Option<BTreeMap<IpAddr, BTreeSet<NodeName>>> {
        std::mem::take(&mut self.has_news).then(|| {
            let reported = self
                .reported
                .iter()
                .flat_map(|(node, it)| it.keys().map(move |check| (node, *check)));
            let mut failures = BTreeMap::<_, BTreeSet<_>>::new();
            for (node, check) in reported.chain(self.rounds.failed().map(|check| (local, check))) {
                failures.entry(check.vip).or_default().insert(node.clone());
            }
            failures
        })
    }

    /// This node has neither answered nor listened for a while.
    pub(crate) fn handle_stall(&mut self) {
        self.rounds.cancel();
        self.prober.clear();
    }

    pub(crate) fn handle_pod_answer(&mut self, pod: SocketAddr) {
        self.silent_nodes.note_answer(pod);
    }

    pub(crate) fn handle_answer(&mut self, frame: &EthernetFrame<'_>, ownership: &Ownership) {
        self.prober.handle_frame(frame, ownership);
    }

    pub(crate) fn handle_request(&mut self, link: IfIndex, frame: &EthernetFrame<'_>, ownership: &Ownership) {
        let interface = ownership.announcing_links().find(|it| it.index == link);
        let reply = interface.and_then(|it| self.stand_ins.answer(it, frame));
        self.prober.resolutions.extend(reply.map(|reply| (link, reply)));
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
            Message::Outcomes { first, outcomes } => self.rounds.handle_outcomes(from, first, outcomes),
            Message::StandIn { vip, link, prober } => {
                if cluster.claims.contains_key(&vip) && ownership.node_with_mac(prober).is_some() {
                    self.stand_ins.add(now, link, vip, prober);
                }
            }
            Message::Failed { node, checks } if node == *from => {
                let reported = self.reported.entry(node).or_default();
                for check in checks {
                    self.has_news |= reported.insert(check, 0).is_none();
                }
            }
            // Later, this speaker knows better than its peers.
            Message::Failed { node, checks } => {
                if node == *ownership.node() && now < self.started_at + ROUND * REPORT_LIFETIME.into() {
                    checks.into_iter().for_each(|check| self.rounds.restore(check));
                    self.has_news = true;
                }
            }
        }
    }

    /// Call it at [`Self::poll_timeout`].
    pub(crate) fn advance(&mut self, now: Time, ownership: &Ownership) {
        self.stand_ins.expire(now);
        if self.next_round <= now {
            self.next_round = now + ROUND;
            if ownership.is_synced() && !ownership.is_resuming() {
                self.wrong_replies = self.rounds.finish(ownership);
                let requests = self.rounds.start(ownership);
                self.send(now, requests, ownership);
                self.silent_nodes.start_round(ownership);
            } else {
                self.rounds.cancel();
            }
            self.exchange_failures(ownership);
        }
        let outcomes = self.prober.advance(now, ownership);
        self.send(now, outcomes, ownership);
    }

    fn send(&mut self, now: Time, messages: Vec<(NodeName, Message)>, ownership: &Ownership) {
        for (to, message) in messages {
            match to == *ownership.node() {
                true => self.handle_message(now, &to, message, ownership),
                false => self.messages.push_back((to, message)),
            }
        }
    }

    /// Repeats this node's failures, and reminds a peer of those that it has stopped repeating.
    fn exchange_failures(&mut self, ownership: &Ownership) {
        let mut send = |to: &NodeName, node: &NodeName, checks: &[Check]| {
            for checks in checks.chunks(PER_MESSAGE).map(<[Check]>::to_vec) {
                self.messages.push_back((
                    to.clone(),
                    Message::Failed {
                        node: node.clone(),
                        checks,
                    },
                ));
            }
        };
        let own = Vec::from_iter(self.rounds.failed());
        for (peer, _) in ownership.peer_interfaces() {
            send(peer, ownership.node(), &own);
            if let Some(reported) = self.reported.get_mut(peer) {
                send(
                    peer,
                    peer,
                    &Vec::from_iter(reported.iter().filter(|it| *it.1 > 0).map(|it| *it.0)),
                );
                reported.values_mut().for_each(|age| *age += 1);
                reported.retain(|_, age| *age < REPORT_LIFETIME);
            }
        }
        self.reported
            .retain(|node, it| !it.is_empty() && ownership.macs_of(node).is_some());
        self.has_news = true;
    }
}
