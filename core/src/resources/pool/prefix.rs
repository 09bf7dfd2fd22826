//! Chooses the prefix of a pool with `followPrefix` from what the nodes see on its network.
//!
//! An ISP can change a LAN's IPv6 prefix. The pool's spec then still has the *written* prefix, while the pool
//! allocates in the *current* one. Each node on the pool's network votes for the prefixes that routers advertise
//! to it, and a pool moves only if most nodes have lost its current prefix and agree on another.
//!
//! For example, a pool is in 2001:db8:1::/64. While one of three nodes sees only 2001:db8:2::/64, the pool stays.
//! Once two of them do, [`choose`] returns the new prefix.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::Pool;
use super::layout::Layout;
use crate::k8s::selector::Labels;
use crate::net::address::Family;
use crate::net::interface::Interface;
use crate::net::prefix::Prefix;
use crate::placement::cluster_state::Advertisement;
use crate::placement::interfaces::{admits_link, chooses, contains};

/// Which prefix a pool's global IPv6 entries have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PrefixMode {
    /// The prefix that is written in the pool's spec.
    #[default]
    Written,
    /// The pool has `followPrefix`, but its status has no prefix yet. The allocator uses the prefix of the pool's
    /// claims, or else the written prefix.
    Unknown,
    /// The prefix in the pool's status.
    Following(Prefix),
}

/// A node's interface, and the prefixes that routers advertise on it.
pub type Link = (Interface, Vec<Prefix>);

/// The most prefixes that a message about a disagreement lists.
const MAX_LISTED_PREFIXES: usize = 4;

impl Pool {
    /// The prefix in the pool's spec. `None` unless the global IPv6 entries are all in one prefix.
    pub(crate) fn written_prefix(&self) -> Option<Prefix> {
        read_entries(self).ok().map(|(prefix, _)| prefix)
    }

    /// The pool with its global IPv6 entries in another prefix.
    #[must_use]
    pub fn in_prefix(mut self, prefix: Option<Prefix>) -> Self {
        if let Some(prefix) = prefix {
            for entry in self.spec.addresses.iter_mut().chain(&mut self.spec.exclude) {
                *entry = prefix.apply_to_entry(entry);
            }
        }
        self
    }
}

/// The prefixes that a majority of `nodes` see on a pool's network. The list is not empty, and starts with the
/// prefix that is most similar to `current`, or to the written prefix if there is no current one.
///
/// # Errors
/// Why the pool must stay as it is, and what to do about it.
pub fn choose(
    pool: &Pool,
    layer2: &[Advertisement],
    current: Option<Prefix>,
    nodes: &[(&Labels, &[Link])],
) -> Result<Vec<Prefix>, String> {
    let (written, ipv4) = read_entries(pool)?;
    let current = current.unwrap_or(written);
    if layer2.is_empty() {
        return Err(
            "spec.layer2 is empty, so the pool is on no network of the nodes. Remove spec.followPrefix."
                .to_owned(),
        );
    }
    let mut voters = 0;
    let mut votes = BTreeMap::<Prefix, usize>::new();
    // One link for each node that sees the current prefix only outside the pool's network.
    let mut elsewhere = Vec::new();
    for (labels, links) in nodes {
        let selects_node = |entry: &&Advertisement| {
            entry.node_selectors.is_empty()
                || entry
                    .node_selectors
                    .iter()
                    .any(|selector| selector.matches(labels))
        };
        let entries = layer2.iter().filter(selects_node);
        let on_network = Vec::from_iter(entries.flat_map(|entry| pool_links(&entry.interfaces, ipv4, links)));
        let mut seen = Vec::from_iter(on_network.iter().flat_map(|(_, prefixes)| prefixes).copied());
        seen.sort_unstable();
        seen.dedup();
        if !seen.contains(&current) {
            elsewhere.extend(links.iter().find(|(_, prefixes)| prefixes.contains(&current)));
        }
        if !on_network.is_empty() {
            voters += 1;
        }
        for prefix in seen {
            *votes.entry(prefix).or_default() += 1;
        }
    }
    // If most nodes still see the current prefix on another interface, the prefix has not changed. More likely
    // the pool's network was guessed wrongly, so ask the user to name the interface.
    let pool_names_interfaces = || layer2.iter().any(|entry| chooses(&entry.interfaces));
    if let Some((link, _)) = elsewhere.first()
        && is_majority(elsewhere.len(), voters)
        && !pool_names_interfaces()
    {
        return Err(format!(
            "{current} is on {}, which is not the pool's default interface. Name it in spec.layer2[].interfaces.",
            link.name
        ));
    }
    if voters == 0 {
        return Err(
            "No ready node reports an interface for the pool. Compare spec.layer2 with `kubectl get nodestates`."
                .to_owned(),
        );
    }
    count_votes(current, &votes, voters)
}

