//! Finds the *retained* ports: the Service ports whose flows this node tracks without having an endpoint.
//!
//! Such flows are connections to a pod that is no longer ready, and flows that kube-proxy set up. The node lists their
//! ports in its Lease, so that its peers keep looking for flows here. A scan of conntrack is expensive, so it runs only
//! while there may be such flows.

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
    source: Source,
    is_retained: bool,
    scan: Scan,
}

/// What gives this node new flows of a port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The port has an endpoint on this node.
    Endpoint,
    /// This node's kube-proxy may take new flows.
    KubeProxy,
    /// The port has no endpoint on a live node, and kube-proxy may be the first to learn of one.
    Pending,
    /// All new flows are steered to other nodes.
    None,
}

/// Whether conntrack must be read to know if a port is retained.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    Needed,
    Running,
    Done,
}

impl Retained {
    /// Whether the flows from before this process are known.
    pub(super) fn is_known(&self) -> bool {
        self.has_scanned || self.ports.values().all(|port| port.scan == Scan::Done)
    }

    pub(super) fn frontends(&self) -> impl Iterator<Item = Frontend> {
        let retained = self.ports.iter().filter(|(_, port)| port.is_retained);
        retained.map(|(frontend, _)| *frontend)
    }

    /// Takes the current ports. `has_gap` says that the rules were not in force, so that kube-proxy may have taken
    /// flows of any port.
    pub(super) fn update(&mut self, own: IpAddr, ports: &[ServicePort], peers: &Peers, has_gap: bool) {
        let before = mem::take(&mut self.ports);
        for port in ports {
            let source = Source::of(port, own, peers, has_gap);
            let state = match before.get(&port.frontend) {
                Some(previous) => previous.with_source(source, port.frontend.protocol),
                None => Port::new(source),
            };
            self.ports.insert(port.frontend, state);
        }
    }

    /// Ends and starts scans. Returns whether there is something new to publish.
    pub(super) fn tick(&mut self, now: Duration, backend: &mut impl Backend) -> bool {
        if let Some(started) = self.scan_started {
            let Some(found) = backend.scanned() else {
                return false;
            };
            self.scan_started = None;
            self.due = now + SCAN_INTERVAL.max((now - started) * PAUSE_FACTOR);
            return self.record(&found);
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

    /// Takes the ports for which a scan has found flows. Returns whether that changed anything, as the first scan
    /// always does.
    fn record(&mut self, found: &BTreeSet<Frontend>) -> bool {
        let mut has_changed = !self.has_scanned;
        self.has_scanned = true;
        for (frontend, port) in &mut self.ports {
            let was_retained = port.is_retained;
            if port.scan == Scan::Running {
                port.is_retained = found.contains(frontend);
                let may_change = port.is_retained || port.source == Source::KubeProxy;
                port.scan = if may_change { Scan::Needed } else { Scan::Done };
            } else if port.source != Source::Endpoint && found.contains(frontend) {
                // The port has changed during the scan, so the result can show that it has flows, but not that it has
                // none.
                port.is_retained = true;
            }
            has_changed |= port.is_retained != was_retained;
        }
        has_changed
    }
}

impl Source {
    fn of(port: &ServicePort, own: IpAddr, peers: &Peers, has_gap: bool) -> Self {
        if port.has_endpoint_on(own) {
            return Self::Endpoint;
        }
        if port.endpoints.is_empty() {
            return Self::Pending;
        }
        if has_gap || port.uses_kube_proxy() {
            return Self::KubeProxy;
        }
        let is_unreachable = |pod: &Endpoint| peers.get(&pod.node).is_some_and(|state| !state.is_searched());
        if port.endpoints.iter().all(is_unreachable) {
            return Self::Pending;
        }
        Self::None
    }
}

impl Port {
    /// A port with a local endpoint needs no scan, because the peers look for its flows here anyway.
    fn new(source: Source) -> Self {
        let scan = if source == Source::Endpoint {
            Scan::Done
        } else {
            Scan::Needed
        };
        Self {
            source,
            is_retained: false,
            scan,
        }
    }

    fn with_source(self, source: Source, protocol: Protocol) -> Self {
        match (self.source, source) {
            (_, Source::Endpoint) => Self::new(source),
            (old, new) if old == new => self,
            // TCP connections outlive their endpoint, so assume that there are some until a scan finds none.
            (Source::Endpoint, _) => Self {
                source,
                is_retained: protocol == Protocol::Tcp,
                scan: Scan::Needed,
            },
            // No flow can start before a pod answers, and a scan now would delay the one that is needed then.
            (Source::None, Source::Pending) => Self { source, ..self },
            _ => Self {
                source,
                scan: Scan::Needed,
                ..self
            },
        }
    }
}
