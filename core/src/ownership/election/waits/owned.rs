//! The rules for when this node hands a VIP to a better candidate. Start reading at [`OptionalMove::wait`].
//!
//! These moves are optional, because this node is still a candidate itself. If it is not, `gain` decides.
//!
//! For example, the user prefers n1, and n2 took the VIP a minute ago when n1 rebooted. Once n1 is a candidate again,
//! n2 waits for the *hold-down* in case n1 is flapping: 10 s, doubled for the one recent move. Then it offers the VIP.
//!
//! A move breaks the VIP's connections unless the datapath steers them. The wait therefore depends on the motive:
//!
//! | Motive | Wait |
//! |---|---|
//! | The user has just requested the target | None |
//! | The user prefers the target, or requested it before this node took the VIP | The hold-down, and a preflight after a boot |
//! | The target has a better pod, but connections could break | Until none could |
//! | The target has a better pod, and the pods have just changed | Usually none |
//! | The target has a better pod, and the VIP has steered connections | The hold-down |
//! | The target has a better pod, and the VIP has no connections | Only after four recent moves |
//!
//! Most moves also wait for two more times. `retry_at` ends the backoff after a declined offer, and
//! `target_recovered_at` ends the target's recovery from an outage.

use std::net::IpAddr;

use super::Wait;
use crate::k8s::node::NodeName;
use crate::ownership::candidates::Candidates;
use crate::ownership::timing::Timing;
use crate::ownership::vip::damping::{HoldDown, Moves};
use crate::ownership::vip::owned::Owned;
use crate::placement::cluster_state::ClaimInfo;
use crate::reason::{MoveReason, Reason};
use crate::time::Time;

/// Why the target ranks higher than this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Motive {
    /// The claim's move-to annotation names the target.
    Requested,
    /// The target has a greater weight in `preferredNodes`.
    Preferred,
    /// The user prefers neither node, and the target has a better pod: ready, then unready, then terminating, then none.
    BetterPod,
}

/// A possible move of an owned VIP to the best candidate.
#[derive(Debug)]
pub(crate) struct OptionalMove<'a> {
    now: Time,
    vip: IpAddr,
    target: &'a NodeName,
    motive: Motive,
    /// 1.2 s after the target or one of its links last came back. Until then, its kernel may be waiting to repeat a
    /// lost ARP or NDP request, and be unable to reply to clients.
    target_recovered_at: Time,
    /// Clients may have connections through this node.
    is_in_use: bool,
    /// The datapath carries the VIP's connections, so a move breaks none.
    is_steered: bool,
    candidates: Candidates<'a>,
}

impl<'a> OptionalMove<'a> {
    /// The move to the best candidate. `None` if no candidate is better than this node, or the VIP is on offer already.
    pub(crate) fn find(now: Time, vip: IpAddr, owned: &Owned, candidates: Candidates<'a>) -> Option<Self> {
        if owned.offer().is_some() {
            return None;
        }
        let better = candidates.preferred(vip);
        let target = better
            .into_iter()
            .max_by_key(|node| candidates.priority(vip, node))?;
        let peer = candidates.peers().get(target)?;
        let preference = candidates.preference(vip, target);
        let motive = if preference.is_requested {
            Motive::Requested
        } else if preference > candidates.preference(vip, candidates.local()) {
            Motive::Preferred
        } else {
            Motive::BetterPod
        };
        Some(Self {
            now,
            vip,
            target,
            motive,
            target_recovered_at: peer.recovered_at(),
            is_in_use: owned.usage.may_have_connections(now),
            is_steered: candidates.is_steered(vip),
            candidates,
        })
    }

    /// The reason that the offer carries.
    pub(crate) const fn reason(&self) -> MoveReason {
        match self.motive {
            Motive::Requested => MoveReason::Requested,
            Motive::Preferred | Motive::BetterPod => MoveReason::Preferred,
        }
    }

