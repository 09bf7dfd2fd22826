//! Decides which links are usable, and reduces them to what the rest of the speaker needs.
//!
//! A link is *away* if it leads to a LAN, but is down or has no carrier. Its subnets are kept, so that by default
//! their VIPs are not announced on another link.
//!
//! A link's *controller* is netlink's term for the bridge, bond or VRF that it is a port of.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface, MacAddress};
use ferrolb_core::placement::interfaces::is_excluded;
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{
    InfoPortKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage,
};
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteType};

use crate::netlink::Interfaces;

/// The flags that a usable link must have. `Running` is clear while a link has carrier but is dormant, as during
/// 802.1X authentication. It can lag behind a lost carrier, which `LowerUp` shows at once.
const OPERATIONAL: LinkFlags = LinkFlags::Up.union(LinkFlags::LowerUp).union(LinkFlags::Running);

/// The list of usable interfaces from three dumps. The routes are default routes.
pub(super) fn reduce(
    links: Vec<LinkMessage>,
    addresses: Vec<AddressMessage>,
    routes: &[RouteMessage],
) -> Interfaces {
    let mut by_index: BTreeMap<IfIndex, Interface> = BTreeMap::new();
    let mut carrier_ups = BTreeMap::new();
    let mut links_away = BTreeSet::new();
    let mut controllers = BTreeMap::new();
    let mut bond_ports = BTreeSet::new();
    for link in links {
        if let Some(controller) = controller(&link) {
            controllers.insert(IfIndex(link.header.index), controller);
        }
        bond_ports.extend(port_of_bond(&link));
        if let Some((interface, ups)) = usable(&link) {
            carrier_ups.insert(interface.index, ups);
            by_index.insert(interface.index, interface);
        } else if is_away(&link) {
            links_away.insert(IfIndex(link.header.index));
        }
    }
    for (bond, mac) in bond_ports {
        // The port's MAC belongs to the bond or, if the bond is itself the port of a bridge, to that bridge.
        let upper = if by_index.contains_key(&bond) {
            Some(&bond)
        } else {
            controllers.get(&bond)
        };
        if let Some(upper) = upper
            && let Some(interface) = by_index.get_mut(upper)
            && interface.mac != mac
        {
            interface.port_macs.push(mac);
        }
    }
    let mut away = BTreeSet::new();
    let mut obsolete = BTreeSet::new();
    for address in addresses {
        let index = IfIndex(address.header.index);
        let Some(subnet) = subnet(&address) else {
            continue;
        };
        if address
            .header
            .flags
            .intersects(AddressHeaderFlags::Deprecated | AddressHeaderFlags::Dadfailed)
        {
            obsolete.insert(subnet);
        }
        if let Some(interface) = by_index.get_mut(&index) {
            interface.addresses.push(subnet);
        } else if links_away.contains(&index) && subnet.prefix_len() < subnet.max_prefix_len() {
            // Remember the subnet of a link that is away. A /32 or /128 is no subnet.
            away.insert(subnet.trunc());
        }
    }
    for (index, family) in best_routes(&by_index, routes) {
        if let Some(interface) = by_index.get_mut(&index)
            && !interface.default_routes.contains(&family)
        {
            interface.default_routes.push(family);
        }
    }
    let mut usable: Vec<_> = by_index.into_values().collect();
    for interface in &mut usable {
        // The kernel's order depends on history. Sort, so that equivalent lists compare equal. Deprecated and
        // duplicate addresses go last, so that they become no BGP next hop.
        interface
            .addresses
            .sort_by_key(|net| (obsolete.contains(net), *net));
        interface.default_routes.sort();
    }
    Interfaces {
        usable,
        carrier_ups,
        away: away.into_iter().collect(),
    }
}

/// The default routes with the lowest metric on their LAN, such as the cable's rather than the Wi-Fi's.
fn best_routes(usable: &BTreeMap<IfIndex, Interface>, routes: &[RouteMessage]) -> Vec<(IfIndex, Family)> {
    let mut hops = Vec::new();
    for route in routes {
        let metric = route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Priority(metric) => Some(*metric),
            _ => None,
        });
        for (index, family) in outgoing_links(route) {
            if let Some(link) = usable.get(&index) {
                hops.push((link, family, metric.unwrap_or(0)));
            }
        }
    }
    let best = hops.iter().filter(|(link, family, metric)| {
        let has_better_route = hops.iter().any(|(other, other_family, other_metric)| {
            other_family == family && other_metric < metric && other.shares_lan(link, *family)
        });
        !has_better_route
    });
    best.map(|(link, family, _)| (link.index, *family)).collect()
}

