//! The rules by which a VIP without an owner waits for its former owner. Start reading at [`UnownedVip::wait`].
//!
//! For example, n1 owns a VIP, runs its only pod, and loses power. n2 could take the VIP at once, but would have no pod
//! to forward to, and would break the connections that resume if n1 has only paused. So n2 waits for up to 60 s. When
//! a pod becomes ready on another node, the wait ends 100 ms later, and the usual takeover follows.
//!
//! When a speaker's heartbeats stop, its peers send ARP or NDP probes to its node (see `speaker/grace.rs`). A reply
//! means that only the speaker has failed, and that the kernel still forwards the VIP's connections. A node that does
//! not reply is *silent*. It may be dead, or it may be a VM that has paused for a snapshot.
//!
//! Each speaker tells its peers in advance which grace periods it wants. It asks for them only if the user has given it
//! the failover profile `auto`.
//!
//! A *ready* speaker is one that has finished its startup. That is unrelated to the Ready condition of its Node.
//!
//! [Glossary](crate::glossary): failover profile, grace period.

use std::net::IpAddr;
use std::time::Duration;

use super::{Kernel, LONGEST_WAIT, LinkUp, PeerState, Wait};
use crate::k8s::node::NodeName;
use crate::ownership::candidates::Candidates;
use crate::ownership::election::isolation::REDISCOVERY_DELAY;
use crate::ownership::timing::Timing;
use crate::ownership::vip::history::History;
use crate::reason::{MoveReason, Reason};
use crate::time::Time;

/// How long a VIP waits for a new speaker to appear on the node of its pods. This outlasts the replacement of a
/// speaker's pod, and still moves the VIP within 10 s.
const RESTART_GRACE: Duration = Duration::from_secs(8);

/// How much longer the VIP waits for a new speaker to finish its startup. That takes up to 7 s for the first health
/// check, and 1 s to sync. No node answers ARP or NDP meanwhile, so a speaker that needs longer counts as broken.
const STARTUP_GRACE: Duration = Duration::from_secs(8);

/// The node that last owned a VIP.
#[derive(Clone, Copy, Debug)]
pub(super) struct FormerOwner<'a> {
    pub(super) node: &'a NodeName,
    departure: Departure,
    /// Since when this speaker has known the VIP to be unowned. Grace periods count from this time.
    lost_at: Time,
}

/// How the former owner lost the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Departure {
    /// This speaker did not see the loss, usually because it started later. The claim's status names the node.
    Unobserved,
    /// The node's speaker timed out, or crashed and was replaced.
    Down,
    /// The node has probably returned after its cable was pulled. It released the VIP as ineligible when it lost the
    /// link, but could not tell its peers then. The late release is recognized in either of two ways: the VIP is
    /// waiting already, or the node's speaker is not ready.
    Unplugged,
    /// The node released the VIP as ineligible while its speaker was ready and in contact.
    Ineligible,
    /// The node's speaker shut down in an orderly way, as for an upgrade.
    Exited,
    /// The node released the VIP because it was drained or the claim was deleted.
    Released,
}

impl Departure {
    const fn is_failure(self) -> bool {
        matches!(self, Self::Unobserved | Self::Down | Self::Unplugged)
    }

    const fn may_be_link_loss(self) -> bool {
        matches!(self, Self::Down | Self::Unplugged | Self::Ineligible)
    }
}

impl<'a> FormerOwner<'a> {
    /// Identifies and classifies a VIP's former owner. `None` means that there is no node to wait for.
    ///
    /// `previous` is the VIP's wait so far. `auto_since` is this speaker's start time, and is `None` unless its
    /// failover profile is `auto`.
    pub(super) fn find(
        vip: IpAddr,
        history: Option<&'a History>,
        previous: Option<&Wait>,
        auto_since: Option<Time>,
        candidates: Candidates<'a>,
    ) -> Option<Self> {
        if let Some(history) = history
            && let Some(loss) = history.last_loss()
            && let Some(node) = &loss.node
        {
            let lost_at = history.unowned_since()?;
            let departure = match loss.reason {
                MoveReason::NodeDown => Departure::Down,
                MoveReason::Ineligible if previous.is_some() || !candidates.peers().is_ready(node) => {
                    Departure::Unplugged
                }
                MoveReason::Ineligible => Departure::Ineligible,
                MoveReason::Leave => Departure::Exited,
                _ => Departure::Released,
            };
            return Some(Self {
                node,
                departure,
                lost_at,
            });
        }
        Self::from_status(vip, auto_since, candidates)
    }

