//! Finds BGP objects that have no effect, sessions that are down, and addresses without a route.

pub(crate) mod next_hops;
mod sessions;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::bgp::config::{Advertisement, Peer};
use ferrolb_core::net::range::AddressRange;
use ipnet::IpNet;
use kube::ResourceExt;

pub(crate) use self::sessions::is_explained;
use crate::finding::{Finding, Reason, see_nodes};
use crate::forecast;
use crate::output::{list, short_list};
use crate::routing::{Routing, describe_unrouted};
use crate::snapshot::Snapshot;

/// The maximum number of names that a message lists.
const MAX_NAMES: usize = 8;

pub(crate) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = of_unusable_objects(snapshot);
    findings.extend(sessions::check(snapshot, |_| true));
    let advertisements = snapshot.bgp.advertisements.values();
    findings.extend(advertisements.flat_map(|advertisement| of_advertisement(snapshot, advertisement)));
    findings.extend(
        snapshot
            .bgp
            .peers
            .values()
            .flat_map(|peer| of_peer(snapshot, peer)),
    );
    findings.extend(of_pools(snapshot, |_| true));
    findings
}

/// The findings of [`check`] that can concern one address.
pub(crate) fn of_address(snapshot: &Snapshot, address: IpAddr) -> Vec<Finding> {
    let Some(pool) = snapshot
        .claims
        .get(&address)
        .and_then(|claim| claim.spec.pool.as_ref())
    else {
        return Vec::new();
    };
    if !snapshot.uses_bgp(address) {
        // An invalid advertisement may have been meant for this address.
        let is_unannounced = snapshot.owner(address).is_none();
        return if is_unannounced {
            of_unusable_objects(snapshot)
        } else {
            Vec::new()
        };
    }
    // The peers that are configured to get a route to the address.
    let peers: BTreeSet<_> = snapshot
        .bgp_exports(address)
        .into_iter()
        .map(|(_, peer)| peer.name.as_str())
        .collect();
    let mut findings = of_unusable_objects(snapshot);
    findings.extend(sessions::check(snapshot, |peer| {
        // If the speakers' configuration may differ from the snapshot's, any session may carry the route.
        peers.contains(peer) || snapshot.is_bgp_unknown()
    }));
    let covering = snapshot.covering(address).into_iter();
    findings.extend(covering.flat_map(|advertisement| of_advertisement(snapshot, advertisement)));
    let objects = peers.iter().filter_map(|name| snapshot.bgp.peers.get(*name));
    findings.extend(objects.flat_map(|peer| of_peer(snapshot, peer)));
    findings.extend(of_pools(snapshot, |name| name == pool));
    findings
}

/// Reports a BGP-only address for which sessions are established, but no node sends a route. An address without any
/// session, or without pods, is left to the checks of claims and endpoints.
pub(crate) fn of_route(snapshot: &Snapshot, routing: &Routing<'_>, address: IpAddr) -> Option<Finding> {
    if !snapshot.is_bgp_only(address) || routing.lacks_endpoints(address) {
        return None;
    }
    let connected = snapshot.connected_nodes(address)?;
    let first = *connected.first()?;
    if connected.iter().any(|node| routing.advertises(address, node)) {
        return None;
    }
    // Ask why the first connected node sends no route, as an example for all of them.
    let reason = routing.serving(address, first, None).route.err()?;
    let meaning = describe_unrouted(reason);
    let message = format!("No node with an established BGP session advertises it. On {first}: {meaning}.");

    let object = super::claims::describe(address, snapshot.claims.get(&address)?);
    Some(
        Finding::new(reason, object, message)
            .into_error()
            .with_fix(see_nodes(address)),
    )
}

