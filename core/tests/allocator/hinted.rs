//! A fault-free controller that also handles hints, restored claims and renumberings, as the real driver does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::allocator::{Allocator, Call, Event, Outcome};
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::object::Uid;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::resources::claim::ClaimSpec;
use ferrolb_core::resources::hints::ServiceHints;
use ferrolb_core::resources::pool::prefix::PrefixMode;
use ferrolb_core::resources::pool::{Pool, PoolName};
use ferrolb_core::resources::request::{Service, ServiceStatus};
use ferrolb_core::time::{Now, Timestamp};

use crate::api::Api;
use crate::objects::{ip, key};
use crate::oracle;

pub(crate) const SOON: Duration = Duration::from_secs(5);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);

/// The API server, the fields that [`Api`] does not store, and one controller. The wall clock starts at zero, near
/// the creation times that [`Api`] assigns.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) api: Api,
    pub(crate) now: Now,
    pub(crate) records: BTreeMap<ServiceKey, Vec<IpAddr>>,
    pub(crate) renumbered: BTreeMap<ServiceKey, Condition>,
    external_ips: BTreeMap<ServiceKey, Vec<IpAddr>>,
    sharing_namespaces: BTreeMap<ServiceKey, BTreeSet<String>>,
    control_plane_vips: Vec<IpAddr>,
    bgp_addresses: BTreeSet<IpAddr>,
    restored: Vec<(Uid, Timestamp)>,
    prefix_modes: BTreeMap<PoolName, PrefixMode>,
    /// The controller stops after this many further calls, until it is restarted.
    pub(crate) calls_left: Option<usize>,
    pub(crate) allocator: Allocator,
    cursor: usize,
}

impl Cluster {
    pub(crate) fn with(pools: impl IntoIterator<Item = Pool>) -> Self {
        let mut cluster = Self::default();
        for pool in pools {
            cluster.api.put_pool(pool);
        }
        cluster.restart();
        cluster
    }

    /// Creates a Service and lets the controller handle it.
    pub(crate) fn create(&mut self, service: Service, external_ips: &[&str]) {
        let addresses = external_ips.iter().copied().map(ip).collect();
        self.external_ips.insert(service.key.clone(), addresses);
        self.api.create_service(service);
        self.run(SOON);
    }

    pub(crate) fn set_external_ips(&mut self, name: &str, addresses: &[&str]) {
        self.external_ips
            .insert(key(name), addresses.iter().copied().map(ip).collect());
        self.edit(name, |_| {});
    }

    /// Limits the other namespaces that a Service shares with. The Service need not exist yet.
    pub(crate) fn set_sharing_namespaces(&mut self, key: &ServiceKey, namespaces: &[&str]) {
        let namespaces = namespaces.iter().copied().map(str::to_owned).collect();
        self.sharing_namespaces.insert(key.clone(), namespaces);
        if self.api.services.contains_key(key) {
            self.api.edit_service(key, |_| {});
            self.run(SOON);
        }
    }

    pub(crate) fn add_control_plane_vip(&mut self, address: &str) {
        self.control_plane_vips.push(ip(address));
        self.allocator.exclude_control_plane_vip(ip(address));
        self.run(SOON);
    }

    pub(crate) fn set_bgp_addresses(&mut self, addresses: &[&str]) {
        self.bgp_addresses = addresses.iter().copied().map(ip).collect();
        self.allocator.set_bgp_addresses(&self.bgp_addresses);
        self.run(SOON);
    }

    pub(crate) fn set_prefix_mode(&mut self, pool: &str, mode: PrefixMode) {
        self.prefix_modes.insert(pool.into(), mode);
        self.api.edit_pool(pool, |_| {});
    }

    pub(crate) fn edit(&mut self, name: &str, edit: impl FnOnce(&mut Service)) {
        self.api.edit_service(&key(name), edit);
        self.run(SOON);
    }

    /// Creates a Service of another cluster with its annotations, and without its status.
    pub(crate) fn restore_service(&mut self, from: &Self, key: &ServiceKey) {
        let mut service = from.api.services[key].clone();
        service.created = self.now.wall;
        service.status = ServiceStatus {
            allocated_from: service.status.allocated_from,
            ..ServiceStatus::default()
        };
        self.records
            .extend(from.records.get(key).map(|it| (key.clone(), it.clone())));
        self.external_ips
            .extend(from.external_ips.get(key).map(|it| (key.clone(), it.clone())));
        self.api.restore_service(service);
    }

    /// Creates a pool with the current time.
    pub(crate) fn restore_pool(&mut self, pool: Pool) {
        self.api.put_pool(Pool {
            created: self.now.wall,
            ..pool
        });
    }

