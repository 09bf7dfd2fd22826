//! The Linux back end: nftables and conntrack over netlink, a raw socket, and the node's interfaces.
//!
//! [`Kernel`] implements [`Backend`], which documents the methods, for one IP family. The proxy installs rules, and
//! the rules answer through nftables sets: they add an expiring element for each packet of interest, and the proxy
//! lists the set later.
//!
//! For example, `send` emits a probe that imitates a client. The probe rules add its ID to [`Set::Results`] at each
//! hook that it passes, and `results` reads that set.
//!
//! - A *permit* is an expiring set element that the steering rules need in order to work. `renew` refreshes it.
//! - A *proxy heartbeat* is a datagram that each proxy sends to its own node and its peers. Rules outlive their
//!   proxy, and learn from these datagrams which proxies still run.
//! - An *audit* compares a table with what the proxy installed, to detect changes by other programs.

mod audit;
mod bypass;
mod changes;
mod command;
mod conntrack;
mod host;
mod packet;
mod qdisc;
mod replay;
mod replies;
mod routing;
mod rtnetlink;
mod set;
mod statement;
mod table;
mod targets;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;
use ferrolb_runtime::{clock, netfilter};
use tokio::sync::watch;
use tracing::info;

pub(crate) use self::bypass::Bypass;
use self::changes::Changes;
use self::command::Scope;
use self::conntrack::Conntrack;
use self::packet::Sender;
use self::qdisc::Qdiscs;
use self::replay::Replayer;
pub(crate) use self::replies::ReplyRouting;
use self::table::Table;
use self::targets::Targets;
use crate::backend::probe::{Probe, Results};
use crate::backend::{Backend, FlowState, Network, PROMPT_REPLY, Replays, SendError, Stale, Traffic};
use crate::rules::plan;
use crate::rules::{Forwarding, Role, Set};
use crate::steering::ids::node_id;
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{
    BINDING_PORT, Flow, Frontend, Host, Permit, Protocol, Steering, Subject, dummy_address,
};

/// The pause between audits, per rule and set element. It keeps the audits of a large table to a small share of time.
const AUDIT_PAUSE: Duration = Duration::from_micros(100);
const MAX_AUDIT_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Kernel {
    family: Family,
    /// This node, once the probe rules are installed.
    host: Option<Host>,
    /// The endpoints that probes have lately been sent to. Each has a number that selects its DNAT rule.
    targets: Targets,
    /// When [`Set::Results`] was last full.
    results_overflow: Option<Duration>,
    /// The table that steers the clients' packets.
    steering: Table,
    /// The table that returns and records probes.
    probes: Table,
    /// The netdev table that lets forwarded IPv4 datagrams be fragmented.
    ingress: Table,
    /// The program that takes steered packets from Cilium, under `--cilium`.
    bypass: Option<Bypass>,
    conntrack: Conntrack,
    /// The raw socket for probes.
    sender: Sender,
    /// Detects a queueing discipline that drops forwarded packets.
    qdiscs: Qdiscs,
    /// Tells when `network` must be read again.
    changes: Changes,
    /// The cached network configuration.
    network: Option<Network>,
    /// Reads the kernel's ARP and NDP table, and the interfaces' XDP programs.
    rtnetlink: rtnetlink::Socket,
    /// Tells the peers which idle flows are on this node, so that they forward the next packet here.
    replayer: Replayer,
    /// When the next full audit is due.
    audit_at: Duration,
    /// The peers' states. An audit of a large table is slow and blocks rule updates. It is therefore interrupted when
    /// a peer's state changes, so that a dead node is removed from the rules at once.
    peers: watch::Receiver<Peers>,
}

impl Kernel {
    pub(crate) fn open(
        family: Family,
        peers: watch::Receiver<Peers>,
        bypass: Option<Bypass>,
    ) -> io::Result<Self> {
        let table = |role| Table::open(Scope::new(family, role));
        Ok(Self {
            family,
            host: None,
            targets: Targets::new(),
            results_overflow: None,
            steering: table(Role::Steering)?,
            probes: table(Role::Probes)?,
            ingress: table(Role::Ingress)?,
            bypass,
            conntrack: Conntrack::open(family)?,
            sender: Sender::open(family),
            qdiscs: Qdiscs::open()?,
            changes: Changes::subscribe()?,
            network: None,
            rtnetlink: rtnetlink::Socket::open()?,
            replayer: Replayer::default(),
            audit_at: Duration::ZERO,
            peers,
        })
    }