    /// Takes the former owner from the claim's status, for a speaker that did not see the loss. The time of the loss is
    /// unknown, so this speaker's start stands in for it.
    ///
    /// Requires that this speaker has the failover profile `auto`, and that the former owner's Node is Ready or may have
    /// all the pods. A NotReady node is usually dead, but the connections to its pods work if only its kubelet is.
    fn from_status(vip: IpAddr, auto_since: Option<Time>, candidates: Candidates<'a>) -> Option<Self> {
        let started_at = auto_since?;
        let cluster = candidates.cluster_state();
        let claim = cluster.claims.get(&vip)?;
        let node = claim.status_owner.as_ref()?;
        let may_have_all_pods =
            candidates.pod_view().is_unknown(vip) || candidates.pods().depends_on(vip, node);
        if !cluster.is_ready(node) && !may_have_all_pods {
            return None;
        }
        Some(Self {
            node,
            departure: Departure::Unobserved,
            lost_at: started_at,
        })
    }

    pub(super) fn is_known_only_from_status(self) -> bool {
        self.departure == Departure::Unobserved
    }
}

/// Why and until when one rule wants the VIP to wait.
#[derive(Clone, Copy, Debug)]
struct Delay {
    reason: Reason,
    until: Time,
}

/// The inputs of the rules for one VIP.
#[derive(Debug)]
pub(super) struct UnownedVip<'a> {
    pub(super) now: Time,
    pub(super) vip: IpAddr,
    pub(super) former: FormerOwner<'a>,
    /// The former owner's grace periods, and the state of its node.
    pub(super) peer: PeerState,
    /// The datapath carries the VIP's connections, so a move breaks none.
    pub(super) is_steered: bool,
    /// When one of this node's links last came up.
    pub(super) link_up: LinkUp,
    /// The wait that was in effect after the VIP was last reconciled.
    pub(super) previous: Option<&'a Wait>,
    pub(super) candidates: Candidates<'a>,
}

