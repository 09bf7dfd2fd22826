//! Finds out whether replies arrive although the default route leaves by another network than the peers' routes do.
//!
//! No probe can follow a reply beyond the node, so the clients' handshakes decide. One that finishes outweighs all that
//! stall, for as long as the route stays.

use crate::backend::Network;
use crate::cluster::Member;
use crate::steering::Host;

/// What became of the handshakes whose replies left by no known exit. A greater value outweighs a lesser one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Handshakes {
    #[default]
    Unseen,
    Stalled,
    Finished,
}

/// `None` unless the route differs from a peer's.
#[derive(Default)]
pub(crate) struct DefaultRoute(Option<Detour>);

#[derive(Clone, Copy)]
struct Detour {
    /// The index of its interface; `None` for a tunnel.
    link: Option<u32>,
    handshakes: Handshakes,
}

impl DefaultRoute {
    /// Whether the route differs from a peer's, and is not known to work.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.0
            .is_some_and(|detour| detour.handshakes != Handshakes::Finished)
    }

    pub(crate) fn observe(&mut self, handshakes: Handshakes) {
        if let Some(detour) = &mut self.0 {
            detour.handshakes = detour.handshakes.max(handshakes);
        }
    }

    /// Follows the route, and corrects the host's exits. Once handshakes stall, trials treat the interface like a tunnel.
    pub(crate) fn update(&mut self, host: &mut Host, network: &Network, members: &[Member<'_>]) {
        let is_better = |peer: &Member<'_>| peer.address != host.address && peer.has_router_for(host.address);
        let source = network.default_source.filter(|source| {
            host.interfaces().all(|link| link.subnet(*source).is_none()) && members.iter().any(is_better)
        });
        self.0 = source.map(|source| {
            let link = network
                .interfaces
                .iter()
                .find(|link| link.subnet(source).is_some());
            let (link, handshakes) = (link.map(|link| link.index), Handshakes::Unseen);
            self.0
                .filter(|known| known.link == link)
                .unwrap_or(Detour { link, handshakes })
        });
        if let Some(Detour { link, handshakes }) = self.0 {
            match handshakes {
                Handshakes::Unseen => host.unproven_exit = link,
                Handshakes::Stalled => host.exits.retain(|exit| Some(*exit) != link),
                Handshakes::Finished => {}
            }
        }
    }
}
