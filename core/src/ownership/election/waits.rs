//! Decides whether a VIP waits before it changes owner, and stores each VIP's current [`Wait`].
//!
//! Moving a VIP breaks its connections, unless the datapath steers them. A move is also useless if all the VIP's pods
//! are on the node that has failed. So there are two kinds of wait:
//!
//! - [`unowned`]: the owner is gone but may return soon, so the other nodes do not take its VIP yet.
//! - [`owned`]: the owner keeps a VIP although another node ranks higher.
//!
//! A wait is decided again whenever its VIP is reconciled, so it can end before its deadline.
//! `docs/contributing/election.md` has a table of the rules.
//!
//! Each speaker tells its peers in advance which grace periods it wants. It asks for none unless the user has given it
//! the failover profile `auto`.
//!
//! For example, n1 has that setting, and its speaker hangs. Its kernel still forwards connections, and answers n2's
//! ARP probes. Taking a VIP that is not steered would break those connections, so n2 first waits 4.5 s.
//!
//! [Glossary](crate::glossary): failover profile, grace period, steered.

pub(crate) mod owned;
mod unowned;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use self::unowned::{FormerOwner, UnownedVip};
use super::isolation::REJOIN_TIMEOUT;
use crate::k8s::node::NodeName;
use crate::ownership::candidates::Candidates;
use crate::ownership::timers::Timers;
use crate::ownership::timing::Timing;
use crate::ownership::vip::history::History;
use crate::placement::eligibility::out_of_service;
use crate::placement::pods::Pod;
use crate::reason::Reason;
use crate::time::Time;

/// How long a VIP that is not steered waits for a silent speaker whose kernel answers. This outlasts a stall of 4 s,
/// and still moves the VIP within 5 s. If that node has all the VIP's pods, the VIP waits 8 s instead.
pub(crate) const STALL_GRACE: Duration = Duration::from_millis(4_500);

/// How long a VIP waits for a silent node that has paused before, as a VM does for a snapshot. This outlasts a pause
/// of 3 s, and still moves the VIP within 4 s.
pub(crate) const PAUSE_GRACE: Duration = Duration::from_millis(3_500);

/// The longest wait for the node that has all of a VIP's pods. Kubernetes gives up on a silent node sooner. If it
/// still considers the node Ready by then, the pods may be reachable over another network.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// How long an excluded or drained node waits for a peer's speaker to restart, before it steps in as a last resort.
const LAST_RESORT_WAIT: Duration = Duration::from_secs(30);

/// Why a VIP is not moving yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wait {
    /// The node that should get the VIP: its former owner, or a better one than the current.
    pub node: NodeName,
    /// The reason code.
    pub reason: Reason,
    /// When the wait ends unless something changes; `None` if only a change ends it.
    pub until: Option<Time>,
}

/// The grace periods that a peer asks for, and what this speaker has observed of the peer's node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerState {
    /// [`STALL_GRACE`] if the peer has the failover profile `auto`, and otherwise zero.
    pub(crate) stall: Duration,
    /// [`PAUSE_GRACE`] if the peer has the failover profile `auto` and has paused before, and otherwise zero.
    pub(crate) pause: Duration,
    /// Whether the peer's speaker or kernel answers; `None` if the speaker is down and the kernel is not probed.
    pub(crate) is_alive: Option<bool>,
    /// Whether the peer's pods answer this node although its kernel is silent on the LAN.
    pub(crate) has_reachable_pods: bool,
    /// When the peer's speaker last failed or left.
    pub(crate) down_at: Time,
    /// When the peer's node last answered again after a silence.
    pub(crate) returned_at: Time,
}

/// Whether a peer's node is running, according to ARP or NDP probes of its kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kernel {
    /// The kernel replies to probes, or the node's speaker is up.
    Answers,
    Silent,
    NotProbed,
}

impl PeerState {
    const fn kernel(self) -> Kernel {
        match self.is_alive {
            Some(true) => Kernel::Answers,
            Some(false) => Kernel::Silent,
            None => Kernel::NotProbed,
        }
    }

    const fn asks_for_grace(self) -> bool {
        !self.stall.is_zero()
    }
}

/// The last time that one of this node's links came up.
#[derive(Clone, Copy, Debug, Default)]
struct LinkUp {
    at: Time,
    /// Until when a missing peer is assumed to be waiting for its own switch port.
    peers_expected_until: Time,
}

/// The current waits, and the observations that only the wait rules need.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits {
    /// When this speaker started, if it has the failover profile `auto`. No other profile asks for grace periods.
    auto_since: Option<Time>,
    peers: BTreeMap<NodeName, PeerState>,
    link_up: LinkUp,
    current: BTreeMap<IpAddr, Wait>,
}

impl Waits {
    /// Records, at startup, that this speaker has the failover profile `auto`.
    pub(crate) const fn enable_grace(&mut self, now: Time) {
        self.auto_since = Some(now);
    }

    /// Stores a peer's state. Returns whether it has changed.
    pub(crate) fn set_peer(&mut self, node: &NodeName, state: PeerState) -> bool {
        self.peers.insert(node.clone(), state) != Some(state)
    }

    /// Whether a pod's node has stopped answering. Kubernetes lists such a pod as ready for almost a minute.
    pub(crate) fn is_on_silent_node(&self, pod: &Pod) -> bool {
        let peer = pod.node().and_then(|node| self.peers.get(node));
        peer.is_some_and(|peer| peer.kernel() == Kernel::Silent && !peer.has_reachable_pods)
    }

