//! Lets former owners take their VIPs back after all nodes lost their links, as when the switch restarts.
//!
//! Each owner released its VIPs, and the usual ranking would assign them afresh. A node whose link has just come up
//! therefore ranks the former owner first for the VIPs that were already unowned, and gives its port time to return.
//! A VIP whose owner fails later is not affected.

use std::net::IpAddr;

use super::isolation::REJOIN_TIMEOUT;
use crate::k8s::node::NodeName;
use crate::ownership::peers::Peers;
use crate::ownership::timing::Timing;
use crate::ownership::vip::{Orphan, Vips};
use crate::placement::record::LAST_SLOT;
use crate::reason::MoveReason;
use crate::time::Time;

/// The wait for former owners after a link came up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reclaim {
    link_up_at: Time,
    until: Time,
}

impl Reclaim {
    pub(super) fn new(now: Time, timing: &Timing) -> Self {
        Self {
            link_up_at: now,
            until: now + timing.cold_start,
        }
    }

    /// Waits longer because a peer has appeared, so more ports may be opening.
    pub(super) fn extend(&mut self, now: Time, timing: &Timing) {
        let latest = self.link_up_at + timing.cold_start;
        self.until = self.until.max(now.min(latest) + REJOIN_TIMEOUT);
    }

    /// The node that may reclaim an orphan, if any.
    pub(super) fn former_owner(self, now: Time, vip: IpAddr, vips: &Vips) -> Option<NodeName> {
        let (orphan, history) = (vips.orphan(vip)?, vips.history(vip)?);
        let (loss, since) = (
            history.last_loss()?,
            history.unowned_since().unwrap_or(orphan.since),
        );
        let is_involuntary = matches!(loss.reason, MoveReason::NodeDown | MoveReason::Ineligible);
        let applies = is_involuntary && since < self.link_up_at && now < self.until + REJOIN_TIMEOUT;
        loss.node.as_ref().filter(|_| applies).cloned()
    }

    /// Puts the former owner ahead of all other candidates.
    pub(super) fn reorder(self, orphan: &mut Orphan, former_owner: NodeName, peers: &Peers) {
        let Some(turn) = &mut orphan.turn else {
            return;
        };
        if former_owner == *peers.local() {
            turn.slot = 0;
        } else {
            turn.slot = (turn.slot + 1).min(LAST_SLOT);
            turn.since = turn.since.max(self.until);
        }
        if peers.is_live(&former_owner) {
            orphan.first = Some(former_owner);
        }
    }
}
