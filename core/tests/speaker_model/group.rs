//! Drives a group of real speakers on a simulated LAN in virtual time. The traffic benchmark includes this file.
#![allow(clippy::indexing_slicing, reason = "an unknown node is a bug in the caller")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{Error, Result};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::k8s::node::{Boot, NodeName};
use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
use ferrolb_core::membership::{Config, Detection, Keys, Neighbor, Peer};
use ferrolb_core::net::interface::{IfIndex, Interface, MacAddress};
use ferrolb_core::ownership::DesiredStatus;
use ferrolb_core::placement::facts::{Advertisement, ClaimFacts, Facts, HolderFacts, NodeFacts};
use ferrolb_core::responder::plan::Plan;
use ferrolb_core::speaker::{Event, Output, Speaker};
use ferrolb_core::time::Time;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const LATENCY: Duration = Duration::from_micros(200);

/// The Ethernet, IPv4 and UDP headers.
const HEADERS: u64 = 14 + 20 + 8;

/// The speakers and their network. There are as many VIPs as nodes.
pub(crate) struct Group {
    pub(crate) now: Time,
    pub(crate) network: Network,
    pub(crate) sent: Sent,
    size: u8,
    /// Each node's failover profile.
    detections: Vec<Detection>,
    seed: u32,
    rng: StdRng,
    /// The state of the API server.
    cluster: Facts,
    /// The nodes whose LAN interface has no carrier.
    unplugged: BTreeSet<u8>,
    /// The nodes whose speaker has not exited.
    nodes: BTreeMap<u8, Node>,
    boots: Vec<u64>,
    /// Each node's next turn.
    turns: BTreeSet<(Time, u8)>,
}

/// The current network faults.
#[derive(Default)]
pub(crate) struct Network {
    pub(crate) loss: f64,
    pub(crate) is_udp_blocked: bool,
    /// Sender and receiver pairs that lose all traffic.
    pub(crate) cuts: BTreeSet<(u8, u8)>,
}

/// The UDP traffic of all speakers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sent {
    pub(crate) datagrams: u64,
    pub(crate) bytes: u64,
}

struct Node {
    speaker: Speaker,
    /// Datagrams in flight or queued, with their arrival time.
    socket: VecDeque<(Time, Peer, Vec<u8>)>,
    /// `None` while suspended.
    plan: Option<Arc<Plan>>,
    last_turn: Time,
    next_turn: Time,
    stalled_until: Time,
}

impl Group {
    /// Starts all speakers at the same time, with these failover profiles assigned in turn.
    pub(crate) fn new(size: u8, detections: &[Detection], seed: u32) -> Result<Self> {
        let mut group = Self {
            now: Time::from_millis(1_000),
            network: Network::default(),
            sent: Sent::default(),
            size,
            detections: detections.iter().copied().cycle().take(size.into()).collect(),
            seed,
            rng: StdRng::seed_from_u64(seed.into()),
            cluster: mk_facts(size),
            unplugged: BTreeSet::new(),
            nodes: BTreeMap::new(),
            boots: vec![0; size.into()],
            turns: BTreeSet::new(),
        };
        (0..size).try_for_each(|index| group.start(index))?;
        Ok(group)
    }

    /// Starts a new boot of a speaker.
    pub(crate) fn start(&mut self, index: u8) -> Result<()> {
        self.crash(index);
        let boot = &mut self.boots[usize::from(index)];
        *boot += 1;
        let detection = self.detections[usize::from(index)];
        let config = Config {
            name: name(index),
            boot: Boot(*boot),
            advertise: address(index),
            keys: Keys::parse(&[b'x'; 32]).map_err(Error::other)?,
            profile: detection.profile(),
            seed: u64::from(self.seed) << 8 | u64::from(index),
        };
        let mut speaker = Speaker::with_detection(config, detection, self.now);
        speaker.set_seeds(self.now, (0..self.size).map(address).collect());
        let node = Node {
            speaker,
            socket: VecDeque::new(),
            plan: None,
            last_turn: self.now,
            next_turn: self.now,
            stalled_until: Time::ZERO,
        };
        self.nodes.insert(index, node);
        self.update_facts(index)
    }

    /// Tells a speaker that its LAN interface has or lacks carrier. [`Network::cuts`] decides what it can send.
    pub(crate) fn set_carrier(&mut self, index: u8, has_carrier: bool) -> Result<()> {
        match has_carrier {
            true => self.unplugged.remove(&index),
            false => self.unplugged.insert(index),
        };
        self.update_facts(index)
    }