    pub(crate) fn restore_claim(&mut self, mut spec: ClaimSpec) {
        let address = spec.address;
        for holder in &mut spec.holders {
            holder.uid = "of another cluster".into();
        }
        if !self.api.claims.contains_key(&address) {
            self.api.create_claim(spec);
            self.restored
                .push((self.api.claims[&address].uid.clone(), self.now.wall));
        }
    }

    pub(crate) fn restart(&mut self) {
        self.allocator = Allocator::default();
        self.calls_left = None;
        for address in &self.control_plane_vips {
            self.allocator.exclude_control_plane_vip(*address);
        }
        self.allocator.set_bgp_addresses(&self.bgp_addresses);
        self.cursor = self.api.log.len();
        for event in self.api.list().into_iter().chain([Event::Synced]) {
            self.deliver(event);
        }
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now.time + duration;
        loop {
            self.settle();
            if self.now.time == end {
                return;
            }
            let next = self.allocator.poll_timeout().map_or(end, |next| next.min(end));
            assert!(next > self.now.time, "idle, but asks to be polled");
            self.now.time = next;
            self.now.wall = Timestamp(next.since_origin().as_secs().try_into().unwrap());
        }
    }

    /// Asserts that the controller makes no further writes, even after a restart.
    pub(crate) fn assert_steady(&mut self) {
        let writes = self.api.writes.len();
        self.run(20 * MINUTE);
        self.restart();
        self.run(20 * MINUTE);
        assert_eq!(self.api.writes[writes..], [] as [String; 0]);
    }

    /// A Service's addresses, separated by a space.
    pub(crate) fn addresses(&self, name: &str) -> String {
        self.api.ingress_ips(&key(name)).join(" ")
    }

    /// The reason and message of a Service's condition.
    pub(crate) fn says(&self, name: &str) -> String {
        let condition = self.api.services[&key(name)].status.condition.as_ref().unwrap();
        format!("{}: {}", condition.reason, condition.message)
    }

    pub(crate) fn settle(&mut self) {
        for _ in 0..10_000 {
            while let Some(event) = self.api.log.get(self.cursor).cloned() {
                self.cursor += 1;
                self.deliver(event);
            }
            if self.calls_left == Some(0) {
                return;
            }
            let Some((id, call)) = self.allocator.poll_call(self.now) else {
                return;
            };
            let renumbering = self.allocator.renumbering(&call, self.now);
            self.calls_left = self.calls_left.map(|left| left - 1);
            let before = (!self.prefix_modes.is_empty()).then(|| self.api.objects.clone());
            let outcome = self.api.perform(&call);
            if let Some(before) = before {
                oracle::check_write(&before, &call, &outcome);
            }
            oracle::check_always(&self.api);
            if let (Call::PatchService(patch), Outcome::Done(_)) = (&call, &outcome) {
                self.renumbered
                    .extend(renumbering.map(|it| (patch.key.clone(), it)));
                if let Some(addresses) = patch.ingress.clone().filter(|it| !it.is_empty())
                    && self.records.insert(patch.key.clone(), addresses) != patch.ingress
                    && self.api.log.len() == self.cursor
                {
                    // Only the record changed.
                    self.api.edit_service(&patch.key, |_| {});
                    self.api.writes.push(format!("record of {}", patch.key));
                }
            }
            if let Call::UpdateClaim { spec, .. } = &call {
                self.restored
                    .retain(|(uid, _)| *uid != self.api.claims[&spec.address].uid);
            }
            self.allocator.handle_outcome(id, outcome, self.now);
        }
        panic!("the controller never becomes idle");
    }

    fn deliver(&mut self, event: Event) {
        match event {
            Event::ServiceApplied(service) => {
                let [external_ips, recorded] = [&self.external_ips, &self.records]
                    .map(|map| map.get(&service.key).cloned().unwrap_or_default());
                let mut hints = ServiceHints::new(&service, external_ips, recorded);
                if let Some(namespaces) = self.sharing_namespaces.get(&service.key) {
                    hints = hints.with_sharing_namespaces(namespaces.clone());
                }
                self.allocator.apply_hinted_service(service, hints);
            }
            Event::ClaimApplied(claim) => match self.restored.iter().find(|(uid, _)| *uid == claim.uid) {
                Some((_, created)) => self.allocator.apply_restored_claim(claim, *created, self.now),
                None => self.allocator.apply(Event::ClaimApplied(claim), self.now),
            },
            Event::PoolApplied(pool) => {
                let mode = self.prefix_modes.get(&pool.name).copied().unwrap_or_default();
                self.allocator.set_prefix_mode(&pool.name, mode);
                self.allocator.apply(Event::PoolApplied(pool), self.now);
            }
            event => self.allocator.apply(event, self.now),
        }
    }
}
