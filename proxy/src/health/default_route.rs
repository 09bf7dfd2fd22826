//! Finds out whether replies reach their clients when this node's default route is a *detour*: it leaves by an
//! interface that is not steered, while a peer's default route uses the nodes' LAN.
//!
//! No probe can follow a reply beyond the node, so the real clients' TCP handshakes decide. One finished handshake
//! outweighs all stalled ones, for as long as the route keeps its interface.
//!
//! For example, requests arrive on `eth0`, but DHCP on `wlan0` has installed a better default route. SYN-ACKs leave by
//! `wlan0`, and no ACK follows. `wlan0` is then removed from [`Host::exits`], the interfaces on which a reply counts as
//! delivered. The probes that imitate clients now fail with the cause `NodeRoute`, and those clients fall back.

use std::net::IpAddr;

use crate::backend::Network;
use crate::cluster::Member;
use crate::steering::Host;

/// What became of the handshakes whose SYN-ACK left by an interface that is not known to work. A later variant
/// outweighs an earlier one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Handshakes {
    #[default]
    Unseen,
    Stalled,
    Finished,
}

#[derive(Default)]
pub(crate) struct DefaultRoute {
    detour: Option<Detour>,
}

#[derive(Clone, Copy)]
struct Detour {
    /// The index of the route's interface; `None` for a tunnel.
    link: Option<u32>,
    handshakes: Handshakes,
}

impl DefaultRoute {
    /// Whether the default route is a detour that is not known to work.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.detour
            .is_some_and(|detour| detour.handshakes != Handshakes::Finished)
    }

    pub(crate) fn observe(&mut self, handshakes: Handshakes) {
        if let Some(detour) = &mut self.detour {
            detour.handshakes = detour.handshakes.max(handshakes);
        }
    }

    /// Looks at the current default route, and corrects the host's exits by what is known about it.
    pub(crate) fn update(&mut self, host: &mut Host, network: &Network, members: &[Member<'_>]) {
        let Some(source) = network
            .default_source
            .filter(|source| is_detour(*source, host, members))
        else {
            self.detour = None;
            return;
        };
        let link = network
            .interfaces
            .iter()
            .find(|link| link.subnet(source).is_some())
            .map(|link| link.index);
        let handshakes = match self.detour {
            Some(known) if known.link == link => known.handshakes,
            _ => Handshakes::Unseen,
        };
        self.detour = Some(Detour { link, handshakes });
        match handshakes {
            // The rules sample the flows whose replies leave by an unproven exit, which shows how their handshakes end.
            Handshakes::Unseen => host.unproven_exit = link,
            Handshakes::Stalled => host.exits.retain(|exit| Some(*exit) != link),
            Handshakes::Finished => {}
        }
    }
}

/// Whether a default route with this source address is a detour.
fn is_detour(source: IpAddr, host: &Host, members: &[Member<'_>]) -> bool {
    let uses_steered_interface = host.interfaces().any(|link| link.subnet(source).is_some());
    if uses_steered_interface {
        return false;
    }
    members
        .iter()
        .any(|peer| peer.address != host.address && peer.has_default_route_on_lan_of(host.address))
}

#[cfg(test)]
mod tests {
    use ferrolb_core::net::address::Family;
    use ferrolb_crds::datapath::FamilyDetails;
    use ipnet::IpNet;

    use super::*;
    use crate::rules::plan::fixtures;
    use crate::steering::Interface;

    // The indexes of the interfaces. Only `LAN` is steered.
    const LAN: u32 = 1;
    const WIFI: u32 = 2;
    const MODEM: u32 = 3;

    fn address(link: u32, node: u8) -> IpNet {
        format!("10.0.{link}.{node}/24").parse().unwrap()
    }

    /// Returns node 1's host, given the interfaces of its own default route and of its peer's.
    fn update(route: &mut DefaultRoute, own_link: u32, peer_link: u32) -> Host {
        let interface = |index| Interface {
            name: format!("eth{index}"),
            index,
            has_carrier: true,
            addresses: vec![address(index, 1)],
        };
        let mut host = Host {
            address: address(LAN, 1).addr(),
            primary: interface(LAN),
            exits: vec![LAN, WIFI, MODEM],
            ..fixtures::host(Family::V4, 0)
        };
        let network = Network {
            interfaces: [LAN, WIFI, MODEM].map(interface).into(),
            default_source: Some(address(own_link, 1).addr()),
            ..Network::default()
        };
        let mut details = FamilyDetails::default();
        details.addresses = vec![address(LAN, 2)];
        details.has_default_route = (peer_link == LAN).then_some(true);
        let peer = Member::new("n2", address(LAN, 2).addr(), Some(&details));
        route.update(&mut host, &network, &[peer]);
        host
    }

    #[test]
    fn doubts_a_route_only_if_it_avoids_the_lan_that_a_peer_uses() {
        let mut route = DefaultRoute::default();
        assert_eq!(update(&mut route, WIFI, LAN).unproven_exit, Some(WIFI));
        assert!(route.is_in_doubt());
        for shared_link in [LAN, WIFI] {
            assert_eq!(update(&mut route, shared_link, shared_link).unproven_exit, None);
            assert!(!route.is_in_doubt());
        }
    }

    #[test]
    fn stalled_handshakes_remove_the_exit_until_one_finishes() {
        let mut route = DefaultRoute::default();
        update(&mut route, WIFI, LAN);
        route.observe(Handshakes::Stalled);
        assert_eq!(update(&mut route, WIFI, LAN).exits, [LAN, MODEM]);
        route.observe(Handshakes::Finished);
        route.observe(Handshakes::Stalled);
        assert_eq!(update(&mut route, WIFI, LAN).exits, [LAN, WIFI, MODEM]);
        assert!(!route.is_in_doubt());
    }

    #[test]
    fn a_route_on_another_interface_is_in_doubt_again() {
        let mut route = DefaultRoute::default();
        update(&mut route, WIFI, LAN);
        route.observe(Handshakes::Finished);
        assert_eq!(update(&mut route, MODEM, LAN).unproven_exit, Some(MODEM));
        assert!(route.is_in_doubt());
    }
}
