//! Interprets a peer's report that the reply for a VIP was missing or came from another host.
//!
//! An owner cannot detect either case itself. A host that takes an address silently replies only to requesters, and an
//! owner behind a filter or a broken port does not know that its replies are lost.

use std::time::Duration;

use crate::net::interface::MacAddress;
use crate::ownership::peers::Peers;
use crate::ownership::timing::Timing;
use crate::ownership::wire::message::Checked;
use crate::reason::Unconfirmed;

/// The host outside the cluster that replied to a failed check, if any.
pub(super) fn foreign_host(checked: &Checked, peers: &Peers) -> Option<MacAddress> {
    checked
        .answered_by
        .filter(|mac| !checked.is_node && peers.with_mac(*mac).is_none())
}

/// Why a check failed.
pub(crate) fn classify(checked: &Checked, peers: &Peers) -> Unconfirmed {
    match (checked.answered_by, foreign_host(checked, peers)) {
        (None, _) => Unconfirmed::Unanswered,
        (Some(_), None) => Unconfirmed::OtherNode,
        (Some(_), Some(_)) => Unconfirmed::ForeignHost,
    }
}

/// How long a quiet conflicting host is remembered. Some hosts are seen only by checks, two of which may be lost. Speakers
/// up to version 0.6 check 50 VIPs per interval, and each at most once in ten.
pub(crate) fn host_lifetime(total: usize, timing: &Timing) -> Duration {
    timing.check * u32::try_from(total / 50).unwrap_or(u32::MAX).max(10) * 3
}
