//! The checks in one IP family. Every node has a pod, and n1 owns the VIP.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{APP, Answer, Protocol, Session};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use tokio::time::timeout;

use super::packet::Kind::{Ack, Datagram, Syn};
use super::packet::{self, DSCP, Kind, Packet};
use crate::lab::datapath::isolation::{block_on, swarm};
use crate::lab::datapath::nftables::{Tables, take_count};

pub(super) const PORT: u16 = 80;
pub(super) const CLOSED_PORT: u16 = 81;
pub(super) const NODE_PORT: u16 = 30_080;
const PROBE_PORT: u16 = 7978;

/// The TTLs of a probe on its way to a peer and back.
const OUTBOUND: u8 = 210;
const RETURNED: u8 = 208;

const PATIENCE: Duration = Duration::from_secs(3);

pub(super) struct Round<'a> {
    lab: &'a Lab,
    vip: IpAddr,
    problems: BTreeSet<String>,
}

impl<'a> Round<'a> {
    pub(super) const fn new(lab: &'a Lab, vip: IpAddr) -> Self {
        Self {
            lab,
            vip,
            problems: BTreeSet::new(),
        }
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let family = Family::of(self.vip).as_str();
        self.problems
            .iter()
            .map(move |problem| format!("{family}: {problem}"))
    }

    /// Packets that are not for a VIP must pass, be tracked, and keep Don't Fragment.
    pub(super) async fn send_other_traffic(&mut self) -> Result<()> {
        self.start_trials().await?;
        let (client, n1) = (self.lab.client_host()?, self.lab.node("n1")?);
        let (node, pods) = ([n1.netns()?], pods(self.lab)?);
        for (way, sender, (host, port), observers, counter) in [
            (
                "to the node",
                client.netns(),
                (n1.lan(), 9),
                &node[..],
                "received",
            ),
            ("from the node", &node[0], (LanHost::CLIENT, 9), &node, "sent"),
            (
                "to a NodePort",
                client.netns(),
                (n1.lan(), NODE_PORT),
                &pods,
                "received",
            ),
        ] {
            let to = SocketAddr::new(self.address(host), port);
            let plain = [Syn, Datagram].map(|kind| with_each_ttl(kind, to)).concat();
            let like_probes = plain.iter().map(|packet| Packet {
                window: 0xfe22,
                ..*packet
            });
            let packets = [like_probes.collect(), plain].concat();
            take_sum(observers, counter)?;
            packet::send(sender, 0, &packets)?;
            let mut count = 0;
            let passed = eventually(PATIENCE, "all pass", async || {
                count += take_sum(observers, counter)?;
                ensure!(count == packets.len());
                Ok(())
            });
            if passed.await.is_err() {
                self.problems
                    .insert(format!("packets {way}: {count} of {} pass intact", packets.len()));
            }
        }
        Ok(())
    }

    pub(super) async fn send_denied_traffic(&mut self) -> Result<()> {
        let (lab, pods) = (self.lab, pods(self.lab)?);
        for (client, host, routers) in [("routed", lab.remote_host()?, 1), ("LAN", lab.client_host()?, 0)] {
            take_sum(&pods, "arrived")?;
            for (name, packets) in self.imitations().await? {
                let what = format!("a {client} client's {name}");
                let (source, ports) = packet::send(host.netns(), routers, &packets)?;
                // These follow the packets through the owner.
                for protocol in [Protocol::Tcp, Protocol::Udp] {
                    self.request(PORT, protocol)?;
                }
                let is_trace = |word: &&str| {
                    word.parse() == Ok(source) || word.parse().is_ok_and(|port| ports.contains(&port))
                };
                for tables in self.read_tables()? {
                    for (set, words) in tables.sets() {
                        if words.iter().any(is_trace) {
                            self.problems.insert(format!("{what} are recorded in {set}"));
                        }
                    }
                }
                if take_sum(&pods, "arrived")? > 0 {
                    self.problems.insert(format!("{what} reach a pod"));
                }
            }
        }
        Ok(())
    }

    /// The proxies must have stopped, because their heartbeats would hide the client's.
    pub(super) async fn send_heartbeats(&mut self) -> Result<()> {
        let (lab, n1) = (self.lab, self.lab.node("n1")?);
        let (to, vip) = (SocketAddr::new(self.address(n1.lan()), PROBE_PORT), self.vip);
        let is_recorded = || anyhow::Ok(!Tables::read(n1, vip)?.set("heartbeats")?.is_empty());
        eventually(REACTION, "a node's heartbeat is recorded", async || {
            packet::send_heartbeat(&lab.node("n2")?.netns()?, to)?;
            ensure!(is_recorded()?);
            Ok(())
        })
        .await?;
        eventually(REACTION, "the heartbeats have expired", async || {
            ensure!(!is_recorded()?);
            Ok(())
        })
        .await?;
        // On a busy machine, a record may expire before it is read.
        for _ in 0..3 {
            packet::send_heartbeat(lab.client_host()?.netns(), to)?;
            if is_recorded()? {
                self.problems
                    .insert("a LAN client's heartbeat is recorded".to_owned());
            }
        }
        Ok(())
    }

