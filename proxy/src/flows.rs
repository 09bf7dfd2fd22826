//! Keeps track of where flows are: which nodes may have them, what to tell those nodes, and which flows to forget.
//!
//! Only the node with a flow's conntrack entry can translate the flow's packets, but after a failover they enter on
//! another node. The nftables rules have two ways to find the right one:
//!
//! - In a search, the packet visits the port's tracking nodes until one has the entry.
//! - The flow's node sends a notice to the port's audience, whose nodes record the sender.
//!
//! | Module | Decides |
//! |---|---|
//! | [`tracking_nodes`] | Each port's tracking nodes and audience, and the peers to probe |
//! | [`retained`] | The ports whose flows this node still has, although it has no endpoint |
//! | [`replication`] | When to repeat notices, and whether this node may have missed some |
//! | [`cleanup`] | The conntrack entries to delete after the rules have changed |
//!
//! For example, n2's only pod of a Service becomes unready while it has open connections. n2 lists the port as retained
//! in its Lease, the object in which each proxy publishes its state. Its peers therefore keep including n2 in searches.
//! When a scan of conntrack finds those connections closed, n2 removes the port from its Lease, and stops being a
//! tracking node.
//!
//! [Glossary](ferrolb_core::glossary): audience, datapath isolation, frontend, notice, replay, search, tracking node.

mod cleanup;
mod replication;
mod retained;
mod tracking_nodes;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_crds::datapath::Step;

pub(crate) use self::cleanup::Applied;
use self::cleanup::Cleanup;
use self::replication::Replication;
use self::retained::Retained;
use self::tracking_nodes::TrackingNodes;
use crate::backend::{Backend, Stale};
use crate::cluster::Member;
use crate::health::partition::Partition;
use crate::health::{Environment, paths};
use crate::steering::peers::Peers;
use crate::steering::{Frontend, Lowered, Protocol, ServicePort, Standing};

#[derive(Default)]
pub(crate) struct Flows {
    tracking_nodes: TrackingNodes,
    retained: Retained,
    replication: Replication,
    cleanup: Cleanup,
    /// The peers that get liveness probes, which show whether a node still forwards packets.
    probed: BTreeSet<IpAddr>,
    /// Whether this node may ever have steered a flow to a peer, in this process or the previous one.
    has_steered: bool,
}

impl Flows {
    /// `has_steered` tells whether a previous process left rules.
    pub(crate) fn new(has_steered: bool) -> Self {
        Self {
            has_steered,
            ..Self::default()
        }
    }

    pub(crate) const fn has_steered(&self) -> bool {
        self.has_steered
    }

    pub(crate) const fn probed(&self) -> &BTreeSet<IpAddr> {
        &self.probed
    }

