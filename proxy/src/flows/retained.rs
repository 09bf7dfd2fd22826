//! Finds the *retained* ports: the Service ports whose flows this node tracks without having an endpoint.
//!
//! A connection works only on the node that has its conntrack entry. A peer may not know which node that is, for
//! example after it has taken over the VIP. It then *searches*: the packet visits the nodes that have an endpoint of
//! the port. If none of them has the entry, the connection is reset.
//!
//! A node without an endpoint can have entries too: for connections to a pod that is no longer ready, and for flows
//! that kube-proxy set up. It lists those ports in its Lease, so that searches also visit it. Finding them takes an
//! expensive scan of conntrack, which therefore runs only while there may be such flows.
//!
//! For example, this node's only pod of a TCP port turns unready. The port counts as retained at once, and is scanned
//! every 5 s or more. When a scan finds no open connection, the port is no longer retained, and the scans stop.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use crate::backend::Backend;
use crate::steering::peers::Peers;
use crate::steering::{Endpoint, Frontend, Protocol, ServicePort};

/// The shortest pause between two scans.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a scan is at least this multiple of its duration, which bounds the CPU time on a large table.
const PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(super) struct Retained {
    ports: BTreeMap<Frontend, Port>,
    /// When the running scan started.
    scan_started: Option<Duration>,
    /// The earliest time for the next scan.
    due: Duration,
    has_scanned: bool,
}

#[derive(Clone, Copy)]
struct Port {
    new_flows: NewFlows,
    is_retained: bool,
    scan: Scan,
}

/// Where a port's new flows go. That decides whether this node can gain conntrack entries for the port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewFlows {
    /// The port has an endpoint on this node.
    ToLocalPod,
    /// This node's kube-proxy may take new flows.
    ToKubeProxy,
    /// The port has no endpoint on a live node. When a pod appears, kube-proxy may learn of it before this proxy
    /// does, and set up some flows in the meantime.
    NoLivePod,
    /// All new flows are steered to other nodes.
    ToPeers,
}

/// Whether conntrack must be read to know if a port is retained.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    Needed,
    Running,
    Done,
}

impl Retained {
    /// Whether the retained ports are known after a start: the first scan has finished, or no port needs one.
    /// Conntrack entries outlive the previous proxy process.
    pub(super) fn is_known(&self) -> bool {
        self.has_scanned || self.ports.values().all(|port| port.scan == Scan::Done)
    }

    pub(super) fn frontends(&self) -> impl Iterator<Item = Frontend> {
        let retained = self.ports.iter().filter(|(_, port)| port.is_retained);
        retained.map(|(frontend, _)| *frontend)
    }

    /// Replaces the Service ports, and marks those that need a scan. `own` is this node's address. `rules_had_lapsed`
    /// says that the rules were not in force for a while, so kube-proxy may have set up flows of any port.
    pub(super) fn update(
        &mut self,
        own: IpAddr,
        ports: &[ServicePort],
        peers: &Peers,
        rules_had_lapsed: bool,
    ) {
        let before = mem::take(&mut self.ports);
        for port in ports {
            let new_flows = NewFlows::of(port, own, peers, rules_had_lapsed);
            let state = match before.get(&port.frontend) {
                Some(previous) => previous.after_change(new_flows, port.frontend.protocol),
                None => Port::new(new_flows),
            };
            self.ports.insert(port.frontend, state);
        }
    }

    /// Collects the result of the running scan, or starts one that is due. Returns whether the Lease needs an update.
    pub(super) fn tick(&mut self, now: Duration, backend: &mut impl Backend) -> bool {
        if let Some(started) = self.scan_started {
            let Some(found) = backend.scanned() else {
                return false;
            };
            self.scan_started = None;
            self.due = now + SCAN_INTERVAL.max((now - started) * PAUSE_FACTOR);
            return self.finish_scan(&found);
        }
        if now >= self.due {
            let mut frontends = BTreeSet::new();
            for (frontend, port) in self
                .ports
                .iter_mut()
                .filter(|(_, port)| port.scan == Scan::Needed)
            {
                port.scan = Scan::Running;
                frontends.insert(*frontend);
            }
            if !frontends.is_empty() {
                self.scan_started = Some(now);
                backend.scan(frontends);
            }
        }
        false
    }

    /// Applies the result of a scan: `found` has the ports with flows. Returns `true` after the first scan, and
    /// whenever the retained ports change.
    fn finish_scan(&mut self, found: &BTreeSet<Frontend>) -> bool {
        let mut has_changed = !self.has_scanned;
        self.has_scanned = true;
        for (frontend, port) in &mut self.ports {
            let was_retained = port.is_retained;
            if port.scan == Scan::Running {
                port.is_retained = found.contains(frontend);
                // Scan again while the existing flows may end, or kube-proxy may add new ones.
                let may_change = port.is_retained || port.new_flows == NewFlows::ToKubeProxy;
                port.scan = if may_change { Scan::Needed } else { Scan::Done };
            } else if port.new_flows != NewFlows::ToLocalPod && found.contains(frontend) {
                // The port has changed during the scan, so it may have gained flows that the scan missed. Only a
                // positive result can be trusted.
                port.is_retained = true;
            }
            has_changed |= port.is_retained != was_retained;
        }
        has_changed
    }
}

impl NewFlows {
    fn of(port: &ServicePort, own: IpAddr, peers: &Peers, rules_had_lapsed: bool) -> Self {
        if port.has_endpoint_on(own) {
            return Self::ToLocalPod;
        }
        if port.endpoints.is_empty() {
            return Self::NoLivePod;
        }
        if rules_had_lapsed || port.uses_kube_proxy() {
            return Self::ToKubeProxy;
        }
        let is_unreachable = |pod: &Endpoint| peers.get(&pod.node).is_some_and(|state| !state.is_live());
        if port.endpoints.iter().all(is_unreachable) {
            return Self::NoLivePod;
        }
        Self::ToPeers
    }
}

impl Port {
    /// A port with a local endpoint needs no scan, because searches visit this node anyway.
    fn new(new_flows: NewFlows) -> Self {
        let scan = if new_flows == NewFlows::ToLocalPod {
            Scan::Done
        } else {
            Scan::Needed
        };
        Self {
            new_flows,
            is_retained: false,
            scan,
        }
    }

    /// The port's next state. Most changes need a scan, because flows from before the change may remain.
    fn after_change(self, new_flows: NewFlows, protocol: Protocol) -> Self {
        match (self.new_flows, new_flows) {
            (_, NewFlows::ToLocalPod) => Self::new(new_flows),
            (old, new) if old == new => self,
            // TCP connections outlive their endpoint, so assume that there are some until a scan finds none.
            (NewFlows::ToLocalPod, _) => Self {
                new_flows,
                is_retained: protocol == Protocol::Tcp,
                scan: Scan::Needed,
            },
            // Without a live pod, no flow can start, so there is nothing new to find. Scans are rate limited, so
            // scanning now would also delay the scan that is needed when a pod appears.
            (NewFlows::ToPeers, NewFlows::NoLivePod) => Self { new_flows, ..self },
            _ => Self {
                new_flows,
                scan: Scan::Needed,
                ..self
            },
        }
    }
}
