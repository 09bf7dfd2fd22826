//! The kinds of address whose owner the speakers elect.
//!
//! Every source of cluster state enters its addresses with [`ClusterState::insert`]. Speakers send each other that
//! state in a frozen wire format, which knows only a Service's VIP: a [`ClaimInfo`] in a pool. This module therefore
//! represents each other kind as a synthetic claim, with a synthetic pool and holder.
//!
//! For example, the floating BGP next hop 192.0.2.200 of the BGPPeer `tor` becomes a claim in the pool `bgp:tor`. Its
//! holder, which in a real claim is the Service that has the address, is also named `bgp:tor`.

use std::net::IpAddr;
use std::sync::Arc;

use crate::k8s::node::NodeName;
use crate::k8s::selector::Selector;
use crate::k8s::service::{ServiceKey, TrafficPolicy};
use crate::placement::cluster_state::{Advertisement, ClaimInfo, ClusterState, HolderInfo};

/// The prefix of a next hop's synthetic pool. It cannot clash with a real pool, whose name contains no colon.
const NEXT_HOP_POOL_PREFIX: &str = "bgp:";

/// The value of [`ClaimInfo::move_to`] that marks a node's own address. Such an address cannot move, so the field is
/// free, and no node has this name.
const NODE_ADDRESS_MARKER: &str = "node:own";

/// The version of a synthetic claim. The election remembers the last version of a deleted claim, to ignore stale
/// copies of it. That would block a synthetic address that is removed and configured again, but version 0 is exempt.
const UNVERSIONED: u64 = 0;

/// The namespace of a synthetic holder. No real Service has an empty namespace.
const NO_NAMESPACE: &str = "";

/// An address that needs an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Address {
    /// A Service's VIP. The advertisements of its pool are in [`ClusterState::pools`].
    Service(Arc<ClaimInfo>),
    /// A floating next hop: a spare address that BGP routes point to, and that fails over by ARP or NDP.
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
        /// Whether to probe first, and not announce the VIP while another host uses it.
        detects_conflicts: bool,
        /// The node that should own it now.
        move_to: Option<NodeName>,
    },
}

impl ClusterState {
    /// Enters an address in the election.
    pub fn insert(&mut self, ip: IpAddr, address: Address) {
        match address {
            Address::Service(claim) => {
                self.claims.insert(ip, claim);
            }
            Address::NextHop {
                peer,
                node_selectors,
                home,
            } => {
                let pool = format!("{NEXT_HOP_POOL_PREFIX}{peer}");
                let advertisement = Advertisement {
                    name: pool.clone(),
                    node_selectors,
                    interfaces: Vec::new(),
                    preferred_nodes: Vec::new(),
                };
                let detects_conflicts = true;
                self.insert_synthetic(ip, pool, vec![advertisement], detects_conflicts, home);
            }
            Address::ControlPlane {
                advertisements,
                detects_conflicts,
                move_to,
            } => {
                let pool = format!("control-plane:{ip}");
                self.insert_synthetic(ip, pool, advertisements, detects_conflicts, move_to);
            }
        }
    }

    /// Adds a claim and a pool for an address that has neither in the Kubernetes API.
    fn insert_synthetic(
        &mut self,
        ip: IpAddr,
        pool: String,
        advertisements: Vec<Advertisement>,
        detects_conflicts: bool,
        move_to: Option<NodeName>,
    ) {
        let claim = ClaimInfo {
            version: UNVERSIONED,
            pool: pool.clone(),
            // The claim needs a holder, or its address would be probed but never announced.
            holders: vec![HolderInfo {
                service: ServiceKey::new(NO_NAMESPACE, &pool),
                traffic_policy: TrafficPolicy::Cluster,
                advertisements: advertisements
                    .iter()
                    .map(|advertisement| advertisement.name.clone())
                    .collect(),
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
    /// Marks the address as a node's own. Only a Node whose status lists the address is then eligible. If no Node
    /// lists it, it has no owner.
    pub fn set_node_address(&mut self) {
        // A claim without holders records that another host uses the address. Its owner only probes until that host
        // is gone. Any node can do that, so such a claim is not marked.
        if !self.holders.is_empty() {
            self.move_to = Some(NODE_ADDRESS_MARKER.into());
        }
    }

    pub(super) fn is_node_address(&self) -> bool {
        self.move_to
            .as_ref()
            .is_some_and(|target| target.as_str() == NODE_ADDRESS_MARKER)
    }

    /// Whether only an interface on the address's subnet can announce it. A router resolves a next hop nowhere else.
    pub(super) fn needs_subnet(&self) -> bool {
        self.pool.starts_with(NEXT_HOP_POOL_PREFIX)
    }
}
