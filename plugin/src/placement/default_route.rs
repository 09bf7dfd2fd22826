//! Finds the nodes that lack a default route which their peers have. Such a node cannot answer clients behind the router.

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::Interface;
use ferrolb_core::placement::default_route;

use super::Placement;

impl Placement<'_> {
    /// The name of the link on which a node should have a default route, if it has none.
    pub(crate) fn link_without_default_route(&self, family: Family, node: &str) -> Option<&str> {
        let network = &self.snapshot.node_states.current.get(node)?.network;
        // A default route through a tunnel or by policy routing is enough.
        if network
            .other_default_routes
            .iter()
            .any(|name| name == family.as_str())
        {
            return None;
        }
        let own_links = self.links_of(node)?.usable;

        // Without the route, the node may be unable to update its NodeState, which then still shows where the route
        // was. Its peers learn of the loss by gossip.
        if self.is_route_reported_missing(family, node)
            && let Some(link) = own_links
                .iter()
                .find(|link| link.default_routes.contains(&family))
        {
            return Some(&link.name);
        }

        // Otherwise the route belongs on the LAN on which a peer has it.
        let mut peer_links = self.reachable_nodes().flat_map(|(_, links)| links);
        let peer_link = peer_links.find(|link| default_route::is_missing(family, own_links, [*link]))?;
        let link = own_links.iter().find(|link| is_same_lan(link, peer_link))?;
        Some(&link.name)
    }

    /// Whether the NodeState of a reachable peer says that `node` has no default route.
    fn is_route_reported_missing(&self, family: Family, node: &str) -> bool {
        self.reachable_nodes()
            .filter_map(|(peer, _)| self.snapshot.node_states.current.get(peer))
            .filter_map(|report| report.gossip.unrouted.get(family.as_str()))
            .flatten()
            .any(|unrouted| unrouted == node)
    }

    /// The name and the working links of each reachable node whose links are known.
    fn reachable_nodes(&self) -> impl Iterator<Item = (&str, &[Interface])> {
        let nodes = self
            .links
            .iter()
            .map(|(node, links)| (*node, links.usable.as_slice()));
        nodes.filter(|(node, _)| self.snapshot.is_reachable(node))
    }
}

/// A common subnet of either family identifies a LAN.
fn is_same_lan(a: &Interface, b: &Interface) -> bool {
    Family::ALL.iter().any(|family| a.shares_lan(b, *family))
}
