//! A router that runs the configuration which the plugin prints, and what it has learned.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use super::bird::Bird;
use super::frr::Frr;
use crate::lab::host::Host;
use crate::lab::network::LanHost;
use crate::lab::node::Node;
use crate::lab::{Lab, eventually, netns};
use crate::timeouts::SETTLING;

/// Hashes the addresses, the protocol and the ports. Policy 1 would reuse the hash of the sender's socket, which
/// survives a veth and changes at every retransmission.
const HASH_BY_FLOW: [(&str, &str); 4] = [
    ("net/ipv4/fib_multipath_hash_fields", "55"),
    ("net/ipv4/fib_multipath_hash_policy", "3"),
    ("net/ipv6/fib_multipath_hash_fields", "55"),
    ("net/ipv6/fib_multipath_hash_policy", "3"),
];

/// The protocol numbers of BIRD's and FRR's kernel routes.
const ROUTE_PROTOCOLS: [&str; 2] = ["12", "186"];

/// A routing suite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Software {
    /// FRR: zebra, bgpd and bfdd.
    Frr,
    /// BIRD 2.
    Bird,
}

/// A running router. Dropping it kills its daemons, and leaves their kernel routes.
#[derive(Debug)]
pub struct Router {
    daemon: Daemon,
    host: Host,
}

#[derive(Debug)]
enum Daemon {
    Frr(Frr),
    Bird(Bird),
}

/// One node's route to a prefix, in the router's BGP table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// The node's address in the session.
    pub peer: IpAddr,
    /// The global next hop.
    pub next_hop: IpAddr,
    /// The AS numbers.
    pub as_path: Vec<u32>,
    /// 100 if the node sent none.
    pub local_preference: u32,
    /// Communities of both sizes, as numbers with colons.
    pub communities: BTreeSet<String>,
}

/// The TCP connection of a BGP session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Connection {
    pub(super) node: IpAddr,
    /// Tells a new connection from its predecessor.
    endpoints: [String; 2],
}

/// A route or one of its next hops, as `ip -json` prints them.
#[derive(Deserialize)]
struct KernelRoute {
    gateway: Option<IpAddr>,
    #[serde(default)]
    nexthops: Vec<KernelRoute>,
}

impl Software {
    /// The argument of `kubectl ferrolb router`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Frr => "frr",
            Self::Bird => "bird",
        }
    }
}

impl Router {
    /// Starts the software on a host, with the unchanged output of `kubectl ferrolb router` for a `BGPPeer`.
    pub async fn start(lab: &Lab, host: Host, software: Software, peer: &str) -> Result<Self> {
        Self::start_edited(lab, host, software, peer, Ok).await
    }

    /// Like [`Self::start`], and the router accepts only segments with TTL 255.
    pub async fn start_with_ttl_security(
        lab: &Lab,
        host: Host,
        software: Software,
        peer: &str,
    ) -> Result<Self> {
        let (line, added) = match software {
            Software::Frr => (
                " neighbor ferrolb passive\n",
                " neighbor ferrolb ttl-security hops 1\n",
            ),
            Software::Bird => ("passive on;\n", "ttl security on;\n"),
        };
        let edit = |text: String| {
            ensure!(text.contains(line), "no {line:?} in {text}");
            Ok(text.replace(line, &format!("{line}{added}")))
        };
        Self::start_edited(lab, host, software, peer, edit).await
    }

    async fn start_edited(
        lab: &Lab,
        host: Host,
        software: Software,
        peer: &str,
        edit: impl FnOnce(String) -> Result<String>,
    ) -> Result<Self> {
        let printed = netns::output(
            Command::new(lab.artifacts().tools().join("kubectl-ferrolb"))
                .args(["router", software.as_str(), "--peer", peer, "--show-password"])
                .env("KUBECONFIG", lab.kubeconfig()),
        )?;
        let configuration = edit(printed)?;
        host.netns().sysctl(&HASH_BY_FLOW)?;
        // An earlier router's routes would serve the clients.
        host.exec("ip", &["nexthop", "flush"])?;
        for protocol in ROUTE_PROTOCOLS {
            for family in ["-4", "-6"] {
                host.exec("ip", &[family, "route", "flush", "proto", protocol])?;
            }
        }
        let (name, netns) = (format!("{}-{peer}", software.as_str()), host.netns());
        let daemon = match software {
            Software::Frr => Daemon::Frr(Frr::start(lab, netns, &name, &configuration).await?),
            Software::Bird => Daemon::Bird(Bird::start(lab, netns, &name, &configuration).await?),
        };
        Ok(Self { daemon, host })
    }

