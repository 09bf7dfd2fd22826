//! What happens in a history, and when.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::Millis;
use super::workloads::Change;
use crate::group::Input;

/// The address of each Service.
pub(super) const VIPS: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 200)),
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 201)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x200)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x201)),
];

/// The quiet time at the end of a history.
const CALM: Millis = 12_000;

/// What can be wrong with a node, or be asked of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    SpeakerExit,
    SpeakerCrash,
    SpeakerStall,
    /// A speaker that has just started does not get this input.
    Late(Input),
    /// The pods run on. After 45 s, Kubernetes marks the Node NotReady and its pods unready.
    KubeletStopped,
    /// The kubelet itself reports NotReady, as when containerd has died. The pods run on, and stay ready.
    RuntimeStopped,
    PowerOff,
    /// The whole VM stands still.
    Pause,
    /// The switch drops its frames.
    PortBlocked,
    Unplugged,
    /// The speaker cannot reach the API server, while kube-proxy can.
    ApiBlocked,
    NoIpv4Route,
    /// The router has withdrawn its advertisement, and the node has not heard the next.
    NoIpv6Route,
    /// The whole LAN loses 1% of its packets.
    Loss,
    Drained,
    /// The user pins this Service's address to the node.
    Pinned(usize),
    /// It gets no ARP or NDP requests for VIPs.
    RequestsFiltered,
    /// The switch drops everybody's SYNs for VIPs on the way to it. Only in scripted histories.
    SynsFiltered,
    /// Its kube-proxy has no rules for new connections.
    ProxyStuck,
    /// Its kube-proxy has exited, and the health port refuses. The kernel forwards by the rules of that moment, which
    /// fail clients once the pods are replaced.
    HealthRefused,
    /// The same, but kube-proxy hangs and fails the check, which its speaker tolerates only briefly.
    HealthFailing,
    /// It reaches only its own pods.
    OnlyLocalPods,
    /// The same, but it drops the SYNs itself, and so selects a pod again for each retransmission.
    NoPodRoutes,
    /// Its pods refuse connections.
    PortClosed,
    /// It has an ordinary fault on the LAN, but pods use a second network.
    SecondNetwork,
    Hindrance(Hindrance),
}

/// What hinders the address check at a node, and no client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hindrance {
    /// The Services' source ranges omit the node.
    SourceRanges,
    /// Its pods admit clients and masqueraded packets, but not the nodes' addresses.
    NetworkPolicy,
    /// The switch passes nothing between it and the next node. Gossip takes another way.
    IsolatedPort,
    /// Its pods drop the SYNs of half of all connections.
    BusyPods,
    /// Its link loses a tenth of the frames.
    LossyLink,
    /// Other nodes forward to its pods without masquerading.
    DirectServerReturn,
    /// Its speaker ignores the check.
    OlderSpeaker,
    /// Its pods drop all SYNs of the check. Only in scripted histories.
    SilentPods,
    /// Direct server return in which the check's socket sees only its pods' replies. Only in scripted histories.
    ReturnInGeneve,
    /// Direct server return in which it sees only the wrapped IPv4 SYNs. Only in scripted histories.
    ReturnInIpip,
}

impl Hindrance {
    pub(super) const ALL: [Self; 7] = [
        Self::SourceRanges,
        Self::NetworkPolicy,
        Self::IsolatedPort,
        Self::BusyPods,
        Self::LossyLink,
        Self::DirectServerReturn,
        Self::OlderSpeaker,
    ];
}

impl Kind {
    pub(super) const fn ends_speaker(self) -> bool {
        matches!(self, Self::SpeakerExit | Self::SpeakerCrash | Self::PowerOff)
    }

    pub(super) const fn stops_speaker(self) -> bool {
        self.ends_speaker() || matches!(self, Self::SpeakerStall | Self::Pause)
    }

    pub(super) const fn silences_node(self) -> bool {
        matches!(
            self,
            Self::PowerOff | Self::Pause | Self::PortBlocked | Self::Unplugged
        )
    }

    pub(super) const fn stops_proxy(self) -> bool {
        matches!(self, Self::HealthRefused | Self::HealthFailing)
    }

    pub(super) const fn stops_replies(self) -> bool {
        self.stops_speaker() || self.silences_node()
    }