    /// Installs the probe rules. `forwarding` is the kernel feature that passes a packet unchanged to another node:
    /// `nft_dup` or `xt_TEE`. If the kernel accepts it, the steering rules use it too.
    fn install_probe_rules_with(&mut self, host: &Host, forwarding: Forwarding) -> Result<()> {
        self.probes.scope.forwarding = forwarding;
        self.probes
            .apply(plan::probes::ruleset(host, &self.targets.numbers()))?;
        self.steering.scope.forwarding = forwarding;
        self.host = Some(host.clone());
        if let Some(bypass) = &mut self.bypass {
            bypass.set_interfaces(clock::boottime(), host);
        }
        Ok(())
    }

    /// Updates the probe rules, if they are installed, after a change of `targets`.
    fn apply_targets(&mut self) -> Result<()> {
        if let Some(host) = &self.host
            && self.probes.is_applied()
        {
            self.probes
                .apply(plan::probes::ruleset(host, &self.targets.numbers()))?;
        }
        Ok(())
    }

    /// Installs the rules that clear Don't Fragment in forwarded UDP datagrams, which may exceed a pod's MTU.
    /// IPv6 has no such bit.
    fn apply_ingress(&mut self, steering: Steering<'_>) -> Result<()> {
        let ruleset = plan::ingress(steering.host, steering.ports);
        let is_unused = ruleset.chains.is_empty() && !self.ingress.is_applied();
        if self.family == Family::V6 || is_unused {
            return Ok(());
        }
        let links = steering.host.interfaces();
        let devices = links.map(|link| (link.index, link.name.clone())).collect();
        if self.ingress.scope.devices != devices {
            self.ingress.scope.devices = devices;
            self.ingress.delete()?;
        }
        self.ingress.apply(ruleset).map(drop)
    }

    /// Whether packets to an on-link client are waiting for ARP or NDP.
    fn is_resolving(&self, client: IpAddr) -> bool {
        let mut links = self.host.iter().flat_map(Host::interfaces);
        links.any(|link| link.subnet(client).is_some() && self.rtnetlink.is_resolving(link.index, client))
    }

    /// Returns the active clients that the bypass program leaves to Cilium, and tells the pods' nodes about them. The
    /// rules do that for kube-proxy, but never see these clients, whose fallback would then end as if they had left.
    fn report_clients_of_cilium(&self) -> Vec<Subject> {
        let active = self.bypass.as_ref().map(Bypass::take_active_clients);
        let mut clients = Vec::new();
        for (subject, peers) in active.unwrap_or_default() {
            let flow = Flow {
                frontend: subject.frontend,
                client: SocketAddr::new(subject.client, BINDING_PORT),
            };
            for peer in peers {
                // The client's next flow causes another notice.
                let _ = self.sender.notify(flow, *peer);
            }
            clients.push(subject);
        }
        clients
    }

    /// The flows that have been in `set` for at least `age`, judging by the time until they expire.
    fn flows(&self, set: Set, age: Duration) -> BTreeSet<Flow> {
        let keys = self
            .steering
            .keys_expiring(set, set.timeout().unwrap_or_default().saturating_sub(age));
        keys.iter()
            .filter_map(|key| set::flow(table_family(self.family), key))
            .collect()
    }
}

impl Backend for Kernel {
    fn discover(&mut self) -> io::Result<Network> {
        // Read everything again after a netlink notification, and also while a peer is silent. The silence may mean
        // that this node has lost its carrier, which the kernel reports up to a second late.
        let is_steady = |state: &PeerState| matches!(state, PeerState::Up | PeerState::Absent);
        let has_changed =
            self.changes.take(clock::boottime()) || !self.peers.borrow().values().all(is_steady);
        self.qdiscs.check(has_changed);
        let network = match self.network.take() {
            // Reread only what can change without a notification.
            Some(known) if !has_changed => host::refresh(self.family, known),
            _ => host::discover(self.family)?,
        };
        Ok(self.network.insert(network).clone())
    }

    fn was_steering(&mut self) -> bool {
        !self.steering.keys(Set::Vips).is_empty()
    }

    fn has_permit(&self) -> bool {
        !self.steering.keys(Set::Permit(Permit::Established)).is_empty()
    }