    /// Lets every owner write its claims' status, and shows the result to all speakers.
    pub(crate) fn write_status(&mut self) -> Result<()> {
        let before = self.cluster.claims.clone();
        for (vip, claim) in &mut self.cluster.claims {
            for (index, node) in &self.nodes {
                if let Some(DesiredStatus::Own { epoch, .. }) = node.speaker.ownership().duty(*vip, None)
                    && epoch > claim.status_epoch
                {
                    let claim = Arc::make_mut(claim);
                    (claim.status_epoch, claim.status_owner) = (epoch, Some(name(*index)));
                    claim.version += 1;
                }
            }
        }
        let running = Vec::from_iter(self.nodes.keys().copied());
        if self.cluster.claims != before {
            running
                .into_iter()
                .try_for_each(|index| self.update_facts(index))?;
        }
        Ok(())
    }

    /// Delivers a client's ARP request to a node.
    pub(crate) fn request(&mut self, index: u8, vip: IpAddr) {
        let (now, client) = (self.now, MacAddress([2, 0, 0, 0, 1, 0]));
        self.node(index).speaker.handle_request(now, vip, client);
    }

    fn update_facts(&mut self, index: u8) -> Result<()> {
        let interface = Some(mk_interface(index)?).filter(|_| !self.unplugged.contains(&index));
        let facts = Facts {
            interfaces: Vec::from_iter(interface),
            ..self.cluster.clone()
        };
        let now = self.now;
        self.node(index).speaker.handle_facts(now, Arc::new(facts));
        self.schedule(index, now);
        Ok(())
    }

    pub(crate) fn crash(&mut self, index: u8) {
        if let Some(node) = self.nodes.remove(&index) {
            self.turns.remove(&(node.next_turn, index));
        }
    }

    /// Makes a speaker hand over and exit, as on SIGTERM.
    pub(crate) fn drain(&mut self, index: u8) {
        let now = self.now;
        self.node(index).speaker.handle_drain(now);
        self.schedule(index, now);
    }

    /// Stops a speaker's process for a while. Its socket keeps filling.
    pub(crate) fn stall(&mut self, index: u8, duration: Duration) {
        self.node(index).stalled_until = self.now + duration;
        self.schedule(index, self.now);
    }

    /// The nodes that answer for a VIP.
    pub(crate) fn owners(&self, vip: IpAddr) -> impl Iterator<Item = u8> {
        self.nodes.iter().filter_map(move |(index, node)| {
            let is_running = node.stalled_until <= node.last_turn;
            (is_running && node.plan.as_ref()?.announcements.contains_key(&vip)).then_some(*index)
        })
    }

