//! Describes the node's routing for the NodeState, where its interfaces alone would mislead `doctor`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::Interface;
use ferrolb_core::net::subnet;
use ferrolb_core::placement::interfaces::contains;
use ipnet::IpNet;
use nix::net::if_::if_indextoname;

use crate::routes;

const MAX_SUBNETS: usize = 16;

/// The families with a default route that no link shows.
pub(super) fn other_default_routes(links: &[Interface]) -> Vec<String> {
    let is_listed = |family| links.iter().any(|link| link.default_routes.contains(&family));
    let others = Family::ALL
        .into_iter()
        .filter(|it| !is_listed(*it) && routes::has_default(*it));
    others.map(|family| family.as_str().to_owned()).collect()
}

/// By family, the link that the kernel prefers to another link's default route.
pub(super) fn preferred_default_routes(links: &[Interface]) -> BTreeMap<String, String> {
    // Only a default route leads to these destinations (RFC 7600, RFC 6666).
    let lookups: [(IpAddr, IpAddr); 2] = [
        (Ipv4Addr::UNSPECIFIED.into(), [192, 0, 0, 8].into()),
        (Ipv6Addr::UNSPECIFIED.into(), [0x100, 0, 0, 0, 0, 0, 0, 1].into()),
    ];
    let preferred = lookups.into_iter().filter_map(|(any, remote)| {
        let (family, used) = (Family::of(any), routes::outgoing_link(any, remote)?);
        links
            .iter()
            .find(|it| it.index != used && it.default_routes.contains(&family))?;
        Some((
            family.as_str().to_owned(),
            if_indextoname(used.0).ok()?.into_string().ok()?,
        ))
    });
    preferred.collect()
}

/// The subnets with a VIP whose hosts reach one of the Node's addresses through the router, and are answered directly.
pub(super) fn direct_replies(
    own: &BTreeSet<IpAddr>,
    links: &[Interface],
    vips: &BTreeSet<IpAddr>,
) -> Vec<String> {
    let mut found = BTreeSet::new();
    for from in own.iter().copied() {
        let family = Family::of(from);
        let Some(main) = links
            .iter()
            .find(|it| contains(it, from) && it.default_routes.contains(&family))
        else {
            continue;
        };
        for link in links.iter().filter(|it| !it.shares_lan(main, family)) {
            let is_direct = |subnet: &IpNet| {
                // The first host of an IPv6 subnet is an anycast address of every node that forwards.
                let is_foreign = |host: &IpAddr| {
                    !vips.contains(host) && link.addresses.iter().all(|it| it.addr() != *host)
                };
                Family::of(subnet.addr()) == family
                    && vips.range(subnet.network()..=subnet.broadcast()).next().is_some()
                    && subnet
                        .hosts()
                        .skip(1)
                        .find(is_foreign)
                        .and_then(|to| routes::outgoing_link(from, to))
                        == Some(link.index)
            };
            found.extend(subnet::of_lans(&link.addresses).filter(is_direct));
        }
    }
    found.iter().take(MAX_SUBNETS).map(ToString::to_string).collect()
}
