//! Runs the controller's allocator on a snapshot, without making its API calls.
//!
//! The allocator is a state machine without I/O. It is given the snapshot's objects as if a controller had just
//! started, and is then asked what it has decided for each Service. For example, `diff` runs it with a smaller pool
//! to find the Services that would lose their address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::allocator::{Allocator, Call, Event};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::reason::Refusal;
use ferrolb_core::resources::pool::Pool;
use ferrolb_core::resources::pool::layout::Layout;
use ferrolb_core::time::Now;
use ferrolb_crds::convert::{claim, node, pool, service};
use ferrolb_crds::pool::{AddressPool, AddressPoolStatus};
use serde::Serialize;

use crate::output::list;
use crate::snapshot::Snapshot;

/// The state that a controller would bring about.
#[derive(Debug)]
pub(crate) struct Forecast {
    decisions: BTreeMap<ServiceKey, Decision>,
    /// Which pool each address belongs to.
    pub(crate) layout: Layout,
    pub(crate) pool_statuses: BTreeMap<String, AddressPoolStatus>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Decision {
    /// The addresses that the Service would get, IPv4 first.
    pub(crate) addresses: Vec<IpAddr>,
    /// Why the Service's request would not be met.
    pub(crate) refusal: Option<Refusal>,
}

/// A Service's addresses before and after a change of pools.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    pub(crate) service: String,
    pub(crate) before: Vec<IpAddr>,
    pub(crate) after: Vec<IpAddr>,
    pub(crate) effect: Effect,
    /// Why the Service's request would not be met, or its address not kept or not announced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Effect {
    Lost,
    Changed,
    /// The address stays, but no node could announce it any longer.
    Unannounced,
    Gained,
    Unchanged,
}

impl Forecast {
    pub(crate) fn of(snapshot: &Snapshot) -> Self {
        let now = Now::default();
        let mut allocator = Allocator::default();
        allocator.set_bgp_addresses(&snapshot.bgp.reserved);
        for pool in pools(snapshot) {
            let config = snapshot.pools.get(pool.name.as_str()).map(AddressPool::config);
            allocator.apply_configured_pool(pool, config.unwrap_or_default(), now);
        }
        for event in events(snapshot) {
            allocator.apply(event, now);
        }
        let classes = snapshot.installation.classes();
        for object in snapshot.services.values() {
            // Reduce the Service to the fields that the allocator reads, as the controller does.
            let projected = classes.project(object);
            let hints = service::hints(object, &projected);
            allocator.apply_hinted_service(projected, hints);
        }
        allocator.apply(Event::Synced, now);
        let pools = snapshot.pools.iter();
        let mut pool_statuses: BTreeMap<_, _> = pools
            .filter_map(|(name, pool)| Some((name.clone(), pool.status.clone()?)))
            .collect();
        // Collect the pool statuses from the API calls that the allocator wants to make. It waits for the result of
        // a call before it makes another for the same object. No result is ever given, so the loop ends.
        while let Some((_, call)) = allocator.poll_call(now) {
            if let Call::PatchPool(patch) = call {
                pool_statuses.insert(patch.name.to_string(), AddressPoolStatus::from(&patch.status));
            }
        }
        let decisions = allocator.decisions().map(|(key, addresses, refusal)| {
            let refusal = refusal.cloned();
            (key.clone(), Decision { addresses, refusal })
        });
        let decisions = decisions.collect();
        // Free the allocator's own layout before building another, because a layout is large with many pools.
        drop(allocator);
        Self {
            decisions,
            layout: layout(snapshot),
            pool_statuses,
        }
    }

    /// Empty for a Service that FerroLB does not handle.
    pub(crate) fn decision(&self, service: &ServiceKey) -> Decision {
        self.decisions.get(service).cloned().unwrap_or_default()
    }

    /// Compares a Service's addresses with its decision.
    pub(crate) fn change(&self, service: &ServiceKey, before: Vec<IpAddr>) -> Change {
        let Decision {
            addresses: after,
            refusal,
        } = self.decision(service);
        let effect = if before == after {
            Effect::Unchanged
        } else if before.iter().all(|address| after.contains(address)) {
            Effect::Gained
        } else if after.iter().all(|address| before.contains(address)) {
            Effect::Lost
        } else {
            Effect::Changed
        };
        let lost = before.iter().find(|address| !after.contains(address));
        let cause = refusal
            .map(|refusal| format!("{}: {}", refusal.reason.as_str(), refusal.message))
            .or_else(|| lost.map(|address| self.describe_loss(*address)));
        Change {
            service: service.to_string(),
            before,
            after,
            effect,
            cause,
        }
    }

    fn describe_loss(&self, address: IpAddr) -> String {
        match self.layout.pool_of(address) {
            None => format!("No pool would contain {address}"),
            Some(pool) => format!("The Service could not keep {address} of the pool {pool}"),
        }
    }
}

impl Change {
    pub(crate) const HEADER: [&str; 5] = ["SERVICE", "BEFORE", "AFTER", "EFFECT", "CAUSE"];

    pub(crate) fn row(&self) -> Vec<String> {
        vec![
            self.service.clone(),
            list(&self.before),
            list(&self.after),
            format!("{:?}", self.effect),
            self.cause.clone().unwrap_or_default(),
        ]
    }
}

/// Which pool has which addresses.
pub(crate) fn layout(snapshot: &Snapshot) -> Layout {
    // A pool with `followPrefix` has its IPv6 addresses in the LAN's current prefix, not the one in its spec.
    let current = pools(snapshot).into_iter().map(|pool| {
        let prefix = snapshot
            .pools
            .get(pool.name.as_str())
            .and_then(AddressPool::prefix);
        pool.in_prefix(prefix)
    });
    Layout::compile(&Vec::from_iter(current))
}

fn pools(snapshot: &Snapshot) -> Vec<Pool> {
    let unreadable = snapshot
        .unreadable
        .iter()
        .filter(|object| object.kind == "AddressPool");
    let unreadable = unreadable.map(|object| pool::unreadable(&object.metadata, &object.raw, &object.error));
    snapshot
        .pools
        .values()
        .map(AddressPool::to_core)
        .chain(unreadable)
        .collect()
}

/// The initial lists of a controller, apart from the pools and Services.
fn events(snapshot: &Snapshot) -> Vec<Event> {
    let mut events = Vec::new();
    for (name, labels) in &snapshot.namespaces {
        events.push(Event::NamespaceApplied(name.clone(), labels.clone()));
    }
    for (name, object) in &snapshot.nodes {
        events.push(Event::NodeApplied(name.clone(), node::own_addresses(object)));
    }
    let unreadable = snapshot
        .unreadable
        .iter()
        .filter(|object| object.kind == "AddressClaim");
    let claims = snapshot.claims.values().filter_map(claim::claim);
    let claims = claims.chain(unreadable.filter_map(|object| claim::partial(&object.metadata, &object.raw)));
    events.extend(claims.map(Event::ClaimApplied));
    events
}
