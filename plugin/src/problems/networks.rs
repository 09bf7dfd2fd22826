//! Finds the problems between networks: nodes that are cut off or lack a default route, and asymmetric replies.
//!
//! A reply is asymmetric if it leaves by another interface than the request arrived on, so that a router may drop it.
//!
//! For example, a VIP is on a VLAN at eth1, and its owner's default route is on eth0. A request from another
//! network arrives on eth1, but the reply leaves by eth0. The fix is a *gateway* in the pool's `spec.gateways`: the
//! VLAN's router, through which the datapath then sends the replies.
//!
//! [Glossary](ferrolb_core::glossary): main link.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::Interface;
use ferrolb_core::net::subnet::{self, is_link_local};
use ferrolb_core::placement::interfaces::contains;
use ferrolb_crds::convert::node::own_addresses;
use ferrolb_crds::datapath::CONDITION;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;

use super::nodes;
use crate::finding::{Finding, Reason, Severity};
use crate::output::list;
use crate::placement::Placement;
use crate::snapshot::service::is_steered;
use crate::snapshot::{Snapshot, holders, ingress, service_condition};

/// The findings about replies, one per IP family and pool or node.
pub(super) fn check(snapshot: &Snapshot, placement: &Placement<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut seen = BTreeSet::new();
    for address in snapshot.claims.keys() {
        if let Some(finding) = check_pool_gateway(snapshot, placement, *address)
            && seen.insert((finding.object.clone(), address.is_ipv4()))
        {
            findings.push(finding);
        }
    }
    let addresses_of = |family| {
        let addresses = snapshot.claims.keys().copied();
        addresses.filter(move |address| Family::of(*address) == family)
    };
    for family in Family::ALL {
        let addresses = Vec::from_iter(addresses_of(family));
        findings.extend(check_missing_default_routes(snapshot, placement, &addresses));
    }
    for family in Family::ALL {
        for node in snapshot.nodes.keys() {
            findings.extend(check_preferred_route(
                snapshot,
                placement,
                node,
                addresses_of(family),
            ));
        }
    }
    for node in snapshot.nodes.keys() {
        findings.extend(check_node_address_replies(snapshot, node));
    }
    findings
}

/// Reports a node that receives requests for one of the `addresses` on its main link, which has a default route,
/// but whose kernel prefers the default route of another link.
fn check_preferred_route(
    snapshot: &Snapshot,
    placement: &Placement<'_>,
    node: &str,
    addresses: impl IntoIterator<Item = IpAddr>,
) -> Option<Finding> {
    let report = snapshot.node_states.current.get(node)?;
    let routes = &report.network.preferred_default_routes;
    if routes.is_empty() {
        return None;
    }
    let main = report
        .network
        .interfaces
        .iter()
        .find(|link| link.internal_ip.is_some())?;
    let (family, preferred_link) = addresses.into_iter().find_map(|address| {
        let family = Family::of(address);
        let preferred_link = routes.get(family.as_str()).filter(|name| **name != main.name)?;
        let (link, all_links) = placement.network_link(address, node)?;
        if link.name != main.name || !link.default_routes.contains(&family) {
            return None;
        }
        let uses_pool_gateway = report.settings.datapath && gateway(snapshot, address).is_some();
        let is_same_lan = all_links
            .iter()
            .any(|other| other.name == *preferred_link && other.shares_lan(link, family));
        // Without the datapath, only the owner replies. An ineligible node never becomes the owner.
        let never_replies = !report.settings.datapath && placement.ineligibility(address, node).is_some();
        if uses_pool_gateway || is_same_lan || never_replies {
            return None;
        }
        Some((family.as_str(), preferred_link))
    })?;
    let link = &main.name;
    let message = format!(
        "{node} prefers the {family} default route on {preferred_link} to that on {link}, where requests arrive. Its replies to clients behind the router leave by {preferred_link}, and may be lost."
    );
    let fix = format!(
        "Remove the default route on {preferred_link}, raise its metric, or route the clients' networks through {link}. Ignore this if you have such routes."
    );
    Some(Finding::new(Reason::AsymmetricReplies, format!("Node {node}"), message).with_fix(fix))
}

