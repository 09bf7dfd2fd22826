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
        .any(|peer| peer.address != host.address && peer.has_router_for(host.address))
}