    /// Chooses the peers that get liveness probes. `hosting` names the nodes with endpoints.
    pub(crate) fn choose_probed(&mut self, own: IpAddr, members: &[Member<'_>], hosting: &BTreeSet<&str>) {
        self.probed = self.tracking_nodes.probed(own, members, hosting);
    }

    /// The ports whose flows this node tracks without an endpoint, as a Lease lists them. The flag is true for UDP.
    pub(crate) fn retained(&self) -> BTreeSet<(SocketAddr, bool)> {
        self.retained.frontends().map(Frontend::published).collect()
    }

    /// Requests a scan of conntrack at startup. Conntrack entries outlive the proxy, so this node may already have
    /// flows of ports without a local pod. Returns whether the scan's result is known yet.
    pub(crate) fn warm_up(&mut self, own: IpAddr, ports: &[ServicePort]) -> bool {
        // The first scan covers every port without a local endpoint, whatever the state of the peers and the rules.
        let rules_had_lapsed = false;
        self.retained.update(own, ports, &Peers::new(), rules_had_lapsed);
        self.retained.is_known()
    }

    /// Records that another program has deleted or replaced the rules.
    pub(crate) fn note_damage(&mut self) {
        self.cleanup.note_damage();
        self.replication.note_gap();
    }

    /// Does the work that has become due. Returns whether the rules or the Lease may have to change.
    pub(crate) fn tick(&mut self, now: Duration, backend: &mut impl Backend) -> bool {
        // kube-proxy takes a new UDP flow while its port has no live pod. Such a *diverted* flow hides the client's
        // address. Once a pod is back, deleting the conntrack entry *reclaims* the flow for the datapath.
        //
        // The rules send notices only while a client sends packets. A replay sends them for the idle flows.
        let stale = self.cleanup.reclaim(now, || backend.diverted());
        backend.forget(stale);
        backend.replay(self.replication.take_due(now));
        let nodes_changed = self.tracking_nodes.tick(now);
        let has_caught_up = self.replication.tick(now);
        let retained_changed = self.retained.tick(now, backend);
        nodes_changed || has_caught_up || retained_changed
    }

    /// Sets each port's tracking nodes and audience. `watches_work` is false while the peers' Leases may be outdated.
    pub(crate) fn set_tracking_nodes(
        &mut self,
        now: Duration,
        ports: &mut [ServicePort],
        environment: Environment<'_>,
        standing: Standing,
        partition: &Partition,
        watches_work: bool,
    ) {
        self.tracking_nodes
            .update(now, ports, environment, partition, watches_work);
        // While the rules do not steer new flows, kube-proxy takes them. This node can then have flows of any port,
        // even without a pod. A `Stale` node is in that state on purpose, because its watches have failed for too long.
        let rules_had_lapsed = self.cleanup.rules_had_lapsed() || standing == Standing::Stale;
        self.retained.update(
            environment.host.address,
            ports,
            environment.peers,
            rules_had_lapsed,
        );
    }

    /// Stops the searches whose packets a firewall between the nodes would drop.
    ///
    /// A node behind such a firewall is in datapath isolation, and leaves its Services to kube-proxy. `isolated` then
    /// has the cause. Without isolation, this method only updates `has_steered`.
    pub(crate) fn stop_blocked_searches(
        &mut self,
        ports: &mut Vec<ServicePort>,
        peers: &Peers,
        isolated: Option<&Lowered>,
    ) {
        let Some(isolation) = isolated else {
            self.has_steered |= peers.values().any(|state| state.is_live());
            return;
        };
        // This node has been isolated from the start, so it has sent no flow to a peer. The ports that are left to
        // kube-proxy then need no rules at all.
        if !self.has_steered {
            ports.retain(|port| port.step != Step::KubeProxy);
            return;
        }
        if paths::passes_udp(isolation.cause) {
            return;
        }
        // The firewall drops steered datagrams, so stop searching for UDP flows, which can continue through kube-proxy.
        // Keep searching for TCP connections: they cannot move, and the firewall may still pass established ones.
        for port in ports {
            if port.step == Step::KubeProxy && port.frontend.protocol == Protocol::Udp {
                // Keep the port in the list. Peers send notices until they learn of the isolation, and the port's rules
                // must drop those.
                port.tracking_nodes.clear();
                port.audience.clear();
            }
        }
    }

    /// Whether this node may have missed notices, as after its start. An unknown UDP flow is normally taken as new.
    /// While this is true, the flow may be on a peer, so the rules search for it first.
    pub(crate) fn may_have_missed_notices(
        &mut self,
        now: Duration,
        members: &[Member<'_>],
        peers: &Peers,
    ) -> bool {
        self.replication.may_have_missed_notices(now, members, peers)
    }

    /// Reacts to rules that were just applied: deletes the flows that they have made stale, along with those in
    /// `stale`, and sends the notices that are due.
    pub(crate) fn after_apply(
        &mut self,
        now: Duration,
        applied: Applied<'_>,
        mut stale: Vec<Stale>,
        backend: &mut impl Backend,
    ) {
        self.replication.update(now, applied.steering);
        stale.extend(self.cleanup.update(now, applied));
        stale.extend(self.cleanup.reclaim(now, || backend.diverted()));
        backend.forget(stale);
        backend.replay(self.replication.take_due(now));
    }
}
