//! Decides why a VIP waits or moves. `docs/contributing/election.md` has the table of reasons.
//!
//! [`Waits::takeover`] leaves an unowned VIP to its former owner, and [`Waits::handover`] keeps an owned one from a
//! better node. Both compute the result from the current state, so a wait ends as soon as its reason does.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::isolation::REJOIN_TIMEOUT;
use crate::k8s::node::NodeName;
use crate::ownership::candidates::Candidates;
use crate::ownership::timers::Timers;
use crate::ownership::timing::Timing;
use crate::ownership::vip::history::History;
use crate::ownership::vip::owned::Owned;
use crate::reason::{MoveReason, Reason};
use crate::time::Time;

/// Outlasts a stall of 4 s, and moves a VIP within 5 s.
pub(crate) const STALL_GRACE: Duration = Duration::from_millis(4_500);

/// Outlasts a pause of 3 s, and moves a VIP within 4 s.
pub(crate) const PAUSE_GRACE: Duration = Duration::from_millis(3_500);

/// Outlasts the replacement of a speaker's pod, and moves a VIP within 10 s.
const SPEAKER_RESTART: Duration = Duration::from_secs(8);

/// Kubernetes gives up on a silent node sooner. A node that it still considers Ready may be reachable on another network.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// A node whose own port opens can hear of new pods this much earlier than it hears their former node.
const REDISCOVERY: Duration = Duration::from_millis(100);

/// How long a last resort lets a speaker restart.
const LAST_RESORT: Duration = Duration::from_secs(30);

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

/// The grace periods that a peer asks for, and the state of its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerState {
    pub(crate) stall: Duration,
    pub(crate) pause: Duration,
    /// Whether its speaker or kernel answers; `None` if the kernel is not probed.
    pub(crate) is_alive: Option<bool>,
    /// Whether its pods answer this node although its kernel is silent on the LAN.
    pub(crate) has_reachable_pods: bool,
    /// When its speaker last failed or left.
    pub(crate) down_at: Time,
    /// When it last answered after a silence.
    pub(crate) returned_at: Time,
}