    fn install_probe_rules(&mut self, host: &Host) -> Result<()> {
        if self.host.is_some() {
            return self.install_probe_rules_with(host, self.steering.scope.forwarding);
        }
        // The first call finds out which way of forwarding the kernel supports.
        let Err(dup_error) = self.install_probe_rules_with(host, Forwarding::Dup) else {
            return Ok(());
        };
        if self.install_probe_rules_with(host, Forwarding::Tee).is_err() {
            return Err(dup_error);
        }
        info!(
            event = "using_tee",
            family = self.family.as_str(),
            "The kernel lacks nft_dup; forwarding with xt_TEE"
        );
        Ok(())
    }

    fn apply(&mut self, steering: Steering<'_>) -> Result<bool> {
        if let Err(error) = self.apply_ingress(steering) {
            // Leave the old steering rules in force, but stop renewing their permits.
            self.steering.abandon();
            return Err(error);
        }
        let ruleset = plan::plan(steering, self.steering.scope.forwarding);
        let has_changed = self.steering.apply(ruleset)?;
        if let Some(bypass) = &mut self.bypass {
            bypass.select(steering);
        }
        Ok(has_changed)
    }

    fn renew(&mut self) -> Result<()> {
        // Forget the endpoints that are no longer probed.
        self.targets.age();
        // The permits are renewed even if the probe rules fail.
        let probes_result = self.apply_targets();
        self.steering.renew()?;
        probes_result
    }

    fn renew_inherited(&mut self, permit: Permit) -> Result<()> {
        self.steering.renew_inherited(permit)
    }

    fn renew_bypass(&mut self) -> Option<Cause> {
        let bypass = self.bypass.as_mut()?;
        let has_rules = !self.steering.keys(Set::Permit(Permit::New)).is_empty();
        if !bypass.renew(clock::boottime(), has_rules) {
            return Some(Cause::BypassRejected);
        }
        // An XDP program runs before any tcx program.
        let mut links = self.host.iter().flat_map(Host::interfaces);
        links
            .any(|link| self.rtnetlink.has_xdp(link.index))
            .then_some(Cause::Xdp)
    }

    fn verify(&mut self) -> bool {
        let started = clock::boottime();
        // Between audits, only check that a permit, and therefore the table, still exists. That is cheap, and
        // catches a firewall's reload.
        if started < self.audit_at && self.has_permit() {
            return true;
        }
        let tables = [&mut self.steering, &mut self.probes, &mut self.ingress];
        self.peers.mark_unchanged();
        let is_interrupted = || self.peers.has_changed().unwrap_or(false);
        let are_damaged = tables.map(|table| table.detect_damage_until(is_interrupted));
        if !is_interrupted() {
            self.audit_at = started + MAX_AUDIT_PAUSE.min(AUDIT_PAUSE * self.steering.size());
        }
        !are_damaged.contains(&true)
    }

    fn remove(&mut self) -> Result<()> {
        if let Some(bypass) = &mut self.bypass {
            bypass.remove()?;
        }
        self.steering.delete()?;
        self.probes.delete()?;
        match self.family {
            Family::V4 => self.ingress.delete(),
            Family::V6 => Ok(()),
        }
    }

    fn abandon(&mut self) {
        // Rules that receive no proxy heartbeat assume that the peers may be dead. They then send new flows to a
        // local pod, for the ports in `Set::Hosted`. Here the proxy heartbeats stop only because this node has lost
        // its address, so empty that set. The flush fails harmlessly if there are no rules.
        let _ = self.steering.flush(Set::Hosted);
        for table in [&mut self.steering, &mut self.probes, &mut self.ingress] {
            table.abandon();
        }
    }

    fn send(&mut self, probe: &Probe) -> Result<(), SendError> {
        let node = self.host.as_ref().ok_or(SendError::Other)?.address;
        // The `fq` qdisc is dropping clients' forwarded packets because of their timestamps. A probe through a peer
        // has no timestamp and would pass, so report the failure without sending it.
        if self.qdiscs.is_dropping() && probe.via != node {
            return Err(SendError::Filtered);
        }
        // A probe for a pod carries a number that selects its DNAT rule. Other probes leave that field zero.
        let mut target = 0;
        if let Some(endpoint) = probe.endpoint {
            let is_new = !self.targets.contains(endpoint);
            target = self.targets.touch(endpoint);
            if is_new {
                self.apply_targets().map_err(|_| SendError::Other)?;
            }
        }
        self.sender.send(probe, node, target)
    }

