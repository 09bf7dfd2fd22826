//! Converts a [`Finding`] to the format of the proxy's Lease, and back.
//!
//! An *obstacle* is a firewall or route that keeps clients from this node's pods. A *finding* lists the clients of one
//! Service that an obstacle blocks. The peers read it from the Lease to apply the same fallback. A restarted proxy
//! reads its own Lease, so that the fallback stays in force.
//!
//! The Lease's entry for a Service has up to three kinds of client:
//!
//! - `steps` lists each blocked client with its *step*, the fallback that serves it: masquerade or kube-proxy.
//! - `obstacle` describes one blocked client in full, the *example client*. Peers send probes from its address, to
//!   learn whether they have the same obstacle.
//! - `served` names one client that this node's pods have answered.
//!
//! For example, n2 blocks client A and knows no other client, so it cannot tell whether it blocks them all. n1
//! publishes client B as served, and n2 sends probes from B's address. If they pass, only A falls back, and not the
//! whole Service.
//!
//! A [`Subject`] is a client's address together with the *frontend* (VIP, protocol and port) that it uses.

use std::net::SocketAddr;

use ferrolb_crds::datapath::{Cause, Clients, FamilyDetails, Obstacle, ServedClient};

use super::obstacles::{Extent, Fault, Finding};
use crate::steering::{Frontend, Protocol, Subject};

/// What one node's Lease says about one Service.
#[derive(Clone, Copy, Default)]
pub(crate) struct Published<'a> {
    /// An obstacle that all clients meet. Older proxies read only this.
    pub(crate) general: Option<Obstacle>,
    /// The individual clients that the node blocks, and one that it serves.
    pub(crate) clients: Option<&'a Clients>,
}

impl<'a> Published<'a> {
    /// Looks a Service up by `namespace/name`. The result is empty if the entry is about an earlier Service of that
    /// name.
    pub(crate) fn read(details: &'a FamilyDetails, name: &str, uid: &str) -> Self {
        let clients = details.clients.get(name);
        if clients.is_some_and(|clients| clients.uid != uid) {
            return Self::default();
        }
        Self {
            general: details.obstacles.get(name).copied(),
            clients,
        }
    }

    /// The published finding, if a probe has confirmed it.
    pub(crate) fn finding(self) -> Option<Finding> {
        let client_obstacle = self.clients.and_then(|report| report.obstacle);
        let obstacle = self.general.or(client_obstacle)?;
        // Older proxies reported this cause from failing traffic alone.
        if obstacle.cause == Cause::ConnectionsFail {
            return None;
        }
        let mut clients = self
            .clients
            .map(|report| report.steps.clone())
            .unwrap_or_default();
        clients.insert(obstacle.client, obstacle.step);
        Some(Finding {
            subject: (&obstacle).into(),
            fault: Fault {
                step: obstacle.step,
                cause: obstacle.cause,
            },
            clients,
            is_idle: false,
            extent: self.extent(),
        })
    }

    /// How widely the obstacle applies:
    ///
    /// - `All`: every client counts as blocked.
    /// - `KnownClients`: no client is known to reach the pods directly, but an unknown one might. The Lease calls this
    ///   `spares_none`.
    /// - `None`: the obstacle may affect only the listed clients.
    fn extent(self) -> Option<Extent> {
        if self.general.is_some() {
            return Some(Extent::All);
        }
        if self.clients.is_some_and(|report| report.spares_none) {
            return Some(Extent::KnownClients);
        }
        None
    }
}

/// The Lease's entry for a Service; `None` if there is nothing to publish. `served` is a client that this node's pods
/// have answered, whose address the peers may use in probes.
pub(crate) fn describe(uid: &str, finding: Option<&Finding>, served: Option<Subject>) -> Option<Clients> {
    if finding.is_none() && served.is_none() {
        return None;
    }
    let mut report = Clients::new(uid);
    if let Some(subject) = served {
        let (server, is_udp) = subject.frontend.published();
        report.served = Some(ServedClient::new(subject.client, server, is_udp));
    }
    if let Some(finding) = finding {
        // Publish the example client while it is active, because the peers send probes from its address. An idle
        // client stays published if the obstacle blocks all clients, because the Service's fallback depends on this
        // entry.
        if !finding.is_idle || finding.extent == Some(Extent::All) {
            let Fault { step, cause } = finding.fault;
            let (server, is_udp) = finding.subject.frontend.published();
            report.obstacle = Some(Obstacle::new(step, cause, finding.subject.client, server, is_udp));
        }
        report.steps.clone_from(&finding.clients);
        // With either extent, `All` or `KnownClients`, no client is known to reach the pods directly.
        report.spares_none = finding.extent.is_some();
    }
    Some(report)
}

const fn frontend(server: SocketAddr, udp: bool) -> Frontend {
    Frontend {
        vip: server.ip(),
        protocol: if udp { Protocol::Udp } else { Protocol::Tcp },
        port: server.port(),
    }
}

impl From<&Obstacle> for Subject {
    fn from(obstacle: &Obstacle) -> Self {
        Self {
            frontend: frontend(obstacle.server, obstacle.udp),
            client: obstacle.client,
        }
    }
}

impl From<&ServedClient> for Subject {
    fn from(served: &ServedClient) -> Self {
        Self {
            frontend: frontend(served.server, served.udp),
            client: served.client,
        }
    }
}