/// The first reason why replies from `address` may not reach clients behind the router. The replies come from its
/// owner or, with the datapath, from any node.
pub(crate) fn of_return_path(
    snapshot: &Snapshot,
    placement: &Placement<'_>,
    address: IpAddr,
) -> Option<Finding> {
    let owner = snapshot.owner(address)?;
    let services = holders(snapshot.claims.get(&address)?);
    let all_reply = services
        .filter_map(|key| snapshot.services.get(&key))
        .any(is_steered);
    let mut replying = vec![owner];
    if all_reply {
        replying.extend(snapshot.nodes.keys().map(String::as_str));
    }
    replying
        .into_iter()
        .find_map(|node| check_preferred_route(snapshot, placement, node, [address]))
        .or_else(|| {
            check_missing_default_routes(snapshot, placement, &[address])
                .into_iter()
                .find(|finding| finding.severity == Severity::Error)
        })
        .or_else(|| check_pool_gateway(snapshot, placement, address))
}

/// Reports asymmetric replies from the node's own address.
fn check_node_address_replies(snapshot: &Snapshot, node: &str) -> Option<Finding> {
    // The subnets to which the node replies directly instead of through the router.
    let subnets = &snapshot.node_states.current.get(node)?.network.direct_replies;
    let first_subnet = subnets.first()?;
    let fix = format!(
        "On the node, run `ip route add default via MAIN_ROUTER table 30` and `ip rule add from MAIN_SUBNET to {first_subnet} table 30 priority 1030`, with -6 for IPv6. docs/vlans.md shows how to make that permanent."
    );
    let message = format!(
        "Clients in {} reach the node's own address through the router, but the node replies directly. A stateful router then drops their connections to ssh and the API server.",
        list(subnets)
    );
    Some(Finding::new(Reason::AsymmetricReplies, format!("Node {node}"), message).with_fix(fix))
}

/// Reports the nodes that lack a default route for the `addresses`, which must be of one family. The finding is an
/// error if the node still owns one of them.
fn check_missing_default_routes(
    snapshot: &Snapshot,
    placement: &Placement<'_>,
    addresses: &[IpAddr],
) -> Vec<Finding> {
    let of_node = |node: &String| {
        let family = Family::of(*addresses.first()?);
        let link = placement.link_without_default_route(family, node)?;
        let message = format!(
            "It lacks the {} default route that other nodes have on the network of {link}, so it cannot answer clients behind the router. It is only a last resort for addresses of that family.",
            family.as_str()
        );
        let fix = match family {
            Family::V4 => {
                format!("Check the gateway in the static configuration or the DHCP lease of {link}.")
            }
            Family::V6 => format!(
                "A node that forwards ignores router advertisements by default. Set net.ipv6.conf.{}.accept_ra to 2, or IPv6AcceptRA=yes in systemd-networkd, or add a static route.",
                link.replace('.', "/")
            ),
        };
        let is_owner = addresses
            .iter()
            .any(|address| snapshot.owner(*address) == Some(node));
        let finding = Finding::new(Reason::NoDefaultRoute, format!("Node {node}"), message);
        Some(finding.with_fix(fix).error_if(is_owner))
    };
    snapshot.nodes.keys().filter_map(of_node).collect()
}

/// The network problems of one address, with its owner's faults, and the faults of other nodes that concern its
/// network or gateway.
pub(crate) fn of_address(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_pool_gateway(snapshot, placement, address));
    findings.extend(check_missing_default_routes(snapshot, placement, &[address]));
    let pool = snapshot
        .claims
        .get(&address)
        .and_then(|claim| claim.spec.pool.as_ref());
    // A `GatewayUnused` fault names its pool and gateway only in its message, in this form.
    let subject = pool
        .zip(gateway(snapshot, address))
        .map(|(pool, gateway)| format!("pool {pool} ({gateway} "));
    for node in snapshot.nodes.keys() {
        let applies = |finding: &Finding| match Reason::from_code(&finding.reason) {
            Some(Reason::NetworkUnreachable) => placement.cut_off_link(address, node).is_some(),
            Some(Reason::GatewayUnused) => subject
                .as_ref()
                .is_some_and(|text| finding.message.contains(text)),
            _ => snapshot.owner(address) == Some(node),
        };
        findings.extend(check_preferred_route(snapshot, placement, node, [address]));
        findings.extend(nodes::of_node(snapshot, node).into_iter().filter(applies));
    }
    findings
}

/// Whether the datapath has fallen back for a Service because a node is cut off from the Service's network. The
/// datapath mistakes that for an IP filter.
pub(crate) fn explains_datapath_fallback(
    snapshot: &Snapshot,
    placement: &Placement<'_>,
    service: &Service,
) -> bool {
    let is_cut_off = |address| {
        snapshot
            .nodes
            .keys()
            .any(|node| placement.cut_off_link(address, node).is_some())
    };
    service_condition(service, CONDITION)
        .is_some_and(|condition| condition.reason == Reason::SourceFilter.as_str())
        && ingress(service).into_iter().any(is_cut_off)
}

