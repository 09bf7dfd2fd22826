//! Finds the ports whose flows this node tracks without having an endpoint.
//!
//! Those are connections to a pod that is no longer ready, and flows that kube-proxy set up. Conntrack is read only
//! while there may be some.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use crate::backend::Backend;
use crate::steering::peers::Peers;
use crate::steering::{Endpoint, Frontend, Protocol, ServicePort};

const INTERVAL: Duration = Duration::from_secs(5);

/// After a scan, the next one also waits so many times as long as it took.
const PAUSE_FACTOR: u32 = 20;

#[derive(Default)]
pub(super) struct Retained {
    ports: BTreeMap<Frontend, Port>,
    /// When the running scan started.
    scan: Option<Duration>,
    due: Duration,
    has_scanned: bool,
}

#[derive(Clone, Copy)]
struct Port {
    source: Source,
    is_retained: bool,
    check: Check,
}

/// What gives this node new flows of a port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Endpoint,
    KubeProxy,
    /// The port has no endpoint on a live node, and kube-proxy may be the first to learn of one.
    Pending,
    None,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Needed,
    Running,
    Done,
}

impl Retained {
    /// Whether the flows from before this process are known.
    pub(super) fn is_known(&self) -> bool {
        self.has_scanned || self.ports.values().all(|port| port.check == Check::Done)
    }

    pub(super) fn frontends(&self) -> impl Iterator<Item = Frontend> {
        let retained = self.ports.iter().filter(|(_, port)| port.is_retained);
        retained.map(|(frontend, _)| *frontend)
    }

    /// `has_gap` says that kube-proxy may have taken flows of any port.
    pub(super) fn update(&mut self, own: IpAddr, ports: &[ServicePort], peers: &Peers, has_gap: bool) {
        let before = mem::take(&mut self.ports);
        let is_lost = |pod: &Endpoint| peers.get(&pod.node).is_some_and(|state| !state.is_searched());
        for port in ports {
            let source = match port.has_endpoint_on(own) {
                true => Source::Endpoint,
                false if port.endpoints.is_empty() => Source::Pending,
                false if has_gap || port.uses_kube_proxy() => Source::KubeProxy,
                false if port.endpoints.iter().all(is_lost) => Source::Pending,
                false => Source::None,
            };
            let (is_retained, check) = match before.get(&port.frontend) {
                _ if source == Source::Endpoint => (false, Check::Done),
                None => (false, Check::Needed),
                Some(old) if old.source == source => (old.is_retained, old.check),
                Some(old) if old.source == Source::Endpoint => {
                    (port.frontend.protocol == Protocol::Tcp, Check::Needed)
                }
                // No flow can start before a pod answers, and a scan now would delay the one after that.
                Some(old) if old.source == Source::None && source == Source::Pending => {
                    (old.is_retained, old.check)
                }
                Some(old) => (old.is_retained, Check::Needed),
            };
            self.ports.insert(
                port.frontend,
                Port {
                    source,
                    is_retained,
                    check,
                },
            );
        }
    }

    /// Ends and starts scans. Returns whether there is something new to publish.
    pub(super) fn tick(&mut self, now: Duration, backend: &mut impl Backend) -> bool {
        if let Some(started) = self.scan {
            let Some(found) = backend.scanned() else {
                return false;
            };
            (self.scan, self.due) = (None, now + INTERVAL.max((now - started) * PAUSE_FACTOR));
            return self.record(&found);
        }
        if now >= self.due {
            let mut frontends = BTreeSet::new();
            for (frontend, port) in self
                .ports
                .iter_mut()
                .filter(|(_, port)| port.check == Check::Needed)
            {
                port.check = Check::Running;
                frontends.insert(*frontend);
            }
            if !frontends.is_empty() {
                self.scan = Some(now);
                backend.scan(frontends);
            }
        }
        false
    }

    fn record(&mut self, found: &BTreeSet<Frontend>) -> bool {
        let mut has_changed = !mem::replace(&mut self.has_scanned, true);
        for (frontend, port) in &mut self.ports {
            let was_retained = port.is_retained;
            if port.check == Check::Running {
                port.is_retained = found.contains(frontend);
                let may_change = port.is_retained || port.source == Source::KubeProxy;
                port.check = if may_change { Check::Needed } else { Check::Done };
            } else {
                port.is_retained |= port.source != Source::Endpoint && found.contains(frontend);
            }
            has_changed |= port.is_retained != was_retained;
        }
        has_changed
    }
}