    pub(crate) fn retain_peers(&mut self, is_known: impl Fn(&NodeName) -> bool) {
        self.peers.retain(|node, _| is_known(node));
    }

    /// Records that a local link has come up. The switch may have restarted, and its ports do not all open at once.
    /// Missing peers therefore get 3 s to return before this node takes their VIPs.
    pub(crate) fn note_link_up(&mut self, now: Time, timing: &Timing) {
        self.link_up = LinkUp {
            at: now,
            peers_expected_until: now + timing.cold_start,
        };
    }

    /// Records that a peer has appeared, so more switch ports may be opening. The other peers are expected for at
    /// least 1.5 s more, but for no longer than 4.5 s after the local link came up.
    pub(crate) fn note_peer_joined(&mut self, now: Time, timing: &Timing) {
        let link_up = &mut self.link_up;
        let extended = now.min(link_up.at + timing.cold_start) + REJOIN_TIMEOUT;
        link_up.peers_expected_until = link_up.peers_expected_until.max(extended);
    }

    pub(crate) const fn current(&self) -> &BTreeMap<IpAddr, Wait> {
        &self.current
    }

    pub(crate) fn is_waiting(&self, vip: IpAddr) -> bool {
        self.current.contains_key(&vip)
    }

    /// Ends a VIP's wait, and returns it.
    pub(crate) fn remove(&mut self, vip: IpAddr) -> Option<Wait> {
        self.current.remove(&vip)
    }

    /// Stores a wait and has the VIP reconciled at its deadline. If the deadline has passed, the VIP does not wait.
    pub(crate) fn set(&mut self, now: Time, vip: IpAddr, wait: Wait, timers: &mut Timers) {
        if let Some(until) = wait.until {
            if until <= now {
                self.current.remove(&vip);
                return;
            }
            timers.requeue_at(until, vip);
        }
        self.current.insert(vip, wait);
    }

    /// When the grace period of a failed peer ends. Until then, this node leaves the peer's BGP routes preferred.
    pub(crate) fn routes_until(&self, node: &NodeName) -> Option<Time> {
        let peer = self.peers.get(node)?;
        let period = match peer.kernel() {
            Kernel::Answers => peer.stall,
            Kernel::Silent | Kernel::NotProbed => peer.pause,
        };
        Some(peer.down_at + period)
    }

    /// Whether this speaker, at its exit, leaves a VIP to the next speaker on its node instead of handing it over. The
    /// kernel keeps forwarding the VIP's connections meanwhile, whereas a move would break them.
    ///
    /// A speaker that has yet to list the pods lets its peers decide. They take the VIP if another node has a pod.
    pub(crate) fn keeps_across_restart(&self, vip: IpAddr, candidates: Candidates<'_>) -> bool {
        if self.auto_since.is_none() || candidates.is_steered(vip) {
            return false;
        }
        candidates.pod_view().is_unknown(vip)
            || candidates.is_preferred_with_all_pods(vip, candidates.local())
    }

    /// How long an unowned VIP waits for its former owner. The deadline may have passed already.
    ///
    /// `previous` is the wait that was in effect after the VIP was last reconciled.
    pub(crate) fn for_unowned(
        &self,
        now: Time,
        vip: IpAddr,
        history: Option<&History>,
        previous: Option<&Wait>,
        candidates: Candidates<'_>,
        timing: &Timing,
    ) -> Option<Wait> {
        let former = FormerOwner::find(vip, history, previous, self.auto_since, candidates)?;
        let unowned = UnownedVip {
            now,
            vip,
            former,
            peer: self.state_of(former, candidates),
            is_steered: candidates.is_steered(vip),
            link_up: self.link_up,
            previous,
            candidates,
        };
        unowned.wait(timing)
    }

    /// The state of a former owner. Its grace periods arrive by gossip, so they may be unknown just after either
    /// speaker has started. If this speaker has the failover profile `auto`, it fills the gap: it assumes that the
    /// former owner is alive and uses `auto` too.
    fn state_of(&self, former: FormerOwner<'_>, candidates: Candidates<'_>) -> PeerState {
        let mut peer = self.peers.get(former.node).copied().unwrap_or_default();
        if self.auto_since.is_none() || peer.asks_for_grace() {
            return peer;
        }
        // Either this speaker has just started and knows the former owner only from the claim's status, or the
        // former owner's speaker is up.
        if former.is_known_only_from_status() || candidates.peers().is_live(former.node) {
            peer.stall = STALL_GRACE;
            peer.is_alive = Some(true);
        }
        peer
    }
}

/// Whether this node should wait for the speaker of `node` to restart, instead of acting as a last resort.
///
/// For example, this node is drained, and the speaker of the only other node exits for an upgrade. A drained node
/// takes VIPs when no other can. But the other node's kernel still answers, so its speaker will probably return, and
/// moving the VIPs would break their connections for nothing.
pub(crate) fn last_resort_awaits_restart(
    now: Time,
    node: &NodeName,
    state: PeerState,
    candidates: Candidates<'_>,
) -> bool {
    let peer = candidates.peers().get(node);
    let is_restarting = peer.is_some_and(|peer| peer.left_at().is_some() || peer.is_starting());
    if !is_restarting || state.kernel() != Kernel::Answers {
        return false;
    }
    if state.down_at + LAST_RESORT_WAIT <= now {
        return false;
    }
    // Steered VIPs can move here and back without harm.
    if candidates.is_fully_steered() {
        return false;
    }
    let local = candidates.cluster_state().nodes.get(candidates.local());
    local.and_then(out_of_service).is_some()
}

#[cfg(test)]
mod tests;