impl UnownedVip<'_> {
    /// The longest of three independent waits. If several end together, the last one listed gives the reason.
    pub(super) fn wait(&self, timing: &Timing) -> Option<Wait> {
        // A node does not wait for itself.
        if self.former.node == self.candidates.local() {
            return None;
        }
        let delays = [
            self.grace_period(timing),
            self.links_returning(),
            self.rediscovery(),
        ];
        let longest = delays.into_iter().flatten().max_by_key(|delay| delay.until)?;
        Some(Wait {
            node: self.former.node.clone(),
            reason: longest.reason,
            until: Some(longest.until),
        })
    }

    /// The time that the former owner gets to return.
    ///
    /// A speaker that has just returned announces nothing until it has learned from its peers who owns each VIP. It
    /// gets 1 s more for that (`timing.sync`).
    fn grace_period(&self, timing: &Timing) -> Option<Delay> {
        let mut delay = self.first_grace_rule()?;
        if self.candidates.peers().is_live(self.former.node) {
            delay.until = delay.until + timing.sync;
        }
        Some(delay)
    }

    /// The result of the first rule that applies, even if its deadline has passed.
    fn first_grace_rule(&self) -> Option<Delay> {
        // The former owner's speaker is running, but will not take this VIP back. Waiting cannot help.
        if self.candidates.is_ruled_out(self.vip, self.former.node) {
            return None;
        }
        if self.needs_pods_node() {
            if let Some(delay) = self.pods_node_silent() {
                return Some(delay);
            }
            if let Some(delay) = self.speaker_restarting() {
                return Some(delay);
            }
        }
        // The remaining rules keep connections open through a short failure. The datapath does that without a wait.
        if self.is_steered || !self.former.departure.is_failure() {
            return None;
        }
        match self.peer.kernel() {
            Kernel::Answers => self.speaker_stalled(),
            Kernel::Silent | Kernel::NotProbed => self.paused_before(),
        }
    }

    /// Whether the former owner is worth a long wait, because no other node has a pod that serves the VIP.
    fn needs_pods_node(&self) -> bool {
        if !self.peer.asks_for_grace() {
            return false;
        }
        // A new owner could forward to the pods over another network.
        if self.peer.has_reachable_pods {
            return false;
        }
        let has_all_pods = || {
            self.candidates
                .is_preferred_with_all_pods(self.vip, self.former.node)
        };
        // A speaker that has yet to list the pods assumes that the former owner has them all. The assumption must not
        // delay the failover from a dead node, so it holds for a silent one only if a peer can decide instead.
        let are_pods_unknown = self.candidates.pod_view().is_unknown(self.vip);
        match self.former.departure {
            Departure::Unobserved | Departure::Down | Departure::Unplugged if are_pods_unknown => {
                self.peer.kernel() == Kernel::Answers || self.has_informed_peer()
            }
            Departure::Unobserved | Departure::Down | Departure::Unplugged => {
                has_all_pods() && (self.trusts_pod_list() || self.has_informed_peer())
            }
            // An exiting speaker leaves a VIP to its successor only to keep connections open. A steered VIP keeps them
            // when it moves.
            Departure::Exited if self.is_steered => false,
            Departure::Exited if are_pods_unknown => {
                self.peer.kernel() != Kernel::Silent || self.has_informed_peer()
            }
            // The former owner's reason for not handing the VIP over counts for more than an outdated list.
            Departure::Exited => has_all_pods() || self.candidates.is_listing_pods(),
            Departure::Ineligible | Departure::Released => false,
        }
    }

    /// Whether another candidate has working watches, and so takes the VIP if a pod elsewhere serves.
    fn has_informed_peer(&self) -> bool {
        let others = self.candidates.others(self.vip);
        let mut profiles = self.candidates.peers().profiles();
        profiles.any(|(node, profile)| profile.follows_api && others.contains(&node))
    }

    /// Whether this speaker can rely on its list of pods, even if its watch is failing.
    ///
    /// An outdated list might lack a new pod on another node, and the VIP would then wait needlessly. But no pod can
    /// start while the API server is down for everyone. Either of two signs suggests such an outage:
    ///
    /// - This speaker's watch worked until the former owner failed.
    /// - The former owner had lost its watches too.
    fn trusts_pod_list(&self) -> bool {
        // A starting speaker's pods count as outdated until its other lists are complete too, but they are fresh.
        if !self.candidates.pod_view().was_listed() && !self.candidates.has_failing_watch() {
            return true;
        }
        if self.candidates.pod_view().was_current_at(self.former.lost_at) {
            return true;
        }
        let former = self.candidates.peers().get(self.former.node);
        former.is_some_and(|peer| peer.lacked_api)
    }

    /// The pods' node is silent, so no owner could serve the VIP, steered or not. Waits 60 s.
    fn pods_node_silent(&self) -> Option<Delay> {
        if self.peer.kernel() != Kernel::Silent {
            return None;
        }
        Some(self.after_loss(Reason::PodsNodeSilent, LONGEST_WAIT))
    }

    /// Waits for a speaker to start on the pods' node, which is not silent.
    ///
    /// The speaker gets 8 s from the loss. If the node was silent in between, the 8 s count from its return instead.
    /// For example, a node that is silent for 30 s gets 38 s in all. A speaker that appears in that time gets up to
    /// 8 s more to finish its startup. The limit is 60 s.
    ///
    /// A steered VIP waits only if the node has been silent.
    fn speaker_restarting(&self) -> Option<Delay> {
        // Zero unless the node has returned from a silence since the loss.
        let silence = self.peer.returned_at.saturating_since(self.former.lost_at);
        if self.is_steered && silence.is_zero() {
            return None;
        }
        let mut period = silence + RESTART_GRACE;
        if !self.is_steered
            && let Some(end) = self.end_of_startup()
        {
            let needed = end.saturating_since(self.former.lost_at);
            period = needed.clamp(period, period + STARTUP_GRACE);
        }
        Some(self.after_loss(Reason::SpeakerAway, period.min(LONGEST_WAIT)))
    }

    /// Until when the latest speaker on the former owner's node counts as starting.
    fn end_of_startup(&self) -> Option<Time> {
        let peers = self.candidates.peers();
        let speaker = peers.get(self.former.node)?;
        if speaker.left_at().is_some() {
            return None;
        }
        if speaker.is_starting() {
            return Some(self.former.lost_at + LONGEST_WAIT);
        }
        if peers.is_live(self.former.node) {
            // The speaker is ready, and may still be taking its VIPs back.
            return speaker.progress_at();
        }
        // The speaker has timed out, and may only have stalled.
        Some(self.peer.down_at + self.peer.stall)
    }

    /// The former owner's speaker has failed, but its kernel still forwards the connections that a move would break.
    /// Waits 4.5 s, which outlasts a stall of 4 s.
    fn speaker_stalled(&self) -> Option<Delay> {
        if !self.peer.asks_for_grace() {
            return None;
        }
        Some(self.after_loss(Reason::SpeakerAway, self.peer.stall))
    }

    /// The former owner's node does not answer, but has returned from such a silence before, as a VM does after a
    /// snapshot. Waits 3.5 s, which outlasts a pause of 3 s.
    fn paused_before(&self) -> Option<Delay> {
        if self.peer.pause.is_zero() {
            return None;
        }
        if self.peer.kernel() == Kernel::Silent && self.is_too_late_for_pause_grace() {
            return None;
        }
        Some(self.after_loss(Reason::PausedBefore, self.peer.pause))
    }

    /// Whether the VIP should move although the former owner has paused before.
    fn is_too_late_for_pause_grace(&self) -> bool {
        // The VIP has only just lost its owner, so the wait may begin.
        if self.now <= self.former.lost_at {
            return false;
        }
        match self.previous {
            // A VIP that has waited for its pods' node should move as soon as another node has a pod.
            Some(previous) => previous.reason == Reason::PodsNodeSilent,
            // A VIP that has stopped waiting does not start again.
            None => true,
        }
    }

    /// Waits if one of this node's links came up after the loss. A restarting switch takes all links down and brings
    /// them up one by one, so the former owner's link may be next.
    ///
    /// The wait ends 3 to 4.5 s after the local link came up. It applies to every failover profile, and to steered VIPs
    /// too.
    fn links_returning(&self) -> Option<Delay> {
        if !self.former.departure.may_be_link_loss() {
            return None;
        }
        if self.link_up.at <= self.former.lost_at {
            return None;
        }
        Some(Delay {
            reason: Reason::LinksReturning,
            until: self.link_up.peers_expected_until,
        })
    }

    /// Continues the wait for a silent node for 100 ms after its cause has ended, as when another node gets a pod.
    ///
    /// This node may have been the one that was cut off. When its port opens, it can learn of new pods slightly before
    /// it hears the former owner, which still announces the VIP.
    ///
    /// While the cause lasts, the 60 s of [`Self::pods_node_silent`] are the longer wait. The first call after that
    /// shortens the deadline to 100 ms from now. Later calls get that deadline back in `previous`, and `min` keeps it
    /// from sliding.
    fn rediscovery(&self) -> Option<Delay> {
        let previous = self.previous?;
        if previous.reason != Reason::PodsNodeSilent {
            return None;
        }
        let deadline = previous.until?;
        Some(Delay {
            reason: Reason::PodsNodeSilent,
            until: deadline.min(self.now + REDISCOVERY_DELAY),
        })
    }

    fn after_loss(&self, reason: Reason, period: Duration) -> Delay {
        Delay {
            reason,
            until: self.former.lost_at + period,
        }
    }
}