    /// The accepted paths to an address or a prefix, in the order of their peers. Only an exact match counts.
    pub fn paths(&self, destination: impl Display) -> Result<Vec<Path>> {
        let mut prefix = destination.to_string();
        if !prefix.contains('/') {
            prefix += if prefix.contains(':') { "/128" } else { "/32" };
        }
        let mut paths = match &self.daemon {
            Daemon::Frr(frr) => frr.paths(&prefix)?,
            Daemon::Bird(bird) => bird.paths(&prefix)?,
        };
        paths.sort();
        Ok(paths)
    }

    /// The number of routes accepted from a node. `None` unless its session is established.
    pub fn received(&self, node: IpAddr) -> Result<Option<u64>> {
        match &self.daemon {
            Daemon::Frr(frr) => frr.received(node),
            Daemon::Bird(bird) => bird.received(node),
        }
    }

    /// The next hops of the kernel's host route to a VIP. A node's link-local address counts as its global one.
    pub fn gateways(&self, vip: IpAddr) -> Result<BTreeSet<IpAddr>> {
        let family = if vip.is_ipv4() { "-4" } else { "-6" };
        let arguments = ["-json", family, "route", "show", "exact", &vip.to_string()];
        let routes: Vec<KernelRoute> = serde_json::from_str(&self.host.exec("ip", &arguments)?)?;
        let hops = routes
            .iter()
            .flat_map(|route| route.nexthops.iter().chain([route]));
        Ok(hops.filter_map(|hop| hop.gateway).map(LanHost::global).collect())
    }

    /// The nodes to which the kernel forwards a VIP's packets. Fails while a next hop is being resolved.
    pub fn entry_nodes(&self, lab: &Lab, vip: IpAddr) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for gateway in self.gateways(vip)? {
            let Some(mac) = self.host.neighbor(gateway)? else {
                let resolve = format!("neigh replace {gateway} dev eth0 use");
                self.host.netns().ip(&[&resolve])?;
                bail!("{gateway}, a next hop of {vip}, is unresolved");
            };
            let node = lab.nodes().iter().find(|node| node.lan().mac() == mac);
            names.insert(node.with_context(|| format!("no node has {mac}"))?.name());
        }
        Ok(names)
    }

    /// Waits until the kernel forwards each VIP to exactly these nodes.
    pub async fn wait_entry_nodes(&self, lab: &Lab, vips: &[IpAddr], nodes: &BTreeSet<String>) -> Result<()> {
        eventually(
            SETTLING,
            &format!("the router forwards to {nodes:?}"),
            async || {
                for &vip in vips {
                    let found = self.entry_nodes(lab, vip)?;
                    ensure!(found == *nodes, "{vip} is forwarded to {found:?}");
                }
                Ok(())
            },
        )
        .await
    }

    /// The nodes whose IPv4 sessions advertise a VIP, including backup routes.
    pub fn advertisers(&self, lab: &Lab, vip: IpAddr) -> Result<BTreeSet<String>> {
        let paths = self.paths(vip)?;
        let advertises = |node: &&Node| paths.iter().any(|path| path.peer == node.lan().ipv4());
        Ok(lab.nodes().iter().filter(advertises).map(Node::name).collect())
    }

    /// Waits until exactly these nodes advertise each VIP.
    pub async fn wait_advertisers(&self, lab: &Lab, vips: &[IpAddr], nodes: &BTreeSet<String>) -> Result<()> {
        eventually(SETTLING, &format!("only {nodes:?} advertise"), async || {
            for &vip in vips {
                let found = self.advertisers(lab, vip)?;
                ensure!(found == *nodes, "{found:?} advertise {vip}");
            }
            Ok(())
        })
        .await
    }

    /// The open BGP connections, according to the kernel.
    pub(super) fn connections(&self) -> Result<BTreeSet<Connection>> {
        let arguments = ["-Htn", "state", "established", "( sport = :179 or dport = :179 )"];
        let table = self.host.exec("ss", &arguments)?;
        let parse = |line: &str| {
            let [_, _, local, remote] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                bail!("unexpected output of ss: {line}");
            };
            Ok(Connection {
                node: remote.parse::<SocketAddr>()?.ip().to_canonical(),
                endpoints: [local, remote].map(str::to_owned),
            })
        };
        table.lines().map(parse).collect()
    }
}
