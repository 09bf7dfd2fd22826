//! Joins claims, Services and EndpointSlices into the ports to steer.
//!
//! This also finds the Services that must be left to kube-proxy because of their own settings or endpoints, and gives
//! the reason as a [`Fallback`]. Firewalls and routes are considered later, when the datapath chooses each port's
//! [`Step`]: direct, masquerade or kube-proxy.
//!
//! For example, a claim allocates port 80 of a VIP to a Service, its *holder*, with pods on n1 and n2. That gives one
//! [`ServicePort`] with two endpoints. If n2 runs no proxy (it is `Absent`), the port has only n1's endpoint, and the
//! Service gets the fallback `ProxyUnreachable`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Fallback, Step};
use ferrolb_runtime::index::ObjectKey;

use super::older_proxies;
use super::{Cluster, Member, view};
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Endpoint, Frontend, ServicePort};

/// What to steer in one IP family.
#[derive(Debug, Default)]
pub(crate) struct Resolved<'a> {
    /// The ports of all Services. Each starts on the direct step, and expects flows only on its endpoints' nodes.
    pub(crate) ports: Vec<ServicePort>,
    pub(crate) services: Vec<Service<'a>>,
}

/// A Service on one VIP.
#[derive(Debug)]
pub(crate) struct Service<'a> {
    pub(crate) name: &'a ObjectKey,
    pub(crate) uid: &'a str,
    pub(crate) vip: IpAddr,
    /// The indexes of the Service's ports in [`Resolved::ports`].
    pub(crate) ports: Range<usize>,
    /// Why the Service cannot be steered, whatever the state of the network.
    pub(crate) fallback: Option<Fallback>,
    /// The protocol of a port that is not steered, because it is neither TCP nor UDP.
    pub(crate) other_protocol: Option<&'a str>,
    /// The step that the Service's annotation forces.
    pub(crate) pin: Option<Step>,
    /// Whether kube-proxy would choose endpoints by topology.
    pub(crate) has_hints: bool,
    /// False under policy Local, which must preserve the client's address, and beside Cilium.
    pub(crate) may_masquerade: bool,
}

impl Service<'_> {
    /// Rules masquerading out, because it would hide the client's address from Cilium's network policies. If this node
    /// cannot steer at all, the Service's pin is ignored too.
    pub(crate) fn restrict_for_cilium(&mut self, is_steerable: bool) {
        self.may_masquerade = false;
        self.pin = match self.pin {
            Some(step) if is_steerable => Some(self.allowed_step(step)),
            _ => None,
        };
    }

    /// The nearest step that the Service allows: kube-proxy stands in for masquerading that is ruled out.
    pub(crate) fn allowed_step(&self, step: Step) -> Step {
        if !self.may_masquerade && step == Step::Masquerade {
            Step::KubeProxy
        } else {
            step
        }
    }
}

impl Cluster {
    /// The names of the nodes with an endpoint of a Service that the datapath may steer.
    pub(crate) fn hosting(&self, family: Family) -> BTreeSet<&str> {
        let is_enabled =
            |name: &&ObjectKey| self.services.get(name).is_some_and(|service| service.is_enabled);
        let services = BTreeSet::from_iter(
            self.holders(family)
                .map(|holder| &holder.service)
                .filter(is_enabled),
        );
        let mut nodes = BTreeSet::new();
        for (_, slice) in self
            .slices
            .iter()
            .filter(|(_, slice)| services.contains(&slice.service))
        {
            nodes.extend(slice.endpoints.iter().map(|pod| pod.node.as_str()));
        }
        nodes
    }

    /// Resolves the Services of the IP family of `host`, which is this node's address.
    ///
    /// VIPs and ports come from claims only, so that a Service's status or spec alone cannot capture traffic.
    pub(crate) fn resolve(&self, host: IpAddr, members: &[Member<'_>], peers: &Peers) -> Resolved<'_> {
        let resolver = Resolver::new(self, host, members, peers);
        let mut resolved = Resolved::default();
        let mut taken = BTreeSet::new();
        for holder in self.holders(resolver.family) {
            let service = self.services.get(&holder.service);
            let Some(service) = service.filter(|service| service.uid == holder.uid) else {
                continue;
            };
            let (ports, fallback) = resolver.ports(holder, service, self.is_multipath(holder));
            let first = resolved.ports.len();
            for port in ports {
                // If two Services have the same port of a VIP, the first one gets it.
                if taken.insert(port.frontend) {
                    resolved.ports.push(port);
                }
            }
            resolved.services.push(Service {
                name: &holder.service,
                uid: &holder.uid,
                vip: holder.vip,
                ports: first..resolved.ports.len(),
                fallback,
                other_protocol: service.other_protocol.as_deref(),
                pin: service.pin,
                has_hints: !service.is_local && resolver.slices(&holder.service).any(|slice| slice.has_hints),
                may_masquerade: !service.is_local,
            });
        }
        resolved
    }
}

struct Resolver<'a> {
    family: Family,
    /// Every node, with its address or the reason why it takes no connections.
    nodes: BTreeMap<&'a str, Result<IpAddr, Fallback>>,
    /// The address of each node that has one, whether or not it takes connections.
    addresses: BTreeMap<&'a str, IpAddr>,
    /// The EndpointSlices of each Service.
    slices: BTreeMap<&'a ObjectKey, Vec<&'a view::Slice>>,
}

impl<'a> Resolver<'a> {
    fn new(cluster: &'a Cluster, host: IpAddr, members: &[Member<'a>], peers: &Peers) -> Self {
        // Every node starts as unreachable. The loop then admits this node and the peers that have a proxy.
        let names = cluster.nodes.iter().map(|(key, _)| &key.name);
        let mut nodes: BTreeMap<_, _> = names
            .map(|name| (name.as_str(), Err(Fallback::ProxyUnreachable(name.clone()))))
            .collect();
        // `members` is sorted by age. During an upgrade, proxies of version 0.4 find flows only on the oldest nodes.
        let max_nodes = older_proxies::max_nodes(members, peers);
        for (rank, member) in members.iter().enumerate() {
            let peer = peers.get(&member.address);
            if rank >= max_nodes {
                nodes.insert(member.name, Err(Fallback::TooManyNodes(max_nodes)));
            } else if member.address == host || peer.is_some_and(|peer| *peer != PeerState::Absent) {
                nodes.insert(member.name, Ok(member.address));
            }
        }
        let mut slices = BTreeMap::<_, Vec<_>>::new();
        for (_, slice) in cluster.slices.iter() {
            slices.entry(&slice.service).or_default().push(slice);
        }
        Self {
            family: Family::of(host),
            nodes,
            addresses: members
                .iter()
                .map(|member| (member.name, member.address))
                .collect(),
            slices,
        }
    }

