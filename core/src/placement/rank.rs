//! Ranks the candidates for a VIP.
//!
//! Candidates are ordered by preference, their pods, fewest VIPs, and a stable hash of VIP and node. Callers
//! rank VIPs in address order and add each to its winner's load, which gives an even spread rather than a
//! statistical one. Members with the same state compute the same ranking.
//!
//! For example, n1 and n2 are equally preferred, own nothing, and rank two new VIPs. The hash gives the first VIP to
//! n2. n1 then has the lower load, and gets the second.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use sha2::{Digest, Sha256};

use crate::k8s::node::NodeName;

/// The number of VIPs that each member owns or is about to own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load {
    by_node: BTreeMap<NodeName, usize>,
}

/// How strongly a node is preferred as a VIP's owner. Greater values rank first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Preference {
    /// The move-to annotation names this node.
    pub is_requested: bool,
    /// The sum of the matching `preferredNodes` weights.
    pub weight: u32,
}

/// The result of ranking the candidates for one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Rank {
    /// The first candidate.
    pub first: NodeName,
    /// The local node's zero-based rank, or `None` if it is not a candidate.
    pub place: Option<usize>,
}

/// The tie-breaker between two candidates: the smaller comes first.
///
/// The first eight bytes, big-endian, of SHA-256 over the address as 16 bytes (IPv4 mapped into
/// IPv6) and the name of the node: the same on every architecture and in every version.
pub fn hash(vip: IpAddr, node: &NodeName) -> u64 {
    let octets = match vip {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets(),
        IpAddr::V6(v6) => v6.octets(),
    };
    let digest = Sha256::new()
        .chain_update(octets)
        .chain_update(node.as_str())
        .finalize();
    first_eight(digest)
}

/// The first eight bytes of a digest, big-endian.
pub(crate) fn first_eight(digest: impl IntoIterator<Item = u8>) -> u64 {
    let bytes = digest.into_iter().take(8);
    bytes.fold(0, |hash, byte| hash << 8 | u64::from(byte))
}

impl Load {
    /// Adds to a node's load.
    pub fn add(&mut self, node: &NodeName, vips: usize) {
        match self.by_node.get_mut(node) {
            Some(count) => *count += vips,
            None => {
                self.by_node.insert(node.clone(), vips);
            }
        }
    }

    /// A node's load.
    pub fn of(&self, node: &NodeName) -> usize {
        self.by_node.get(node).copied().unwrap_or_default()
    }

