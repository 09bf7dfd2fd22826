//! Keeps a starting speaker unready until its BGP sessions are up, so that a rolling upgrade does not stop the next
//! node's speaker too early.
//!
//! Here, *ready* is the pod's readiness. Every session gets 5 s to send its routes. After that, the speaker keeps
//! waiting for a session only if two things hold. The previous speaker on this node had the session, so the upgrade may
//! have broken it. And another node still has a session, which the upgrade could break next.
//!
//! A router that is not configured yet, or is down for all nodes, therefore blocks nothing. Once ready, the speaker
//! stays ready.
//!
//! For example, an upgrade breaks the session of n1, while n2 still has its own. The new speaker on n1 stays
//! unready, so the rollout stops before it reaches n2. Each speaker lists its sessions in its NodeState object.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::BgpSession;
use ferrolb_runtime::error::{ApiError, Reason};
use ferrolb_runtime::latest;
use ferrolb_runtime::readiness::Guard;
use kube::Api;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::bgp::{Snapshot, Statuses};
use crate::source::Members;
use crate::wait::with_timeout;

/// How long to wait for any session, once the speaker has the cluster state.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long to try to read the previous speaker's sessions. After that, it is assumed to have had one with every
/// peer.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How often a waiting speaker reads the other nodes' sessions.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

const FIX: &str =
    "correct the error in the bgp_session_down log event, or delete this pod to continue without the session";

pub(super) struct Startup {
    pub(super) node: NodeName,
    pub(super) node_states: Api<NodeState>,
    /// Keeps the speaker unready until it is marked ready.
    pub(super) guard: Guard,
    /// Empty at first. The first change brings the list of peers.
    pub(super) snapshot: watch::Receiver<Arc<Snapshot>>,
    pub(super) statuses: watch::Receiver<Statuses>,
    /// The running speakers. This is a `Sender` although it is only read: the protocol thread updates the list
    /// whenever a receiver exists, which is wasted work without BGP.
    pub(super) members: watch::Sender<Members>,
}

impl Startup {
    pub(super) async fn run(mut self) {
        let deadline = Instant::now() + TIMEOUT;
        // Wait for the list of BGP peers. After a timeout the list is empty, and the speaker becomes ready.
        let _late = timeout_at(deadline, latest::changed(&mut self.snapshot)).await;
        let peers: BTreeSet<String> = self.snapshot.borrow().targets.keys().cloned().collect();
        if !peers.is_empty() {
            let previous = self.previous_peers().await.unwrap_or_else(|| peers.clone());
            self.wait(&peers, deadline).await;
            self.restore(previous).await;
        }
        self.guard.ready();
    }

    /// The peers with which this node's previous speaker had a session; `None` if that is unknown.
    ///
    /// They are read from the NodeState. This speaker soon overwrites that object, so there is little time for
    /// retries.
    async fn previous_peers(&self) -> Option<BTreeSet<String>> {
        let end = Instant::now() + READ_TIMEOUT;
        loop {
            match timeout_at(end, self.sessions_of(&self.node)).await.ok()? {
                Ok(mut sessions) => {
                    sessions.retain(BgpSession::is_established);
                    return Some(sessions.into_iter().map(|session| session.peer).collect());
                }
                Err(error) if matches!(error.reason, Reason::Forbidden | Reason::NotFound) => {
                    return Some(BTreeSet::new());
                }
                Err(_) => timeout_at(end, sleep(READ_TIMEOUT / 5)).await.ok()?,
            }
        }
    }

    /// Waits until the sessions with these routers are restored. Gives up on a router once no other node has a
    /// session that the upgrade could break.
    async fn restore(&mut self, mut peers: BTreeSet<String>) {
        let mut logged = BTreeSet::new();
        loop {
            if self.is_any_pending(&peers)
                && let Some(others) = self.other_sessions().await
            {
                peers.retain(|peer| works_elsewhere(peer, &others));
            }
            peers.retain(|peer| self.is_pending(peer));
            if peers.is_empty() {
                return;
            }
            if logged != peers {
                logged.clone_from(&peers);
                self.explain(&peers);
            }
            self.wait(&peers, Instant::now() + RECHECK_INTERVAL).await;
        }
    }

    fn explain(&self, peers: &BTreeSet<String>) {
        let peers = Vec::from_iter(peers.iter().map(String::as_str)).join(", ");
        self.guard.explain(&format!(
            "this node's previous speaker had a session with BGPPeer {peers}; {FIX}"
        ));
        tracing::warn!(
            event = "bgp_session_not_restored",
            %peers,
            fix = FIX,
            "Staying unready until the previous speaker's BGP sessions are restored; this pauses a rolling upgrade"
        );
    }

    async fn wait(&mut self, peers: &BTreeSet<String>, deadline: Instant) {
        while self.is_any_pending(peers) {
            tokio::select! {
                () = latest::changed(&mut self.snapshot) => {}
                () = latest::changed(&mut self.statuses) => {}
                () = sleep_until(deadline) => return,
            }
        }
    }

    fn is_any_pending(&self, peers: &BTreeSet<String>) -> bool {
        peers.iter().any(|peer| self.is_pending(peer))
    }

    /// Whether a peer selects this node, and has not been sent all routes yet.
    fn is_pending(&self, peer: &str) -> bool {
        let is_synced = self
            .statuses
            .borrow()
            .get(peer)
            .is_some_and(|status| status.is_synced);
        !is_synced && self.snapshot.borrow().targets.contains_key(peer)
    }

    /// The sessions of the other running speakers; `None` if they are unknown.
    async fn other_sessions(&self) -> Option<Vec<BgpSession>> {
        let mut speakers = self.members.borrow().speakers.clone();
        // This speaker appears in the list once it has synced with the other speakers. Until then the list is
        // incomplete.
        speakers.remove(&self.node)?;
        let mut sessions = Vec::new();
        for node in speakers.keys() {
            sessions.extend(self.sessions_of(node).await.ok()?);
        }
        Some(sessions)
    }

    async fn sessions_of(&self, node: &NodeName) -> Result<Vec<BgpSession>, ApiError> {
        let state = with_timeout(self.node_states.get_opt(node.as_str())).await?;
        Ok(state.map(|state| state.spec.bgp).unwrap_or_default())
    }
}

/// Whether continuing the upgrade could break another node's session with this router. If only this node uses the
/// router, the other nodes' sessions with any router count instead.
fn works_elsewhere(peer: &str, others: &[BgpSession]) -> bool {
    let is_shared = others.iter().any(|session| session.peer == peer);
    let mut established = others.iter().filter(|session| session.is_established());
    if is_shared {
        established.any(|session| session.peer == peer)
    } else {
        established.next().is_some()
    }
}

#[cfg(test)]
mod tests;
