//! Selects the flows and clients for which the proxy process sends notices.
//!
//! A datagram does not show whether its flow is new. A node takes an unknown UDP flow as new, and may choose another
//! pod for it. The flow's node therefore sends its peers a *notice*, a packet from which they record where the flow is.
//! It does the same for a client that session affinity has *bound* to one of its pods.
//!
//! The nftables rules send notices only while the client sends packets. For idle clients, the proxy process sends them,
//! which is called a *replay*.
//!
//! For example, a UDP Service gets a pod on n3, which knows nothing of an idle flow on n1. n1 replays the notices of
//! all the port's flows, so that n3 passes the flow's next datagram to n1.
//!
//! Peers forget a flow after 60 s without a notice, although packets from the server alone may keep it alive. n1
//! therefore also sends *reminders*: periodic replays of only the long-lived flows.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::TrackedFlow;
use crate::steering::ids::{pod_id, service_id};
use crate::steering::{BINDING_PORT, Flow, Frontend, Protocol, ServicePort, Steering};

/// The ports whose UDP flows and bound clients to announce.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replays(pub(crate) BTreeMap<Frontend, Replay>);

/// The notices to send for one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replay {
    /// The peers that receive the notices.
    audience: Vec<IpAddr>,
    flows: Flows,
    /// The Service's ID in the rules.
    service: u32,
    /// The IDs of the pods on this node, if clients are bound to them.
    pods: Vec<u32>,
}

/// Which of a port's UDP flows to announce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flows {
    None,
    /// The flows that have had more than one request and its reply.
    LongLived,
    All,
}

impl Replay {
    /// The periodic form of this replay, with only long-lived flows and no bindings. `None` if it has no flows.
    pub(crate) fn reminder(&self) -> Option<Self> {
        (self.flows == Flows::All).then(|| Self {
            flows: Flows::LongLived,
            pods: Vec::new(),
            ..self.clone()
        })
    }

    /// `None` if there is nothing to announce, or no peer to tell.
    pub(crate) fn new(steering: Steering<'_>, port: &ServicePort) -> Option<Self> {
        // DNS lookups are too short to need notices.
        let has_sessions = port.frontend.protocol == Protocol::Udp && !port.is_dns;
        let needs_notices = has_sessions || port.affinity.is_some();
        if port.is_fallback() || !needs_notices {
            return None;
        }
        let audience = Vec::from_iter(
            port.audience
                .iter()
                .copied()
                .filter(|node| steering.is_live(*node)),
        );
        let has_bindings = |node| node == steering.host.address && port.affinity.is_some();
        // Leave out a pod that has just become ready again (`is_new`). While it was unready, its clients may have been
        // bound to pods on other nodes. This node's bindings are then outdated, until those nodes' notices remove them.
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
    /// Adds `later` replays. Each replaces the pending replay of its port, unless it is only a reminder.
    pub(crate) fn merge(&mut self, Self(later): Self) {
        for (frontend, replay) in later {
            let is_reminder = replay.flows == Flows::LongLived;
            if is_reminder && self.0.contains_key(&frontend) {
                continue;
            }
            self.0.insert(frontend, replay);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_flows(&self) -> bool {
        self.0.values().any(|replay| replay.flows != Flows::None)
    }

    /// Whether to send a notice for a conntrack entry. The caller must still skip a flow that has moved, which it knows
    /// from a peer's notice.
    pub(crate) fn includes(&self, entry: &TrackedFlow) -> bool {
        let flows = self
            .0
            .get(&entry.flow.frontend)
            .map_or(Flows::None, |replay| replay.flows);
        match flows {
            Flows::None => false,
            Flows::LongLived => entry.is_translated() && entry.is_assured,
            Flows::All => entry.is_translated(),
        }
    }

    pub(crate) fn has_bindings(&self) -> bool {
        self.0.values().any(|replay| !replay.pods.is_empty())
    }

    /// Turns bindings, each a client's address and a pod's ID, into flows to send notices for. A notice can only name a
    /// flow, so a binding is encoded as a flow from the client's reserved port [`BINDING_PORT`].
    pub(crate) fn clients(
        &self,
        bindings: impl Iterator<Item = (IpAddr, u32)>,
    ) -> impl Iterator<Item = Flow> {
        // By pod ID and then Service ID. One frontend is enough, because a binding covers all ports of a Service. TCP
        // ports sort first, and are preferable: a peer would also store a UDP notice as a real flow.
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
