//! Derives the contents of the `NodeState` from observations and cluster state, without I/O.
//!
//! The observations come from the protocol thread. They consist of a *sample* of its current state, and the events
//! since the previous sample. The result is called the *report*.
//!
//! For example, n2 has the wrong gossip key. Its rejected datagrams raise the fault `GossipKeyMismatch` with the
//! subject n2. The fault expires when it is no longer raised, or is cleared as soon as n2 becomes a gossip member.
//!
//! [Glossary](ferrolb_core::glossary): observations, protocol thread.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::interface::Links;
use ferrolb_core::placement::cluster_state::NodeInfo;
use ferrolb_core::time::Time;
use ferrolb_crds::node_state::{AddressCheck, BgpSession, FaultReason, Forwarding, Network, NodeReport};

use super::faults::Faults;
use super::peers::{Peers, Presence};
use crate::api::kernel::KernelView;
use crate::observations::{Observations, Rejection, Sample};
use crate::router_discovery::Prefixes;

/// The delay of the first report after all peers are known. A restarted speaker takes this long to find its faults
/// again, so an earlier report would briefly remove them.
const WARM_UP: Duration = Duration::from_secs(2);

/// How long a BGP session may be down, as after a change of its settings, before that is a fault.
const BGP_GRACE: Duration = Duration::from_secs(10);

/// Minimum time between changes of the reported address checks. One fault makes the VIPs fail one after another,
/// and a write for each would use up the rate limit.
const CHECKS_INTERVAL: Duration = Duration::from_secs(8);

/// The inputs from the API thread.
pub(in crate::api) struct Cluster<'a> {
    pub(in crate::api) nodes: BTreeMap<&'a str, &'a NodeInfo>,
    /// The `interfaces` of every advertisement.
    pub(in crate::api) patterns: BTreeSet<&'a [String]>,
    /// The addresses of all pools.
    pub(in crate::api) pool_addresses: &'a AddressSet,
    /// The IPv6 prefixes of each link. `None` while a starting speaker waits for router advertisements; the
    /// previous speaker's NodeState stays meanwhile.
    pub(in crate::api) prefixes: Option<Prefixes>,
    pub(in crate::api) kernel: &'a KernelView,
    pub(in crate::api) bgp: &'a [BgpSession],
}

/// Builds the report, and remembers enough to keep short-lived changes out of it.
pub(super) struct Collector {
    node: NodeName,
    /// The addresses of `--seed`, which may belong to no Node.
    seeds: BTreeSet<IpAddr>,
    /// The fields that never change.
    constants: NodeReport,
    /// The latest state of the protocol thread.
    sample: Option<Sample>,
    peers: Peers,
    faults: Faults,
    /// Whether the node's proxy has been healthy since this speaker started.
    has_proxy_started: bool,
    /// Since when each BGP session has been down, by peer.
    bgp_down: BTreeMap<String, Time>,
    /// When to publish the first report. `None` until every peer is known to be either a gossip member or missing.
    warm_at: Option<Time>,
    /// The results of the address check, in which speakers test each other's VIPs, as of the last report.
    checks: Vec<AddressCheck>,
    /// The earliest time at which `checks` may change again.
    checks_frozen_until: Time,
}

impl Collector {
    pub(super) fn new(node: NodeName, seeds: BTreeSet<IpAddr>, constants: NodeReport) -> Self {
        Self {
            node,
            seeds,
            constants,
            sample: None,
            peers: Peers::default(),
            faults: Faults::default(),
            has_proxy_started: false,
            bgp_down: BTreeMap::new(),
            warm_at: None,
            checks: Vec::new(),
            checks_frozen_until: Time::default(),
        }
    }

