//! The Linux back end: nftables and conntrack over netlink, a raw socket, and the node's interfaces.

mod audit;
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
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use ferrolb_core::net::address::Family;
use ferrolb_runtime::{clock, netfilter};
use tokio::sync::watch;
use tracing::info;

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
use crate::steering::{Flow, Frontend, Host, Permit, Protocol, Steering, Subject, foreign_address};

/// The pause between audits for each rule and element, so that they take a small share of the time.
const AUDIT_PAUSE: Duration = Duration::from_micros(100);
const MAX_AUDIT_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct Kernel {
    family: Family,
    /// This node and how its kernel forwards, once it listens for probes.
    node: Option<(Host, Forwarding)>,
    targets: Targets,
    /// When [`Set::Results`] was last full.
    results_overflow: Option<Duration>,
    steering: Table,
    probes: Table,
    ingress: Table,
    conntrack: Conntrack,
    sender: Sender,
    qdiscs: Qdiscs,
    changes: Changes,
    /// As last discovered.
    network: Option<Network>,
    neighbors: rtnetlink::Socket,
    replayer: Replayer,
    audit_at: Duration,
    /// A change interrupts an audit, which would otherwise delay the removal of a dead node.
    peers: watch::Receiver<Peers>,
}

impl Kernel {
    pub(crate) fn open(family: Family, peers: watch::Receiver<Peers>) -> io::Result<Self> {
        let table = |role| Table::open(Scope::new(family, role));
        Ok(Self {
            family,
            node: None,
            targets: Targets::new(),
            results_overflow: None,
            steering: table(Role::Steering)?,
            probes: table(Role::Probes)?,
            ingress: table(Role::Ingress)?,
            conntrack: Conntrack::open(family)?,
            sender: Sender::open(family),
            qdiscs: Qdiscs::open()?,
            changes: Changes::subscribe()?,
            network: None,
            neighbors: rtnetlink::Socket::open()?,
            replayer: Replayer::default(),
            audit_at: Duration::ZERO,
            peers,
        })
    }

    fn listen_with(&mut self, host: &Host, forwarding: Forwarding) -> Result<()> {
        self.probes.scope.forwarding = forwarding;
        self.probes
            .apply(plan::probes::ruleset(host, &self.targets.numbers()))?;
        self.steering.scope.forwarding = forwarding;
        self.node = Some((host.clone(), forwarding));
        Ok(())
    }

    fn apply_targets(&mut self) -> Result<()> {
        match self.node.as_ref().filter(|_| self.probes.is_applied()) {
            Some((host, _)) => self
                .probes
                .apply(plan::probes::ruleset(host, &self.targets.numbers()))
                .map(drop),
            None => Ok(()),
        }
    }