/// The written prefix and the first IPv4 address of a pool, or why the pool cannot follow a prefix.
fn read_entries(pool: &Pool) -> Result<(Prefix, Option<IpAddr>), String> {
    let layout = Layout::compile([pool]);
    let pool_addresses = layout
        .pool_addresses(&pool.name)
        .filter(|pool| pool.invalid.is_empty());
    let pool_addresses = pool_addresses.ok_or("The pool has an invalid entry. See its Ready condition.")?;
    let mut written = None;
    let mut ipv4 = None;
    for (index, (range, text)) in pool_addresses
        .entries
        .iter()
        .zip(&pool.spec.addresses)
        .enumerate()
    {
        if range.family() == Family::V4 {
            ipv4.get_or_insert(Ipv4Addr::from_bits(range.first() as u32).into());
            continue;
        }
        let Some(prefix) = Prefix::of(Ipv6Addr::from_bits(range.first()).into()) else {
            continue;
        };
        let first_prefix = *written.get_or_insert(prefix);
        if Prefix::of_range(*range) != Some(first_prefix) {
            return Err(format!(
                "spec.addresses[{index}]: \"{text}\" is not within {first_prefix}. Write all global IPv6 entries in one /64."
            ));
        }
    }
    let missing =
        "spec.addresses has no global IPv6 entry. Add one with a full prefix, such as 2001:db8::100/120.";
    let written = written.ok_or(missing)?;
    Ok((written, ipv4))
}

/// A node's links on the pool's network: the interfaces that `patterns` name, else those on the pool's IPv4
/// subnet, else the uplink.
///
/// The pool's prefix cannot identify these links, because a node that has rebooted no longer has the old prefix.
fn pool_links<'a>(patterns: &[String], ipv4: Option<IpAddr>, links: &'a [Link]) -> Vec<&'a Link> {
    let admitted = links.iter().filter(|(link, _)| {
        // `admits_link` applies the pool's interface patterns, and needs the node's InternalIP to recognize its
        // main interface. These links come from a NodeState, which lists the InternalIP last on its interface.
        let internal_ip = link.addresses.last().map(ipnet::IpNet::addr);
        admits_link(patterns, link, internal_ip)
    });
    let names_interfaces = chooses(patterns);
    if names_interfaces {
        return admitted.collect();
    }
    if let Some(address) = ipv4 {
        // There is no fallback here: a pool on a VLAN must not take the uplink's prefix while the VLAN is down.
        return admitted.filter(|(link, _)| contains(link, address)).collect();
    }
    for family in Family::ALL {
        let uplinks: Vec<_> = admitted
            .clone()
            .filter(|(link, _)| link.default_routes.contains(&family))
            .collect();
        if !uplinks.is_empty() {
            return uplinks;
        }
    }
    Vec::new()
}

fn is_majority(count: usize, voters: usize) -> bool {
    2 * count > voters
}

/// The prefixes with a majority of the votes, or why the pool must stay as it is.
fn count_votes(
    current: Prefix,
    votes: &BTreeMap<Prefix, usize>,
    voters: usize,
) -> Result<Vec<Prefix>, String> {
    // If exactly half of the nodes still see the current prefix, no majority has lost it.
    let is_tied = votes.get(&current).is_some_and(|count| 2 * count == voters);
    let mut agreed: Vec<_> = votes
        .iter()
        .filter(|(_, count)| is_majority(**count, voters))
        .map(|(prefix, _)| *prefix)
        .collect();
    // The most similar prefix is the current one, or else from the same provider.
    agreed.sort_by_key(|prefix| Reverse(prefix.common_bits(current)));
    if !agreed.is_empty() && !is_tied {
        return Ok(agreed);
    }
    if votes.is_empty() {
        return Err(
            "No node has heard a default router advertise a current global /64 on the pool's network. \
             Check the router's IPv6 connection and its router advertisements."
                .to_owned(),
        );
    }
    let counts = votes
        .iter()
        .take(MAX_LISTED_PREFIXES)
        .map(|(prefix, count)| format!("{count} of {voters} have {prefix}"));
    Err(format!(
        "The nodes disagree: {}. Check that router advertisements reach all of them.",
        Vec::from_iter(counts).join(", ")
    ))
}

#[cfg(test)]
mod tests;
