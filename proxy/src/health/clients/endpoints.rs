//! The frontends in force, with their endpoints on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ferrolb_crds::datapath::Step;

use crate::backend::Stale;
use crate::steering::{Frontend, Protocol, ServicePort, Subject};

#[derive(Default)]
pub(crate) struct LocalEndpoints(BTreeMap<Frontend, Port>);

struct Port {
    service: String,
    step: Step,
    lowered_clients: BTreeMap<IpAddr, Step>,
    endpoints: Vec<SocketAddr>,
}

impl LocalEndpoints {
    pub(crate) fn new(node: IpAddr, ports: &[ServicePort]) -> Self {
        let port = |port: &ServicePort| {
            let local = port.endpoints.iter().filter(|endpoint| endpoint.node == node);
            let known = Port {
                service: port.service.clone(),
                step: port.step,
                lowered_clients: port.lowered_clients.clone(),
                endpoints: local.map(|endpoint| endpoint.address).collect(),
            };
            (port.frontend, known)
        };
        Self(ports.iter().map(port).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(|port| port.endpoints.is_empty())
    }

    pub(super) fn of(&self, frontend: Frontend) -> &[SocketAddr] {
        self.0.get(&frontend).map_or(&[], |port| &port.endpoints)
    }

    /// The UID of a frontend's Service.
    pub(super) fn service(&self, frontend: Frontend) -> Option<&str> {
        Some(&self.0.get(&frontend)?.service)
    }

    /// Whether the client's new flows take the direct path.
    pub(super) fn is_direct(&self, Subject { frontend, client }: Subject) -> bool {
        let port = self.0.get(&frontend);
        port.is_some_and(|port| port.step == Step::Direct && !port.lowered_clients.contains_key(&client))
    }

    /// Whether a verdict about this client leaves its new flows to kube-proxy.
    pub(super) fn is_fallback_client(&self, Subject { frontend, client }: Subject) -> bool {
        let port = self.0.get(&frontend);
        port.is_some_and(|port| port.lowered_clients.get(&client) == Some(&Step::KubeProxy))
    }

    /// A pod's endpoints behind a VIP, those for TCP first.
    pub(super) fn of_pod(&self, vip: IpAddr, pod: IpAddr) -> impl Iterator<Item = (Frontend, SocketAddr)> {
        let frontend = |protocol, port| Frontend { vip, protocol, port };
        let ports = self
            .0
            .range(frontend(Protocol::Tcp, 0)..=frontend(Protocol::Udp, u16::MAX));
        let all = ports.flat_map(|(at, port)| port.endpoints.iter().map(|endpoint| (*at, *endpoint)));
        all.filter(move |(_, endpoint)| endpoint.ip() == pod)
    }

    /// Returns the flows of the endpoints that are gone.
    pub(super) fn replace(&mut self, new: Self) -> Vec<Stale> {
        let mut stale = Vec::new();
        for (frontend, port) in &self.0 {
            let kept = BTreeSet::from_iter(new.of(*frontend));
            let removed = port.endpoints.iter().filter(|endpoint| !kept.contains(endpoint));
            stale.extend(removed.map(|endpoint| Stale::Endpoint(*frontend, *endpoint)));
        }
        *self = new;
        stale
    }
}
