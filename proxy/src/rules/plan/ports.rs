//! Adds each Service port to the ruleset.
//!
//! The main chains are the same for all ports. They look a packet's frontend up in sets, and in verdict maps that jump
//! to small chains. This file fills those sets and maps. Ports with the same nodes share their small chains.
//!
//! Only the pod's node has a flow's conntrack entry, but the flow's packets may enter on any node, as after a
//! failover. The entry node finds the pod's node in two ways:
//!
//! - The pod's node tells the port's audience about its flows. Those peers cache each flow's node in their flow tables.
//! - Without a cached node, the entry node starts a search. The packet visits the port's tracking nodes until one knows
//!   the flow.
//!
//! For example, take a port with two pods here and one on n2. `Frontends` and `Hosted` (ports with a local pod) list
//! it. `Groups` maps it to a chain that selects this node for two thirds of the new flows, and `Pickers` to a chain
//! that translates to one of the two local pods. `Searches` and `Audiences` map it to chains that lead to n2.
//!
//! [Glossary](ferrolb_core::glossary): audience, entry node, flow table, frontend, search, tracking node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ferrolb_crds::datapath::Step;

use super::affinity::Affinity;
use super::groups::Group;
use super::terms::{DROP, RETURN};
use super::{flows, pipeline};
use crate::rules::Action::Jump;
use crate::rules::Statement::{DnatToSlot, Refresh, SourceIn};
use crate::rules::{Chain, Key, Rule, Ruleset, Set, Value};
use crate::steering::ids::{chain_id, node_id};
use crate::steering::peers::{PeerState, Priority};
use crate::steering::{Endpoint, Frontend, Protocol, ServicePort, Steering};

pub(super) struct Planner<'a> {
    steering: Steering<'a>,
    ruleset: Ruleset,
}

impl<'a> Planner<'a> {
    /// Plans all ports. Also returns the chain that selects the next node of a search among all known nodes.
    pub(super) fn plan(steering: Steering<'a>) -> (Ruleset, Chain) {
        let mut planner = Self {
            steering,
            ruleset: Ruleset::EMPTY,
        };
        let mut nodes_by_vip = BTreeMap::<IpAddr, Vec<IpAddr>>::new();
        for port in steering.ports {
            planner.add_established(port);
            planner.add_new(port);
            nodes_by_vip
                .entry(port.frontend.vip)
                .or_default()
                .extend(&port.tracking_nodes);
        }
        // The delegates are the peers that may steer for this node while its proxy is down.
        let mut all_nodes = BTreeSet::from_iter(steering.delegation_targets.iter().copied());
        for (vip, mut nodes) in nodes_by_vip {
            nodes.sort_unstable();
            nodes.dedup();
            planner.add_vip(vip, &nodes);
            all_nodes.extend(nodes);
        }
        let search_all_nodes = planner.search(&Vec::from_iter(all_nodes));
        (planner.ruleset, search_all_nodes)
    }

    /// Adds a VIP, and the search for its ICMP errors. Those have no port, so they visit the tracking nodes of all
    /// ports.
    fn add_vip(&mut self, vip: IpAddr, tracking_nodes: &[IpAddr]) {
        let search = Value::Action(Jump(self.search(tracking_nodes)));
        self.ruleset.insert(Set::VipSearches, Key::Address(vip), search);
        self.ruleset.insert(Set::Vips, Key::Address(vip), Value::None);
    }

    /// Adds what is needed to find a port's existing flows. They are steered even while new ones go to kube-proxy.
    fn add_established(&mut self, port: &ServicePort) {
        let frontend = port.frontend;
        self.include(Set::Frontends, frontend);
        self.restrict_sources(port);
        let search = self.search(&port.tracking_nodes);
        self.dispatch(Set::Searches, frontend, search);
        if !port.audience.is_empty() {
            let notify = self.notify(port);
            self.dispatch(Set::Audiences, frontend, notify);
        }
        if port.is_dns {
            self.include(Set::Dns, frontend);
        }
        // The rules cache each flow's node. For UDP, and for VIPs behind a BGP router, they use a cached node only
        // while it is still a tracking node, so they need the list.
        if frontend.protocol == Protocol::Udp || self.steering.routed.vips.contains(&frontend.vip) {
            self.include_nodes(Set::TrackingNodes, frontend, port.tracking_nodes.iter().copied());
        }
        if let Some(node) = self.only_node(port) {
            self.ruleset
                .insert(Set::OnlyPods, Key::Frontend(frontend), Value::Node(node));
        }
    }

    /// The node that gets a TCP segment after a search has failed, if any. Normally the connection is reset then, so
    /// that the client reconnects to another pod. That cannot help if no other node has a pod.
    fn only_node(&self, port: &ServicePort) -> Option<IpAddr> {
        let (first, others) = port.endpoints.split_first()?;
        let state = self.steering.peers.get(&first.node).copied();
        let is_only = match others {
            // The port has one pod. Its node qualifies unless it has no steering rules (`Absent`).
            [] => state != Some(PeerState::Absent),
            // The port has several pods, but all are on one node that has stopped answering.
            _ => state.is_some_and(PeerState::is_silent) && others.iter().all(|pod| pod.node == first.node),
        };
        is_only.then_some(first.node)
    }

