//! Tells from the node's SLAAC addresses which global IPv6 prefixes the router still advertises.
//!
//! Many routers never deprecate a prefix that they have lost (RFC 8978), so its addresses stay preferred for days. The
//! kernel records when an advertisement last refreshed each address, which reveals such a prefix.

use std::collections::BTreeMap;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::net::prefix::Prefix;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::route::{RouteMessage, RouteProtocol};

use super::reduce::{leaves_by, subnet};

/// In the unit of the kernel's timestamps.
const SECOND: i32 = 100;

/// The longest time between a router's advertisements (RFC 4861, section 6.2.1).
const MAX_INTERVAL: i32 = 1800 * SECOND;

/// The kernel's default limit of SLAAC addresses per interface.
pub(crate) const MAX_PREFIXES: usize = 16;

/// Whether each prefix of each interface is current, and when it was last refreshed.
pub(crate) type Prefixes = BTreeMap<(IfIndex, Prefix), (bool, u32)>;

struct Slaac {
    link: IfIndex,
    prefix: Prefix,
    is_preferred: bool,
    created: u32,
    refreshed: u32,
}

/// The routes are default routes.
pub(super) fn find<'a>(
    addresses: impl Iterator<Item = &'a AddressMessage>,
    routes: &[RouteMessage],
    before: &Prefixes,
) -> Prefixes {
    let all = Vec::from_iter(addresses.filter_map(Slaac::read));
    let mut prefixes = Prefixes::new();
    for own in &all {
        let advertised = routes
            .iter()
            .filter(|route| route.header.protocol == RouteProtocol::Ra);
        let routers = advertised
            .flat_map(leaves_by)
            .filter(|hop| *hop == (own.link, Family::V6))
            .count();
        // A replaced prefix returns only with an advertisement, and not because its successor goes.
        let was_replaced =
            routers < 2 && before.get(&(own.link, own.prefix)) == Some(&(false, own.refreshed));
        let is_current =
            own.is_preferred && !was_replaced && !all.iter().any(|other| other.replaces(own, routers));
        let state = prefixes.entry((own.link, own.prefix)).or_default();
        *state = (is_current, own.refreshed).max(*state);
    }
    prefixes
}

impl Slaac {
    fn read(address: &AddressMessage) -> Option<Self> {
        let header = &address.header;
        // For IPv6, `Secondary` marks a temporary address.
        if header.prefix_len != 64
            || header
                .flags
                .intersects(AddressHeaderFlags::Permanent | AddressHeaderFlags::Secondary)
        {
            return None;
        }
        let times = address.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::CacheInfo(times) => Some(times),
            _ => None,
        })?;
        Some(Self {
            link: IfIndex(header.index),
            prefix: Prefix::of(subnet(address)?.addr())?,
            is_preferred: times.ifa_preferred > 0 && !header.flags.contains(AddressHeaderFlags::Deprecated),
            created: times.cstamp,
            refreshed: times.tstamp,
        })
    }

    /// Whether advertisements have this prefix and lack the other. Two routers take turns, so only a long lead counts there.
    /// A stale prefix stays replaced while a reboot of the router deprecates its successor.
    fn replaces(&self, old: &Self, routers: usize) -> bool {
        let lead = |time: u32| time.wrapping_sub(old.refreshed).cast_signed();
        // A single advertisement may be a stray one, or one part of several (RFC 4861, section 6.2.3).
        let is_repeated = self.refreshed.wrapping_sub(self.created) > SECOND.cast_unsigned();
        let is_successor = routers < 2 && lead(self.created) >= 0 && is_repeated;
        self.link == old.link && lead(self.refreshed) > if is_successor { SECOND } else { MAX_INTERVAL }
    }
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::AddressFamily;
    use rtnetlink::packet_route::address::CacheInfo;
    use rtnetlink::packet_route::route::RouteAttribute;

    use super::*;
    use crate::netlink::samples::{mk_address, mk_default_route};

    /// The times are seconds. The kernel's clock wraps at 55.
    fn slaac(address: &str, [created, refreshed, preferred]: [u32; 3]) -> AddressMessage {
        let mut times = CacheInfo::default();
        [times.cstamp, times.tstamp] = [created, refreshed].map(|it| (100 * it).wrapping_sub(5500));
        times.ifa_preferred = preferred;
        mk_address(
            2,
            64,
            vec![
                AddressAttribute::Address(address.parse().unwrap()),
                AddressAttribute::CacheInfo(times),
            ],
        )
    }

    #[test]
    fn a_prefix_is_current_until_deprecated_or_replaced() {
        let mut route = mk_default_route(vec![RouteAttribute::Oif(2)]);
        (route.header.address_family, route.header.protocol) = (AddressFamily::Inet6, RouteProtocol::Ra);
        for (case, old, new, routers, expected) in [
            ("deprecated", [0, 60, 0], [60, 60, 9], 1, [false, true]),
            ("never withdrawn", [0, 50, 9], [60, 63, 9], 1, [false, true]),
            ("advertised once", [0, 50, 9], [60, 60, 9], 1, [true, true]),
            ("and then a reboot", [0, 50, 9], [60, 90, 0], 0, [false, false]),
            ("both advertised", [0, 60, 9], [60, 60, 9], 1, [true, true]),
            ("a second router", [0, 50, 9], [60, 90, 9], 2, [true, true]),
            ("in turns", [0, 70, 9], [60, 600, 9], 1, [true, true]),
            ("dropped later", [0, 70, 9], [60, 1900, 9], 2, [false, true]),
            ("and a reboot", [0, 70, 9], [60, 1900, 0], 2, [false, false]),
        ] {
            let addresses = [slaac("2001:db8:a::1", old), slaac("2001:db8:b::1", new)];
            let found = find(addresses.iter(), &vec![route.clone(); routers], &Prefixes::new());
            assert_eq!(Vec::from_iter(found.values().map(|it| it.0)), expected, "{case}");
        }
    }

    #[test]
    fn a_replaced_prefix_returns_only_with_an_advertisement() {
        let old = |refreshed| slaac("2001:db8:a::1", [0, refreshed, 9]);
        let before = find(
            [old(50), slaac("2001:db8:b::1", [60, 63, 9])].iter(),
            &[],
            &Prefixes::new(),
        );
        for (refreshed, expected) in [(50, false), (90, true)] {
            let found = find([old(refreshed)].iter(), &[], &before);
            assert!(found.values().map(|it| it.0).eq([expected]));
        }
    }

    #[test]
    fn other_addresses_replace_nothing() {
        let changes: [fn(&mut AddressMessage); 5] = [
            |it| it.header.flags = AddressHeaderFlags::Permanent,
            |it| it.header.flags = AddressHeaderFlags::Secondary,
            |it| it.header.prefix_len = 128,
            |it| it.header.index = 3,
            |it| *it = slaac("fd00::1", [60, 63, 9]),
        ];
        for change in changes {
            let mut addresses = [
                slaac("2001:db8:a::1", [0, 50, 9]),
                slaac("2001:db8:b::1", [60, 63, 9]),
            ];
            change(&mut addresses[1]);
            assert_eq!(
                find(addresses.iter(), &[], &Prefixes::new())
                    .values()
                    .next()
                    .map(|it| it.0),
                Some(true),
                "{addresses:?}"
            );
        }
    }
}