    /// The wait before the move. If its deadline has passed, the VIP moves now. Call [`update_hold_down`] first.
    pub(crate) fn wait(&self, owned: &Owned, moves: &Moves, timing: &Timing) -> Wait {
        if self.stays_for_connections() {
            return Wait {
                node: self.target.clone(),
                reason: Reason::OpenConnections,
                until: None,
            };
        }
        let unstarted = HoldDown::default();
        let hold_down = owned.hold_down.get().unwrap_or(&unstarted);
        let until = match self.motive {
            Motive::Requested if hold_down.is_request_new() => self.on_new_request(hold_down),
            Motive::Requested | Motive::Preferred => self.after_hold_down(hold_down, moves, timing),
            Motive::BetterPod if self.follows_pod_change(owned, moves, timing) => self.on_pod_change(),
            // The datapath steers these connections. Unsteered ones have caused the early return above.
            Motive::BetterPod if self.is_in_use => self.after_hold_down(hold_down, moves, timing),
            Motive::BetterPod => self.while_unused(hold_down, moves, timing),
        };
        Wait {
            node: self.target.clone(),
            reason: Reason::HoldDown,
            until: Some(until),
        }
    }

    /// Whether a target that may have just booted must first show that it forwards the VIP.
    pub(crate) fn needs_preflight(&self, owned: &Owned) -> bool {
        let is_return = match self.motive {
            Motive::Requested => !owned.hold_down.get().is_some_and(HoldDown::is_request_new),
            Motive::Preferred => true,
            // During a preflight, clients would connect to the pod, and so keep the VIP away from it for good.
            Motive::BetterPod => false,
        };
        let has_pods = self.candidates.pods().of(self.vip).next().is_some();
        // With the datapath, the target is a candidate only once its proxy is ready.
        is_return && !self.is_steered && (has_pods || self.is_in_use)
    }

    /// Whether the VIP stays here to protect open connections. Only the user's choice of a node justifies breaking
    /// them; a better pod does not.
    fn stays_for_connections(&self) -> bool {
        if self.motive != Motive::BetterPod {
            return false;
        }
        // `is_in_use` is inferred from the history of the EndpointSlices. While their watch fails, neither that nor
        // the pods' locations can be trusted.
        if self.candidates.pods().is_outdated() {
            return true;
        }
        self.is_in_use && !self.is_steered
    }

    /// A request that the user made while this node owned the VIP skips the hold-down, however often the VIP has moved.
    fn on_new_request(&self, hold_down: &HoldDown) -> Time {
        self.now.max(hold_down.retry_at()).max(self.target_recovered_at)
    }

    /// The move must have been possible for 10 s without interruption, or for longer after recent moves.
    fn after_hold_down(&self, hold_down: &HoldDown, moves: &Moves, timing: &Timing) -> Time {
        let since = hold_down.since().unwrap_or(self.now);
        moves
            .allowed_at(since, timing)
            .max(hold_down.retry_at())
            .max(self.target_recovered_at)
    }

    /// Whether the VIP's pods changed or it got its first owner within the last second, so that it may follow its pods
    /// without any damping.
    fn follows_pod_change(&self, owned: &Owned, moves: &Moves, timing: &Timing) -> bool {
        // Pods that restart in a loop on two nodes would pass the VIP back and forth.
        let has_local_pod = self
            .candidates
            .pods()
            .on(self.vip, self.candidates.local())
            .is_some();
        if has_local_pod && moves.has_recent(self.now, timing) {
            return false;
        }
        owned.usage.is_exempt(self.now) || self.now < self.candidates.pod_view().change_is_new_until(self.vip)
    }

    /// When to follow a pod that has just appeared. Without the datapath, the VIP must move now: clients will soon
    /// connect to the new pod, and their connections would keep the VIP here. A steered VIP can move at any time, so
    /// it waits for the target to recover.
    const fn on_pod_change(&self) -> Time {
        if self.is_steered {
            self.target_recovered_at
        } else {
            self.now
        }
    }

    /// A VIP without connections skips the hold-down, but stays while it has four recent moves.
    fn while_unused(&self, hold_down: &HoldDown, moves: &Moves, timing: &Timing) -> Time {
        moves
            .blocked_until(timing)
            .max(hold_down.retry_at())
            .max(self.target_recovered_at)
    }
}

/// Runs a VIP's hold-down while a move is possible, and stops it otherwise. A changed request restarts it.
pub(crate) fn update_hold_down(
    now: Time,
    owned: &mut Owned,
    claim: &ClaimInfo,
    wanted: Option<&OptionalMove<'_>>,
) {
    owned.hold_down.update(|hold_down| {
        hold_down.set_request(claim.move_to.as_ref());
        match wanted {
            Some(wanted) if !wanted.stays_for_connections() => hold_down.start_if_stopped(now),
            _ => hold_down.stop(),
        }
    });
}