/// Reports BGP-only pools inside the nodes' subnet. Hosts resolve the addresses of their own subnet by ARP or NDP,
/// and do not send that traffic to the router.
pub(crate) fn of_pools(snapshot: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> Vec<Finding> {
    let is_bgp_only = |name: &str| {
        let lacks_layer2 = snapshot
            .pools
            .get(name)
            .is_some_and(|pool| pool.spec.advertisements().is_empty());
        is_wanted(name) && lacks_layer2 && !snapshot.advertisements_of(name).is_empty()
    };
    if !snapshot.pools.keys().any(|name| is_bgp_only(name)) {
        return Vec::new();
    }
    let lans: BTreeSet<IpNet> = snapshot
        .nodes
        .keys()
        .flat_map(|node| snapshot.lans(node))
        .collect();
    let layout = forecast::layout(snapshot);
    // A pool's share is the set of addresses that belong to it. Find the first one in a subnet of the nodes.
    let routed = layout.shares().filter(|(name, _)| is_bgp_only(name.as_str()));
    let findings = routed.filter_map(|(name, share)| {
        let (address, lan) = lans.iter().find_map(|lan| {
            let range: AddressRange = lan.to_string().parse().ok()?;
            Some((share.belongs().first_in(range)?, lan))
        })?;
        let message = format!(
            "It uses only BGP, but {address} is in the nodes' subnet {lan}. Hosts there send ARP or NDP requests for it, which no node answers."
        );
        Some(Finding::new(Reason::BGPPoolInNodeSubnet, format!("AddressPool {name}"), message))
    });
    findings.collect()
}

/// Reports BGP objects that are invalid or could not be listed. Most clusters do not use BGP, so a failed list is
/// worth a warning only if a node has a session.
fn of_unusable_objects(snapshot: &Snapshot) -> Vec<Finding> {
    let bgp = &snapshot.bgp;
    let mut findings = Vec::new();
    if let Some(error) = &bgp.unread
        && snapshot.sessions().next().is_some()
    {
        findings.push(Finding::new(Reason::CheckSkipped, "BGP", error));
    }
    for (kind, invalid) in [
        ("BGPPeer", &bgp.invalid_peers),
        ("BGPAdvertisement", &bgp.invalid_advertisements),
    ] {
        for (name, mistake) in invalid {
            findings.push(Finding::new(
                Reason::InvalidConfig,
                format!("{kind} {name}"),
                mistake,
            ));
        }
    }
    findings
}

fn of_peer(snapshot: &Snapshot, peer: &Peer) -> Vec<Finding> {
    let bgp = &snapshot.bgp;
    let object = format!("BGPPeer {}", peer.name);
    let mut findings = Vec::new();
    let mut advertisements = bgp.advertisements.values();
    if !advertisements.any(|advertisement| advertisement.peers.includes(&peer.name, &peer.labels)) {
        let message = "No valid BGPAdvertisement selects it, so the router gets no route.";
        findings.push(Finding::new(Reason::NoBGPAdvertisement, &object, message));
    }
    if snapshot.nodes_of(peer).is_empty() {
        let message = "It selects no node, so it has no session.";
        findings.push(Finding::new(Reason::NoNodeSelected, &object, message));
    }
    findings.extend(sessions::missing(snapshot, peer));
    findings.extend(next_hops::check(snapshot, peer));
    findings.extend(of_interface(snapshot, peer));
    findings
}

/// Reports nodes on which the datapath does not steer the interface that faces the router. `ferrolb-proxy` cannot
/// report this itself, because it does not know where the router's traffic arrives.
fn of_interface(snapshot: &Snapshot, peer: &Peer) -> Option<Finding> {
    let has_router = |subnet: &String| {
        subnet
            .parse::<IpNet>()
            .is_ok_and(|subnet| subnet.contains(&peer.address.ip()))
    };
    let unsteered = snapshot.nodes_of(peer).into_iter().filter_map(|node| {
        let steered = snapshot.health.steered.get(node)?;
        let links = snapshot.node_states.current.get(node)?.network.interfaces.iter();
        let shared: Vec<_> = links.filter(|link| link.subnets.iter().any(has_router)).collect();
        let first = shared.first()?;
        (!shared.iter().any(|link| steered.contains(&link.name))).then(|| format!("{} of {node}", first.name))
    });
    let unsteered: Vec<_> = unsteered.collect();
    if unsteered.is_empty() {
        return None;
    }
    let message = format!(
        "The datapath does not steer the router's traffic, which arrives on {}. {} serves it, so connections can break when a node comes or goes.",
        short_list(&unsteered, MAX_NAMES),
        snapshot.service_proxy()
    );
    let object = format!("BGPPeer {}", peer.name);
    Some(Finding::new(Reason::BGPInterfaceNotSteered, object, message))
}

/// Reports an advertisement that selects no pool, peer or node. Having no peer is an error if that leaves an
/// address unreachable, so that the cause is listed before the symptom.
fn of_advertisement(snapshot: &Snapshot, advertisement: &Advertisement) -> Vec<Finding> {
    // Whether this advertisement applies to an address that depends on BGP, but has no route.
    let is_unreachable = |address: IpAddr| {
        let covering = snapshot.covering(address);
        covering.iter().any(|other| other.name == advertisement.name)
            && snapshot.is_bgp_only(address)
            && !snapshot.is_advertised(address)
    };
    let peers = snapshot.bgp.peers_of(advertisement);
    let is_error = peers.is_empty() && snapshot.claims.keys().copied().any(is_unreachable);
    let object = format!("BGPAdvertisement {}", advertisement.name);
    let finding = |reason, message: &str| Finding::new(reason, &object, message).error_if(is_error);
    // A pool that cannot be parsed still exists, so its name is not reported as unknown.
    let unreadable = snapshot
        .unreadable
        .iter()
        .filter(|object| object.kind == "AddressPool");
    let unreadable = unreadable.flat_map(|pool| &pool.metadata.name);
    let pool_names = snapshot.pools.keys().chain(unreadable).map(String::as_str);
    let mut pools = snapshot.pools.iter();
    let has_pool = pools.any(|(name, pool)| advertisement.pools.includes(name, pool.labels()));
    let selects_nothing = |reason, kind: &str| {
        finding(
            reason,
            &format!("It selects no valid {kind}, so it advertises nothing."),
        )
    };
    let unknown_names = |reason, kind: &str, field: &str, names: Vec<&String>, known: BTreeSet<&str>| {
        let unknown: Vec<_> = names
            .into_iter()
            .filter(|name| !known.contains(name.as_str()))
            .collect();
        if unknown.is_empty() {
            return None;
        }
        let message = format!("No {kind} has these names of spec.{field}: {}.", list(unknown));
        let known = short_list(&Vec::from_iter(known), MAX_NAMES);
        let fix = format!("Correct the name, or create the {kind}. The cluster has: {known}.");
        Some(finding(reason, &message).with_fix(fix))
    };

    let mut findings = Vec::new();
    let unknown_pools = unknown_names(
        Reason::AddressPoolNotFound,
        "AddressPool",
        "pools",
        advertisement.pools.names.iter().collect(),
        pool_names.collect(),
    );
    if let Some(finding) = unknown_pools {
        findings.push(finding);
    } else if !has_pool {
        findings.push(selects_nothing(Reason::NoAddressPool, "AddressPool"));
    }

    let unknown_peers = unknown_names(
        Reason::BGPPeerNotFound,
        "BGPPeer",
        "peers",
        advertisement.peers.names.iter().collect(),
        snapshot.bgp.peer_names(),
    );
    if let Some(finding) = unknown_peers {
        findings.push(finding);
    } else if peers.is_empty() {
        findings.push(selects_nothing(Reason::NoBGPPeer, "BGPPeer"));
    }

    let connecting = peers.iter().flat_map(|peer| snapshot.nodes_of(peer));
    let nodes: Vec<_> = connecting.filter_map(|name| snapshot.nodes.get(name)).collect();
    if !nodes.is_empty() && !nodes.iter().any(|node| advertisement.selects_node(node.labels())) {
        let message = "It selects none of the nodes that connect to its peers, so it advertises nothing.";
        findings.push(finding(Reason::NoNodeSelected, message));
    }
    findings
}
