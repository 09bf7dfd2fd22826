//! Limits the traffic of the address check, in which peers resolve this node's VIPs by ARP or NDP and connect to them.
//!
//! [`Rotation`] spreads the routine checks over the rounds of a cycle. A check that fails comes under review, and
//! repeats in every round until there is a verdict. [`ReviewBudget`] limits those repetitions.
//!
//! For example, with a cycle of 20 rounds, a node with 40 VIPs checks two per round. A node with one VIP checks it in
//! every 20th round, so the first check comes only after 30 s.
//!
//! [Glossary](crate::glossary): check, cycle, review, round.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::time::Duration;

use super::probe_set::Network;
use super::{CYCLE, ROUND};

/// How many VIPs the whole cluster starts to check per round. A cycle of 20 rounds thus covers 100 VIPs. With more
/// VIPs, the cycle gets longer.
const VIPS_PER_ROUND: usize = 5;

/// The budget of connections that this node's repeated checks may open in one round.
const MAX_REVIEW_CONNECTIONS: usize = 512;

/// The length of a cycle in rounds, for a cluster with `claims` VIPs.
pub(super) fn rounds_per_cycle(claims: usize, conflict_lifetime: Duration) -> usize {
    // The check also finds other hosts that answer for a VIP. The election forgets such a host after `conflict_lifetime`,
    // so each VIP must be checked several times within that period.
    let shortest_cycle = CYCLE.min(conflict_lifetime / 3);
    let fewest_rounds = shortest_cycle.div_duration_f32(ROUND) as usize;
    fewest_rounds.max(claims.div_ceil(VIPS_PER_ROUND)).max(1)
}

/// Goes through this node's VIPs in address order, once per cycle.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// The VIP that was due last.
    cursor: Option<IpAddr>,
    /// The credits that [`Self::next_vips`] has left over from earlier rounds.
    remainder: usize,
}

impl Rotation {
    /// The VIPs that are due in this round, out of `vip_count`. `first_from` looks up the lowest VIP from a lower bound.
    pub(super) fn next_vips(
        &mut self,
        vip_count: usize,
        rounds_per_cycle: usize,
        first_from: impl Fn(Bound<IpAddr>) -> Option<IpAddr>,
    ) -> Vec<IpAddr> {
        // Each round earns `vip_count` credits, and checking one VIP costs `rounds_per_cycle`.
        let total = self.remainder + vip_count;
        let due_count = VIPS_PER_ROUND.min(total / rounds_per_cycle);
        self.remainder = total % rounds_per_cycle;

        let mut due = Vec::new();
        for _ in 0..due_count {
            let next = self.cursor.and_then(|last| first_from(Excluded(last)));
            self.cursor = next.or_else(|| first_from(Unbounded));
            due.extend(self.cursor);
        }
        due
    }
}

/// The traffic that repeated checks may cause in one round.
#[derive(Debug)]
pub(super) struct ReviewBudget {
    /// The networks that seem to filter ARP or NDP: a failure to resolve one of this node's VIPs is confirmed there.
    filtered: BTreeSet<Network>,
    resolutions: BTreeMap<Network, usize>,
    connections: usize,
}

impl ReviewBudget {
    pub(super) const fn new(filtered: BTreeSet<Network>) -> Self {
        Self {
            filtered,
            resolutions: BTreeMap::new(),
            connections: 0,
        }
    }

    /// Counts an ARP or NDP resolution, and returns whether it may run.
    ///
    /// Resolutions are broadcast, so only one VIP per network is repeated at first. Once its failure is confirmed, the
    /// other VIPs need only one round each, and several may run together.
    pub(super) fn admit_resolution(&mut self, network: Network) -> bool {
        let limit = if self.filtered.contains(&network) {
            VIPS_PER_ROUND
        } else {
            1
        };
        let count = self.resolutions.entry(network).or_default();
        *count += 1;
        *count <= limit
    }

    pub(super) const fn has_connections_left(&self) -> bool {
        self.connections < MAX_REVIEW_CONNECTIONS
    }

    pub(super) const fn spend_connections(&mut self, connections: usize) {
        self.connections += connections;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::address::Family;
    use crate::net::interface::IfIndex;
    use crate::simulator::fixtures::mk_vip;

    #[test]
    fn the_cycle_grows_beyond_100_vips_and_shrinks_for_short_lived_conflicts() {
        assert_eq!(rounds_per_cycle(100, Duration::from_secs(900)), 20);
        assert_eq!(rounds_per_cycle(1_000, Duration::from_secs(900)), 200);
        assert_eq!(rounds_per_cycle(1, Duration::from_secs(9)), 2);
    }

    #[test]
    fn each_vip_is_due_once_per_cycle() {
        let vips = BTreeSet::from([0, 1, 2].map(mk_vip));
        let mut rotation = Rotation::default();
        let mut due = Vec::new();
        for _ in 0..40 {
            due.extend(rotation.next_vips(3, 20, |start| vips.range((start, Unbounded)).next().copied()));
        }
        assert_eq!(due, [0, 1, 2, 0, 1, 2].map(mk_vip));
    }

    #[test]
    fn a_network_repeats_one_resolution_until_it_is_known_to_be_filtered() {
        let [filtered, other] = Family::ALL.map(|family| Network {
            link: IfIndex(2),
            family,
        });
        let mut budget = ReviewBudget::new([filtered].into());
        for count in 1..=6 {
            assert_eq!(budget.admit_resolution(other), count == 1);
            assert_eq!(budget.admit_resolution(filtered), count <= 5);
        }
    }

    #[test]
    fn reviews_stop_at_512_connections() {
        let mut budget = ReviewBudget::new(BTreeSet::new());
        budget.spend_connections(511);
        assert!(budget.has_connections_left());
        budget.spend_connections(1);
        assert!(!budget.has_connections_left());
    }
}
