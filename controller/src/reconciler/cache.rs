//! Caches the watched objects and translates their changes into allocator events.

use std::net::IpAddr;

use ferrolb_core::allocator::{Allocator, Call, Event};
use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::{claim_name, parse_claim_name};
use ferrolb_core::time::Now;
use ferrolb_runtime::index::{Change, Difference, Index, ObjectKey};

use super::bgp::BgpCache;
use super::update::{CachedClaim, CachedNode, CachedPool, CachedService, Update};
use crate::bgp::PodState;
use crate::checks::failures::NodeChecks;

/// The needed fields of every watched object. A follower (a replica that is not the leader) maintains it too.
#[derive(Debug, Default)]
pub(super) struct Cache {
    pub(super) services: Index<CachedService>,
    pub(super) namespaces: Index<Labels>,
    pub(super) nodes: Index<CachedNode>,
    pub(super) pools: Index<CachedPool>,
    /// `None` stands for a claim whose name is not an address.
    pub(super) claims: Index<Option<CachedClaim>>,
    pub(super) bgp: BgpCache,
    /// For each node, the VIPs that fail the address check (a test connection by a peer) through it, if any.
    pub(super) checks: Index<Option<NodeChecks>>,
    /// Shows whether the speaker that reported a failed check still runs. Empty until a check has failed.
    pub(super) speaker_pods: Index<PodState>,
    /// Whether speaker DaemonSets exist and have no ready pod; `None` while that is unknown.
    pub(super) speakers_down: Option<bool>,
}

/// Gives the allocator's event for an object's previous and current value, if it needs one.
type Translate<V> = fn(&ObjectKey, Option<V>, Option<&V>) -> Option<Event>;

impl Cache {
    /// Applies a change and returns the resulting allocator events.
    pub(super) fn absorb(&mut self, update: Update) -> Vec<Event> {
        match update {
            Update::Service(change) => absorb(&mut self.services, change, service_event),
            Update::Namespace(change) => absorb(&mut self.namespaces, change, namespace_event),
            Update::Node(change) => absorb(&mut self.nodes, change, node_event),
            Update::Pool(change) => absorb(&mut self.pools, change, pool_event),
            Update::Claim(change) => absorb(&mut self.claims, change, claim_event),
            Update::Checks(change) => absorb(&mut self.checks, change, |_, _, _| None),
            Update::SpeakerPod(change) => absorb(&mut self.speaker_pods, change, |_, _, _| None),
            Update::SpeakersDown(is_down) => {
                self.speakers_down = is_down;
                Vec::new()
            }
        }
    }

    /// The events that replay the whole cache into a new allocator.
    pub(super) fn replay(&self) -> impl Iterator<Item = Event> {
        replay(&self.namespaces, namespace_event)
            .chain(replay(&self.nodes, node_event))
            .chain(replay(&self.pools, pool_event))
            .chain(replay(&self.claims, claim_event))
            .chain(replay(&self.services, service_event))
    }

    /// Passes an event to the allocator, together with the cached data that [`Event`] has no field for: a Service's
    /// hints (its external IPs and remembered addresses), the time when a claim was restored from a backup, or a
    /// pool's IPv6 prefix and Service selectors.
    pub(super) fn apply(&self, allocator: &mut Allocator, event: Event, now: Now) {
        match event {
            Event::ServiceApplied(service) => {
                let hints = self
                    .service(&service.key)
                    .and_then(|cached| cached.hints.as_deref());
                allocator.apply_hinted_service(service, hints.cloned().unwrap_or_default());
            }
            Event::ClaimApplied(claim) => {
                match self
                    .claim(claim.spec.address)
                    .and_then(|cached| cached.restored_at)
                {
                    Some(created) => allocator.apply_restored_claim(claim, created, now),
                    None => allocator.apply(Event::ClaimApplied(claim), now),
                }
            }
            Event::PoolApplied(pool) => {
                let cached = self.pools.get(&ObjectKey::cluster(pool.name.as_str()));
                let config = cached.map(|cached| cached.config.clone()).unwrap_or_default();
                allocator.apply_configured_pool(pool, config, now);
            }
            event => allocator.apply(event, now),
        }
    }

    /// The value of the annotation `ignored-ips` to write with a call, if that patches a watched Service.
    pub(super) fn ignored_ips(&self, call: &Call) -> Option<Box<str>> {
        let Call::PatchService(patch) = call else {
            return None;
        };
        Some(self.service(&patch.key)?.ignored_ips.clone())
    }

