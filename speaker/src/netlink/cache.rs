//! A copy of the kernel's links, addresses and default routes, updated from events.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rtnetlink::packet_route::RouteNetlinkMessage::{
    self, DelAddress, DelLink, DelRoute, NewAddress, NewLink, NewRoute,
};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};

use super::Interfaces;
use super::reduce::{is_default_route, outgoing_links, reduce};

/// How often an expired route is read again, until the kernel renews or deletes it.
const RECHECK: Duration = Duration::from_millis(500);

/// Link index, prefix length, and the local and peer addresses.
type AddressKey = (u32, u8, Vec<IpAddr>);

/// The result of a dump and the events since.
#[derive(Debug, Default)]
pub(super) struct Cache {
    links: BTreeMap<u32, LinkMessage>,
    addresses: BTreeMap<AddressKey, AddressMessage>,
    routes: Vec<RouteMessage>,
}

impl Cache {
    /// Whether an event may change the default routes. These need a new dump, because the kernel removes IPv4 routes
    /// without an event when their link or source address goes away.
    pub(super) fn needs_dump(&self, event: &RouteNetlinkMessage) -> bool {
        let is_uplink = |index| {
            self.routes
                .iter()
                .flat_map(outgoing_links)
                .any(|(link, _)| link.0 == index)
        };
        let is_source = |ip: IpAddr| {
            let source = RouteAttribute::PrefSource(ip.into());
            self.routes.iter().any(|route| route.attributes.contains(&source))
        };
        match event {
            NewRoute(route) | DelRoute(route) => is_default_route(route),
            NewLink(link) | DelLink(link) => is_uplink(link.header.index),
            DelAddress(address) => {
                let (index, _, ips) = address_key(address);
                is_uplink(index) || ips.into_iter().any(is_source)
            }
            _ => false,
        }
    }

    /// Applies an entry of a dump, or an event for which [`Self::needs_dump`] is false.
    pub(super) fn apply(&mut self, message: RouteNetlinkMessage) {
        match message {
            NewLink(link) => {
                self.links.insert(link.header.index, link);
            }
            DelLink(link) => {
                self.links.remove(&link.header.index);
            }
            NewAddress(address) => {
                self.addresses.insert(address_key(&address), address);
            }
            DelAddress(address) => {
                self.addresses.remove(&address_key(&address));
            }
            NewRoute(route) if is_default_route(&route) => self.routes.push(route),
            _ => {}
        }
    }

    /// How long after the dump the first default route expires, unless a router advertisement renews it. The kernel reports
    /// no renewal, and an expiry only at its next garbage collection.
    pub(super) fn first_expiry(&self) -> Option<Duration> {
        self.routes
            .iter()
            .filter_map(lifetime)
            .min()
            .map(|left| left.max(RECHECK))
    }

    pub(super) fn interfaces(&self) -> Interfaces {
        let links = self.links.values().cloned().collect();
        let mut routes = self.routes.clone();
        routes.retain(|route| lifetime(route) != Some(Duration::ZERO));
        reduce(links, self.addresses.values().cloned().collect(), &routes)
    }
}

/// The remaining lifetime of a route; `None` if it is permanent. The kernel counts in signed hundredths of a second.
fn lifetime(route: &RouteMessage) -> Option<Duration> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::CacheInfo(info) if info.expires != 0 => {
            let left = u64::try_from(info.expires.cast_signed()).unwrap_or(0);
            Some(Duration::from_millis(10 * left))
        }
        _ => None,
    })
}

/// Identifies an address regardless of its flags and lifetimes.
pub(super) fn address_key(address: &AddressMessage) -> AddressKey {
    let ips = address.attributes.iter().filter_map(|attribute| match attribute {
        AddressAttribute::Local(ip) | AddressAttribute::Address(ip) => Some(*ip),
        _ => None,
    });
    (address.header.index, address.header.prefix_len, ips.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::samples::{mk_address, mk_default_route, mk_link, up};

    #[test]
    fn only_events_that_can_change_a_default_route_need_a_dump() {
        let [source, other]: [IpAddr; 2] = ["192.0.2.11", "fe80::1"].map(|ip| ip.parse().unwrap());
        let address = |index, ip| mk_address(index, 24, vec![AddressAttribute::Address(ip)]);
        let route = mk_default_route(vec![
            RouteAttribute::Oif(2),
            RouteAttribute::PrefSource(source.into()),
        ]);
        let (uplink, pod) = (mk_link(2, "eth0", up()), mk_link(7, "eni1a2b", up()));
        let mut cache = Cache::default();
        cache.apply(NewLink(uplink.clone()));
        cache.apply(NewRoute(route.clone()));
        for (event, addresses) in [
            (NewLink(pod.clone()), Some(0)),
            (NewAddress(address(7, other)), Some(1)),
            (NewAddress(address(7, other)), Some(1)),
            (DelAddress(address(7, other)), Some(0)),
            (DelLink(pod), None),
        ] {
            assert!(!cache.needs_dump(&event), "{event:?}");
            cache.apply(event);
            assert_eq!(
                cache.interfaces().usable.get(1).map(|pod| pod.addresses.len()),
                addresses
            );
        }
        for event in [
            NewLink(uplink),
            DelRoute(route),
            DelAddress(address(2, other)),
            DelAddress(address(1, source)),
        ] {
            assert!(cache.needs_dump(&event), "{event:?}");
        }
    }
}