    fn slices(&self, service: &ObjectKey) -> impl Iterator<Item = &view::Slice> {
        self.slices.get(service).into_iter().flatten().copied()
    }

    /// A Service's ports on one VIP, and the first reason to leave the Service to kube-proxy, if any. `is_multipath`
    /// says that a BGP router spreads the VIP's flows over several nodes.
    fn ports(
        &self,
        holder: &view::Holder,
        service: &view::Service,
        is_multipath: bool,
    ) -> (Vec<ServicePort>, Option<Fallback>) {
        if !service.is_enabled {
            return (Vec::new(), Some(Fallback::Disabled));
        }
        let mut fallback = service.sources.clone().err().map(Fallback::InvalidSourceRange);
        // Leave the Service to kube-proxy if a port may need a conntrack helper, as FTP does, unless the Service's
        // annotation forces a step.
        if fallback.is_none()
            && service.pin.is_none()
            && let Some(helper) = service.ports.iter().find_map(view::Port::helper)
        {
            fallback = Some(Fallback::UnsupportedProtocol(helper.to_owned()));
        }
        let owner = holder
            .owner
            .as_ref()
            .and_then(|name| self.addresses.get(name.as_str()));
        let mut ports = Vec::new();
        for port in service
            .ports
            .iter()
            .filter(|port| holder.ports.contains(&(port.protocol, port.number)))
        {
            // As in kube-proxy, a family without ranges is unrestricted.
            let sources = service.sources.iter().flatten();
            let sources = sources.filter(|range| Family::of(range.addr()) == self.family);
            let endpoints = self.endpoints(&holder.service, port, &mut fallback);
            ports.push(ServicePort {
                frontend: Frontend {
                    vip: holder.vip,
                    protocol: port.protocol,
                    port: port.number,
                },
                service: holder.uid.clone(),
                // The fields from here to `audience` are initial values, which the datapath revises later.
                best_step: Step::Direct,
                step: Step::Direct,
                client_steps: BTreeMap::new(),
                also_searches_firewalled_nodes: false,
                tracking_nodes: Vec::from_iter(BTreeSet::from_iter(endpoints.iter().map(|pod| pod.node))),
                audience: Vec::new(),
                owner: owner.copied(),
                is_dns: port.is_dns(),
                affinity: service.affinity,
                // Under policy Local, a BGP router sends flows only to the nodes that have endpoints.
                arrives_at_endpoints: is_multipath && service.is_local,
                sources: sources.copied().collect(),
                endpoints,
            });
        }
        if fallback.is_none() && ports.iter().all(|port| port.endpoints.is_empty()) {
            fallback = Some(match &service.other_protocol {
                Some(protocol) => Fallback::UnsupportedProtocol(protocol.clone()),
                None => Fallback::NoEndpoints,
            });
        }
        (ports, fallback)
    }

    /// The endpoints that connections can be steered to. If a ready endpoint is not among them, this stores the
    /// reason in `fallback`, unless that already has one.
    fn endpoints(
        &self,
        service: &ObjectKey,
        port: &view::Port,
        fallback: &mut Option<Fallback>,
    ) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for slice in self.slices(service) {
            let Some(target) = slice.target_port(port) else {
                continue;
            };
            for endpoint in slice
                .endpoints
                .iter()
                .filter(|endpoint| Family::of(endpoint.address) == self.family)
            {
                let address = SocketAddr::new(endpoint.address, target);
                let is_ready = endpoint.is_ready;
                match self.nodes.get(endpoint.node.as_str()) {
                    Some(&Ok(node)) => endpoints.push(Endpoint {
                        address,
                        node,
                        is_ready,
                        is_failing: false,
                        is_new: false,
                    }),
                    // The endpoint cannot be steered to. Only the first ready one of those sets the fallback.
                    _ if !is_ready || fallback.is_some() => {}
                    Some(Err(reason)) => *fallback = Some(reason.clone()),
                    None => *fallback = Some(Fallback::ExternalEndpoint(address.ip().to_string())),
                }
            }
        }
        // An endpoint can briefly be in two slices.
        endpoints.sort_unstable();
        endpoints.dedup();
        endpoints
    }
}
