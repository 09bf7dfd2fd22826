//! Finds pools that a change of the IPv6 prefix has left behind.
//!
//! A provider may renumber a LAN, say from 2001:db8:1::/64 to 2001:db8:2::/64. A pool with `followPrefix`
//! *follows*: its address 2001:db8:1::10 becomes 2001:db8:2::10, while `spec.addresses` stays as written. Any other
//! pool keeps addresses that are no longer routed.

use std::net::IpAddr;

use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::prefix::Prefix;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::node_state::NetworkInterface;
use ferrolb_crds::pool::AddressPool;

use crate::finding::{Finding, Reason};
use crate::snapshot::Snapshot;

/// Why a pool with `followPrefix` does not follow.
pub(super) fn of_pool(name: &str, pool: &AddressPool) -> Option<Finding> {
    if !pool.spec.follow_prefix {
        return None;
    }
    let message = match pool.status.as_ref().and_then(|status| status.prefix.as_ref()) {
        Some(status) => status.problem.as_deref()?,
        None => "The controller has not chosen a prefix. Check its log, and that it is as new as the CRDs.",
    };
    Some(Finding::new(
        Reason::PrefixNotFollowed,
        format!("AddressPool {name}"),
        message,
    ))
}

/// Reports two pools that follow different prefixes, but have the same address in `spec.addresses`. Their actual
/// addresses differ, so the controller reports no overlap. But a Service that requests the address as written can
/// get it from only one of them.
pub(super) fn of_overlap(snapshot: &Snapshot, name: &str, pool: &AddressPool) -> Option<Finding> {
    let current = |pool: &AddressPool| pool.status.as_ref()?.prefix.as_ref()?.current.clone();
    let prefix = current(pool)?;
    let mut written = AddressSet::default();
    for entry in &pool.to_core().spec.addresses {
        written.insert(entry.parse().ok()?);
    }
    let shared = |entry: &String| {
        written
            .first_in(entry.parse().ok()?)
            .filter(|address| Prefix::of(*address).is_some())
    };
    let mut others = snapshot
        .pools
        .iter()
        .filter(|(_, other)| current(other).as_ref() != Some(&prefix));
    let (other, address) = others.find_map(|(name, other)| {
        let address = other.to_core().spec.addresses.iter().find_map(shared)?;
        Some((name, address))
    })?;
    let message = format!(
        "spec.addresses has {address}, as does AddressPool {other}, which is in another prefix. Requests and reservations for it apply to only one of them."
    );
    let fix = "Write each network's pools, requests and reservations in a prefix of their own, such as 2001:db8:30::/64.";
    Some(Finding::new(Reason::PrefixNotFollowed, format!("AddressPool {name}"), message).with_fix(fix))
}

/// Suggests `followPrefix` if most nodes lack an address's prefix, and its interface has another.
pub(super) fn of_address(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    let prefix = Prefix::of(address)?.to_string();
    if snapshot.pool_of(claim)?.spec.follow_prefix || snapshot.is_advertised(address) {
        return None;
    }
    let status = claim.status.as_ref()?;
    let states = &snapshot.node_states.current;
    let owner = status.owner.as_ref()?;
    let mut links = states.get(&owner.node)?.network.interfaces.iter();
    let link = links.find(|link| owner.interfaces.contains(&link.name))?;
    let has_prefix =
        |link: &NetworkInterface| link.subnets.contains(&prefix) && !link.former_prefixes.contains(&prefix);
    let nodes_with_prefix = states
        .values()
        .filter(|state| state.network.interfaces.iter().any(has_prefix));
    let is_gone = status.subnet.is_none() || link.former_prefixes.contains(&prefix);
    let half_of_nodes_have_it = 2 * nodes_with_prefix.count() >= states.len();
    if !is_gone || half_of_nodes_have_it {
        return None;
    }
    let advertised = link.prefixes.first()?;
    let message = format!(
        "{address} is in {prefix}, but the router advertises {advertised} on {}.",
        link.name
    );
    let fix = "If your provider changed the prefix, set the pool's spec.followPrefix to true. Services then keep their suffixes in the current prefix.";
    let pool = claim.spec.pool.as_ref()?;
    let object = format!("AddressPool {pool}");
    Some(Finding::new(Reason::OutsideSubnet, object, message).with_fix(fix))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::snapshot::fixture::{merged, pool, reporting};

    #[test]
    fn reports_pools_on_two_networks_that_are_written_alike() {
        for (entry, current, is_reported) in [
            ("2001:db8::110", "3fff:b::/64", true),
            ("2001:db8::210", "3fff:b::/64", false),
            ("2001:db8::110", "3fff:a::/64", false),
        ] {
            let mut snapshot = reporting(&[]);
            for (name, entry, current) in [
                ("lan", "2001:db8::100/120", "3fff:a::/64"),
                ("dmz", entry, current),
            ] {
                let rest = json!({"metadata": {"name": name}, "status": {"prefix": {"current": current}}});
                snapshot.add(&merged(
                    pool(json!({"addresses": [entry], "followPrefix": true})),
                    rest,
                ));
            }
            let finding = of_overlap(&snapshot, "lan", &snapshot.pools["lan"]);
            assert_eq!(finding.is_some(), is_reported, "{entry} in {current}");
        }
    }
}
