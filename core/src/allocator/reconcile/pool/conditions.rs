//! The `Ready` and `Overlap` conditions of a pool.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::subnets::Subnets;
use crate::k8s::condition::Condition;
use crate::net::address::Family;
use crate::reason::Reason;
use crate::resources::pool::allocation::Allocation;
use crate::resources::pool::layout::PoolAddresses;

/// How many entries or pools a condition names before it only counts the rest.
const MAX_LISTED: usize = 4;

/// The reason of a `Ready` condition that is True but deserves a Warning.
pub(super) const HOST_BITS_SET: &str = Reason::HostBitsSet.as_str();

/// The `Ready` condition, which is False if an entry or a selector is invalid.
pub(super) fn ready(pool_addresses: &PoolAddresses, allocation: &Allocation) -> Condition {
    let problems: Vec<String> = pool_addresses.invalid.iter().map(ToString::to_string).collect();
    if problems.is_empty() {
        let host_bits = pool_addresses.host_bits.warnings();
        return match allocation.invalid_selector() {
            None if !host_bits.is_empty() => {
                Condition::new(true, HOST_BITS_SET, join_truncated(host_bits, "; "))
            }
            None => Condition::new(true, Reason::Valid.as_str(), "All entries are valid".to_owned()),
            Some((list, index)) => Condition::new(
                false,
                Reason::InvalidSelector.as_str(),
                format!(
                    "spec.allocation.{list}[{index}]: an operator is unknown, or has too many or too few values. \
                     The selector admits no new Services until it is corrected."
                ),
            ),
        };
    }
    let consequence = if pool_addresses.is_frozen() {
        "The pool allocates no new addresses until this is corrected"
    } else {
        "Invalid entries are not used for allocation until they are corrected"
    };
    let message = format!("{}. {consequence}.", join_truncated(&problems, "; "));
    let reason = if pool_addresses.is_unreadable() {
        Reason::Unreadable.as_str()
    } else {
        Reason::InvalidEntry.as_str()
    };
    Condition::new(false, reason, message)
}

/// The `Overlap` condition. It reports overlaps with other pools, Nodes and special subnet addresses, and takes its
/// reason from the first kind of overlap that it finds.
pub(super) fn overlap(
    pool_addresses: &PoolAddresses,
    nodes: &BTreeMap<String, BTreeSet<IpAddr>>,
    subnets: &Subnets,
) -> Condition {
    let each = [
        (Reason::Overlap.as_str(), overlap_of_pools(pool_addresses)),
        (
            Reason::NodeAddress.as_str(),
            overlap_of_nodes(pool_addresses, nodes),
        ),
        (
            Reason::SubnetAddress.as_str(),
            overlap_of_subnets(pool_addresses, subnets),
        ),
    ];
    let found = each
        .into_iter()
        .filter_map(|(reason, message)| Some((reason, message?)));
    let (reasons, messages): (Vec<_>, Vec<_>) = found.unzip();
    match reasons.first() {
        Some(reason) => Condition::new(true, reason, messages.join(". ")),
        None if nodes
            .values()
            .flatten()
            .any(|address| pool_addresses.covers(*address)) =>
        {
            Condition::new(
                false,
                Reason::NoOverlap.as_str(),
                "The pool lists Node addresses. Each is served by its own node, without failover".to_owned(),
            )
        }
        None => Condition::new(
            false,
            Reason::NoOverlap.as_str(),
            "The pool does not overlap with other pools or Node addresses".to_owned(),
        ),
    }
}

fn overlap_of_subnets(pool_addresses: &PoolAddresses, subnets: &Subnets) -> Option<String> {
    let special = subnets.special_addresses(pool_addresses);
    if special.is_empty() {
        return None;
    }
    Some(format!(
        "The pool lists {}. Add such addresses to spec.exclude, because hosts in the subnet may be unable \
         to reach them",
        join_truncated(&special, "; ")
    ))
}

fn overlap_of_nodes(
    pool_addresses: &PoolAddresses,
    nodes: &BTreeMap<String, BTreeSet<IpAddr>>,
) -> Option<String> {
    // A pool of nothing but Node addresses is deliberate.
    let is_deliberate =
        |address| pool_addresses.consists_of(Family::of(address), nodes.values().flatten().copied());
    let each = nodes.iter().flat_map(|(node, addresses)| {
        let listed = addresses
            .iter()
            .filter(|address| pool_addresses.covers(**address) && !is_deliberate(**address));
        listed.map(move |address| format!("{address}, the address of Node {node}"))
    });
    let listed: Vec<String> = each.collect();
    if listed.is_empty() {
        return None;
    }
    Some(format!(
        "The pool lists {}. Add Node addresses to spec.exclude to avoid an address conflict",
        join_truncated(&listed, "; ")
    ))
}

fn overlap_of_pools(pool_addresses: &PoolAddresses) -> Option<String> {
    if pool_addresses.overlaps.is_empty() {
        return None;
    }
    let others: Vec<String> = pool_addresses
        .overlaps
        .iter()
        .map(|(other, overlap)| {
            let whose = if overlap.has { "this" } else { "that" };
            format!("pool {other} (from {}, allocated by {whose} pool)", overlap.range)
        })
        .collect();
    Some(format!(
        "Addresses are also listed by {}. The older pool takes precedence",
        join_truncated(&others, ", ")
    ))
}

fn join_truncated(items: &[String], separator: &str) -> String {
    let shown: Vec<&str> = items.iter().take(MAX_LISTED).map(String::as_str).collect();
    let more = match items.len() - shown.len() {
        0 => String::new(),
        count => format!("{separator}and {count} more"),
    };
    format!("{}{more}", shown.join(separator))
}
