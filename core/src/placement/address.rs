//! The kinds of address that the election elects.
//!
//! Every source of cluster state enters its addresses with [`ClusterState::insert`]. Speakers send each other that state
//! in a released format, which describes an address as a [`ClaimInfo`] in a pool. Only this module knows how the other
//! kinds are written in that format.

use std::net::IpAddr;
use std::sync::Arc;

use crate::k8s::node::NodeName;
use crate::k8s::selector::Selector;
use crate::k8s::service::{ServiceKey, TrafficPolicy};
use crate::placement::cluster_state::{Advertisement, ClaimInfo, ClusterState, HolderInfo};

/// Starts the pool name of a next hop. No object's name contains a colon.
const NEXT_HOP: &str = "bgp:";

/// The `move_to` of a node's own address, which cannot move.
const NODE_ADDRESS: &str = "node:own";

/// An address that needs an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Address {
    /// A Service's VIP. The advertisements of its pool are in [`ClusterState::pools`].
    Service(Arc<ClaimInfo>),
    /// A floating next hop of BGP routes.
    NextHop {
        /// The name of its BGPPeer.
        peer: String,
        /// The nodes that may own it: any of these.
        node_selectors: Vec<Selector>,
        /// The node that owns it whenever it can.
        home: Option<NodeName>,
    },
    /// The VIP of the Kubernetes API server.
    ControlPlane {
        /// The nodes that may own it, and their interfaces.
        advertisements: Vec<Advertisement>,
        /// Whether it is left to another host that uses it.
        detects_conflicts: bool,
        /// The node that should own it now.
        move_to: Option<NodeName>,
    },
}

impl ClusterState {
    /// Enters an address in the election.
    pub fn insert(&mut self, ip: IpAddr, address: Address) {
        let (pool, advertisements, detects_conflicts, move_to) = match address {
            Address::Service(claim) => return drop(self.claims.insert(ip, claim)),
            Address::NextHop {
                peer,
                node_selectors,
                home,
            } => {
                let pool = format!("{NEXT_HOP}{peer}");
                let advertisement = Advertisement {
                    name: pool.clone(),
                    node_selectors,
                    interfaces: Vec::new(),
                    preferred_nodes: Vec::new(),
                };
                (pool, vec![advertisement], true, home)
            }
            Address::ControlPlane {
                advertisements,
                detects_conflicts,
                move_to,
            } => (
                format!("control-plane:{ip}"),
                advertisements,
                detects_conflicts,
                move_to,
            ),
        };
        let claim = ClaimInfo {
            // Version 0 leaves no tombstone, which would block the address if it is configured again.
            version: 0,
            pool: pool.clone(),
            // An address without a holder is only probed.
            holders: vec![HolderInfo {
                service: ServiceKey::new("", &pool),
                traffic_policy: TrafficPolicy::Cluster,
                advertisements: advertisements.iter().map(|it| it.name.clone()).collect(),
            }],
            detects_conflicts,
            status_epoch: 0,
            status_owner: None,
            move_to,
        };
        self.claims.insert(ip, claim.into());
        self.pools.insert(pool, advertisements);
    }
}

impl ClaimInfo {
    /// Marks the address as a node's own. Only a Node that lists it is then eligible, even if there is none.
    pub fn set_node_address(&mut self) {
        // A vacant claim has an owner only to detect the end of a conflict.
        if !self.holders.is_empty() {
            self.move_to = Some(NODE_ADDRESS.into());
        }
    }

    pub(super) fn is_node_address(&self) -> bool {
        self.move_to
            .as_ref()
            .is_some_and(|it| it.as_str() == NODE_ADDRESS)
    }

    /// Whether only an interface on the address's subnet can announce it. A router resolves a next hop nowhere else.
    pub(super) fn needs_subnet(&self) -> bool {
        self.pool.starts_with(NEXT_HOP)
    }
}