    /// Whether every initial list is complete.
    pub(super) fn is_listed(&self) -> bool {
        self.services.is_listed()
            && self.namespaces.is_listed()
            && self.nodes.is_listed()
            && self.pools.is_listed()
            && self.claims.is_listed()
    }

    pub(super) fn claim(&self, address: IpAddr) -> Option<&CachedClaim> {
        let key = ObjectKey::cluster(claim_name(address));
        self.claims.get(&key)?.as_ref()
    }

    pub(super) fn service(&self, key: &ServiceKey) -> Option<&CachedService> {
        let key = ObjectKey::namespaced(key.namespace(), key.name());
        self.services.get(&key)
    }
}

fn absorb<V: PartialEq>(index: &mut Index<V>, change: Change<V>, translate: Translate<V>) -> Vec<Event> {
    let differences = index.absorb(change).into_iter();
    let event = |Difference { key, before }| translate(&key, before, index.get(&key));
    differences.filter_map(event).collect()
}

fn replay<V: PartialEq>(index: &Index<V>, translate: Translate<V>) -> impl Iterator<Item = Event> {
    let objects = index.iter();
    objects.filter_map(move |(key, value)| translate(key, None, Some(value)))
}

fn service_event(
    key: &ObjectKey,
    _: Option<CachedService>,
    current: Option<&CachedService>,
) -> Option<Event> {
    Some(match current {
        Some(cached) => Event::ServiceApplied(cached.known.service.clone()),
        None => Event::ServiceDeleted(ServiceKey::new(key.namespace.clone(), key.name.clone())),
    })
}

fn namespace_event(key: &ObjectKey, _: Option<Labels>, current: Option<&Labels>) -> Option<Event> {
    Some(match current {
        Some(labels) => Event::NamespaceApplied(key.name.clone(), labels.clone()),
        None => Event::NamespaceDeleted(key.name.clone()),
    })
}

/// A change of readiness does not concern the allocator.
fn node_event(key: &ObjectKey, before: Option<CachedNode>, current: Option<&CachedNode>) -> Option<Event> {
    match current {
        Some(node) if before.is_some_and(|before| before.addresses == node.addresses) => None,
        Some(node) => Some(Event::NodeApplied(key.name.clone(), node.addresses.clone())),
        None => Some(Event::NodeDeleted(key.name.clone())),
    }
}

fn pool_event(key: &ObjectKey, _: Option<CachedPool>, current: Option<&CachedPool>) -> Option<Event> {
    Some(match current {
        Some(cached) => Event::PoolApplied(cached.pool.clone()),
        None => Event::PoolDeleted(key.name.as_str().into()),
    })
}

/// The outer `Option`s say whether the object exists, and the inner ones whether its name is an address.
fn claim_event(
    key: &ObjectKey,
    before: Option<Option<CachedClaim>>,
    current: Option<&Option<CachedClaim>>,
) -> Option<Event> {
    Some(match current {
        Some(Some(cached)) => Event::ClaimApplied(cached.claim.clone()),
        Some(None) | None => Event::ClaimDeleted {
            address: parse_claim_name(&key.name)?,
            uid: before?.map(|cached| cached.claim.uid),
        },
    })
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::convert::claim::NamedClaim;
    use ferrolb_runtime::parsed::Parsed;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_causes_an_event_only_if_its_addresses_change() {
        let mut cache = Cache::default();
        for (host, is_ready, events) in [(1, true, 1), (1, false, 0), (2, false, 1)] {
            let addresses = [IpAddr::from([192, 0, 2, host])].into();
            let change = Change::Apply(
                ObjectKey::cluster("n1"),
                CachedNode {
                    addresses,
                    internal_ips: Vec::new(),
                    is_ready,
                    labels: Labels::new(),
                    service_lb: None,
                },
            );
            assert_eq!(
                cache.absorb(Update::Node(change)).len(),
                events,
                "{host} {is_ready}"
            );
        }
    }

    #[test]
    fn a_malformed_claim_keeps_its_conditions() {
        let conditions = json!([{
            "type": "Conflict", "status": "True", "reason": "InUse", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }]);
        let object =
            json!({"metadata": {"name": "192.0.2.1"}, "spec": 7, "status": {"conditions": conditions}});
        let Ok(Parsed::<NamedClaim>::Unreadable(object)) = serde_json::from_value(object) else {
            panic!("the spec is valid");
        };
        assert_eq!(
            json!(CachedClaim::unreadable(&object).unwrap().conditions),
            conditions
        );
    }
}
