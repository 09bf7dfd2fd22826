//! Interprets a peer's report that the reply for a VIP was missing or came from another host.
//!
//! In a *check*, a peer sends an ARP or NDP request for the VIP as a client would. It reports a failure in a
//! [`Checked`].
//!
//! An owner cannot detect either case itself. A host that takes an address silently replies only to requesters, and an
//! owner behind a filter or a broken port does not know that its replies are lost.

use std::time::Duration;

use crate::net::interface::MacAddress;
use crate::ownership::peers::Peers;
use crate::ownership::timing::Timing;
use crate::ownership::wire::message::Checked;
use crate::reason::Unconfirmed;

/// How many VIPs a speaker of version 0.6 or older checks per [`Timing::check`] interval.
const CHECKS_PER_INTERVAL: usize = 50;
/// The minimum number of intervals between two checks of one VIP by a speaker of version 0.6 or older.
const MIN_INTERVALS_PER_CHECK: u32 = 10;
/// For how many checks of its VIP a conflicting host is remembered. Two of them may be lost.
const CHECKS_TO_FORGET: u32 = 3;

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

/// How long a quiet conflicting host is remembered. Some hosts are seen only by checks, so this spans several checks by
/// the slowest speaker.
pub(crate) fn host_lifetime(known_vips: usize, timing: &Timing) -> Duration {
    let intervals_per_check = u32::try_from(known_vips / CHECKS_PER_INTERVAL)
        .unwrap_or(u32::MAX)
        .max(MIN_INTERVALS_PER_CHECK);
    timing.check * intervals_per_check * CHECKS_TO_FORGET
}