/// Whether a route is a default route of the main table.
pub(super) fn is_default_route(route: &RouteMessage) -> bool {
    let has_destination = route
        .attributes
        .iter()
        .any(|attribute| matches!(attribute, RouteAttribute::Destination(_)));
    let table = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Table(table) => Some(*table),
        _ => None,
    });
    let is_main = table.unwrap_or(route.header.table.into()) == u32::from(RouteHeader::RT_TABLE_MAIN);
    is_main
        && route.header.kind == RouteType::Unicast
        && route.header.destination_prefix_length == 0
        && !has_destination
}

/// Converts a link to an interface without addresses, plus its carrier-up count; `None` if it is unusable.
fn usable(link: &LinkMessage) -> Option<(Interface, u32)> {
    let flags = link.header.flags;
    if link.header.link_layer_type != LinkLayerType::Ether
        || !flags.contains(OPERATIONAL)
        || flags.intersects(LinkFlags::Loopback | LinkFlags::Noarp)
    {
        return None;
    }
    let mut name = None;
    let mut mac = None;
    let mut ups = 0;
    let mut is_enslaved = false;
    let mut is_in_vrf = false;
    for attribute in &link.attributes {
        match attribute {
            LinkAttribute::IfName(text) => name = Some(text.clone()),
            LinkAttribute::Address(bytes) => mac = <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            LinkAttribute::CarrierUpCount(count) => ups = *count,
            LinkAttribute::Controller(index) => is_enslaved = *index != 0,
            LinkAttribute::LinkInfo(infos) => {
                is_in_vrf = infos
                    .iter()
                    .any(|info| matches!(info, LinkInfo::PortKind(InfoPortKind::Vrf)));
            }
            _ => {}
        }
    }
    // A port of a bridge or bond sends and receives through its controller; one in a VRF does so
    // itself.
    if is_enslaved && !is_in_vrf {
        return None;
    }
    let interface = Interface {
        index: IfIndex(link.header.index),
        name: name?,
        mac: MacAddress(mac?),
        port_macs: Vec::new(),
        addresses: Vec::new(),
        default_routes: Vec::new(),
    };
    Some((interface, ups))
}

/// The bridge, bond or VRF that a link is a port of.
fn controller(link: &LinkMessage) -> Option<IfIndex> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(IfIndex(*index)),
        _ => None,
    })
}

/// The bond that a link is a port of, with the port's MAC.
fn port_of_bond(link: &LinkMessage) -> Option<(IfIndex, MacAddress)> {
    let is_port =
        |info: &LinkInfo| matches!(info, LinkInfo::PortKind(InfoPortKind::Bond | InfoPortKind::Team));
    let mut mac = None;
    let mut is_bond_port = false;
    for attribute in &link.attributes {
        match attribute {
            LinkAttribute::Address(bytes) => mac = <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            LinkAttribute::LinkInfo(infos) => is_bond_port = infos.iter().any(is_port),
            _ => {}
        }
    }
    if !is_bond_port {
        return None;
    }
    controller(link).zip(mac.map(MacAddress))
}

/// Whether this is a LAN link that is down, dormant or without carrier.
fn is_away(link: &LinkMessage) -> bool {
    let flags = link.header.flags;
    let name = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name),
        _ => None,
    });
    link.header.link_layer_type == LinkLayerType::Ether
        && !flags.contains(OPERATIONAL)
        && !flags.intersects(LinkFlags::Loopback | LinkFlags::Noarp)
        && name.is_some_and(|name| !is_excluded(name))
}

/// The address with its prefix length. On point-to-point links `Address` is the peer's, and
/// `Local` the interface's own; IPv6 has `Address` only.
fn subnet(address: &AddressMessage) -> Option<IpNet> {
    let find = |wanted: fn(&AddressAttribute) -> Option<IpAddr>| address.attributes.iter().find_map(wanted);
    let own = find(|attribute| match attribute {
        AddressAttribute::Local(own) => Some(*own),
        _ => None,
    });
    let other = find(|attribute| match attribute {
        AddressAttribute::Address(other) => Some(*other),
        _ => None,
    });
    IpNet::new(own.or(other)?, address.header.prefix_len).ok()
}

/// The outgoing interfaces of a default route, including every hop of a multipath route.
pub(super) fn outgoing_links(route: &RouteMessage) -> Vec<(IfIndex, Family)> {
    let family = match route.header.address_family {
        AddressFamily::Inet => Family::V4,
        AddressFamily::Inet6 => Family::V6,
        _ => return Vec::new(),
    };
    let mut indexes = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Oif(index) => indexes.push(*index),
            RouteAttribute::MultiPath(hops) => indexes.extend(hops.iter().map(|hop| hop.interface_index)),
            _ => {}
        }
    }
    indexes
        .into_iter()
        .map(|index| (IfIndex(index), family))
        .collect()
}

#[cfg(test)]
mod tests;
