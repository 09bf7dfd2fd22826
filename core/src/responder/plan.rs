//! The desired state of a node's responders: which VIPs to announce or probe, and where.
//!
//! The ownership state machine produces a [`Plan`], and announcers reconcile to it. Each plan replaces the
//! previous one, so a late interface, a restart and a lost event share one code path.
//!
//! If this node yields a VIP to a competing owner, it stops answering, and probes the VIP to notice when the other node
//! stops too.
//!
//! [Glossary](crate::glossary): announcer, competing owner, yield.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::k8s::node::NodeName;
use crate::net::interface::IfIndex;
use crate::reason::{MoveReason, Withheld};
use crate::util::small::SmallSet;

/// Maximum VIPs probed per competing node. Probes for all of them would queue behind the rate limit.
const MAX_PROBED_PER_NODE: usize = 3;

/// All announcements and probes of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Plan {
    /// The VIPs to announce.
    pub announcements: BTreeMap<IpAddr, Announcement>,
    /// Why this node withdrew previously announced VIPs. For reporting only.
    pub silenced: BTreeMap<IpAddr, Withheld>,
    /// New VIPs to probe for conflicts before announcing them, with their interfaces.
    pub trials: BTreeMap<IpAddr, SmallSet<IfIndex>>,
    /// Peers' VIPs to check for an ARP or NDP reply from the owner, with their interfaces.
    ///
    /// This old owner check is kept only for compatibility with the released API. The election always leaves the
    /// field empty, because [`crate::address_check`] checks VIPs instead.
    pub checks: BTreeMap<IpAddr, SmallSet<IfIndex>>,
    /// VIPs yielded to a competing owner, per interface. Announcers detect when that node stops replying.
    pub yielded: BTreeMap<IpAddr, BTreeMap<IfIndex, NodeName>>,
}

/// Why this node probes a VIP that it does not announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ProbePurpose {
    /// To detect a conflict before the first announcement.
    FirstUse,
    /// To verify that the VIP's owner replies. Unused, and kept only for compatibility: see [`Plan::checks`].
    Check,
}

/// The announcement of one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Announcement {
    /// The interfaces to announce on; never empty.
    pub interfaces: SmallSet<IfIndex>,
    /// Triggers gratuitous ARP or unsolicited NA packets.
    pub notice: AnnounceTrigger,
    /// The VIP's epoch, a counter that increases with each change of owner. For reporting only.
    pub epoch: u64,
    /// Why the VIP moved to this node. For reporting only.
    pub reason: MoveReason,
    /// The previous owner, if any. For reporting only.
    pub from: Option<NodeName>,
}

/// Counters that trigger announcements of a VIP when they change. Their values have no meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct AnnounceTrigger {
    /// Starts a burst on all interfaces, after a takeover, a win over a competing owner or a healed
    /// partition.
    pub burst: u64,
    /// Sends one frame to defend the VIP against a host outside the cluster.
    pub defenses: u64,
    /// The VIP has active clients, so its burst has priority.
    pub is_in_demand: bool,
}

impl Plan {
    /// The VIPs that are announced on an interface.
    pub fn announced_on(&self, index: IfIndex) -> BTreeMap<IpAddr, AnnounceTrigger> {
        let announcements = self.announcements.iter();
        announcements
            .filter(|(_, announcement)| announcement.interfaces.contains(&index))
            .map(|(&vip, announcement)| (vip, announcement.notice))
            .collect()
    }

    /// The VIPs to probe for conflicts or to check on an interface.
    pub fn asked_on(&self, index: IfIndex) -> BTreeMap<IpAddr, ProbePurpose> {
        // Skip VIPs that this node has taken over in the meantime.
        let is_taken = |vip| self.announcements.contains_key(vip) || self.yielded.contains_key(vip);
        let mut asked = BTreeMap::new();
        // If a VIP is in both maps, `FirstUse` overwrites `Check`.
        for (vips, purpose) in [
            (&self.checks, ProbePurpose::Check),
            (&self.trials, ProbePurpose::FirstUse),
        ] {
            for (vip, interfaces) in vips {
                if interfaces.contains(&index) && !is_taken(vip) {
                    asked.insert(*vip, purpose);
                }
            }
        }
        asked
    }

    /// The yielded VIPs to probe on an interface: a sample for each competing node.
    pub fn probed_on(&self, index: IfIndex) -> BTreeSet<IpAddr> {
        let mut by_node: BTreeMap<&NodeName, BTreeSet<IpAddr>> = BTreeMap::new();
        for (vip, links) in &self.yielded {
            if let Some(node) = links.get(&index) {
                let probed = by_node.entry(node).or_default();
                if probed.len() < MAX_PROBED_PER_NODE {
                    probed.insert(*vip);
                }
            }
        }
        by_node.into_values().flatten().collect()
    }
}

/// Renamed to [`AnnounceTrigger`].
#[deprecated(note = "use `AnnounceTrigger`")]
pub type Notice = AnnounceTrigger;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_a_sample_of_vips_per_competing_node() {
        let vip = |last: u8| IpAddr::from([192, 0, 2, last]);
        let to = |index, node: &str| BTreeMap::from([(IfIndex(index), NodeName::from(node))]);
        let plan = Plan {
            yielded: (0..10)
                .map(|last| (vip(last), to(2, if last == 9 { "n2" } else { "n1" })))
                .chain([(vip(10), to(3, "n3"))])
                .collect(),
            ..Plan::default()
        };
        assert_eq!(plan.probed_on(IfIndex(2)), BTreeSet::from([0, 1, 2, 9].map(vip)));
        assert_eq!(plan.probed_on(IfIndex(3)), BTreeSet::from([vip(10)]));
    }
}
