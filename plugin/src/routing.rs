//! Runs the speakers' BGP planner on a snapshot, to find the nodes that advertise each address.
//!
//! Speakers report their sessions, but not each route. The plugin therefore repeats their computation for every
//! established session. For example, if n1 and n2 have sessions but only n1 has a pod of a Service with policy
//! Local, n1 advertises the address and n2 *withholds* it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::bgp::plan::{Config, NextHops, Planner, Speakers};
use ferrolb_core::bgp::routes::Attributes;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::reason::Reason;
use ferrolb_core::serving::{Node, Plan, Serving};
use ferrolb_crds::node_state::FaultReason;
use kube::ResourceExt;
use serde::Serialize;

use crate::placement::{Placement, describe};
use crate::snapshot::Snapshot;

/// Tells which nodes advertise an address by BGP, and why the others do not.
pub(crate) struct Routing<'a> {
    snapshot: &'a Snapshot,
    advertisers: BTreeMap<IpAddr, BTreeSet<&'a str>>,
    /// The planner's inputs. They are empty without BGP.
    config: Config,
    cluster: ClusterState,
    /// Whether each node's speaker is healthy.
    speakers: Speakers,
}

/// How BGP advertises an address.
#[derive(Debug, Serialize)]
pub(crate) struct Route {
    /// Whether no node answers ARP or NDP for the address, so that it has no owner.
    pub(crate) only: bool,
    pub(crate) advertisements: Vec<String>,
    /// The nodes that advertise the address. `None` if they are unknown.
    pub(crate) nodes: Option<Vec<String>>,
}

impl<'a> Routing<'a> {
    pub(crate) fn of(snapshot: &'a Snapshot) -> Self {
        let mut advertisers = BTreeMap::<IpAddr, BTreeSet<&str>>::new();
        if snapshot.bgp.advertisements.is_empty() || snapshot.health.is_stopped {
            return Self {
                snapshot,
                advertisers,
                config: Config::default(),
                cluster: ClusterState::default(),
                speakers: Speakers::new(),
            };
        }
        let config = host_routes(snapshot);
        let cluster = Placement::planned(snapshot).cluster_state().clone();
        // The planner uses an unhealthy node only as a last resort. An unreachable node counts as unhealthy,
        // because its NodeState may be stale.
        let is_healthy = |node: &str| {
            let faults = [FaultReason::ProxyUnhealthy, FaultReason::ForwardingDisabled];
            snapshot.is_reachable(node)
                && faults
                    .iter()
                    .all(|fault| snapshot.node_states.fault(node, *fault).is_none())
        };
        let nodes = snapshot.node_states.current.keys().map(String::as_str);
        let speakers: Speakers = nodes
            .map(|node| (NodeName::from(node), is_healthy(node)))
            .collect();
        let planner = Planner::new(&config, &cluster, &speakers);
        for (node, session) in snapshot
            .sessions()
            .filter(|(_, session)| session.is_established())
        {
            let Some(peer) = snapshot.bgp.peers.get(&session.peer) else {
                continue;
            };
            let is_carried = |family: &Family| session.families.iter().any(|name| name == family.as_str());
            let families = Family::ALL.into_iter().filter(is_carried);
            // Any next hop will do, because only the routes' prefixes are used.
            let next_hops: NextHops = families
                .map(|family| (family, Attributes::via(peer.address.ip())))
                .collect();
            for prefix in planner.plan(&node.into(), peer, &next_hops).routes.keys() {
                advertisers.entry(prefix.addr()).or_default().insert(node);
            }
        }
        Self {
            snapshot,
            advertisers,
            config,
            cluster,
            speakers,
        }
    }

    /// Whether the speakers withhold an address because its Services have no endpoints.
    pub(crate) fn lacks_endpoints(&self, address: IpAddr) -> bool {
        self.cluster.claims.contains_key(&address) && self.cluster.lacks_endpoints(address)
    }

    /// `None` unless BGP covers the address.
    pub(crate) fn route(&self, address: IpAddr) -> Option<Route> {
        let snapshot = self.snapshot;
        if !snapshot.uses_bgp(address) {
            return None;
        }
        Some(Route {
            only: snapshot.is_bgp_only(address),
            advertisements: snapshot
                .covering(address)
                .iter()
                .map(|advertisement| advertisement.name.clone())
                .collect(),
            nodes: snapshot.connected_nodes(address).map(|mut nodes| {
                nodes.retain(|node| self.advertises(address, node));
                nodes.into_iter().map(str::to_owned).collect()
            }),
        })
    }

    pub(crate) fn advertises(&self, address: IpAddr, node: &str) -> bool {
        self.advertisers
            .get(&address)
            .is_some_and(|nodes| nodes.contains(node))
    }

    /// A node's role for an address, and why it sends no route if it does not. This collects the facts about the
    /// node, and `ferrolb_core::serving` draws the conclusion. `ineligibility` is why the node is no candidate on layer
    /// 2.
    pub(crate) fn serving(&self, ip: IpAddr, name: &str, ineligibility: Option<Reason>) -> Serving {
        let snapshot = self.snapshot;
        let mut node = Node::default();
        node.is_owner = snapshot.owner(ip) == Some(name);
        node.obstacle = ineligibility;
        node.outage = if snapshot.health.is_stopped || snapshot.is_speaker_down(name) {
            Some(Reason::SpeakerDown)
        } else {
            (!snapshot.is_reachable(name)).then_some(Reason::NodeUnreachable)
        };
        // This stays `None` if the sessions are unknown.
        node.has_session = snapshot.connected_nodes(ip).map(|nodes| nodes.contains(&name));
        node.plan = if self.advertises(ip, name) {
            Plan::Sent
        } else {
            Planner::new(&self.config, &self.cluster, &self.speakers)
                .withheld(ip, &name.into())
                .map_or(Plan::Unsent, Plan::Withheld)
        };
        snapshot.address(ip).node(&node)
    }
}

/// What the reason for a missing route means for a node, as a clause.
pub(crate) fn describe_unrouted(reason: Reason) -> &'static str {
    match reason {
        Reason::Unknown => "The BGP objects or the NodeStates are invalid, or could not be read",
        Reason::NodeNotSelected => {
            "The address's BGPAdvertisements select no BGPPeer of this node, or not the node itself"
        }
        _ => describe(reason),
    }
}

/// The configuration without aggregation, so that each route names an address.
fn host_routes(snapshot: &Snapshot) -> Config {
    let mut config = Config::default();
    config.peers.extend(snapshot.bgp.peers.values().cloned());
    config
        .advertisements
        .extend(snapshot.bgp.advertisements.values().cloned());
    for advertisement in &mut config.advertisements {
        advertisement.aggregation_length_v4 = 32;
        advertisement.aggregation_length_v6 = 128;
    }
    let pools = snapshot.pools.iter();
    config
        .pools
        .extend(pools.map(|(name, pool)| (name.clone(), pool.labels().clone())));
    config
}