fn gateway(snapshot: &Snapshot, address: IpAddr) -> Option<IpAddr> {
    let gateways = &snapshot.pool_of(snapshot.claims.get(&address)?)?.spec.gateways;
    gateways
        .iter()
        .copied()
        .find(|gateway| Family::of(*gateway) == Family::of(address))
}

/// Describes the replies that bypass the router, because the owner is also on the client's network.
///
/// Only a network with a VIP counts, since one for storage or management has no clients.
fn describe_router_bypass(
    snapshot: &Snapshot,
    address: IpAddr,
    link: &Interface,
    all_links: &[Interface],
) -> Option<String> {
    let owner = snapshot.owner(address)?;
    let family = Family::of(address);
    let has_vip = |subnet: IpNet| {
        let mut vips = snapshot.claims.range(subnet.network()..=subnet.broadcast());
        Family::of(subnet.addr()) == family && vips.next().is_some()
    };
    let mut others = all_links
        .iter()
        .filter(|other| other.index != link.index && !other.shares_lan(link, family));
    let other = others.find(|other| subnet::of_lans(&other.addresses).any(has_vip))?;
    // A gateway does not apply to a node's own address.
    let is_own = own_addresses(snapshot.nodes.get(owner)?).contains(&address);
    if !link.default_routes.contains(&family) || is_own {
        return None;
    }
    Some(format!(
        "Clients on the network of {0} reach {address} through the router, but {owner} replies directly on {0}. A stateful router then drops their connections.",
        other.name
    ))
}

