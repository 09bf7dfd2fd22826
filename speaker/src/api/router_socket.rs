//! Runs router discovery on a packet socket, which is bound only while a pool has global IPv6 addresses.
//!
//! It listens without `followPrefix` too, so that `doctor` can report a pool that is left in an old prefix.

use std::future::{pending, poll_fn};

use ferrolb_core::net::interface::{Interface, Links};
use ferrolb_core::placement::cluster_state::NodeInfo;
use ferrolb_core::time::Time;
use ferrolb_crds::node_state::Network;
use ferrolb_runtime::clock;

use super::index::ApiIndex;
use crate::router_discovery::{Prefixes, RouterDiscovery};
use crate::socket::{PacketSocket, SocketPool};

/// Maximum frames read per turn, so that a flood cannot starve the watches.
const MAX_FRAMES: usize = 64;

/// Room for a jumbo frame.
const BUFFER: usize = 9216;

pub(super) struct RouterSocket {
    pool: SocketPool,
    socket: Option<PacketSocket>,
    discovery: RouterDiscovery,
    has_settled: bool,
    has_warned: bool,
}

impl RouterSocket {
    pub(super) fn new(pool: SocketPool) -> Self {
        Self {
            pool,
            socket: None,
            discovery: RouterDiscovery::default(),
            has_settled: false,
            has_warned: false,
        }
    }

    /// Waits for advertisements and reads them. Cancel safe.
    pub(super) async fn receive(&mut self) {
        let Some(socket) = &self.socket else {
            return pending().await;
        };
        if poll_fn(|context| socket.poll_ready(context)).await.is_err() {
            return pending().await;
        }
        let (now, mut buffer) = (Time::from_origin(clock::boottime()), [0; BUFFER]);
        for _ in 0..MAX_FRAMES {
            let Ok(received) = socket.try_receive(&mut buffer) else {
                break;
            };
            let frame = buffer.get(..received.length).unwrap_or_default();
            self.discovery.receive(now, received.interface, frame);
        }
    }

    /// Sends the solicitations that are due. Returns `None` while a starting speaker waits for the routers.
    pub(super) fn poll(
        &mut self,
        index: &ApiIndex,
        node: &NodeInfo,
        usable: &[Interface],
    ) -> Option<Prefixes> {
        let mut links = Vec::new();
        if index.has_global_pool() {
            self.bind();
            // The NodeState's selection is bounded, and leaves out the links of pods.
            let listed =
                Network::new(Links { usable, away: &[] }, node, &index.interface_patterns()).interfaces;
            links.extend(
                usable
                    .iter()
                    .filter(|link| link.has_ipv6() && listed.iter().any(|it| it.name == link.name)),
            );
        } else {
            self.socket = None;
        }
        let now = Time::from_origin(clock::boottime());
        for (link, frame) in self.discovery.poll(now, &links, &index.followed_prefixes()) {
            if let Some(Err(error)) = self.socket.as_ref().map(|socket| socket.send_on(link, &frame)) {
                tracing::debug!(%error, "Router solicitation not sent");
            }
        }
        self.has_settled |= self.discovery.is_settled();
        self.has_settled.then(|| self.discovery.prefixes(now))
    }

    fn bind(&mut self) {
        if self.socket.is_some() {
            return;
        }
        match self.pool.take_for_routers() {
            Ok(socket) => self.socket = Some(socket),
            Err(_) if self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                tracing::warn!(event = "router_discovery_unavailable", %error, "Failed to listen for router advertisements; retrying");
            }
        }
    }
}
