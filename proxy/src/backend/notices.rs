//! The notices that the proxy itself sends.
//!
//! The rules announce a flow or a client only while it sends packets. When a port's nodes change, the proxy announces
//! the silent ones too. It keeps announcing the UDP flows that last, because the server may keep those alive alone.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::TrackedFlow;
use crate::steering::ids::{pod_id, service_id};
use crate::steering::{BINDING_PORT, Flow, Frontend, Protocol, ServicePort, Steering};

/// The ports whose UDP flows and bound clients to announce.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replays(pub(crate) BTreeMap<Frontend, Replay>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    audience: Vec<IpAddr>,
    flows: Flows,
    service: u32,
    /// The IDs of the pods on this node, if clients are bound to them.
    pods: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flows {
    None,
    Lasting,
    All,
}

impl Replay {
    /// What to repeat while nothing changes.
    pub(crate) fn reminder(&self) -> Option<Self> {
        (self.flows == Flows::All).then(|| Self {
            flows: Flows::Lasting,
            pods: Vec::new(),
            ..self.clone()
        })
    }

    /// `None` if there is nothing to announce, or no peer to tell.
    pub(crate) fn new(steering: Steering<'_>, port: &ServicePort) -> Option<Self> {
        let has_sessions = port.frontend.protocol == Protocol::Udp && !port.is_dns;
        if port.is_fallback() || !has_sessions && port.affinity.is_none() {
            return None;
        }
        let audience = Vec::from_iter(
            port.audience
                .iter()
                .copied()
                .filter(|node| steering.is_live(*node)),
        );
        let has_bindings = |node| node == steering.host.address && port.affinity.is_some();
        // The clients of a pod that is ready again may have moved. The peers' notices remove those bindings first.
        let local = steering
            .usable(port)
            .into_iter()
            .filter(|pod| has_bindings(pod.node) && !pod.is_new);
        (!audience.is_empty()).then(|| Self {
            audience,
            flows: if has_sessions { Flows::All } else { Flows::None },
            service: service_id(port),
            pods: local
                .map(|pod| pod_id(port.frontend.vip, pod.address.ip()))
                .collect(),
        })
    }
}

impl Replays {
    /// A reminder replaces no other replay.
    pub(crate) fn merge(&mut self, mut later: Self) {
        later
            .0
            .retain(|frontend, replay| replay.flows != Flows::Lasting || !self.0.contains_key(frontend));
        self.0.append(&mut later.0);
    }

    pub(crate) fn has_flows(&self) -> bool {
        self.0.values().any(|replay| replay.flows != Flows::None)
    }

    /// Whether to announce a flow, unless a peer has announced it since.
    pub(crate) fn includes(&self, entry: &TrackedFlow) -> bool {
        let flows = self
            .0
            .get(&entry.flow.frontend)
            .map_or(Flows::None, |replay| replay.flows);
        entry.is_translated() && (flows == Flows::All || flows == Flows::Lasting && entry.is_assured)
    }

    pub(crate) fn has_bindings(&self) -> bool {
        self.0.values().any(|replay| !replay.pods.is_empty())
    }

    /// A flow for each binding.
    pub(crate) fn clients(
        &self,
        bindings: impl Iterator<Item = (IpAddr, u32)>,
    ) -> impl Iterator<Item = Flow> {
        // One port of each Service will do, and a TCP port leaves no flow behind.
        let mut ports = BTreeMap::<u32, BTreeMap<u32, Frontend>>::new();
        for (frontend, replay) in &self.0 {
            for pod in &replay.pods {
                ports
                    .entry(*pod)
                    .or_default()
                    .entry(replay.service)
                    .or_insert(*frontend);
            }
        }
        bindings.flat_map(move |(address, pod)| {
            let client = SocketAddr::new(address, BINDING_PORT);
            let frontends = ports.get(&pod).into_iter().flat_map(BTreeMap::values);
            Vec::from_iter(frontends.map(|&frontend| Flow { frontend, client }))
        })
    }

    /// The peers to tell about a flow.
    pub(crate) fn audience(&self, flow: Flow) -> &[IpAddr] {
        self.0.get(&flow.frontend).map_or(&[], |replay| &replay.audience)
    }
}
