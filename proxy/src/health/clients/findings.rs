//! Converts what the obstacle detector has found to the Lease's format, and back.

use std::net::SocketAddr;

use ferrolb_crds::datapath::{Cause, Clients, FamilyDetails, Obstacle, ServedClient};

use super::obstacles::{Extent, Finding};
use crate::steering::{Frontend, Protocol, Subject};

/// One node's part of the Lease about one Service.
#[derive(Clone, Copy, Default)]
pub(crate) struct Published<'a> {
    /// An obstacle that all clients meet. Older proxies read only this.
    pub(crate) general: Option<Obstacle>,
    pub(crate) clients: Option<&'a Clients>,
}

impl<'a> Published<'a> {
    /// Empty if it is about an earlier Service of the same name.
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

    /// The previous process's finding, unless no probe had confirmed it.
    pub(crate) fn finding(self) -> Option<Finding> {
        let obstacle = self.general.or_else(|| self.clients?.obstacle)?;
        let mut clients = self.clients.map(|all| all.steps.clone()).unwrap_or_default();
        clients.insert(obstacle.client, obstacle.step);
        let is_reported = self.clients.is_some_and(|all| all.spares_none);
        (obstacle.cause != Cause::ConnectionsFail).then(|| Finding {
            subject: (&obstacle).into(),
            fault: (obstacle.step, obstacle.cause),
            clients,
            is_idle: false,
            extent: match self.general {
                Some(_) => Some(Extent::All),
                None => is_reported.then_some(Extent::KnownClients),
            },
        })
    }
}

/// What to publish about a Service; `None` if there is nothing.
pub(crate) fn describe(uid: &str, finding: Option<&Finding>, served: Option<Subject>) -> Option<Clients> {
    let mut clients = (finding.is_some() || served.is_some()).then(|| Clients::new(uid))?;
    clients.served = served.map(|subject| {
        let (server, udp) = server(subject.frontend);
        ServedClient::new(subject.client, server, udp)
    });
    if let Some(finding) = finding {
        let ((step, cause), (server, udp)) = (finding.fault, server(finding.subject.frontend));
        // The peers imitate the obstacle's client.
        clients.obstacle = (!finding.is_idle || finding.extent == Some(Extent::All))
            .then(|| Obstacle::new(step, cause, finding.subject.client, server, udp));
        clients.steps.clone_from(&finding.clients);
        clients.spares_none = finding.extent.is_some();
    }
    Some(clients)
}

const fn server(frontend: Frontend) -> (SocketAddr, bool) {
    let is_udp = matches!(frontend.protocol, Protocol::Udp);
    (SocketAddr::new(frontend.vip, frontend.port), is_udp)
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
