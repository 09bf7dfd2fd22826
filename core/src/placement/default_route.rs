//! Compares a node's default routes with those of the other nodes.

use crate::net::address::Family;
use crate::net::interface::Interface;

/// Whether a node lacks a default route that it should have: none of its links (`own`) has one, but a link of another
/// node (`others`) on the same LAN does.
///
/// The LAN must be shared, because a peer's uplink to another network does not show that this LAN has a router. A
/// common subnet of either family identifies the LAN, because a node that ignores router advertisements may have no
/// IPv6 subnet.
pub fn is_missing<'a>(
    family: Family,
    own: &[Interface],
    others: impl IntoIterator<Item = &'a Interface>,
) -> bool {
    let has_route = |link: &Interface| link.default_routes.contains(&family);
    let is_shared = |other| {
        own.iter()
            .any(|link| Family::ALL.iter().any(|family| link.shares_lan(other, *family)))
    };
    !own.iter().any(has_route) && others.into_iter().any(|link| has_route(link) && is_shared(link))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulator::fixtures::mk_interface;

    #[test]
    fn a_node_without_an_ipv6_address_lacks_the_route_too() {
        let peer = Interface {
            default_routes: vec![Family::V6],
            ..mk_interface(1)
        };
        assert!(is_missing(Family::V6, &[mk_interface(0)], [&peer]));
        assert!(!is_missing(Family::V4, &[mk_interface(0)], [&peer]));
    }
}