    /// Returns the report, or `None` while the state is incomplete or the Node does not exist. `forwarding` returns
    /// the datapath's part of the report, given whether the proxy's health check fails.
    pub(super) fn update(
        &mut self,
        now: Time,
        mut observations: Observations,
        cluster: &Cluster<'_>,
        forwarding: impl FnOnce(bool) -> Vec<Forwarding>,
    ) -> Option<NodeReport> {
        if let Some(sample) = observations.sample.take() {
            self.sample = Some(sample);
        }
        let sample = self.sample.clone()?;
        let own = *cluster.nodes.get(self.node.as_str())?;
        let others = cluster
            .nodes
            .keys()
            .copied()
            .filter(|name| *name != self.node.as_str());
        self.peers
            .update(now, others, &observations.departures, &sample.members);
        self.record_events(now, &observations, &sample, cluster);
        self.record_states(now, &sample, own, cluster.kernel);
        self.record_bgp(now, cluster.bgp);

        if self.peers.with(Presence::Unknown).next().is_none() {
            self.warm_at.get_or_insert(now + WARM_UP);
        }
        let is_warm = self.warm_at.is_some_and(|at| at <= now);
        if !is_warm || cluster.prefixes.is_none() {
            return None;
        }
        let names = |presence| self.peers.with(presence).map(ToString::to_string).collect();
        let mut report = self.constants.clone();
        report.network = network(&sample, own, cluster);
        report.gossip.address = sample.advertised.to_string();
        report.gossip.heard = names(Presence::Heard);
        report.gossip.missing = names(Presence::Missing);
        // The peers that lack a default route, by IP family.
        for (peer, family) in &sample.unrouted {
            let peers = report.gossip.unrouted.entry(family.as_str().to_owned());
            peers.or_default().push(peer.to_string());
        }
        if report.settings.datapath {
            report.forwarding = forwarding(sample.is_proxy_unhealthy);
        }
        if self.checks != sample.checks && self.checks_frozen_until <= now {
            self.checks = sample.checks;
            self.checks_frozen_until = now + CHECKS_INTERVAL;
        }
        report.checks.clone_from(&self.checks);
        report.bgp = cluster.bgp.to_vec();
        report.faults = self.faults.current(now);
        Some(report.summarized())
    }

    /// Records the faults that this node's proxy reports. Call it before [`Self::update`].
    pub(super) fn record_proxy_faults(&mut self, now: Time, faults: &[(FaultReason, String)]) {
        for (reason, subject) in faults {
            self.faults.raise(now, *reason, Some(subject.clone()));
        }
    }

    /// Records the faults that show as single events.
    fn record_events(&mut self, now: Time, events: &Observations, sample: &Sample, cluster: &Cluster<'_>) {
        let mut raise = |reason, subject| self.faults.raise(now, reason, Some(subject));
        for (sender, rejection) in &events.rejected {
            // Blame only a Node or seed that has failed to join. Ignore other senders: anything can send to the
            // gossip port, including the pods of a working peer.
            let node = cluster
                .nodes
                .iter()
                .find(|(_, node)| node.addresses.contains(sender));
            let peer = match node {
                Some((name, _)) if *name == self.node.as_str() || sample.members.contains(*name) => continue,
                Some((name, _)) => (*name).to_owned(),
                None if self.seeds.contains(sender) => sender.to_string(),
                None => continue,
            };
            match rejection {
                Rejection::Key => raise(FaultReason::GossipKeyMismatch, peer),
                Rejection::Version => raise(FaultReason::GossipUnreadable, peer),
            }
        }
        for member in &events.unreadable {
            raise(FaultReason::GossipUnreadable, member.to_string());
        }
        // Pool addresses that a DHCP server has leased to some host.
        for address in &events.leased {
            raise(FaultReason::DhcpConflict, address.to_string());
        }
        self.faults.clear(FaultReason::GossipKeyMismatch, |peer| {
            sample.members.contains(peer)
        });
        // A DHCP conflict ends once its address has been removed from the pools.
        self.faults.clear(FaultReason::DhcpConflict, |address| {
            !address
                .parse()
                .is_ok_and(|address| cluster.pool_addresses.contains(address))
        });
    }

    fn record_bgp(&mut self, now: Time, sessions: &[BgpSession]) {
        let before = std::mem::take(&mut self.bgp_down);
        for session in sessions.iter().filter(|session| !session.is_established()) {
            let since = before.get(&session.peer).copied().unwrap_or(now);
            self.bgp_down.insert(session.peer.clone(), since);
            if since + BGP_GRACE <= now {
                self.faults
                    .raise(now, FaultReason::BgpSessionDown, Some(session.peer.clone()));
            }
        }
        self.faults.clear(FaultReason::BgpSessionDown, |peer| {
            !self.bgp_down.contains_key(peer)
        });
    }