    /// Only IPv4 has the Don't Fragment bit, and only a datagram can be too large for a pod.
    fn apply_ingress(&mut self, steering: Steering<'_>) -> Result<()> {
        let ruleset = plan::ingress(steering.host, steering.ports);
        if self.family == Family::V6 || ruleset.chains.is_empty() && !self.ingress.is_applied() {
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

    fn is_resolving(&self, client: IpAddr) -> bool {
        let mut links = self.node.iter().flat_map(|(host, _)| host.interfaces());
        links.any(|link| link.subnet(client).is_some() && self.neighbors.is_resolving(link.index, client))
    }

    /// Those that have been in the set for at least this long.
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
        // The kernel reports a lost carrier up to a second late, but the peers' silence shows it sooner.
        let is_steady = |state: &PeerState| matches!(state, PeerState::Up | PeerState::Absent);
        let has_changed =
            self.changes.take(clock::boottime()) || !self.peers.borrow().values().all(is_steady);
        self.qdiscs.check(has_changed);
        let network = match self.network.take().filter(|_| !has_changed) {
            Some(known) => host::refresh(self.family, known),
            None => host::discover(self.family)?,
        };
        Ok(self.network.insert(network).clone())
    }

    fn was_steering(&mut self) -> bool {
        !self.steering.keys(Set::Vips).is_empty()
    }

    fn listen(&mut self, host: &Host) -> Result<()> {
        if let Some((_, forwarding)) = self.node {
            return self.listen_with(host, forwarding);
        }
        self.listen_with(host, Forwarding::Dup).or_else(|error| {
            self.listen_with(host, Forwarding::Tee).map_err(|_| error)?;
            info!(
                event = "using_tee",
                family = self.family.as_str(),
                "The kernel lacks nft_dup; forwarding with xt_TEE"
            );
            Ok(())
        })
    }

    fn apply(&mut self, steering: Steering<'_>) -> Result<bool> {
        if let Err(error) = self.apply_ingress(steering) {
            self.steering.abandon();
            return Err(error);
        }
        self.steering
            .apply(plan::plan(steering, self.steering.scope.forwarding))
    }

    fn renew(&mut self) -> Result<()> {
        self.targets.age();
        let trials = self.apply_targets();
        self.steering.renew().and(trials)
    }

    fn renew_inherited(&mut self, permit: Permit) -> Result<()> {
        self.steering.renew_inherited(permit)
    }

    fn verify(&mut self) -> bool {
        let started = clock::boottime();
        // A firewall's reload deletes the whole table, which is cheap to see.
        if started < self.audit_at && !self.steering.keys(Set::Permit(Permit::Established)).is_empty() {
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
        self.steering.delete()?;
        self.probes.delete()?;
        match self.family {
            Family::V4 => self.ingress.delete(),
            Family::V6 => Ok(()),
        }
    }

    fn abandon(&mut self) {
        // The heartbeats stop although the proxies run, so the rules must not keep all new flows on this node. Without
        // rules, there is no set to flush.
        let _ = self.steering.flush(Set::Hosted);
        for table in [&mut self.steering, &mut self.probes, &mut self.ingress] {
            table.abandon();
        }
    }

    fn send(&mut self, probe: &Probe) -> Result<(), SendError> {
        let node = self.node.as_ref().ok_or(SendError::Other)?.0.address;
        // The probe itself would pass, because it has no timestamp.
        if self.qdiscs.is_dropping() && probe.via != node {
            return Err(SendError::Filtered);
        }
        let (target, is_new) = probe
            .endpoint
            .map_or((0, false), |endpoint| self.targets.touch(endpoint));
        if is_new {
            self.apply_targets().map_err(|_| SendError::Other)?;
        }
        self.sender.send(probe, node, target)
    }

    fn results(&mut self) -> Option<Results> {
        let keys = self.probes.keys(Set::Results);
        // Expired elements are not listed, but take up room until the kernel collects them.
        if Set::Results
            .capacity()
            .is_some_and(|most| keys.len() >= most as usize / 2)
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
        let keys = self.steering.keys(Set::Overflows);
        let sets = Set::BOUNDED.into_iter().zip(0_u32..);
        let sets = sets.map(|(set, number)| (set, keys.contains(&number.to_ne_bytes().into())));
        let is_recent = |at| Some(clock::boottime() - at) < Set::Overflows.timeout();
        let all = sets.chain([(Set::Results, self.results_overflow.is_some_and(is_recent))]);
        all.map(|(set, is_full)| (set.to_string(), is_full)).collect()
    }

    fn traffic(&mut self) -> Traffic {
        let served = self.steering.keys(Set::Served);
        let served = BTreeSet::from_iter(
            served
                .iter()
                .filter_map(|key| set::subject(table_family(self.family), key)),
        );
        let retried = self.flows(Set::Retries, Duration::from_secs(1));
        // A pod also repeats its SYN-ACK to a client that has vanished.
        let udp = served
            .iter()
            .copied()
            .filter(|it| it.frontend.protocol == Protocol::Udp);
        let senders = udp.chain(retried.iter().copied().map(Subject::from));
        Traffic {
            unanswered: self.flows(Set::Attempts, Duration::from_secs(1)),
            unresolved: senders.filter(|it| self.is_resolving(it.client)).collect(),
            retried,
            served,
        }
    }

    fn failed_connections(&mut self) -> BTreeSet<Flow> {
        let mut flows = self.flows(Set::Attempts, PROMPT_REPLY);
        flows.retain(|flow| flow.frontend.protocol == Protocol::Tcp);
        flows.append(&mut self.flows(Set::Refusals, Duration::ZERO));
        flows
    }

    fn diverted(&mut self) -> BTreeSet<Flow> {
        self.flows(Set::Diverted, Duration::ZERO)
    }

    fn hears_current_proxy(&mut self) -> bool {
        let key = node_id(foreign_address(self.family)).to_ne_bytes();
        self.steering.keys(Set::Heartbeats).contains(&key.into())
    }

    fn has_strays(&mut self) -> bool {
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
