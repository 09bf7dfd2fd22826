//! Fetches cluster state from a peer while this speaker's watches are incomplete or failing, and serves it to others.
//!
//! The election needs the Nodes, claims, pools and endpoints. The *local* state comes from this speaker's own
//! watches. If they do not work, the speaker downloads a *snapshot* from one live peer, the *server*, and polls it
//! for changes. The *adopted* state is whichever of the two the election uses. This node's interfaces never come from
//! a snapshot, so no snapshot is requested until they are known.
//!
//! | Local watches | State in use |
//! |---|---|
//! | Working | Local |
//! | Not listed yet | Any peer's, preferably one with working watches |
//! | Failing | Local, until a peer with working watches has different state |
//!
//! If every speaker's watches are failing, the last snapshot stays in use. There is one exception: a speaker whose
//! own claims have changed since then returns to its local state. Its claim watch evidently works.
//!
//! For example, n2 restarts while the API server is down. After 50 ms without its own lists, it downloads n1's snapshot
//! and joins the election. It polls n1 every 2 s, and drops the snapshot when its own watches work. In the released
//! message names, *facts* are the cluster state.
//!
//! In a peer's node profile, `follows_api` says whether its watches work.
//!
//! [Glossary](crate::glossary): node profile.

use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};

use super::view::ClusterView;
use crate::k8s::node::NodeName;
use crate::ownership::outbox::Outbox;
use crate::ownership::peers::Peers;
use crate::ownership::timers::{Timer, Timers};
use crate::ownership::wire::message::{Message, Stage, StatePart, StateRequest};
use crate::ownership::wire::parts::{Download, Snapshot};
use crate::placement::cluster_state::ClusterState;
use crate::time::Time;

/// How long a starting speaker waits for its own lists, and between attempts to find a peer.
const STARTUP_DELAY: Duration = Duration::from_millis(50);
/// The interval for polling the peer, or looking for one.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a speaker keeps its snapshot while only its own list of EndpointSlices is missing. That list may fail
/// permanently on all nodes. Without a limit, the speakers would then copy old state from each other forever.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(10);
/// How many requests may go unanswered before another peer is tried. Together they take about 1 s.
const MAX_RETRIES: u32 = 10;

/// The client and server of state transfer.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateTransfer {
    /// The first local state has arrived, and with it this node's interfaces.
    knows_interfaces: bool,
    /// Local watches are complete and working, so the client is idle.
    is_idle: bool,
    /// The peer that requests go to.
    server: Option<NodeName>,
    download: Download,
    /// Requests since the last received part.
    retries: u32,
    /// The origin of the snapshot in use; `None` while local state is in use.
    snapshot_origin: Option<SnapshotOrigin>,
    /// When [`ENDPOINTS_TIMEOUT`] ends, while the local watches work but have not listed the endpoints.
    endpoints_deadline: Option<Time>,
    /// The sender of a snapshot that failed to decode, until the driver polls it.
    unreadable: Option<NodeName>,
    /// The snapshot that is being served to peers.
    cache: Option<Snapshot>,
}

#[derive(Clone, Debug)]
struct SnapshotOrigin {
    peer: NodeName,
    /// The local state when the snapshot arrived, to tell whether the local claim watch has delivered anything since.
    local_at_arrival: Arc<ClusterState>,
}

/// How suitable a peer is as the server. Field order is priority.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Suitability {
    is_responsive: bool,
    /// A download from the peer is in progress.
    is_sending: bool,
    follows_api: bool,
    is_current_server: bool,
    /// A hash of both node names, which spreads the clients over the peers.
    hash: [u8; 32],
}

impl StateTransfer {
    pub(crate) fn new(now: Time, timers: &mut Timers) -> Self {
        timers.set(Timer::StateTransfer, now + STARTUP_DELAY);
        Self::default()
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.is_idle
    }

    pub(crate) const fn uses_snapshot(&self) -> bool {
        self.snapshot_origin.is_some()
    }

    /// The peer whose snapshot is in use; `None` while local state is.
    pub(crate) fn snapshot_peer(&self) -> Option<&NodeName> {
        self.snapshot_origin.as_ref().map(|origin| &origin.peer)
    }

