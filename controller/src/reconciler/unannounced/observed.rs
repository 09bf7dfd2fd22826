//! State that the allocator's projections omit, collected from the same watches.
//!
//! It can be slightly ahead of the `Cache`. Writes are conditional on the `Cache`'s resource version, so one that is
//! based on such a mismatch fails.

use std::collections::BTreeMap;

use ferrolb_core::k8s::selector::Labels;
use ferrolb_crds::annotation::SERVICE_ANNOUNCED;
use ferrolb_crds::convert::node::{NodeRules, node_info};
use ferrolb_crds::{AddressClaim, AddressPool};
use ferrolb_runtime::index::{Change, ObjectKey};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use tokio::sync::watch;

/// Has entries only for objects with a relevant condition.
type Conditions = BTreeMap<ObjectKey, Vec<Condition>>;

#[derive(Debug, Default)]
pub(super) struct Observed {
    /// All conditions of claims, because a merge patch replaces the list.
    pub(super) claims: Conditions,
    /// The `Announced` condition of Services.
    pub(super) services: Conditions,
    /// The labels of the pools, by which BGPAdvertisements select them.
    pub(super) pool_labels: BTreeMap<ObjectKey, Labels>,
    /// Whether each Node is Ready. The pods of a failed one still look running.
    pub(super) node_readiness: BTreeMap<ObjectKey, bool>,
    /// Whether speaker DaemonSets exist and have no ready pod; `None` while that is unknown.
    pub(super) speakers_down: Option<bool>,
}

/// The watches' handle to the shared state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observer(watch::Sender<Observed>);

impl Observer {
    pub(crate) fn claim(&self, claim: &AddressClaim) {
        let conditions = claim.status.iter().flat_map(|status| &status.conditions);
        let key = ObjectKey::of(&claim.metadata);
        self.0
            .send_modify(|observed| set(&mut observed.claims, key, conditions.cloned().collect()));
    }

    pub(crate) fn service(&self, service: &Service) {
        let conditions = service
            .status
            .iter()
            .flat_map(|status| &status.conditions)
            .flatten();
        let ours = conditions.filter(|condition| condition.type_ == SERVICE_ANNOUNCED);
        let key = ObjectKey::of(&service.metadata);
        self.0
            .send_modify(|observed| set(&mut observed.services, key, ours.cloned().collect()));
    }

    pub(crate) fn pool(&self, pool: &AddressPool) {
        let (key, labels) = (ObjectKey::of(&pool.metadata), pool.metadata.labels.clone());
        self.0.send_modify(|observed| {
            observed.pool_labels.insert(key, labels.unwrap_or_default());
        });
    }

    pub(crate) fn node(&self, node: &Node) {
        let (key, is_ready) = (
            ObjectKey::of(&node.metadata),
            node_info(node, NodeRules::default()).ready,
        );
        self.0.send_modify(|observed| {
            observed.node_readiness.insert(key, is_ready);
        });
    }

    /// Forgets the Nodes that a change deletes, and passes it on.
    pub(crate) fn prune_nodes<V>(&self, change: Change<V>) -> Change<V> {
        self.0
            .send_modify(|observed| prune(&mut observed.node_readiness, &change));
        change
    }

    /// Forgets the pools that a change deletes, and passes it on.
    pub(crate) fn prune_pools<V>(&self, change: Change<V>) -> Change<V> {
        self.0
            .send_modify(|observed| prune(&mut observed.pool_labels, &change));
        change
    }

    /// Forgets the claims that a change deletes, and passes it on.
    pub(crate) fn prune_claims<V>(&self, change: Change<V>) -> Change<V> {
        self.0
            .send_modify(|observed| prune(&mut observed.claims, &change));
        change
    }

    /// Forgets the Services that a change deletes, and passes it on.
    pub(crate) fn prune_services<V>(&self, change: Change<V>) -> Change<V> {
        self.0
            .send_modify(|observed| prune(&mut observed.services, &change));
        change
    }

    pub(crate) fn speakers_down(&self, down: Option<bool>) {
        self.0.send_modify(|observed| observed.speakers_down = down);
    }

    pub(super) fn read(&self) -> watch::Ref<'_, Observed> {
        self.0.borrow()
    }
}

fn set(all: &mut Conditions, key: ObjectKey, mut conditions: Vec<Condition>) {
    if conditions.is_empty() {
        all.remove(&key);
    } else {
        conditions.shrink_to_fit();
        all.insert(key, conditions);
    }
}

fn prune<T, V>(all: &mut BTreeMap<ObjectKey, T>, change: &Change<V>) {
    match change {
        Change::Delete(key) => drop(all.remove(key)),
        Change::Reset { objects, .. } => all.retain(|key, _| objects.contains_key(key)),
        Change::Apply(..) | Change::Following(_) => {}
    }
}