    fn results(&mut self) -> Option<Results> {
        let keys = self.probes.keys(Set::Results);
        // Half the capacity counts as full: expired elements are not listed, but take up room until they are collected.
        if Set::Results
            .capacity()
            .is_some_and(|capacity| keys.len() >= capacity as usize / 2)
        {
            self.results_overflow = Some(clock::boottime());
            return None;
        }
        Some(keys.iter().filter_map(|key| set::result(key)).collect())
    }

    fn has_route(&self, address: IpAddr) -> bool {
        host::has_route(address)
    }

    fn overflows(&mut self) -> Vec<(String, bool)> {
        // The rules record a full set by its position in `Set::BOUNDED`.
        let keys = self.steering.keys(Set::Overflows);
        let sets = Set::BOUNDED.into_iter().zip(0_u32..);
        let sets = sets.map(|(set, number)| (set, keys.contains(&number.to_ne_bytes().into())));
        let is_recent = |at: Duration| {
            let age = clock::boottime() - at;
            Set::Overflows.timeout().is_some_and(|timeout| age < timeout)
        };
        let all = sets.chain([(Set::Results, self.results_overflow.is_some_and(is_recent))]);
        all.map(|(set, is_full)| (set.to_string(), is_full)).collect()
    }

    fn traffic(&mut self) -> Traffic {
        // The clients that a local pod has lately replied to. A `Subject` is a client with a VIP and port.
        let served = self.steering.keys(Set::Served);
        let mut served = BTreeSet::from_iter(
            served
                .iter()
                .filter_map(|key| set::subject(table_family(self.family), key)),
        );
        served.extend(self.report_clients_of_cilium());
        let retried = self.flows(Set::Retries, Duration::from_secs(1));
        // Failing ARP or NDP is a fault only if the client is still there. So consider only clients that have just
        // sent something: a UDP request that got a reply, or a repeated SYN. A TCP reply does not show that, because
        // a pod also repeats its SYN-ACK to a client that has vanished.
        let udp = served
            .iter()
            .copied()
            .filter(|subject| subject.frontend.protocol == Protocol::Udp);
        let senders = udp.chain(retried.iter().copied().map(Subject::from));
        Traffic {
            unanswered: self.flows(Set::Attempts, Duration::from_secs(1)),
            unresolved: senders
                .filter(|subject| self.is_resolving(subject.client))
                .collect(),
            retried,
            served,
        }
    }

    fn failed_connections(&mut self) -> BTreeSet<Flow> {
        // `Attempts` has the flows without a reply so far, and `Refusals` those whose SYN got a reset.
        let mut flows = self.flows(Set::Attempts, PROMPT_REPLY);
        flows.retain(|flow| flow.frontend.protocol == Protocol::Tcp);
        flows.append(&mut self.flows(Set::Refusals, Duration::ZERO));
        flows
    }

    fn diverted(&mut self) -> BTreeSet<Flow> {
        self.flows(Set::Diverted, Duration::ZERO)
    }

    fn hears_current_proxy(&mut self) -> bool {
        // A proxy is current if its API watches work, and says so in its proxy heartbeats. The rules record those
        // under one shared key, the ID of a dummy address, whichever peer sent them.
        let key = node_id(dummy_address(self.family)).to_ne_bytes();
        self.steering.keys(Set::Heartbeats).contains(&key.into())
    }

    fn has_strays(&mut self) -> bool {
        // Strays are segments of unknown connections that arrived while no peer answered.
        !self.steering.keys(Set::Strays).is_empty()
    }

    fn flow_state(&mut self, flow: Flow) -> FlowState {
        self.conntrack.state(flow)
    }

    fn forget(&mut self, flows: Vec<Stale>) {
        self.conntrack.forget(flows);
    }

    fn scan(&mut self, frontends: BTreeSet<Frontend>) {
        self.conntrack.scan(frontends);
    }

    fn scanned(&mut self) -> Option<BTreeSet<Frontend>> {
        self.conntrack.scanned()
    }

    fn replay(&mut self, replays: Replays) {
        self.replayer.start(self.family, replays);
    }
}

const fn table_family(family: Family) -> netfilter::Family {
    match family {
        Family::V4 => netfilter::Family::V4,
        Family::V6 => netfilter::Family::V6,
    }
}