    pub(crate) const fn take_unreadable(&mut self) -> Option<NodeName> {
        self.unreadable.take()
    }

    /// Returns the state that the election should adopt after the local state changed. `None` until the watches or a
    /// peer have supplied a complete state.
    ///
    /// The local state is `complete` once its initial lists have arrived, not counting the EndpointSlices. It
    /// `is_outdated` while a watch is failing.
    pub(crate) fn select_state(
        &mut self,
        now: Time,
        view: &ClusterView,
        timers: &mut Timers,
    ) -> Option<Arc<ClusterState>> {
        self.knows_interfaces = true;
        let local = view.local();
        if local.complete && local.is_outdated && !self.uses_snapshot() {
            // The local watches have begun to fail. Wait before choosing a peer: if the outage is cluster-wide, every
            // peer's profile will show that by then.
            timers.set_if_stopped(Timer::StateTransfer, now + POLL_INTERVAL);
            self.is_idle = false;
            return Some(Arc::clone(local));
        }
        let is_watching = local.complete && !local.is_outdated;
        // Use the local state if the watches work. A speaker with a snapshot also waits for its endpoints: until they
        // are listed, the local state omits the claims with policy Local, so switching would release their VIPs.
        if is_watching && (local.are_endpoints_listed || !self.uses_snapshot()) {
            self.stop(timers);
            return Some(Arc::clone(local));
        }
        if is_watching {
            self.endpoints_deadline.get_or_insert(now + ENDPOINTS_TIMEOUT);
        } else {
            self.endpoints_deadline = None;
        }
        // `adopted` is the state that the election currently uses.
        if !view.adopted().complete {
            return None;
        }
        // The snapshot stays in use, with this node's new interfaces and health.
        Some(with_node_state(view.adopted().clone(), local))
    }

    fn stop(&mut self, timers: &mut Timers) {
        self.is_idle = true;
        self.server = None;
        self.snapshot_origin = None;
        self.endpoints_deadline = None;
        timers.set(Timer::StateTransfer, None);
    }

    /// Picks the peer for the next request. Returns the local state if that should be adopted instead.
    pub(crate) fn select_server(
        &mut self,
        now: Time,
        view: &ClusterView,
        peers: &Peers,
        timers: &mut Timers,
    ) -> Option<Arc<ClusterState>> {
        let local = view.local();
        // The local state has lacked only endpoints for 10 s, and no peer has all its watches working. Stop waiting.
        if self.endpoints_deadline.is_some_and(|at| at <= now)
            && !peers.profiles().any(|(_, profile)| profile.follows_api)
        {
            self.stop(timers);
            return Some(Arc::clone(local));
        }
        let server = self.best_server(peers, local);
        if self.server != server {
            // Tell the new server the hash of the state in use, so that it need not send an identical snapshot.
            let has_state = server.is_some() && view.adopted().complete;
            let known_revision = has_state.then(|| Snapshot::new(view.adopted()).revision());
            self.download = Download::new(known_revision);
            self.server = server;
            self.retries = 0;
        }
        if self.server.is_none() && self.is_newer_than_snapshot(local) {
            self.snapshot_origin = None;
            return Some(Arc::clone(local));
        }
        None
    }

    /// Whether the local state is complete, and its claims have changed since the snapshot in use arrived. The claim
    /// watch then works, and only the watch of another kind is failing.
    fn is_newer_than_snapshot(&self, local: &ClusterState) -> bool {
        let Some(origin) = &self.snapshot_origin else {
            return false;
        };
        local.complete && local.are_endpoints_listed && local.claims != origin.local_at_arrival.claims
    }

    /// The peer to download from. Only a peer with working watches may replace complete local state.
    fn best_server(&self, peers: &Peers, local: &ClusterState) -> Option<NodeName> {
        // A snapshot would let this speaker finish its startup without interfaces. Its peers would conclude that it
        // cannot announce, and take the VIPs that wait for it.
        if !self.knows_interfaces {
            return None;
        }
        let (node, _) = peers
            .profiles()
            // Skip the peers that are only just starting, or are shutting down.
            .filter(|(_, profile)| matches!(profile.stage, Stage::Syncing | Stage::Ready))
            .filter(|(_, profile)| profile.follows_api || !local.complete)
            .max_by_key(|&(node, profile)| {
                let is_current = self.server.as_ref() == Some(node);
                let is_sending = is_current && self.download.is_in_progress();
                let is_silent = is_current && self.retries > MAX_RETRIES;
                let hash = Sha256::new()
                    .chain_update(peers.local().as_str())
                    .chain_update(node.as_str());
                Suitability {
                    is_responsive: !is_silent,
                    is_sending,
                    follows_api: profile.follows_api,
                    is_current_server: is_current,
                    hash: hash.finalize().into(),
                }
            })?;
        Some(node.clone())
    }