    /// Checks that every speaker owns exactly one VIP.
    pub(crate) fn check_shares(&self) -> Result<()> {
        for (index, node) in &self.nodes {
            let owned = node.plan.as_ref().map_or(0, |plan| plan.announcements.len());
            if owned != 1 {
                return Err(Error::other(format!(
                    "node {index} owns {owned} VIPs; expected one"
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn run(&mut self, duration: Duration) -> Result<()> {
        let end = self.now + duration;
        while self.step(end)? {}
        Ok(())
    }

    /// Runs the next turn. If none is due by `end`, advances the clock to `end` and returns false.
    pub(crate) fn step(&mut self, end: Time) -> Result<bool> {
        let Some(&(now, index)) = self.turns.first().filter(|(at, _)| *at <= end) else {
            self.now = end;
            return Ok(false);
        };
        self.now = now;
        let threshold = self.detections[usize::from(index)].stall_threshold();
        let node = self.node(index);
        if now - node.last_turn >= threshold {
            node.speaker.handle_stall(now);
        }
        node.last_turn = now;
        node.speaker.begin_turn();
        self.execute(index)?;

        let node = self.node(index);
        if node.speaker.ownership().is_drained() {
            node.speaker.leave();
            self.execute(index)?;
            self.crash(index);
        } else {
            let deadlines = [
                node.speaker.poll_timeout(),
                node.socket.front().map(|(at, ..)| *at),
            ];
            self.schedule(
                index,
                deadlines
                    .into_iter()
                    .flatten()
                    .fold(now + threshold / 2, Time::min),
            );
        }
        Ok(true)
    }

    fn execute(&mut self, index: u8) -> Result<()> {
        let now = self.now;
        while let Some(output) = self.node(index).speaker.poll_output(|| now) {
            let node = self.node(index);
            match output {
                Output::Receive => {
                    if node.socket.front().is_some_and(|(at, ..)| *at <= now)
                        && let Some((_, from, mut datagram)) = node.socket.pop_front()
                    {
                        // Rejections are routine before the handshake and after a restart.
                        let _rejected = node.speaker.handle_datagram(now, from, &mut datagram);
                    }
                }
                Output::Send { to, datagram } => self.send(index, to, datagram),
                Output::Broadcast { datagram, .. } => {
                    for to in (0..self.size).filter(|to| *to != index) {
                        self.send(index, Peer::Neighbor(neighbor(to)), datagram.clone());
                    }
                }
                Output::Apply(plan) => node.plan = Some(plan),
                Output::Suspend(_) => node.plan = None,
                Output::Event(Event::OwnerChanged(moved))
                    if node
                        .plan
                        .as_ref()
                        .is_some_and(|plan| plan != node.speaker.ownership().plan()) =>
                {
                    return Err(Error::other(format!(
                        "node {index} reported {moved:?} before its plan"
                    )));
                }
                Output::Superseded(_)
                | Output::Event(Event::UnreadableMessage(_) | Event::UnreadableSnapshot(_)) => {
                    return Err(Error::other(format!("node {index}: unexpected {output:?}")));
                }
                Output::Handover { .. } | Output::Event(_) => {}
            }
        }
        Ok(())
    }

    fn send(&mut self, from: u8, to: Peer, datagram: Vec<u8>) {
        let (source, to) = match to {
            Peer::Socket(SocketAddr::V4(to)) if !self.network.is_udp_blocked => {
                self.sent.datagrams += 1;
                self.sent.bytes += HEADERS + datagram.len() as u64;
                (Peer::Socket(address(from)), to.ip().octets()[3])
            }
            Peer::Socket(_) => return,
            Peer::Neighbor(to) => (Peer::Neighbor(neighbor(from)), to.mac.0[5]),
        };
        let is_lost = self.network.cuts.contains(&(from, to)) || self.rng.random_bool(self.network.loss);
        if let Some(node) = self.nodes.get_mut(&to).filter(|_| !is_lost) {
            let arrival = self.now + LATENCY;
            node.socket.push_back((arrival, source, datagram));
            if arrival < node.next_turn {
                self.schedule(to, arrival);
            }
        }
    }

    /// Moves a node's next turn to `at`, or to the earliest time after that at which it reads.
    fn schedule(&mut self, index: u8, at: Time) {
        let at = at.max(self.now);
        let node = self.node(index);
        let reads_after = node.speaker.membership().reads_after().unwrap_or(at);
        let at = at.max(node.stalled_until).max(reads_after);
        let previous = std::mem::replace(&mut node.next_turn, at);
        self.turns.remove(&(previous, index));
        self.turns.insert((at, index));
    }

    fn node(&mut self, index: u8) -> &mut Node {
        self.nodes.get_mut(&index).expect("a running speaker")
    }
}

pub(crate) fn vip(index: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, 255 - index])
}

fn neighbor(index: u8) -> Neighbor {
    Neighbor {
        interface: IfIndex(2),
        mac: MacAddress([2, 0, 0, 0, 0, index]),
    }
}

fn name(index: u8) -> NodeName {
    NodeName::from(format!("node-{index}"))
}

fn address(index: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, index], 7979))
}

/// Cluster state with one unrestricted claim per Ready node.
fn mk_facts(members: u8) -> Facts {
    let advertisement = Advertisement {
        name: "default".to_owned(),
        node_selectors: Vec::new(),
        interfaces: Vec::new(),
        preferred_nodes: Vec::new(),
    };
    let ready = NodeFacts {
        ready: true,
        ..NodeFacts::default()
    };
    let claim = |index: u8| ClaimFacts {
        version: 1,
        pool: "home".to_owned(),
        holders: vec![HolderFacts {
            service: ServiceKey::new("default", format!("web-{index}")),
            traffic_policy: TrafficPolicy::Cluster,
            advertisements: vec!["default".to_owned()],
        }],
        detects_conflicts: false,
        status_epoch: 0,
        status_owner: None,
        move_to: None,
    };
    Facts {
        complete: true,
        claims: (0..members)
            .map(|index| (vip(index), claim(index).into()))
            .collect(),
        pools: BTreeMap::from([("home".to_owned(), vec![advertisement])]),
        nodes: (0..members).map(|index| (name(index), ready.clone())).collect(),
        ..Facts::default()
    }
}

fn mk_interface(index: u8) -> Result<Interface> {
    Ok(Interface {
        index: neighbor(index).interface,
        name: "eth0".to_owned(),
        mac: neighbor(index).mac,
        port_macs: Vec::new(),
        addresses: vec![format!("192.0.2.{index}/24").parse().map_err(Error::other)?],
        default_routes: Vec::new(),
    })
}
