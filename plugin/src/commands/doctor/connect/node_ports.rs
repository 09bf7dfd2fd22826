//! Locates a timeout by trying the Service's node port, which takes the same path except for resolving the VIP.

use std::net::SocketAddr;

use ferrolb_core::net::subnet;
use futures::future::join_all;

use super::dial::{Outcome, dial};
use super::{Connection, TIMEOUT};
use crate::snapshot::service::{ports, protocol};
use crate::snapshot::{Snapshot, internal_ips};

/// The number of nodes to try: the owner and two others.
const MAX_NODES: usize = 3;

/// The owner if its node port connects, or else another node whose port does.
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
