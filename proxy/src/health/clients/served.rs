//! Remembers clients that this node's pods have answered. Probes from their addresses are the controls of trials.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use super::endpoints::LocalEndpoints;
use crate::steering::{Frontend, Subject};

/// More than one, because the latest client may be the one that fails next.
const DIRECT_CLIENTS: usize = 2;

/// By Service UID, so that a Service inherits nothing from the previous one at its address.
#[derive(Default)]
pub(super) struct ServedClients(BTreeMap<String, Clients>);

#[derive(Default)]
struct Clients {
    /// Known to work on the direct path, the latest first. Clients on a lower step cannot displace them.
    direct: Vec<Subject>,
    /// The latest client of each frontend, on any step.
    latest: BTreeMap<Frontend, IpAddr>,
}

impl ServedClients {
    /// The sample's number shuffles it, so that no client can hide another by being the latest every time.
    pub(super) fn record(&mut self, sample: &BTreeSet<Subject>, number: usize, endpoints: &LocalEndpoints) {
        let (mut sample, hasher) = (Vec::from_iter(sample), BuildHasherDefault::<DefaultHasher>::new());
        sample.sort_by_cached_key(|subject| hasher.hash_one((number, subject.client)));
        for subject in sample {
            if let Some(service) = endpoints.service(subject.frontend) {
                let clients = self.0.entry(service.to_owned()).or_default();
                clients.latest.insert(subject.frontend, subject.client);
                if endpoints.is_direct(*subject) {
                    self.confirm(service, *subject);
                }
            }
        }
    }

    /// Notes a client that works on the direct path.
    pub(super) fn confirm(&mut self, service: &str, subject: Subject) {
        let direct = &mut self.0.entry(service.to_owned()).or_default().direct;
        direct.retain(|known| known.client != subject.client);
        direct.insert(0, subject);
        direct.truncate(DIRECT_CLIENTS);
    }

    /// Forgets the frontends that are gone.
    pub(super) fn retain(&mut self, endpoints: &LocalEndpoints) {
        self.0.retain(|service, clients| {
            let exists = |frontend| endpoints.service(frontend) == Some(service);
            clients.direct.retain(|subject| exists(subject.frontend));
            clients.latest.retain(|frontend, _| exists(*frontend));
            !(clients.direct.is_empty() && clients.latest.is_empty())
        });
    }

    /// Whether any client is known to work on the direct path.
    pub(super) fn has_direct(&self, service: &str) -> bool {
        self.0
            .get(service)
            .is_some_and(|clients| !clients.direct.is_empty())
    }

    pub(super) fn latest(&self, service: &str, frontend: Frontend) -> Option<IpAddr> {
        self.0.get(service)?.latest.get(&frontend).copied()
    }

    /// A Service's clients, first those that are known to work on the direct path.
    pub(super) fn of(&self, service: &str) -> impl Iterator<Item = Subject> {
        self.0.get(service).into_iter().flat_map(|clients| {
            let latest = clients.latest.iter();
            let latest = latest.map(|(&frontend, &client)| Subject { frontend, client });
            clients.direct.iter().copied().chain(latest)
        })
    }
}
