//! Chooses the *step* by which each Service's new connections reach its pods: direct, masquerade or kube-proxy.
//!
//! `Step` sorts from best to worst, so `max` picks the worse of two. A Service starts at its *best step*, which is
//! direct, or masquerade under `--masquerade` and policy Cluster. These *lower* it to a worse step:
//!
//! - A *pin*: the Service's annotation forces a step.
//! - A *blocked path*: steered packets do not pass between this node and a pod's node. A node that exchanges them
//!   with no peer is *isolated*.
//! - An *obstacle*: a firewall or route on a pod's node blocks clients. That node publishes the finding in its Lease.
//!   A *general* obstacle lowers the whole Service, and any other lowers only the affected clients.
//!
//! For example, a Service has pods on n1 and n2, and n2's forward policy drops all clients' packets. n2 publishes that
//! masquerading works. Both nodes then masquerade the Service, so that all its pods see the same kind of address.
//!
//! A peer's nftables rules keep running if its proxy stops. The peer is then on `Standby`, as it is when its proxy
//! cannot serve, and its pods are used only as a last resort. After 30 s without a proxy it is `Expired`: its rules
//! still serve established connections, but leave new ones to its kube-proxy.
//!
//! There is one exception to a fallback. kube-proxy keeps using a dead node's pods until Kubernetes removes their
//! endpoints. For that time, this node *takes the Service back* from kube-proxy, and masquerades it to the live pods.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_crds::datapath::{Cause, Fallback, Obstacle, Step};

use super::decision::{Decision, Decisions, Handling};
use crate::cluster::older_proxies;
use crate::cluster::{Member, Resolved, Service};
use crate::health::clients::ClientMonitor;
use crate::health::clients::Extent;
use crate::health::clients::findings::{self, Published};
use crate::health::partition::Partition;
use crate::health::paths::{self, Paths};
use crate::steering::peers::{PeerState, Peers, Priority};
use crate::steering::{Host, Lowered, Protocol, ServicePort};

/// The inputs for choosing steps: the results of this node's probes, and the contents of its peers' Leases.
pub(super) struct Knowledge<'a> {
    /// The flag `--masquerade`.
    pub(super) masquerades: bool,
    /// False beside Cilium until the replies of this node's pods are known to be translated.
    pub(super) may_use_local_pods: bool,
    pub(super) host: &'a Host,
    /// All nodes, with the details from their proxies' Leases.
    pub(super) members: &'a [Member<'a>],
    pub(super) peers: &'a Peers,
    /// Whether probes pass between this node and each peer.
    pub(super) paths: &'a Paths,
    /// Whether this node is isolated, and otherwise which peers it must avoid because of blocked paths.
    pub(super) partition: &'a Partition,
    /// The obstacles and exited pods that this node has found.
    pub(super) clients: &'a ClientMonitor,
}

/// The obstacles that one node has found between a Service's clients and its own pods. The node is either this one or
/// a live peer.
struct NodeFindings<'a> {
    member: &'a Member<'a>,
    published: Published<'a>,
}