    /// Adds what takes a port's new flows to their pods.
    fn add_new(&mut self, port: &ServicePort) {
        let steering = self.steering;
        let frontend = port.frontend;
        if port.endpoints.is_empty() {
            self.record_diverted(port);
        }
        // The port's new flows are left to kube-proxy.
        if port.is_fallback() {
            self.include(Set::Fallbacks, frontend);
            return;
        }

        let usable = steering.usable(port);
        let group = Group::new(steering, port, &usable);
        let select_node = self.chain(group.chain(), || group.rules(steering));
        self.dispatch(Set::Groups, frontend, select_node);

        let local: Vec<SocketAddr> = usable
            .iter()
            .filter(|pod| pod.node == steering.host.address)
            .map(|pod| pod.address)
            .collect();
        let affinity = port.affinity.map(|timeout| Affinity {
            port,
            timeout,
            local: &local,
        });
        if let Some(affinity) = &affinity {
            self.add_affinity(affinity, &usable, select_node);
        }
        if local.is_empty() {
            self.record_diverted(port);
        } else {
            self.add_local_pods(port, &local, affinity.as_ref());
        }
    }

    /// Adds what returns a client with session affinity to its node.
    fn add_affinity(&mut self, affinity: &Affinity<'_>, usable: &[&Endpoint], select_node: Chain) {
        let steering = self.steering;
        let frontend = affinity.port.frontend;
        // The rules send a returning client to its remembered node only if that node is in `Bindable`. The set has
        // the nodes of all usable pods, except:
        // - A node that has only just got a pod. It may remember clients that have since moved to other nodes.
        // - An `Expired` node. It has lost its proxy, and leaves new flows to kube-proxy.
        let bindable = usable
            .iter()
            .filter(|pod| !pod.is_new && steering.priority(pod.node) != Some(Priority::Expired))
            .map(|pod| pod.node);
        self.include_nodes(Set::Bindable, frontend, bindable);
        let find_node = self.chain(Chain::Affinity(frontend), || {
            affinity.find_node(steering, select_node)
        });
        self.dispatch(Set::Affinities, frontend, find_node);
    }

    /// Adds the translation to the pods on this node.
    fn add_local_pods(&mut self, port: &ServicePort, local: &[SocketAddr], affinity: Option<&Affinity<'_>>) {
        let frontend = port.frontend;
        self.include(Set::Hosted, frontend);
        if port.step == Step::Masquerade {
            self.include(Set::Masqueraded, frontend);
        }
        let pick_pod = if let Some(affinity) = affinity {
            let notify = self.notify(port);
            self.chain(Chain::PickBound(frontend), || affinity.pick_pod(notify))
        } else {
            self.pick_randomly(frontend, local)
        };
        self.dispatch(Set::Pickers, frontend, pick_pod);
    }

    /// Enforces `loadBalancerSourceRanges`. kube-proxy cannot, because this table's DNAT comes first. The check also
    /// keeps denied clients out of the flow tables.
    fn restrict_sources(&mut self, port: &ServicePort) {
        if !port.sources.is_empty() {
            let allow = port.sources.iter().map(|range| vec![SourceIn(*range), RETURN]);
            let chain = self.chain(Chain::Sources(port.frontend), || {
                allow.chain([vec![DROP]]).collect()
            });
            self.dispatch(Set::Firewalls, port.frontend, chain);
        }
    }

    /// Makes the rules record, in the set `Diverted`, the UDP flows that fall through to kube-proxy because this node
    /// has no endpoint. The proxy moves those flows back to the direct path once a pod is available.
    fn record_diverted(&mut self, port: &ServicePort) {
        if port.frontend.protocol == Protocol::Udp && !port.is_dns {
            let divert = self.chain(Chain::Divert, || vec![vec![Refresh(Set::Diverted)]]);
            self.dispatch(Set::Pickers, port.frontend, divert);
        }
    }

    /// The chain that translates to a random one of the local endpoints.
    fn pick_randomly(&mut self, frontend: Frontend, local: &[SocketAddr]) -> Chain {
        for (slot, endpoint) in (0..).zip(local) {
            self.ruleset.insert(
                Set::Endpoints,
                Key::Slot(frontend, slot),
                Value::Endpoint(*endpoint),
            );
        }
        let slots = local.len() as u32;
        self.chain(Chain::Pick(slots), || vec![vec![DnatToSlot(slots)]])
    }

    /// The chain that selects the next of these nodes in a search.
    fn search(&mut self, tracking_nodes: &[IpAddr]) -> Chain {
        let steering = self.steering;
        self.chain(Chain::NextInSearch(chain_id(tracking_nodes)), || {
            pipeline::next_in_search(steering, tracking_nodes)
        })
    }

    /// The chain that tells the port's audience that a flow is on this node, by sending them a copy of its packet.
    fn notify(&mut self, port: &ServicePort) -> Chain {
        let steering = self.steering;
        let live = port
            .audience
            .iter()
            .copied()
            .filter(|node| steering.is_live(*node));
        self.chain(Chain::Notify(chain_id(&port.audience)), || {
            flows::notify(&Vec::from_iter(live))
        })
    }

    /// Adds a chain unless another port already has. A chain's name does not depend on the peers' states, so a node's
    /// death changes a few shared chains instead of every port's map elements.
    fn chain(&mut self, chain: Chain, rules: impl FnOnce() -> Vec<Rule>) -> Chain {
        self.ruleset.chains.entry(chain).or_insert_with(rules);
        chain
    }

    fn include(&mut self, set: Set, frontend: Frontend) {
        self.ruleset.insert(set, Key::Frontend(frontend), Value::None);
    }

    fn include_nodes(&mut self, set: Set, frontend: Frontend, nodes: impl Iterator<Item = IpAddr>) {
        for node in nodes {
            self.ruleset
                .insert(set, Key::Slot(frontend, node_id(node)), Value::None);
        }
    }

    /// Makes a verdict map jump to a chain for a frontend's packets.
    fn dispatch(&mut self, map: Set, frontend: Frontend, chain: Chain) {
        self.ruleset
            .insert(map, Key::Frontend(frontend), Value::Action(Jump(chain)));
    }
}