    /// The packets of a client that guesses every number right.
    async fn imitations(&self) -> Result<[(&'static str, Vec<Packet>); 4]> {
        let tables = self.start_trials().await?;
        let [node, third] = [0, 2].map(|index| self.address(self.lab.nodes()[index].lan()));
        let owner = (tables[1].node_id(node)?, tables[0].target()?);
        let peer = (tables[1].node_id(third)?, tables[2].target()?);
        let bounced = [node, self.vip].map(|to| probes(to, OUTBOUND, peer));
        let ordinary = [Syn, Ack, Datagram].map(|kind| with_each_ttl(kind, (self.vip, PORT).into()));
        Ok([
            ("probes to the node", probes(node, RETURNED, owner)),
            ("probes to the VIP", probes(self.vip, RETURNED, owner)),
            ("probes by way of a peer", bounced.concat()),
            ("packets with each TTL", ordinary.concat()),
        ])
    }

    /// A refused connection makes a node try its pod. The rules for that stay for over a minute.
    async fn start_trials(&self) -> Result<Vec<Tables>> {
        eventually(SETTLING, "every node has tried its pod", async || {
            for _ in 0..10 {
                ensure!(self.request(PORT, Protocol::Tcp)?.sees_client);
                ensure!(self.request(CLOSED_PORT, Protocol::Tcp).is_err());
            }
            let tables = self.read_tables()?;
            tables.iter().try_for_each(|tables| tables.target().map(drop))?;
            Ok(tables)
        })
        .await
    }

    fn read_tables(&self) -> Result<Vec<Tables>> {
        let vip = self.vip;
        in_parallel(self.lab.nodes(), |node| Tables::read(node, vip))
    }

    /// One request of an allowed client.
    fn request(&self, port: u16, protocol: Protocol) -> Result<Answer> {
        let (source, server) = (swarm::address(self.vip, 1), SocketAddr::new(self.vip, port));
        let request = async {
            Session::connect_from(source, server, protocol)
                .await?
                .exchange(1)
                .await
        };
        block_on(self.lab.remote_host()?.netns(), async {
            timeout(PATIENCE, request).await?
        })
    }

    fn address(&self, host: LanHost) -> IpAddr {
        match self.vip {
            IpAddr::V4(_) => host.ipv4().into(),
            IpAddr::V6(_) => host.ipv6().into(),
        }
    }
}

/// An ordinary TTL, and those of notices, forwarded packets, path probes and liveness probes.
fn with_each_ttl(kind: Kind, to: SocketAddr) -> Vec<Packet> {
    let ttls = [64, 171, 254, 255].into_iter().chain(188..=210);
    ttls.map(|ttl| Packet::new(kind, to, ttl)).collect()
}

/// Every kind of probe, with and without the node's ID.
fn probes(to: IpAddr, ttl: u8, (node_id, urgent_pointer): (u32, u16)) -> Vec<Packet> {
    let kinds = [
        (Syn, 0xfe20),
        (Ack, 0xfe21),
        (Syn, 0xfe22),
        (Syn, 0xfe23),
        (Datagram, 0xfe22),
        (Datagram, 0xfe23),
    ];
    let mut packets = Vec::new();
    for (kind, window) in kinds {
        for to in [PROBE_PORT, PORT].map(|port| SocketAddr::new(to, port)) {
            packets.extend([0, node_id].map(|acknowledgment| Packet {
                kind,
                to,
                ttl,
                acknowledgment,
                window,
                urgent_pointer,
            }));
        }
    }
    packets
}

/// Counts the test's packets after all other rules. `arrived` includes trials in a denied client's name, while
/// `received` and `sent` count only intact packets.
pub(super) fn add_counters(lab: &Lab) -> Result<()> {
    let intact = |counter| {
        format!(
            "ip dscp {DSCP} ip frag-off & 0x4000 != 0 ct state new counter name {counter}
            ip6 dscp {DSCP} ct state new counter name {counter}"
        )
    };
    let table = format!(
        "table inet test {{ counter arrived {{}}; counter received {{}}; counter sent {{}}
            chain input {{ type filter hook input priority 300
                ip dscp {DSCP} counter name arrived
                ip6 dscp {DSCP} counter name arrived
                ip saddr {{ 192.0.2.100, 198.51.100.100 }} counter name arrived
                ip6 saddr {{ 2001:db8::100, 2001:db8:1::100 }} counter name arrived
                {}; }}
            chain postrouting {{ type filter hook postrouting priority 300; {}; }}; }}",
        intact("received"),
        intact("sent")
    );
    let mut all = pods(lab)?.into_iter().chain([lab.node("n1")?.netns()?]);
    all.try_for_each(|netns| netns.exec("nft", &[&table]).map(drop))
}

fn pods(lab: &Lab) -> Result<Vec<Netns>> {
    lab.nodes()
        .iter()
        .map(|node| Ok(node.app_network(APP)?.0))
        .collect()
}

fn take_sum(namespaces: &[Netns], counter: &str) -> Result<usize> {
    Ok(in_parallel(namespaces, |netns| take_count(netns, counter))?
        .iter()
        .sum())
}

/// On a busy machine, each nft command waits much longer than it runs.
fn in_parallel<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> Result<T> + Sync) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.iter().map(|item| scope.spawn(|| work(item))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}