/// Reports a pool that needs a gateway for symmetric replies, or whose gateway has no effect.
fn check_pool_gateway(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr) -> Option<Finding> {
    let pool = snapshot.claims.get(&address)?.spec.pool.as_ref()?;
    let object = format!("AddressPool {pool}");
    let owner = snapshot.owner(address)?;
    let family = Family::of(address);
    let report = snapshot.node_states.current.get(owner)?;
    // The owner's link to the VIP's network, and all the owner's links.
    let links = placement.network_link(address, owner);
    let Some(gateway) = gateway(snapshot, address) else {
        // Without a gateway, replies follow the owner's routing table. They can leave by a default route on another
        // LAN, or else directly by a link on the client's network.
        let (link, all_links) = links?;
        let defaults = all_links
            .iter()
            .filter(|other| other.default_routes.contains(&family));
        let others = Vec::from_iter(
            defaults.filter(|other| other.index != link.index && !other.shares_lan(link, family)),
        );
        let is_main = report
            .network
            .interfaces
            .iter()
            .any(|reported| reported.name == link.name && reported.internal_ip.is_some());
        // A main link that has its own default route is left to `check_preferred_route`.
        let is_main_uplink = is_main && link.default_routes.contains(&family);
        let is_default_route_fine = others.is_empty() || is_main_uplink;
        let message = if is_default_route_fine {
            describe_router_bypass(snapshot, address, link, all_links)?
        } else {
            format!(
                "Requests for {address} arrive on {} of {owner}, but replies to clients on other networks can leave by {}, which has a default route. A router that filters by interface drops them.",
                link.name,
                list(others.iter().map(|other| &other.name))
            )
        };
        return Some(Finding::new(Reason::AsymmetricReplies, object, message));
    };
    // A gateway takes effect only with the datapath, and only if the owner can reach it on the VIP's subnet.
    let unused = |cause: &str| {
        Finding::new(
            Reason::GatewayUnused,
            &object,
            format!("{gateway} in spec.gateways has no effect, because {cause}."),
        )
    };
    if !report.settings.datapath {
        return Some(unused("the datapath is off").with_fix("Set the chart value datapath.enabled to true."));
    }
    let Some((link, _)) = links.filter(|(link, _)| contains(link, address)) else {
        return Some(unused(&format!(
            "{owner} has no address in the subnet of {address}"
        )));
    };
    let is_gateway_on_link = contains(link, gateway) || is_link_local(gateway);
    if is_gateway_on_link {
        return None;
    }
    let subnet = subnet::smallest(link.addresses.iter().copied(), address)?;
    Some(unused(&format!("it is outside the pool's network {subnet}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::finding::reasons;
    use crate::snapshot::fixture::{assert_has, claim, merged, pool, reporting, state};

    fn check(snapshot: &Snapshot) -> Vec<Finding> {
        super::check(snapshot, &Placement::of(snapshot))
    }

    fn on_a_vlan(gateways: &[&str], datapath: bool) -> Vec<Finding> {
        let interfaces: Value = json!([
            {"name": "eth0", "macAddress": "", "subnets": ["10.0.0.0/24"], "defaultRoutes": ["IPv4"]},
            {"name": "vlan30", "macAddress": "", "subnets": ["192.0.2.0/24"]},
        ]);
        let change = json!({"network": {"interfaces": interfaces}, "settings": {"datapath": datapath}});
        let mut snapshot = reporting(&[merged(state("n1", &[]), change)]);
        snapshot.add(&pool(json!({"gateways": gateways})));
        check(&snapshot)
    }

    #[test]
    fn one_network_and_a_working_gateway_have_no_finding() {
        assert_eq!(check(&reporting(&[state("n1", &[])])), []);
        assert_eq!(on_a_vlan(&["192.0.2.1", "fe80::1"], true), []);
    }

    #[test]
    fn names_why_replies_take_another_interface() {
        for (gateways, datapath, reason, parts) in [
            (&[][..], true, "AsymmetricReplies", ["on vlan30 of n1", "by eth0"]),
            (
                &["fe80::1"],
                true,
                "AsymmetricReplies",
                ["on vlan30 of n1", "by eth0"],
            ),
            (
                &["192.0.2.1"],
                false,
                "GatewayUnused",
                ["192.0.2.1 in spec.gateways", "datapath is off"],
            ),
            (
                &["10.0.0.1"],
                true,
                "GatewayUnused",
                ["10.0.0.1 in spec.gateways", "192.0.2.0/24"],
            ),
        ] {
            let findings = on_a_vlan(gateways, datapath);
            assert_eq!(reasons(&findings), [reason]);
            assert_has(&findings[0].message, &parts);
        }
    }

    #[test]
    fn the_main_pool_needs_a_gateway_once_a_second_network_has_a_vip() {
        let mut node = merged(state("n1", &[]), json!({"settings": {"datapath": true}}));
        let vlan = json!({"name": "vlan30", "macAddress": "", "subnets": ["10.0.30.0/24"]});
        node["network"]["interfaces"].as_array_mut().unwrap().push(vlan);
        let mut snapshot = reporting(&[node]);
        assert_eq!(check(&snapshot), []);
        let other =
            json!({"metadata": {"name": "10.0.30.9"}, "spec": {"address": "10.0.30.9", "pool": "dmz"}});
        snapshot.add(&merged(claim(), other));
        assert_has(&check(&snapshot)[0].message, &["directly on vlan30"]);
        snapshot.add(&pool(json!({"gateways": ["192.0.2.1"]})));
        assert_eq!(check(&snapshot), []);
    }

    #[test]
    fn names_a_preferred_default_route_that_leaves_the_lan() {
        for (preferred_link, subnet, count) in [
            ("eth0", "10.0.0.0/24", 0),
            ("eth1", "192.0.2.0/24", 0),
            ("eth1", "10.0.0.0/24", 1),
            ("wg0", "10.0.0.0/24", 1),
        ] {
            let mut node = state("n1", &[]);
            let network = &mut node["network"];
            network["preferredDefaultRoutes"] = json!({"IPv4": preferred_link});
            network["interfaces"][0]["internalIP"] = "192.0.2.11".into();
            let eth1 =
                json!({"name": "eth1", "macAddress": "", "subnets": [subnet], "defaultRoutes": ["IPv4"]});
            network["interfaces"].as_array_mut().unwrap().push(eth1);
            let findings = check(&reporting(&[node]));
            assert_eq!(findings.len(), count, "{preferred_link} {subnet}");
            assert!(
                findings
                    .iter()
                    .all(|it| it.message.contains(&format!("route on {preferred_link} to")))
            );
        }
    }

    #[test]
    fn a_missing_default_route_needs_a_better_peer_and_is_an_error_on_the_owner() {
        let unrouted = |node| {
            let mut state = state(node, &[]);
            state["network"]["interfaces"][0]["defaultRoutes"] = json!([]);
            state
        };
        assert_eq!(check(&reporting(&[unrouted("n1"), unrouted("n2")])), []);
        let tunneled = merged(
            unrouted("n1"),
            json!({"network": {"otherDefaultRoutes": ["IPv4"]}}),
        );
        assert_eq!(check(&reporting(&[tunneled, state("n2", &[])])), []);
        for (node, peer) in [("n1", "n2"), ("n2", "n1")] {
            let findings = check(&reporting(&[unrouted(node), state(peer, &[])]));
            assert_eq!(reasons(&findings), ["NoDefaultRoute"]);
            assert_eq!(crate::finding::has_errors(&findings), node == "n1");
        }
    }
}