    /// Decrements a node's load.
    pub fn remove(&mut self, node: &NodeName) {
        if let Some(count) = self.by_node.get_mut(node) {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns the best candidate and the rank of `me`, or `None` without candidates.
    pub fn rank(
        &self,
        vip: IpAddr,
        candidates: &[&NodeName],
        me: &NodeName,
        preference: impl Fn(&NodeName) -> Preference,
    ) -> Option<Rank> {
        self.rank_by(vip, candidates, me, preference)
    }

    /// [`Self::rank`] with any ordered type as the preference. This is how a caller includes the nodes' pods.
    pub(crate) fn rank_by<P: Ord>(
        &self,
        vip: IpAddr,
        candidates: &[&NodeName],
        me: &NodeName,
        preference: impl Fn(&NodeName) -> P,
    ) -> Option<Rank> {
        let mut sorted = candidates.to_vec();
        // Hashes each candidate at most once, and a sole candidate not at all.
        sorted.sort_by_cached_key(|node| (Reverse(preference(node)), self.key(vip, node, candidates.len())));
        let first = (*sorted.first()?).clone();
        let place = sorted.iter().position(|node| *node == me);
        Some(Rank { first, place })
    }

    /// The sort key among equally preferred candidates: load, then hash, then name.
    fn key<'a>(&self, vip: IpAddr, node: &'a NodeName, candidates: usize) -> (usize, u64, &'a NodeName) {
        let held = self.of(node);
        let tie = if candidates > 1 { hash(vip, node) } else { 0 };
        (held, tie, node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indifferent(_: &NodeName) -> Preference {
        Preference::default()
    }

    fn mk_nodes(names: &[&str]) -> Vec<NodeName> {
        names.iter().map(|name| NodeName::from(*name)).collect()
    }

    #[test]
    fn the_hash_has_the_golden_values() {
        // From `printf` of the 16 octets and the name into `sha256sum`: these never change.
        for (vip, node, expected) in [
            ("192.168.1.200", "n1", 0x80af_6b13_41f4_6227),
            ("192.168.1.200", "n2", 0x752f_068b_e718_5430),
            ("192.168.1.201", "n1", 0xab68_2a63_d7ba_5b05),
            ("2001:db8::1", "n1", 0xc9b2_76d5_3d19_c1be),
            ("2001:db8::1", "worker-3.example.org", 0x1486_ae0b_b862_750f),
            ("::ffff:192.168.1.200", "n1", 0x80af_6b13_41f4_6227),
        ] {
            let address: IpAddr = vip.parse().expect("a literal address");
            assert_eq!(hash(address, &node.into()), expected, "{vip} on {node}");
        }
    }

    #[test]
    fn least_loaded_candidate_ranks_first() {
        let nodes = mk_nodes(&["a", "b", "c"]);
        let mut load = Load::default();
        load.add(&nodes[0], 2);
        load.add(&nodes[1], 1);
        load.add(&nodes[2], 2);
        let rank = load.rank(
            "192.0.2.1".parse().unwrap(),
            &nodes.iter().collect::<Vec<_>>(),
            &nodes[1],
            indifferent,
        );
        assert_eq!(
            rank,
            Some(Rank {
                first: nodes[1].clone(),
                place: Some(0)
            })
        );
    }

    #[test]
    fn request_outranks_preference_which_outranks_load() {
        let nodes = mk_nodes(&["a", "b", "c"]);
        let mut load = Load::default();
        load.add(&nodes[1], 9);
        load.add(&nodes[2], 9);
        let prefer = |requested: &'static str| {
            move |node: &NodeName| Preference {
                is_requested: node.as_str() == requested,
                weight: if node.as_str() == "b" { 100 } else { 1 },
            }
        };
        let candidates: Vec<_> = nodes.iter().collect();
        let vip = "192.0.2.1".parse().unwrap();
        for (requested, first) in [("", "b"), ("c", "c")] {
            let rank = load.rank(vip, &candidates, &nodes[0], prefer(requested));
            assert_eq!(rank.unwrap().first.as_str(), first);
        }
    }

    #[test]
    fn smaller_hash_breaks_ties() {
        let nodes = mk_nodes(&["a", "b", "c", "d", "e"]);
        let candidates: Vec<_> = nodes.iter().collect();
        for last in 0..20 {
            let vip = IpAddr::from([192, 0, 2, last]);
            let expected = nodes.iter().min_by_key(|node| hash(vip, node));
            let rank = Load::default().rank(vip, &candidates, &nodes[0], indifferent);
            assert_eq!(rank.map(|rank| rank.first).as_ref(), expected, "{vip}");
        }
    }

    #[test]
    fn no_rank_without_candidates() {
        assert_eq!(
            Load::default().rank("192.0.2.1".parse().unwrap(), &[], &"a".into(), indifferent),
            None
        );
    }

    #[test]
    fn the_order_of_candidates_does_not_matter() {
        let nodes = mk_nodes(&["a", "b", "c", "d"]);
        let load = Load::default();
        let vip = "192.0.2.77".parse().unwrap();
        let forward: Vec<_> = nodes.iter().collect();
        let backward: Vec<_> = nodes.iter().rev().collect();
        for me in &nodes {
            let [forward, backward] =
                [&forward, &backward].map(|candidates| load.rank(vip, candidates, me, indifferent));
            assert_eq!(forward, backward);
        }
    }

    #[test]
    fn sequential_ranking_spreads_vips_evenly() {
        let nodes = mk_nodes(&["a", "b", "c"]);
        let candidates: Vec<_> = nodes.iter().collect();
        let mut load = Load::default();
        for last in 0..30 {
            let rank = load.rank(
                IpAddr::from([192, 0, 2, last]),
                &candidates,
                &nodes[0],
                indifferent,
            );
            load.add(&rank.expect("there are candidates").first, 1);
        }
        assert_eq!(load.by_node.values().copied().collect::<Vec<_>>(), [10, 10, 10]);
    }
}
