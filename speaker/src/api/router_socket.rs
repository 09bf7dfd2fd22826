//! Runs router discovery on a packet socket, which is bound only while a pool has global IPv6 addresses.
//!
//! The socket listens even if no pool has `followPrefix`, so that `kubectl ferrolb doctor` can report a pool whose
//! prefix the routers no longer advertise.

use std::future::{pending, poll_fn};

use ferrolb_core::net::interface::{Interface, Links};
use ferrolb_core::placement::cluster_state::NodeInfo;
use ferrolb_core::time::Time;
use ferrolb_crds::node_state::Network;
use ferrolb_runtime::clock;

use super::index::ApiIndex;
use crate::router_discovery::{Prefixes, RouterDiscovery};
use crate::socket::{OnFailure, PacketSocket, SocketPool};

/// Maximum frames read per call, so that a flood cannot starve the watches.
const MAX_FRAMES: usize = 64;

/// Room for a jumbo frame.
const BUFFER: usize = 9216;

pub(super) struct RouterSocket {
    /// The packet sockets that were opened before the speaker dropped its privileges.
    pool: SocketPool,
    socket: Option<PacketSocket>,
    discovery: RouterDiscovery,
    /// The routers have had time to answer since the speaker started. Links that appear later do not reset this.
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
        let now = Time::from_origin(clock::boottime());
        socket.receive_batch(
            MAX_FRAMES,
            OnFailure::Stop,
            &mut [0; BUFFER],
            |received, frame| {
                self.discovery.receive(now, received.interface, frame);
            },
        );
    }

    /// Sends the solicitations that are due. Returns each link's prefixes, or `None` while a starting speaker waits
    /// for the routers.
    pub(super) fn poll(
        &mut self,
        index: &ApiIndex,
        node: &NodeInfo,
        usable: &[Interface],
    ) -> Option<Prefixes> {
        let mut links = Vec::new();
        if index.has_global_pool() {
            self.bind();
            // Use only the links that the NodeState lists. Their number is bounded, and the links of pods are left
            // out.
            let listed =
                Network::new(Links { usable, away: &[] }, node, &index.interface_patterns()).interfaces;
            links.extend(
                usable
                    .iter()
                    .filter(|link| link.has_ipv6() && listed.iter().any(|entry| entry.name == link.name)),
            );
        } else {
            self.socket = None;
        }
        let now = Time::from_origin(clock::boottime());
        for (link, frame) in self.discovery.poll(now, &links, &index.followed_prefixes()) {
            if let Some(socket) = &self.socket
                && let Err(error) = socket.send_on(link, &frame)
            {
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