impl PeerState {
    fn grace(self) -> (Reason, Duration) {
        match self.is_alive {
            Some(true) => (Reason::SpeakerAway, self.stall),
            _ => (Reason::PausedBefore, self.pause),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Waits {
    /// When this speaker started, if its profile has grace periods.
    started_at: Option<Time>,
    peers: BTreeMap<NodeName, PeerState>,
    /// When a link last came up, and until when the ports of other nodes may follow.
    link_up: (Time, Time),
    current: BTreeMap<IpAddr, Wait>,
}

impl Waits {
    pub(crate) const fn enable_grace(&mut self, now: Time) {
        self.started_at = Some(now);
    }

    /// Returns whether the state has changed.
    pub(crate) fn set_peer(&mut self, node: &NodeName, state: PeerState) -> bool {
        self.peers.insert(node.clone(), state) != Some(state)
    }

    pub(crate) fn retain_peers(&mut self, is_known: impl Fn(&NodeName) -> bool) {
        self.peers.retain(|node, _| is_known(node));
    }

    pub(crate) fn note_link_up(&mut self, now: Time, timing: &Timing) {
        self.link_up = (now, now + timing.cold_start);
    }

    /// A peer has appeared, so more ports may be opening.
    pub(crate) fn note_peer_joined(&mut self, now: Time, timing: &Timing) {
        let (at, until) = &mut self.link_up;
        *until = (*until).max(now.min(*at + timing.cold_start) + REJOIN_TIMEOUT);
    }

    pub(crate) const fn current(&self) -> &BTreeMap<IpAddr, Wait> {
        &self.current
    }

    /// Stores a decision, and has the VIP reconciled at its deadline. Returns whether the VIP waits.
    pub(crate) fn set(&mut self, now: Time, vip: IpAddr, wait: Option<Wait>, timers: &mut Timers) -> bool {
        self.current.remove(&vip);
        let wait = wait.filter(|wait| {
            !wait
                .until
                .is_some_and(|at| timers.passed_or_requeue(now, at, vip))
        });
        wait.map(|wait| self.current.insert(vip, wait)).is_some()
    }

    /// Until when the BGP routes of a failed peer stand.
    pub(crate) fn routes_until(&self, node: &NodeName) -> Option<Time> {
        self.peers.get(node).map(|peer| peer.down_at + peer.grace().1)
    }

    /// Whether a last resort stays out of service for a peer whose speaker has left.
    pub(crate) fn expects_restart(now: Time, peer: PeerState) -> bool {
        peer.is_alive == Some(true) && now < peer.down_at + LAST_RESORT
    }

    /// Whether this speaker, at its exit, leaves a VIP to the next one on its node.
    pub(crate) fn keeps(&self, vip: IpAddr, view: Candidates<'_>) -> bool {
        self.started_at.is_some() && !view.is_protected(vip) && view.belongs_on(vip, view.local())
    }

    /// The longest wait of an unowned VIP for its former owner.
    pub(crate) fn takeover(
        &self,
        now: Time,
        (vip, history): (IpAddr, Option<&History>),
        view: Candidates<'_>,
        timing: &Timing,
    ) -> Option<Wait> {
        let loss = history
            .and_then(History::last_loss)
            .filter(|loss| loss.node.is_some());
        let (node, since) = match loss {
            Some(loss) => (loss.node.as_ref()?, history?.unowned_since()?),
            // This speaker has started since.
            None => {
                let cluster = view.cluster_state();
                let named = cluster.claims.get(&vip)?.status_owner.as_ref();
                (named.filter(|node| cluster.is_ready(node))?, self.started_at?)
            }
        };
        let (is_live, is_protected) = (view.peers().is_live(node), view.is_protected(vip));
        let mut peer = self.peers.get(node).copied().unwrap_or_default();
        // A peer whose periods may not have arrived counts as alive, and as having this speaker's profile.
        if self.started_at.is_some() && peer.stall.is_zero() && (loss.is_none() || is_live) {
            (peer.stall, peer.is_alive) = (STALL_GRACE, Some(true));
        }
        let was = |reason| loss.is_some_and(|loss| loss.reason == reason);
        // A node whose cable was pulled reports a release when it returns.
        let is_returning = self.current.contains_key(&vip) || view.peers().ready().all(|(it, _)| it != node);
        let has_failed =
            loss.is_none() || was(MoveReason::NodeDown) || was(MoveReason::Ineligible) && is_returning;
        // No pod can start without the API server, which is probably down if the owner lost it too, or went with it.
        let knows_pods =
            view.pod_view().was_current_at(since) || view.peers().get(node).is_some_and(|it| it.lacked_api);
        // In a rolling update, the next speaker can exit before this one has listed the pods.
        let is_listing = view.pods().is_outdated() && !view.cluster_state().is_outdated;
        let has_pods = !peer.stall.is_zero()
            && !peer.has_reachable_pods
            && (was(MoveReason::Leave) && !is_protected || has_failed && knows_pods)
            && (view.belongs_on(vip, node) || was(MoveReason::Leave) && is_listing);
        let current = self.current.get(&vip);
        let last = current.filter(|it| it.reason == Reason::PodsNodeSilent);
        let grace = if view.is_ruled_out(vip, node) {
            None
        } else if has_pods && peer.is_alive == Some(false) {
            Some((Reason::PodsNodeSilent, LONGEST_WAIT))
        } else if has_pods && (!is_protected || since < peer.returned_at) {
            let silence = peer.returned_at.saturating_since(since);
            Some((Reason::SpeakerAway, LONGEST_WAIT.min(silence + SPEAKER_RESTART)))
        } else if peer.is_alive == Some(false) && since < now && (last.is_some() || current.is_none()) {
            // A new pod has ended the wait, and that for a pause does not follow it.
            None
        } else {
            Some(peer.grace()).filter(|(_, period)| has_failed && !is_protected && !period.is_zero())
        };
        // A speaker that is back in time may finish syncing.
        let sync = timing.sync * u32::from(is_live);
        // A restarting switch takes all links down, and brings them up one by one.
        let may_be_unplugged =
            since < self.link_up.0 && (was(MoveReason::NodeDown) || was(MoveReason::Ineligible));
        let waits = [
            grace.map(|(reason, period)| (reason, since + period + sync)),
            may_be_unplugged.then_some((Reason::LinksReturning, self.link_up.1)),
            last.and_then(|last| Some((last.reason, last.until?.min(now + REDISCOVERY)))),
        ];
        let (reason, until) = waits.into_iter().flatten().max_by_key(|(_, until)| *until)?;
        (node != view.local()).then(|| Wait {
            node: node.clone(),
            reason,
            until: Some(until),
        })
    }

    /// The reason to move an owned VIP to a better candidate, and the wait before that.
    pub(crate) fn handover(
        now: Time,
        vip: IpAddr,
        (owned, history): (&mut Owned, &History),
        view: Candidates<'_>,
        timing: &Timing,
    ) -> Option<(MoveReason, Wait)> {
        let request = view.cluster_state().claims.get(&vip)?.move_to.as_ref();
        let best = view
            .preferred(vip)
            .into_iter()
            .max_by_key(|node| view.priority(vip, node));
        let best = best.filter(|_| owned.offer().is_none());
        let is_by_user =
            best.is_some_and(|node| view.preference(vip, node) > view.preference(vip, view.local()));
        let (is_protected, moves) = (view.is_protected(vip), history.moves());
        let is_in_use = owned.usage.may_have_connections(now);
        let stays = !is_by_user && (view.pods().is_outdated() || is_in_use && !is_protected);
        let wanted = best.map(|node| match Some(node) == request {
            true => MoveReason::Requested,
            false => MoveReason::Preferred,
        });
        let (held_until, earliest) = owned.hold_down.update(|hold_down| {
            hold_down.set_request(request, true);
            (
                hold_down.due_at(now, wanted.filter(|_| !stays), moves, timing),
                hold_down.earliest(moves, timing),
            )
        });
        let recovered_at = view.peers().get(best?)?.recovered_at();
        // Pods that restart in a loop on two nodes would pass the VIP back and forth.
        let may_flap = view.pods().on(vip, view.local()).is_some() && moves.has_recent(now, timing);
        let follows_change = !is_by_user && !may_flap && now < view.pod_view().new_until(vip);
        let until = held_until.map(|held_until| match follows_change {
            true if is_protected => recovered_at,
            // By the time the node has recovered, the VIP may be in use.
            true => now,
            false if is_by_user || is_in_use => held_until.max(recovered_at),
            false => earliest.max(recovered_at),
        });
        let reason = if stays {
            Reason::OpenConnections
        } else {
            Reason::HoldDown
        };
        Some((
            wanted?,
            Wait {
                node: best?.clone(),
                reason,
                until,
            },
        ))
    }
}