    /// Whether the node's speaker may be unable to take part in the election.
    pub(super) const fn stops_election(self) -> bool {
        self.stops_replies() || matches!(self, Self::Late(Input::Interfaces | Input::Nodes | Input::Claims))
    }

    /// Whether the node's speaker misses changes in the API server.
    pub(super) const fn stops_watches(self) -> bool {
        self.stops_election() || matches!(self, Self::ApiBlocked | Self::Late(Input::EndpointSlices))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) node: usize,
    pub(super) from: Millis,
    pub(super) until: Millis,
}

#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) seed: u64,
    pub(super) nodes: usize,
    /// The datapath steers the Services below this index.
    pub(super) steered: usize,
    /// Which Services have the traffic policy Local.
    pub(super) is_local: [bool; VIPS.len()],
    pub(super) faults: Vec<Fault>,
    /// Each with its time and Service.
    pub(super) changes: Vec<(Millis, usize, Change)>,
}

impl Script {
    pub(super) const fn new(nodes: usize, seed: u64) -> Self {
        Self {
            seed,
            nodes,
            steered: 0,
            is_local: [false; VIPS.len()],
            faults: Vec::new(),
            changes: Vec::new(),
        }
    }

    pub(super) fn random(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut script = Self::new(*[2, 3, 3, 3, 4, 5].choose(rng).unwrap(), seed);
        script.steered = *[0, 0, 0, 1, VIPS.len()].choose(rng).unwrap();
        for service in 0..VIPS.len() {
            for _ in 0..=u8::from(rng.random_bool(0.25)) {
                let node = rng.random_range(0..script.nodes);
                script.change(time(rng, 6_000), service, Change::Add { node, startup: 0 });
            }
            for _ in 0..rng.random_range(0..=4) {
                script.change(
                    6_000 + time(rng, 45_000),
                    service,
                    Change::random(rng, script.nodes),
                );
            }
        }
        for _ in 0..rng.random_range(1..=6) {
            script.add_random_fault(rng);
        }
        let (node, from) = (rng.random_range(0..script.nodes), 6_000 + time(rng, 20_000));
        match rng.random_range(0..16) {
            0 => script.fault(from, node, Kind::RequestsFiltered, 130_000),
            1 => script.fault(from, node, Kind::ProxyStuck, 130_000),
            2..8 => script.fault(
                TICK,
                node,
                Kind::Hindrance(*Hindrance::ALL.choose(rng).unwrap()),
                60_000,
            ),
            8 | 9 => script.fault(6_000, node, Kind::KubeletStopped, 55_000 + time(rng, 20_000)),
            10 | 11 => script.fault(from, node, Kind::RuntimeStopped, 10_000 + time(rng, 25_000)),
            12 | 13 => script.add_rolling_restart(from, rng),
            _ => {}
        }
        script.delay_inputs(rng);
        script.prolong_late_input(rng);
        script.add_health_fault(rng);
        if rng.random_bool(0.3) {
            script.is_local = rng.random();
        }
        script
    }

    /// Sometimes delays one input beyond the longest wait for a starting speaker.
    fn prolong_late_input(&mut self, rng: &mut StdRng) {
        let late = self
            .faults
            .iter_mut()
            .filter(|it| matches!(it.kind, Kind::Late(_)));
        if let Some(fault) = late.choose(rng)
            && rng.random_bool(0.25)
        {
            fault.until += time(rng, 25_000);
        }
    }

    /// The health check notices half of the stuck proxies. Others stop while their rules still forward.
    fn add_health_fault(&mut self, rng: &mut StdRng) {
        let stuck = self.faults.iter().find(|it| it.kind == Kind::ProxyStuck).copied();
        let (from, node) = (6_000 + time(rng, 30_000), rng.random_range(0..self.nodes));
        let (from, node, kind, length) = match (stuck, rng.random_range(0..16)) {
            (Some(it), 0..8) => (it.from, it.node, Kind::HealthFailing, it.until - it.from),
            (None, 0..3) => (from, node, Kind::HealthFailing, time(rng, 30_000)),
            (None, 3) => (6_000, node, Kind::HealthRefused, 60_000 + time(rng, 20_000)),
            _ => return,
        };
        // No rules outlast a reboot.
        if self
            .during(node, from, from + length)
            .all(|it| it.kind != Kind::PowerOff)
        {
            self.fault(from, node, kind, length);
        }
    }