impl Knowledge<'_> {
    /// Marks the failing endpoints, and sets the step of every port and client.
    pub(super) fn decide(&self, resolved: &mut Resolved<'_>) -> Decisions {
        self.mark_failing(&mut resolved.ports);
        let mut decisions = Decisions {
            isolated: self.partition.isolated.clone(),
            ..Decisions::default()
        };
        for service in &resolved.services {
            let ports = resolved.ports.get_mut(service.ports.clone()).unwrap_or_default();
            let decision = self.decide_service(service, ports);
            if matches!(decision.handling, Handling::Lowered(_)) {
                let lowered = ports.iter().filter(|port| port.step != port.best_step);
                decisions
                    .lowered
                    .extend(lowered.map(|port| (port.frontend, port.step)));
            }
            if decision.handling.step() == Step::KubeProxy {
                // These are the ports that `avoid_failed_pods` has taken back from kube-proxy.
                let masqueraded_to_live_pods = ports.iter().filter(|port| port.step == Step::Masquerade);
                decisions
                    .masqueraded_to_live_pods
                    .extend(masqueraded_to_live_pods.map(|port| port.frontend));
            }
            decisions.services.push(decision);
        }
        decisions
    }

    /// Sets the steps of one Service's ports and clients, and returns what to report about the Service.
    fn decide_service(&self, service: &Service<'_>, ports: &mut [ServicePort]) -> Decision {
        let name = service.name.to_string();
        let endpoint_nodes = self.endpoint_nodes(ports);
        // First, describe this node's own findings in the format of a Lease.
        let is_own = |member: &&Member<'_>| member.address == self.host.address;
        let finding = if endpoint_nodes.iter().any(is_own) {
            self.clients.finding(service.uid)
        } else {
            None
        };
        // Publish one client that this node serves. A peer with an obstacle imitates that client, to learn whether
        // the obstacle blocks all clients.
        let served_client = self.clients.offer(service.uid);
        let clients = findings::describe(service.uid, finding, served_client);
        let is_general = finding.is_some_and(|finding| {
            // Policy Local forbids masquerading, so `allowed_step` replaces that step with kube-proxy.
            let needs_kube_proxy = service.allowed_step(finding.fault.step) == Step::KubeProxy;
            // Only the node where a packet enters can leave it to kube-proxy. During an upgrade, that node may run
            // version 0.4, which can do so only for a whole Service.
            let needs_whole_service = needs_kube_proxy && older_proxies::any_in_use(self.members, self.peers);
            finding.extent == Some(Extent::All) || needs_whole_service
        });
        let obstacle = clients.as_ref().and_then(|clients| clients.obstacle);
        let own = Published {
            general: if is_general { obstacle } else { None },
            clients: clients.as_ref(),
        };
        // Then collect the findings of all nodes with pods. A silent node gets no new flows, so it is left out.
        let mut node_findings = Vec::new();
        for &member in &endpoint_nodes {
            if is_own(&member) {
                node_findings.push(NodeFindings {
                    member,
                    published: own,
                });
            } else if self.state(member.address).is_some_and(|state| !state.is_silent()) {
                let published = match member.details {
                    Some(details) => Published::read(details, &name, service.uid),
                    None => Published::default(),
                };
                node_findings.push(NodeFindings { member, published });
            }
        }

        // Finally, choose the Service's step, and make the exceptions for single clients and failed pods.
        let handling = self.handling(service, &endpoint_nodes, &node_findings);
        // kube-proxy serves until the first probe has returned. That is brief and no fault, so it is not reported.
        let step = if self.awaits_secondary_path(service, &endpoint_nodes) || self.awaits_reply_test(ports) {
            Step::KubeProxy
        } else {
            handling.step()
        };
        for port in ports.iter_mut() {
            port.best_step = self.best_step(service);
            port.step = step;
        }
        let all_clients_lowered = self.lower_clients(service, ports, &node_findings);
        self.avoid_failed_pods(service, &handling, ports, &node_findings);
        for port in ports.iter_mut() {
            port.also_searches_firewalled_nodes = self.also_searches_firewalled_nodes(service, port);
        }
        Decision {
            service: name,
            handling: self.reported_handling(handling, all_clients_lowered, &endpoint_nodes),
            other_protocol: service.other_protocol.map(str::to_owned),
            obstacle: own.general,
            clients,
        }
    }

    /// Adjusts a Service's handling for the Lease, so that it describes what clients get. The rules are not affected.
    /// `all_clients_lowered` is set if some node has lowered each of its known clients individually.
    fn reported_handling(
        &self,
        handling: Handling,
        all_clients_lowered: Option<Lowered>,
        endpoint_nodes: &[&Member<'_>],
    ) -> Handling {
        if handling.step() != Step::KubeProxy
            && let Some(gone) = self.fallback_for_missing_proxy(endpoint_nodes)
        {
            // Suppose that the only pod is on n2, which is `Expired`. n2 leaves new connections to its kube-proxy, so
            // the Lease says so. This node must still steer: rules without a running proxy pass clients' packets to a
            // peer that has one, and n2 may choose this node.
            return Handling::Unsteerable(gone);
        }
        match handling {
            Handling::Best(step) => all_clients_lowered
                .filter(|lowered| lowered.step > step)
                .map_or(Handling::Best(step), Handling::Lowered),
            // Give the precise cause if the node is unreachable because it has no address of this IP family.
            Handling::Unsteerable(Fallback::ProxyUnreachable(node)) if !self.has_node_address(&node) => {
                Handling::Lowered(Lowered::new(Step::KubeProxy, Cause::NoNodeAddress, Some(&node)))
            }
            handling => handling,
        }
    }

    /// Marks the endpoints whose own node has found that their pod has exited.
    fn mark_failing(&self, ports: &mut [ServicePort]) {
        let reported = self
            .members
            .iter()
            .filter_map(|member| member.details.map(|details| (member.address, &details.failing)));
        let own = self.clients.failing();
        let failing = BTreeMap::from_iter(reported.chain([(self.host.address, &own)]));
        for endpoint in ports.iter_mut().flat_map(|port| &mut port.endpoints) {
            endpoint.is_failing = failing
                .get(&endpoint.node)
                .is_some_and(|all| all.contains(&endpoint.address));
        }
    }

    /// The step that a Service takes while nothing lowers it. Its pin overrides `--masquerade`.
    fn best_step(&self, service: &Service<'_>) -> Step {
        if self.masquerades && service.may_masquerade && service.pin.is_none() {
            Step::Masquerade
        } else {
            Step::Direct
        }
    }

    /// Chooses the step of the Service as a whole. The first of these that applies decides:
    ///
    /// 1. The Service cannot be steered at all.
    /// 2. It has a pin, which turns the automatic fallbacks off.
    /// 3. This node is isolated.
    /// 4. The Service has topology hints, which only kube-proxy follows.
    /// 5. A node with its pods has a blocked path or a general obstacle.
    fn handling(
        &self,
        service: &Service<'_>,
        endpoint_nodes: &[&Member<'_>],
        node_findings: &[NodeFindings<'_>],
    ) -> Handling {
        let isolated = self.partition.isolated.as_ref();
        let fallback = service.fallback.clone();
        // An output filter that isolates this node also makes its peers look unreachable. Report the isolation then.
        let is_isolated = isolated.is_some() && service.pin.is_none();
        let is_symptom = |reason: &Fallback| is_isolated && matches!(reason, Fallback::ProxyUnreachable(_));
        if let Some(fallback) = fallback.filter(|reason| !is_symptom(reason)) {
            return Handling::Unsteerable(fallback);
        }
        let best_step = self.best_step(service);
        let lowered = match service.pin {
            // The Lease of an isolated node implies that all its Services have fallen back. A Service that is pinned
            // to direct is an exception, which the next arm records. Other nodes have nothing to record.
            Some(Step::Direct) if isolated.is_none() => None,
            Some(step) => Some(Lowered::new(step, Cause::Pinned, None)),
            None if isolated.is_some() => isolated.cloned(),
            None if service.has_hints => Some(Lowered::new(Step::KubeProxy, Cause::TopologyHints, None)),
            // The worst step that any node needs, so that all pods see the same kind of address.
            None => {
                let blocked = endpoint_nodes
                    .iter()
                    .filter_map(|member| self.partition.blocked.get(&member.address));
                let obstacles = node_findings
                    .iter()
                    .filter_map(|findings| self.obstacle(service, findings));
                let worst = blocked.cloned().chain(obstacles).max();
                worst.filter(|lowered| lowered.step > best_step)
            }
        };
        lowered.map_or(Handling::Best(best_step), Handling::Lowered)
    }

    /// The step that all clients need to reach the pods on one node, unless the direct step works.
    fn obstacle(&self, service: &Service<'_>, findings: &NodeFindings<'_>) -> Option<Lowered> {
        if let Some(lowered) = self.secondary_subnet_obstacle(service.vip, findings.member) {
            return Some(lowered);
        }
        let obstacle = findings.published.general?;
        Some(lowered_by(obstacle, service, findings.member))
    }

    /// Sets the steps of the individual clients that meet an obstacle. If an obstacle blocks all the clients that its
    /// node has tested, returns their step, which is then reported for the whole Service.
    fn lower_clients(
        &self,
        service: &Service<'_>,
        ports: &mut [ServicePort],
        node_findings: &[NodeFindings<'_>],
    ) -> Option<Lowered> {
        if service.pin.is_some() {
            return None;
        }
        let mut steps = BTreeMap::new();
        let mut reported = None;
        for NodeFindings { member, published } in node_findings {
            let Some(clients) = published.clients else {
                continue;
            };
            for (client, step) in &clients.steps {
                // A peer's finding matters here only if it needs kube-proxy. Masquerading happens on the pod's node,
                // and each node finds out for itself whether it must.
                let step = service.allowed_step(*step);
                if step == Step::KubeProxy || member.address == self.host.address {
                    let known = steps.entry(*client).or_insert(step);
                    *known = step.max(*known);
                }
            }
            // `spares_none` says that the obstacle blocks every client that the node has tested.
            if clients.spares_none
                && let Some(obstacle) = clients.obstacle
            {
                reported = reported.max(Some(lowered_by(obstacle, service, member)));
            }
        }
        for port in ports {
            port.client_steps.clone_from(&steps);
        }
        reported
    }

    /// Whether this port's searches still visit the nodes behind a blocked path.
    ///
    /// Only the pod's node has a flow's NAT state. After a failover, the new owner may not know which node that is.
    /// The packet then travels from node to node until one recognizes it, which is a *search*. Searches normally skip
    /// a node behind a blocked path, because the packet would be lost there.
    fn also_searches_firewalled_nodes(&self, service: &Service<'_>, port: &ServicePort) -> bool {
        let mut blocked = port
            .endpoints
            .iter()
            .filter_map(|pod| self.partition.blocked.get(&pod.node));
        blocked.any(|blocked| {
            // A pin turns the automatic fallbacks off, so the blocked node stays in use.
            if service.pin.is_some() {
                return true;
            }
            // New flows use kube-proxy, but the node may still serve older ones. An established TCP connection may
            // work although the probes fail. Datagrams pass some filters too, such as a stateful firewall.
            let may_pass = port.frontend.protocol == Protocol::Tcp || paths::passes_udp(blocked.cause);
            port.step == Step::KubeProxy && may_pass
        })
    }

    /// For a VIP in the subnet of a secondary interface (one without the node's main address): falls back to
    /// kube-proxy if the peer has no address in that subnet, or the path to that address is blocked.
    fn secondary_subnet_obstacle(&self, vip: IpAddr, member: &Member<'_>) -> Option<Lowered> {
        if self.host.secondary_subnet(vip).is_none() || member.address == self.host.address {
            return None;
        }
        let cause = match member.address_on(vip) {
            Some(via) => self.paths.blocked(via)?.cause,
            None => Cause::NotOnSegment,
        };
        // Name this node in the report if the cause is here, as an output filter is. Otherwise name the peer.
        let own = self.members.iter().find(|own| own.address == self.host.address);
        let node = match own {
            Some(own) if paths::is_on_this_node(cause) => own,
            _ => member,
        };
        Some(Lowered::new(Step::KubeProxy, cause, Some(node.name)))
    }

    /// Whether the VIP is in the subnet of a secondary interface, and the path through that subnet to a working node
    /// with endpoints has yet to be probed.
    fn awaits_secondary_path(&self, service: &Service<'_>, endpoint_nodes: &[&Member<'_>]) -> bool {
        if self.host.secondary_subnet(service.vip).is_none() {
            return false;
        }
        endpoint_nodes.iter().any(|member| {
            let via = member.address_on(service.vip);
            self.state(member.address)
                .is_some_and(PeerState::steers_new_flows)
                && self.paths.is_open(member.address)
                && via.is_some_and(|via| self.paths.is_untested(via))
        })
    }

    /// Whether these ports have a pod on this node whose replies may not be translated.
    fn awaits_reply_test(&self, ports: &[ServicePort]) -> bool {
        let mut endpoints = ports.iter().flat_map(|port| &port.endpoints);
        !self.may_use_local_pods && endpoints.any(|endpoint| self.host.routed_pod(endpoint).is_some())
    }

    /// Returns a fallback if the only nodes that can serve have lost their proxy. kube-proxy there gets the new flows.
    fn fallback_for_missing_proxy(&self, endpoint_nodes: &[&Member<'_>]) -> Option<Fallback> {
        let priority = |member: &Member<'_>| match self.state(member.address) {
            Some(state) => state.priority(),
            // This node itself has no peer state.
            None => Some(Priority::Up),
        };
        // New flows go to the nodes with the highest priority. Check whether even the best one is `Expired`.
        let best = endpoint_nodes.iter().max_by_key(|member| priority(member))?;
        if priority(best) != Some(Priority::Expired) {
            return None;
        }
        Some(Fallback::ProxyUnreachable(best.name.to_owned()))
    }

    /// Whether kube-proxy would send connections to a pod whose node may have failed.
    fn has_failed_pod(&self, ports: &[ServicePort]) -> bool {
        let has_affinity = ports.iter().any(|port| port.affinity.is_some());
        let is_in_doubt = |state: PeerState| match state {
            PeerState::Expired => true,
            // The peer's proxy may only be restarting, which must not move clients with session affinity.
            PeerState::Standby => !has_affinity,
            _ => state.is_silent(),
        };
        let mut endpoints = ports.iter().flat_map(|port| &port.endpoints);
        endpoints.any(|pod| pod.is_ready && self.state(pod.node).is_some_and(is_in_doubt))
    }

    /// Takes a Service back from kube-proxy while it has a failed pod, and masquerades it to the reachable pods.
    /// kube-proxy would keep using the failed pod until Kubernetes removes its endpoint.
    fn avoid_failed_pods(
        &self,
        service: &Service<'_>,
        handling: &Handling,
        ports: &mut [ServicePort],
        node_findings: &[NodeFindings<'_>],
    ) {
        let is_isolated = self.partition.isolated.is_some();
        let may_take_back = match handling {
            Handling::Best(_) => false,
            // Masqueraded packets are steered too, so the Service's own settings must allow steering.
            Handling::Unsteerable(reason) => !matches!(
                reason,
                Fallback::Disabled | Fallback::InvalidSourceRange(_) | Fallback::UnsupportedProtocol(_)
            ),
            // The cause must be outside this node. A local one, such as an output filter, makes live peers look dead.
            Handling::Lowered(Lowered { step, cause, .. }) => {
                *step == Step::KubeProxy && !paths::is_on_this_node(*cause)
            }
        };
        // Policy Local, which rules masquerading out, needs no help: kube-proxy then uses only this node's pods.
        if !may_take_back || !service.may_masquerade || service.pin.is_some() || !self.has_failed_pod(ports) {
            return;
        }
        let reachable: Vec<IpAddr> = node_findings
            .iter()
            .filter(|findings| self.can_masquerade_to(service, findings))
            .map(|findings| findings.member.address)
            .collect();
        for port in ports {
            // For session affinity, the nodes tell each other which of them serves each client. An isolated node
            // cannot take part, so it leaves the port to kube-proxy.
            if is_isolated && port.affinity.is_some() {
                continue;
            }
            if !port.endpoints.iter().any(|pod| reachable.contains(&pod.node)) {
                continue;
            }
            port.step = Step::Masquerade;
            port.client_steps.clear();
            // Keep new flows off the other pods. Marking them as failing does that, and preserves their existing
            // flows. An isolated node cannot forward to them at all, so it removes them.
            if is_isolated {
                port.endpoints.retain(|pod| reachable.contains(&pod.node));
            }
            for pod in &mut port.endpoints {
                if !reachable.contains(&pod.node) {
                    pod.is_failing = true;
                }
            }
        }
    }

    /// Whether masqueraded connections would reach the Service's pods on one node.
    fn can_masquerade_to(&self, service: &Service<'_>, findings: &NodeFindings<'_>) -> bool {
        let obstacle = self.obstacle(service, findings);
        if obstacle.is_some_and(|obstacle| obstacle.step >= Step::KubeProxy) {
            return false;
        }
        let node = findings.member.address;
        if node == self.host.address {
            return true;
        }
        self.partition.isolated.is_none()
            && !self.partition.blocked.contains_key(&node)
            && self.state(node) == Some(PeerState::Up)
    }

    /// Whether a Node has an address of this family.
    fn has_node_address(&self, node: &str) -> bool {
        self.members.iter().any(|member| member.name == node)
    }

    fn state(&self, node: IpAddr) -> Option<PeerState> {
        self.peers.get(&node).copied()
    }

    /// The nodes that have an endpoint. At this stage, each port's `tracking_nodes` lists exactly those.
    fn endpoint_nodes(&self, ports: &[ServicePort]) -> Vec<&Member<'_>> {
        let has_endpoint = |member: &&Member<'_>| {
            ports
                .iter()
                .any(|port| port.tracking_nodes.binary_search(&member.address).is_ok())
        };
        self.members.iter().filter(has_endpoint).collect()
    }
}

/// The step and cause that follow from an obstacle on the node `member`.
fn lowered_by(obstacle: Obstacle, service: &Service<'_>, member: &Member<'_>) -> Lowered {
    // The probes cannot tell a reply without a route from one that is filtered or that the pod sends elsewhere.
    // If the node has no route to the client, report that as the cause.
    let is_unrouted = obstacle.step == Step::KubeProxy
        && matches!(obstacle.cause, Cause::PodRoute | Cause::ForwardFilter)
        && member
            .details
            .is_some_and(|details| details.has_default_route == Some(false))
        && member.address_on(obstacle.client).is_none();
    let cause = if is_unrouted {
        Cause::NoDefaultRoute
    } else {
        obstacle.cause
    };
    Lowered::new(service.allowed_step(obstacle.step), cause, Some(member.name))
}
