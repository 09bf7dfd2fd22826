//! Chooses the prefix of a pool with `followPrefix` from what the nodes see on its network.
//!
//! A pool moves only if most nodes have lost its prefix and agree on another.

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
    /// The one in the spec.
    #[default]
    Written,
    /// The pool follows the prefix, but its status has none. It keeps that of its claims, or else the written one.
    Unknown,
    /// The one in the pool's status.
    Following(Prefix),
}

/// A node's interface, and the prefixes that routers advertise on it.
pub type Link = (Interface, Vec<Prefix>);

impl Pool {
    /// `None` unless the global IPv6 entries are all in one prefix.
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

/// The prefixes that most `nodes` have on a pool's network, at least one. They are ordered by their similarity to `current`,
/// or else to the written prefix.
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
    let (mut voters, mut votes, mut elsewhere) = (0, BTreeMap::<Prefix, usize>::new(), Vec::new());
    for (labels, links) in nodes {
        let selects = |entry: &&Advertisement| {
            entry.node_selectors.is_empty() || entry.node_selectors.iter().any(|it| it.matches(labels))
        };
        let entries = layer2.iter().filter(selects);
        let own = Vec::from_iter(entries.flat_map(|entry| pool_links(&entry.interfaces, ipv4, links)));
        let mut seen = Vec::from_iter(own.iter().flat_map(|(_, prefixes)| prefixes).copied());
        seen.sort_unstable();
        seen.dedup();
        if !seen.contains(&current) {
            elsewhere.extend(links.iter().find(|(_, prefixes)| prefixes.contains(&current)));
        }
        voters += usize::from(!own.is_empty());
        for prefix in seen {
            *votes.entry(prefix).or_default() += 1;
        }
    }
    match elsewhere.first() {
        Some((link, _)) if 2 * elsewhere.len() > voters && !layer2.iter().any(|it| chooses(&it.interfaces)) => Err(format!(
            "{current} is on {}, which is not the pool's default interface. Name it in spec.layer2[].interfaces.", link.name
        )),
        _ if voters == 0 => Err("No ready node reports an interface for the pool. Compare spec.layer2 with `kubectl get nodestates`.".to_owned()),
        _ => count(current, &votes, voters),
    }
}

/// The first global prefix and the first IPv4 address of a pool.
fn read_entries(pool: &Pool) -> Result<(Prefix, Option<IpAddr>), String> {
    let layout = Layout::compile([pool]);
    let share = layout.share(&pool.name).filter(|share| share.invalid.is_empty());
    let share = share.ok_or("The pool has an invalid entry. See its Ready condition.")?;
    let (mut written, mut ipv4) = (None, None);
    for (index, (range, text)) in share.entries.iter().zip(&pool.spec.addresses).enumerate() {
        if range.family() == Family::V4 {
            ipv4.get_or_insert(Ipv4Addr::from_bits(range.first() as u32).into());
        } else if let Some(prefix) = Prefix::of(Ipv6Addr::from_bits(range.first()).into())
            && Prefix::of_range(*range) != Some(*written.get_or_insert(prefix))
        {
            return Err(format!(
                "spec.addresses[{index}]: \"{text}\" is not within {}. Write all global IPv6 entries in one /64.",
                written.unwrap_or(prefix)
            ));
        }
    }
    let missing =
        "spec.addresses has no global IPv6 entry. Add one with a full prefix, such as 2001:db8::100/120.";
    Ok((written.ok_or(missing)?, ipv4))
}

/// The named interfaces, else those on the pool's IPv4 subnet, else the uplink. The prefix cannot identify them, because a
/// node that has rebooted no longer has the old one.
fn pool_links<'a>(patterns: &[String], ipv4: Option<IpAddr>, links: &'a [Link]) -> Vec<&'a Link> {
    let tests: [&dyn Fn(&Interface) -> bool; 4] = [
        &|_| chooses(patterns),
        &|link| ipv4.is_some_and(|address| contains(link, address)),
        // A pool on a VLAN must not take the uplink's prefix while the VLAN is down.
        &|link| ipv4.is_none() && link.default_routes.contains(&Family::V4),
        &|link| ipv4.is_none() && link.default_routes.contains(&Family::V6),
    ];
    // A NodeState gives the InternalIP as an interface's last address, and omits container interfaces by default.
    let is_admitted =
        |link: &Interface| admits_link(patterns, link, link.addresses.last().map(ipnet::IpNet::addr));
    let mut found = tests
        .iter()
        .map(|test| Vec::from_iter(links.iter().filter(|(link, _)| is_admitted(link) && test(link))));
    found.find(|links| !links.is_empty()).unwrap_or_default()
}

fn count(current: Prefix, votes: &BTreeMap<Prefix, usize>, voters: usize) -> Result<Vec<Prefix>, String> {
    let is_tied = votes.get(&current).is_some_and(|count| 2 * count == voters);
    let mut agreed: Vec<_> = votes
        .iter()
        .filter(|(_, count)| 2 * **count > voters)
        .map(|(prefix, _)| *prefix)
        .collect();
    // The most similar prefix is the current one, or else from the same provider.
    agreed.sort_by_key(|prefix| Reverse(prefix.common_bits(current)));
    match agreed.first() {
        Some(_) if !is_tied => Ok(agreed),
        _ if votes.is_empty() => Err(
            "No node has heard a default router advertise a current global /64 on the pool's network. \
            Check the router's IPv6 connection and its router advertisements."
                .to_owned(),
        ),
        _ => {
            let counts = votes
                .iter()
                .take(4)
                .map(|(prefix, count)| format!("{count} of {voters} have {prefix}"));
            Err(format!(
                "The nodes disagree: {}. Check that router advertisements reach all of them.",
                Vec::from_iter(counts).join(", ")
            ))
        }
    }
}

#[cfg(test)]
mod tests;