    /// Records the faults that are visible for as long as they last.
    fn record_states(&mut self, now: Time, sample: &Sample, own: &NodeInfo, kernel: &KernelView) {
        // A proxy that was only slower to start than the speaker has no intermittent fault to keep reporting.
        if !sample.is_proxy_unhealthy && !self.has_proxy_started {
            self.has_proxy_started = true;
            self.faults.end(FaultReason::ProxyUnhealthy);
        }
        let mut raise = |reason, subject| self.faults.raise(now, reason, subject);
        if let Some(address) = own
            .internal_ip
            .filter(|address| is_missing(*address, sample, kernel))
        {
            raise(FaultReason::NodeAddressMissing, Some(address.to_string()));
        }
        // An unserved link has no working sockets. A cut-off link has a carrier, but does not reach its network.
        for (reason, links) in [
            (FaultReason::InterfaceFailed, &sample.unserved),
            (FaultReason::NetworkUnreachable, &sample.cut_off),
        ] {
            for link in links.iter().filter_map(|index| sample.interfaces.get(*index)) {
                raise(reason, Some(link.name.clone()));
            }
        }
        if sample.is_proxy_unhealthy {
            raise(FaultReason::ProxyUnhealthy, None);
        }
        for peer in &sample.without_udp {
            raise(FaultReason::GossipBlocked, Some(peer.to_string()));
        }
        for peer in self.peers.unstable() {
            raise(FaultReason::GossipUnstable, Some(peer.to_string()));
        }
        for sysctl in &kernel.disabled_forwarding {
            raise(FaultReason::ForwardingDisabled, Some(sysctl.clone()));
        }
        // Links that have a VIP assigned, so that the kernel answers for it.
        for link in &kernel.answering_links {
            raise(FaultReason::KernelAnswers, Some(link.clone()));
        }
    }
}

/// The links as the election sees them: an interface without sockets is down.
fn network(sample: &Sample, own: &NodeInfo, cluster: &Cluster<'_>) -> Network {
    // `away` has the subnets of the links that are down.
    let (usable, away) = sample.interfaces.without(&sample.unserved);
    let links = Links {
        usable: &usable,
        away: &away,
    };
    let mut network = Network::new(links, own, &cluster.patterns);
    network
        .other_default_routes
        .clone_from(&cluster.kernel.other_default_routes);
    network
        .preferred_default_routes
        .clone_from(&cluster.kernel.preferred_default_routes);
    network.direct_replies.clone_from(&cluster.kernel.direct_replies);
    for (index, prefixes) in cluster.prefixes.iter().flatten() {
        let name = sample.interfaces.get(*index).map(|link| &link.name);
        if let Some(link) = network
            .interfaces
            .iter_mut()
            .find(|link| Some(&link.name) == name)
        {
            link.prefixes = prefixes.current.iter().map(ToString::to_string).collect();
            link.former_prefixes = prefixes.former.iter().map(ToString::to_string).collect();
        }
    }
    network
}

/// Whether no link of this node has the address.
///
/// Two sources are needed. `sample` is current, but omits tunnels and links that are down. `kernel` covers all links,
/// but comes from an earlier check.
fn is_missing(address: IpAddr, sample: &Sample, kernel: &KernelView) -> bool {
    let usable = &sample.interfaces.usable;
    let mut addresses = usable.iter().flat_map(|link| &link.addresses);
    if addresses.any(|net| net.addr() == address) {
        return false;
    }
    let Some((checked_address, links)) = &kernel.node_ip else {
        return false;
    };
    // `links` are the links that had the address at the earlier check. The test above showed that no link in the sample
    // has it now. A link outside the sample, such as a tunnel, may still have it.
    let is_in_sample = |name: &String| usable.iter().any(|link| link.name == *name);
    *checked_address == address && links.iter().all(is_in_sample)
}

#[cfg(test)]
mod tests;
