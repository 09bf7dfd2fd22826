//! Describes the node's routing for the NodeState. With tunnels or policy routing, the list of interfaces alone
//! would mislead `kubectl ferrolb doctor`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::Interface;
use ferrolb_core::net::subnet;
use ferrolb_core::placement::interfaces::contains;
use ipnet::IpNet;
use nix::net::if_::if_indextoname;

use crate::routes;

/// Maximum subnets that [`direct_replies`] reports.
const MAX_SUBNETS: usize = 16;

/// The IP families whose default route is on none of `links`, because it uses a tunnel or policy routing.
pub(super) fn other_default_routes(links: &[Interface]) -> Vec<String> {
    let is_listed = |family| links.iter().any(|link| link.default_routes.contains(&family));
    let others = Family::ALL
        .into_iter()
        .filter(|family| !is_listed(*family) && routes::has_default(*family));
    others.map(|family| family.as_str().to_owned()).collect()
}

/// By IP family, the name of the link whose default route the kernel uses, if another link has one too.
pub(super) fn preferred_default_routes(links: &[Interface]) -> BTreeMap<String, String> {
    let mut preferred = BTreeMap::new();
    for family in Family::ALL {
        let Some(used) = routes::default_link(family) else {
            continue;
        };
        let has_alternative = links
            .iter()
            .any(|link| link.index != used && link.default_routes.contains(&family));
        if has_alternative
            && let Ok(name) = if_indextoname(used.0)
            && let Ok(name) = name.into_string()
        {
            preferred.insert(family.as_str().to_owned(), name);
        }
    }
    preferred
}

/// The subnets with a VIP that have asymmetric routing to one of the Node's `own` addresses.
///
/// A host in such a subnet reaches that address through the router. The node has a second link in the subnet, and
/// replies there directly, so the router sees only one direction.
pub(super) fn direct_replies(
    own: &BTreeSet<IpAddr>,
    links: &[Interface],
    vips: &BTreeSet<IpAddr>,
) -> Vec<String> {
    let mut found = BTreeSet::new();
    for from in own.iter().copied() {
        let family = Family::of(from);
        let Some(uplink) = links
            .iter()
            .find(|link| contains(link, from) && link.default_routes.contains(&family))
        else {
            continue;
        };
        for link in links.iter().filter(|link| !link.shares_lan(uplink, family)) {
            for subnet in subnet::of_lans(&link.addresses) {
                let has_vip = vips.range(subnet.network()..=subnet.broadcast()).next().is_some();
                if Family::of(subnet.addr()) == family
                    && has_vip
                    && let Some(to) = other_host(subnet, link, vips)
                    && routes::outgoing_link(from, to) == Some(link.index)
                {
                    found.insert(subnet);
                }
            }
        }
    }
    found.iter().take(MAX_SUBNETS).map(ToString::to_string).collect()
}

/// An address in the subnet that is neither a VIP nor the link's own, as the destination of a route lookup.
fn other_host(subnet: IpNet, link: &Interface, vips: &BTreeSet<IpAddr>) -> Option<IpAddr> {
    let is_other =
        |host: &IpAddr| !vips.contains(host) && link.addresses.iter().all(|own| own.addr() != *host);
    // The first host of an IPv6 subnet is an anycast address of every node that forwards.
    subnet.hosts().skip(1).find(is_other)
}