    fn add_rolling_restart(&mut self, mut from: Millis, rng: &mut StdRng) {
        for node in 0..self.nodes {
            let length = 200 + time(rng, 1_500);
            self.fault(from, node, Kind::SpeakerExit, length);
            from += length + time(rng, 5_000);
        }
    }

    /// Delays the inputs of most restarted speakers, each by its own time.
    fn delay_inputs(&mut self, rng: &mut StdRng) {
        for fault in self.faults.clone() {
            if !fault.kind.ends_speaker() || rng.random_bool(0.25) {
                continue;
            }
            for input in Input::ALL {
                let longest = *[50, 1_000, 3_000].choose(rng).unwrap();
                self.fault(fault.until, fault.node, Kind::Late(input), time(rng, longest));
            }
        }
    }

    fn add_random_fault(&mut self, rng: &mut StdRng) {
        use Kind::{
            ApiBlocked, Drained, Loss, NoIpv4Route, NoIpv6Route, Pause, Pinned, PortBlocked, PowerOff,
            SpeakerCrash, SpeakerExit, SpeakerStall, Unplugged,
        };

        let kinds = [
            SpeakerExit,
            SpeakerExit,
            SpeakerCrash,
            SpeakerStall,
            PowerOff,
            Pause,
            PortBlocked,
            Unplugged,
            ApiBlocked,
            NoIpv4Route,
            NoIpv6Route,
            Loss,
            Drained,
            Pinned(rng.random_range(0..VIPS.len())),
        ];
        let (kind, first) = (*kinds.choose(rng).unwrap(), rng.random_range(0..self.nodes));
        let from = match self.faults.last().filter(|_| rng.random_bool(0.3)) {
            Some(last) => last.from + time(rng, 3_000),
            None => 6_000 + time(rng, 40_000),
        };
        let nodes = match kind {
            // One node may have a static route.
            NoIpv6Route => self.nodes - rng.random_range(0..=1),
            SpeakerExit | ApiBlocked => rng.random_range(1..=self.nodes),
            _ => 1,
        };
        let lengths = [(1_500, 10), (7_000, 20), (20_000, 9), (80_000, 1)];
        let longest = lengths.choose_weighted(rng, |it| it.1).unwrap().0;
        // The router and the IPv4 routes fail at most once.
        if !matches!(kind, NoIpv4Route | NoIpv6Route) || self.faults.iter().all(|it| it.kind != kind) {
            for node in first..first + nodes {
                let shortest = if matches!(kind, NoIpv6Route | PowerOff) {
                    2_000
                } else {
                    200
                };
                self.fault(from, node % self.nodes, kind, shortest + time(rng, longest));
            }
        }
    }

    pub(super) fn local_services(&self) -> impl Iterator<Item = usize> {
        (0..VIPS.len()).filter(|service| self.is_local[*service])
    }

    pub(super) fn change(&mut self, at: Millis, service: usize, change: Change) {
        self.changes.push((at, service, change));
    }

    /// Adds a fault, unless it would stop a speaker that is already stopped.
    pub(super) fn fault(&mut self, from: Millis, node: usize, kind: Kind, length: Millis) {
        let (until, excludes) = (from + length, |other: Kind| {
            other.stops_speaker() && kind.stops_speaker()
        });
        if self
            .during(node, from, until)
            .all(|it| it.kind != kind && !excludes(it.kind))
        {
            self.faults.push(Fault {
                kind,
                node,
                from,
                until,
            });
        }
    }

    /// The faults of a node that touch a period.
    pub(super) fn during(&self, node: usize, from: Millis, until: Millis) -> impl Iterator<Item = &Fault> {
        self.faults
            .iter()
            .filter(move |it| it.node == node && it.from <= until && from <= it.until)
    }

    pub(super) fn end(&self) -> Millis {
        let changes = self.changes.iter().map(|(at, ..)| *at);
        self.faults
            .iter()
            .map(|it| it.until)
            .chain(changes)
            .max()
            .unwrap()
            + CALM
    }
}

/// The resolution of a history.
pub(super) const TICK: Millis = 10;

pub(super) fn time(rng: &mut StdRng, longest: Millis) -> Millis {
    rng.random_range(1..=longest / TICK) * TICK
}
