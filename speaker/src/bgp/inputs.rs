//! The inputs that the routers' tasks get from the other threads, and the routes that follow from them.
//!
//! A node uses a floating next hop only while it answers ARP or NDP for it.
//!
//! [Glossary](ferrolb_core::glossary): floating next hop.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::bgp::config::Peer;
use ferrolb_core::bgp::next_hops;
use ferrolb_core::bgp::plan::{Config, NextHops, Plan, Planner};
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::protection::Protection;
use ferrolb_core::speaker::Routing;
use ferrolb_runtime::latest;
use ferrolb_runtime::shutdown::Shutdown;
use tokio::sync::watch;

use super::{Password, Statuses};
use crate::announcer::answering::Answering;
use crate::netlink::InterfacesWatch;
use crate::source::Members;

/// The API objects at one moment.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) config: Config,
    /// The cluster state. Unlike the election's copy, it includes the VIPs that only BGP advertises.
    pub(crate) cluster: ClusterState,
    /// The peers that select this node, by name.
    pub(crate) targets: BTreeMap<String, Target>,
}

/// A router to connect to.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) peer: Peer,
    pub(crate) credentials: Credentials,
}

/// The state of a peer's password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Credentials {
    /// The password, or `None` for a peer without one.
    Known(Option<Password>),
    /// The Secret has not been read yet.
    Pending,
    /// The Secret has no usable password under this key.
    Missing(String),
}

/// The channels of the BGP thread. Each peer task has a clone, which tracks changes separately.
#[derive(Clone)]
pub(crate) struct Inputs {
    pub(crate) node: NodeName,
    pub(crate) snapshot: watch::Receiver<Arc<Snapshot>>,
    /// The running speakers, as known from gossip.
    pub(crate) members: watch::Receiver<Members>,
    pub(crate) interfaces: InterfacesWatch,
    /// The addresses for which this node answers ARP or NDP.
    pub(crate) answering: watch::Receiver<Answering>,
    /// The Services that the datapath steers.
    pub(crate) steered_services: watch::Receiver<Arc<Protection>>,
    /// A summary of the sessions for the protocol thread, which gossips it to the other speakers.
    pub(crate) routing: watch::Sender<Option<Routing>>,
    pub(crate) stopping: Shutdown,
    /// The router's port at which to check whether it is up.
    pub(crate) probe_port: u16,
}

/// What a change can affect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    NextHops,
    Anything,
}

impl Inputs {
    /// Whether all routes are known. An early End-of-RIB would make a router drop the routes that it kept during a
    /// restart.
    pub(super) fn is_complete(&self) -> bool {
        self.snapshot.borrow().cluster.are_endpoints_listed
            && self.interfaces.borrow().is_some()
            && self.members.borrow().speakers.contains_key(&self.node)
    }

    /// Waits until an input changes. Cancel safe. Completes at once while the speaker is stopping.
    pub(super) async fn changed(&mut self) -> Change {
        tokio::select! {
            () = self.stopping.requested() => Change::Anything,
            () = latest::changed(&mut self.snapshot) => Change::Anything,
            () = latest::changed(&mut self.members) => Change::Anything,
            () = latest::changed(&mut self.interfaces) => Change::NextHops,
            () = latest::changed(&mut self.answering) => Change::NextHops,
        }
    }

    /// The current version of a peer; `None` if the peer is gone or the speaker is stopping.
    pub(super) fn target(&self, name: &str) -> Option<Target> {
        let target = self.snapshot.borrow().targets.get(name).cloned();
        if self.stopping.is_requested() {
            None
        } else {
            target
        }
    }

    /// Waits until the peer or its password changes, the peer is gone, or the speaker stops.
    pub(super) async fn target_changed(&mut self, target: &Target) {
        while self.target(&target.peer.name).as_ref() == Some(target) {
            self.changed().await;
        }
    }

    /// This node's addresses for a session from `local`.
    pub(super) fn own_addresses(&self, local: IpAddr) -> Vec<IpAddr> {
        let interfaces = self.interfaces.borrow().clone().unwrap_or_default();
        let snapshot = self.snapshot.borrow();
        next_hops::own_addresses(local, &interfaces.usable, snapshot.cluster.nodes.get(&self.node))
    }

    pub(super) fn next_hops(&self, peer: &Peer, local: IpAddr) -> NextHops {
        let is_answered = |address: &IpAddr| self.answering.borrow().contains_key(address);
        let floating = next_hops::answered(peer, &self.node, &self.snapshot.borrow().cluster, is_answered);
        self.next_hops_from(peer, &floating, local)
    }

    fn next_hops_from(&self, peer: &Peer, floating: &[IpAddr], local: IpAddr) -> NextHops {
        let mut selected = next_hops::select(peer, floating, &self.own_addresses(local));
        let interfaces = self.interfaces.borrow().clone().unwrap_or_default();
        // Add the MED and the IPv6 link-local address.
        next_hops::complete(
            &mut selected,
            peer,
            self.members.borrow().metric,
            &interfaces.usable,
        );
        selected
    }

    pub(super) fn is_multihop(&self, peer: &Peer, local: IpAddr) -> bool {
        let interfaces = self.interfaces.borrow().clone().unwrap_or_default();
        next_hops::is_multihop(peer, local, &interfaces.usable)
    }

    /// Tells the protocol thread whether this node has sessions and routes, and whether all routed VIPs are steered.
    pub(super) fn publish_routing(&self, statuses: &Statuses) {
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let steered_services = self.steered_services.borrow().clone();
        let mut routing = Routing::default();
        routing.has_session = statuses.values().any(super::status::Status::is_established);
        routing.has_routes = statuses.values().any(|status| status.routes > 0);
        // True if the datapath steers every Service of every VIP that BGP advertises.
        routing.is_protected = snapshot.cluster.claims.iter().all(|(vip, claim)| {
            let is_steered = claim
                .holders
                .iter()
                .all(|holder| steered_services.steers(Family::of(*vip), &holder.service));
            is_steered || !snapshot.config.covers(claim)
        });
        // A node that no BGPPeer selects publishes `None`.
        let routing = (!snapshot.targets.is_empty()).then_some(routing);
        self.routing
            .send_if_modified(|known| std::mem::replace(known, routing) != routing);
    }

    /// The routes that this node should advertise to a peer.
    pub(super) fn plan(&self, peer: &Peer, next_hops: &NextHops) -> Plan {
        // The inputs are copied first, because a borrowed value blocks its sender.
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let members = self.members.borrow().clone();
        // Plan with this node, and with the speakers that have a BGP session. Only those can take over its routes.
        let mut speakers = members.connected();
        speakers.extend(
            members
                .speakers
                .into_iter()
                .filter(|(node, _)| *node == self.node),
        );
        // An excluded or drained node advertises a VIP only if none of the `substitutes` can.
        Planner::new(&snapshot.config, &snapshot.cluster, &speakers)
            .with_substitutes(&members.substitutes)
            .plan(&self.node, peer, next_hops)
    }

    /// The routes for the router to keep as a last resort while this speaker restarts. They use no floating next
    /// hops, because those move to other nodes.
    pub(super) fn final_plan(&self, peer: &Peer, local: IpAddr) -> Plan {
        let mut next_hops = self.next_hops_from(peer, &[], local);
        for next_hop in next_hops.values_mut() {
            next_hop.is_last_resort = true;
        }
        self.plan(peer, &next_hops)
    }
}
