//! The API thread's end of the BGP thread, which starts with the first router that selects this node.
//!
//! This end sends *snapshots* of the configuration and cluster state, whose `targets` are the routers that select this
//! node, and receives the status of each session.

use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::bgp::bfd;
use ferrolb_core::bgp::config::Peer;
use ferrolb_core::bgp::next_hops;
use ferrolb_core::bgp::plan::Speakers;
use ferrolb_core::bgp::session::State;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::placement::protection::Protection;
use ferrolb_core::speaker::Routing;
use ferrolb_crds::node_state::BgpSession;
use ferrolb_runtime::readiness::Guard;
use ferrolb_runtime::shutdown::Shutdown;
use kube::{Api, Client};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::sync::watch;

use super::startup::Startup;
use crate::announcer::answering::Answering;
use crate::bgp::{self, BgpMetrics, Inputs, Snapshot, Statuses};
use crate::netlink::InterfacesWatch;
use crate::source::{Members, SourcePorts};

/// How long a stopping speaker keeps its floating next hops. These are the addresses in a BGPPeer's
/// `spec.nextHops`: routes point at them, and they move between nodes like VIPs. The delay lets the routers drop
/// this node's routes first. Otherwise those routes would lead to the next hop's new owner, which may have no pod
/// for a Service with policy Local.
pub(crate) const HANDOVER_DELAY: Duration = Duration::from_millis(250);

/// Starts the BGP thread, and holds the channels to and from it.
pub(crate) struct Sessions {
    node: NodeName,
    metrics: BgpMetrics,
    snapshot: watch::Sender<Arc<Snapshot>>,
    statuses: watch::Sender<Statuses>,
    /// Resolves when the thread has ended.
    thread: Option<oneshot::Receiver<()>>,
    /// The running speakers, as the protocol thread knows them from gossip.
    members: watch::Sender<Members>,
    /// Held while there is a peer, because the protocol thread updates `members` only while it has a receiver.
    subscription: Option<watch::Receiver<Members>>,
    /// How long a stopping speaker waits before it hands its addresses over.
    handover_delay: watch::Sender<Duration>,
    interfaces: InterfacesWatch,
    /// The addresses for which this node answers ARP or NDP.
    answering: watch::Receiver<Answering>,
    /// The Services that the datapath steers.
    steered_services: watch::Receiver<Arc<Protection>>,
    /// A summary of the sessions, which the protocol thread gossips.
    routing: watch::Sender<Option<Routing>>,
    stopping: Shutdown,
}

impl Sessions {
    pub(crate) fn new(node: NodeName, ports: &SourcePorts, metrics: BgpMetrics) -> Self {
        Self {
            node,
            metrics,
            snapshot: watch::Sender::default(),
            statuses: watch::Sender::default(),
            thread: None,
            members: ports.members.clone(),
            subscription: None,
            handover_delay: ports.handover_delay.clone(),
            interfaces: ports.interfaces.clone(),
            answering: ports.answering.clone(),
            steered_services: ports.steered_services.subscribe(),
            routing: ports.routing.clone(),
            stopping: ports.stopping.clone(),
        }
    }

    pub(super) fn update(&mut self, snapshot: Snapshot) {
        let has_peers = !snapshot.config.peers.is_empty();
        self.subscription = has_peers.then(|| self.members.subscribe());
        let has_floating_next_hops = snapshot
            .targets
            .values()
            .any(|target| !target.peer.next_hops.is_empty());
        self.handover_delay.send_replace(if has_floating_next_hops {
            HANDOVER_DELAY
        } else {
            Duration::ZERO
        });
        self.snapshot.send_replace(Arc::new(snapshot));
        self.start_if_needed();
    }

    pub(super) fn start_if_needed(&mut self) {
        if let Some(thread) = &mut self.thread
            && thread.try_recv() != Err(TryRecvError::Empty)
        {
            // The thread has ended.
            self.thread = None;
        }
        if self.thread.is_some() || self.stopping.is_requested() || self.snapshot.borrow().targets.is_empty()
        {
            return;
        }
        let inputs = Inputs {
            node: self.node.clone(),
            snapshot: self.snapshots(),
            members: self.members.subscribe(),
            interfaces: self.interfaces.clone(),
            answering: self.answering.clone(),
            steered_services: self.steered_services.clone(),
            routing: self.routing.clone(),
            stopping: self.stopping.clone(),
            probe_port: bgp::PROBE_PORT,
        };
        let started = bgp::start(inputs, self.statuses.clone(), self.metrics.clone());
        self.thread = started.inspect_err(bgp::log_failed_start).ok();
    }

    /// Creates the task that delays readiness until the sessions are up. Call it before the first [`Self::update`].
    pub(super) fn startup(&self, client: Client, guard: Guard) -> Startup {
        Startup {
            node: self.node.clone(),
            node_states: Api::all(client),
            guard,
            snapshot: self.snapshots(),
            statuses: self.statuses.subscribe(),
            members: self.members.clone(),
        }
    }

    pub(super) fn snapshots(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.snapshot.subscribe()
    }

    /// The speakers that have a BGP session, if this speaker is the reporter: the one speaker in the cluster that
    /// writes why VIPs are not announced.
    pub(super) fn speakers_if_reporter(&self) -> Option<Speakers> {
        let members = self.subscription.as_ref()?.borrow();
        members.is_reporter.then(|| members.connected())
    }

    pub(super) fn report(&self) -> Vec<BgpSession> {
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let targets = snapshot.targets.values();
        targets
            .map(|target| self.describe(&target.peer, &snapshot))
            .collect()
    }

    fn describe(&self, peer: &Peer, snapshot: &Snapshot) -> BgpSession {
        let mut session = BgpSession::default();
        session.peer.clone_from(&peer.name);
        session.address = peer.address.ip().to_string();
        if let Some(node) = snapshot.cluster.nodes.get(&self.node) {
            let advertisements = snapshot.config.advertisements_of(node, peer);
            session.advertisements = advertisements
                .map(|advertisement| advertisement.name.clone())
                .collect();
        }
        // The peer's floating next hops for which this node answers ARP or NDP.
        let answered = next_hops::answered(peer, &self.node, &snapshot.cluster, |address| {
            self.answering.borrow().contains_key(address)
        });
        session.next_hops = answered.iter().map(ToString::to_string).collect();
        let Some(status) = self.statuses.borrow().get(&peer.name).cloned() else {
            State::Idle.as_str().clone_into(&mut session.state);
            session.bfd = peer.bfd.map(|_| bfd::State::Down.as_str().to_owned());
            return session;
        };
        status.state.as_str().clone_into(&mut session.state);
        session.families = status
            .families
            .iter()
            .map(|family| family.as_str().to_owned())
            .collect();
        session.routes = i64::try_from(status.routes).unwrap_or(i64::MAX);
        session.bfd = status.bfd.map(|state| state.as_str().to_owned());
        session.last_error = status.failure.as_ref().map(bgp::error_of);
        session
    }

    pub(super) async fn stopped(self) {
        if let Some(thread) = self.thread {
            // An error means that the sender was dropped, so the thread has ended too.
            let _ended = thread.await;
        }
    }
}
