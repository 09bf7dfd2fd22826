//! Narrows down why a connection to a VIP timed out, by connecting to the Service's node port instead.
//!
//! A node port leads to the same pods, but at the node's own address. If it works on the VIP's owner, the fault
//! concerns only the VIP, as with a wrong ARP entry. If it works only on another node, the fault is on the owner or
//! on the way to it.

use std::net::SocketAddr;

use ferrolb_core::net::subnet;
use futures::future::join_all;

use super::dial::{Outcome, dial};
use super::{Connection, TIMEOUT};
use crate::snapshot::service::{ports, protocol};
use crate::snapshot::{Snapshot, internal_ips};

/// The number of nodes to try: the owner and two others.
const MAX_NODES: usize = 3;

/// The name of the first node whose node port connects, starting with the owner. Each node is tried at its
/// InternalIP in the VIP's subnet. `None` if no node connects, or if the owner cannot be tried.
pub(super) async fn first_working(snapshot: &Snapshot, failed: &Connection) -> Option<String> {
    let address = failed.address;
    let owner = snapshot.owner(failed.address)?;
    let mut ports = ports(snapshot.services.get(&failed.service)?).iter();
    let port = ports.find(|port| protocol(port) == "TCP" && port.port == i32::from(failed.port))?;
    let port = u16::try_from(port.node_port?).ok()?;
    let lan = subnet::parse(snapshot.subnet(address)?, address)?;
    let target = |node: &str| {
        let own = internal_ips(snapshot.nodes.get(node)?).find(|ip| lan.contains(ip) && *ip != address)?;
        Some((node.to_owned(), SocketAddr::new(own, port)))
    };
    let others = snapshot
        .nodes
        .keys()
        .filter(|node| *node != owner)
        .filter_map(|node| target(node));
    let owner_target = target(owner)?;
    let targets = [owner_target].into_iter().chain(others).take(MAX_NODES);
    let tried = targets.map(async |(node, target)| {
        (dial(target, TIMEOUT).await.outcome == Outcome::Connected).then_some(node)
    });
    join_all(tried).await.into_iter().flatten().next()
}
