//! One proxy process: the real state machine, driven as `app.rs` and `health/peers/prober.rs` drive it.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use prometheus_client::registry::Registry;

use super::api::{self, Update};
use super::kernel::Kernel;
use super::network::address;
use super::packet::{Kind, Packet, Payload};
use crate::cluster::Cluster;
use crate::datapath::Metrics;
use crate::datapath::{Config, Datapath};
use crate::health::TICK;
use crate::health::peers::{Liveness, Replies, heartbeat_interval, heartbeat_timeout};
use crate::steering::peers::Peers;
use crate::steering::{Heartbeat, Permit};

/// The defaults of the probe interval, the grace period and the port.
pub(super) const ROUND: Duration = Duration::from_millis(40);
pub(super) const GRACE: Duration = Duration::from_secs(5);
pub(super) const PROBE_PORT: u16 = 7978;

/// The source port of liveness probes and heartbeats.
pub(super) const PROBER_PORT: u16 = 40_000;

pub(super) struct Proxy {
    number: usize,
    pub(super) datapath: Datapath<Kernel>,
    pub(super) cluster: Cluster,
    round: Duration,
    /// The updates on their way to this process, each with the time of its arrival.
    pub(super) watches: VecDeque<(Duration, Update)>,
    sessions: BTreeMap<IpAddr, (Liveness, Replies)>,
    peers: Peers,
    tick_at: Duration,
    heartbeat_at: Duration,
}

impl Proxy {
    pub(super) fn start(
        now: Duration,
        number: usize,
        round: Duration,
        masquerades: bool,
        kernel: Kernel,
    ) -> Self {
        let config = Config {
            node: api::name(number),
            probe_port: PROBE_PORT,
            masquerades,
            bypasses_cilium: false,
            masquerade_mark: 0x4000,
            grace: GRACE,
            heartbeat_timeout: heartbeat_timeout(round),
        };
        let metrics = Metrics::register(&mut Registry::default());
        Self {
            number,
            datapath: Datapath::new(Family::V4, config, kernel, metrics, now),
            cluster: Cluster::default(),
            round,
            watches: VecDeque::new(),
            sessions: BTreeMap::new(),
            peers: Peers::new(),
            tick_at: now,
            heartbeat_at: now,
        }
    }

    /// Starts a round. Returns its probes and heartbeats.
    pub(super) fn probe(&mut self, now: Duration) -> Vec<Packet> {
        let own = address(self.number);
        let heartbeat = self.datapath.heartbeat(&self.cluster).map(|(_, beat)| beat);
        let heartbeat = heartbeat.filter(|_| now + self.round / 2 >= self.heartbeat_at);
        if heartbeat.is_some() {
            self.heartbeat_at = now + heartbeat_interval(self.round);
        }
        let serving = heartbeat.filter(|beat| *beat != Heartbeat::Standby);
        let mut bytes = Vec::from_iter(serving.map(|beat| (own, beat as u8)));
        for (peer, (liveness, _)) in &self.sessions {
            let probes = liveness.probes().iter().map(|permit| *permit as u8);
            bytes.extend(
                probes
                    .chain(heartbeat.map(|beat| beat as u8))
                    .map(|byte| (*peer, byte)),
            );
        }
        let packet = |(to, byte)| Packet {
            source: SocketAddr::new(own, PROBER_PORT),
            destination: SocketAddr::new(to, PROBE_PORT),
            kind: Kind::Datagram,
            ttl: u8::MAX,
            payload: Payload::Byte(byte),
        };
        bytes.into_iter().map(packet).collect()
    }

    /// Takes an answer to a probe or a heartbeat, or the error that refuses one.
    pub(super) fn receive(&mut self, packet: &Packet) {
        if let (Some((_, replies)), Payload::Byte(byte)) =
            (self.sessions.get_mut(&packet.source.ip()), packet.payload)
        {
            if packet.kind == Kind::IcmpError {
                replies.is_refused = true;
            } else {
                replies
                    .permits
                    .extend(Permit::ALL.into_iter().find(|permit| *permit as u8 == byte));
                replies.is_standby |= byte >= Heartbeat::Standby as u8;
            }
        }
    }

    /// Ends the round, and does the work that is due. Returns whether that included a sync.
    pub(super) fn work(&mut self, now: Duration) -> bool {
        let mut peers = Peers::new();
        for (peer, (liveness, replies)) in &mut self.sessions {
            liveness.record(&mem::take(replies), self.round, self.cluster.watches_work());
            peers.extend(liveness.state().map(|state| (*peer, state)));
        }
        let mut needs_sync = peers != self.peers;
        while let Some((_, update)) = self.watches.pop_front_if(|(at, _)| *at <= now) {
            for event in update.events() {
                needs_sync |= self.cluster.absorb(event);
            }
        }
        if now >= self.tick_at {
            self.tick_at = now + TICK;
            needs_sync |= self.datapath.tick(&self.cluster, now);
        }
        needs_sync &= self.cluster.is_listed();
        if needs_sync {
            self.peers.clone_from(&peers);
            self.datapath.sync(&self.cluster, peers, now);
            let mut before = mem::take(&mut self.sessions);
            for (peer, target) in self.datapath.peers(&self.cluster) {
                let new = || {
                    (
                        Liveness::new(self.round, GRACE, target.had_rules),
                        Replies::default(),
                    )
                };
                self.sessions
                    .insert(peer, before.remove(&peer).unwrap_or_else(new));
            }
        }
        needs_sync
    }
}