    /// Sends a request to the selected peer and schedules the next one. `is_synced` is whether startup has finished.
    pub(crate) fn request(&mut self, now: Time, is_synced: bool, timers: &mut Timers, outbox: &mut Outbox) {
        if self.is_idle {
            return;
        }
        let delay = match self.server {
            None if !is_synced => STARTUP_DELAY,
            Some(_) if self.download.is_in_progress() => timers.timing().backoff(self.retries),
            _ => POLL_INTERVAL,
        };
        timers.set(Timer::StateTransfer, now + delay);
        self.retries += 1;
        if let Some(server) = &self.server {
            outbox.send(server, Message::FactsWanted(self.download.request()));
        }
    }

    pub(crate) fn is_server(&self, node: &NodeName) -> bool {
        self.server.as_ref() == Some(node)
    }

    /// Stores a part from the selected peer. Returns the state to adopt once the snapshot is complete.
    pub(crate) fn receive(&mut self, part: StatePart, view: &ClusterView) -> Option<Arc<ClusterState>> {
        self.retries = 0;
        let decoded = self.download.receive(part)?;
        let Ok(cluster) = decoded else {
            self.unreadable.clone_from(&self.server);
            return None;
        };
        // Reject a snapshot that lacks the endpoints if the state in use has them. Adopting it would drop the claims
        // with policy Local.
        if !cluster.are_endpoints_listed && view.adopted().are_endpoints_listed {
            return None;
        }
        let peer = self.server.clone()?;
        self.snapshot_origin = Some(SnapshotOrigin {
            peer,
            local_at_arrival: Arc::clone(view.local()),
        });
        Some(with_node_state(cluster, view.local()))
    }

    /// Requests the next 16 parts of the snapshot if the `received` part is at least halfway through the current 16.
    pub(crate) fn request_ahead(
        &mut self,
        now: Time,
        received: u32,
        timers: &mut Timers,
        outbox: &mut Outbox,
    ) {
        if let Some(server) = &self.server
            && let Some(wanted) = self.download.request_ahead(received)
        {
            timers.set(Timer::StateTransfer, now + timers.timing().resend);
            outbox.send(server, Message::FactsWanted(wanted));
        }
    }

    /// Answers a peer's request, if this node has complete state.
    pub(crate) fn serve(
        &mut self,
        to: &NodeName,
        wanted: StateRequest,
        view: &ClusterView,
        outbox: &mut Outbox,
    ) {
        if view.adopted().complete {
            // An outdated snapshot only serves to finish a download in progress. Otherwise encode a new one.
            self.cache.take_if(|snapshot| !snapshot.can_answer(wanted));
            let snapshot = self.cache.get_or_insert_with(|| Snapshot::new(view.adopted()));
            for part in snapshot.answer(wanted) {
                outbox.send(to, Message::Facts(part));
            }
        }
    }

    /// Marks the cached snapshot as outdated. A download in progress can still finish.
    pub(crate) const fn invalidate_cache(&mut self) {
        if let Some(snapshot) = &mut self.cache {
            snapshot.invalidate();
        }
    }

    pub(crate) fn drop_cache(&mut self) {
        self.cache = None;
    }
}

/// Adds the fields that only this node knows to a peer's snapshot.
fn with_node_state(snapshot: ClusterState, local: &ClusterState) -> Arc<ClusterState> {
    Arc::new(ClusterState {
        interfaces: local.interfaces.clone(),
        // The subnets of this node's links that are down.
        away: local.away.clone(),
        is_proxy_unhealthy: local.is_proxy_unhealthy,
        ..snapshot
    })
}
