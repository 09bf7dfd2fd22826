//! Records in a pool's status which addresses are a Node's own, so that speakers still know after the Node changes or is deleted.
//!
//! A record lasts while the pool lists the address. Recording is limited to pools of nothing but Node addresses:
//! in a wider pool, a Node that has a VIP is a conflict, after which the VIP must work again.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::resources::pool::{Pool, PoolName};
use ferrolb_core::time::Time;
use ferrolb_runtime::error::{ApiError, Reason};
use kube::api::Patch;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::MAX_IN_FLIGHT;
use super::cache::Cache;
use super::update::CachedPool;
use crate::executor::{CALL_TIMEOUT, Executor, params};

const INTERVAL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct NodeAddressRecorder {
    due: Time,
    writes: JoinSet<()>,
}

impl NodeAddressRecorder {
    /// Starts the writes that are due. The leader calls this at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, executor: &Executor, now: Time) {
        while self.writes.try_join_next().is_some() {}
        if now < self.due || !self.writes.is_empty() {
            return;
        }
        self.due = now + INTERVAL;
        let pools = cache
            .pools
            .iter()
            .filter_map(|(_, it)| Some((&it.pool, changes(cache, it)?)));
        for (pool, changes) in pools.take(MAX_IN_FLIGHT) {
            let version = pool.resource_version.as_str();
            let patch =
                json!({"metadata": {"resourceVersion": version}, "status": {"nodeAddresses": changes}});
            self.writes
                .spawn(send(executor.clone(), pool.name.clone(), patch));
        }
    }
}

/// A merge patch of a pool's records. An address that several Nodes list, such as a shared ExternalIP, is no node's own.
fn changes<'a>(cache: &'a Cache, pool: &CachedPool) -> Option<BTreeMap<IpAddr, Option<&'a str>>> {
    let (addresses, records) = (pool_addresses(&pool.pool)?, &pool.node_addresses);
    let own = || listed(cache).map(|(address, _)| address);
    let added = listed(cache).filter(|(address, node)| {
        addresses.contains(*address)
            && records.get(address).is_none_or(|recorded| recorded != node)
            && own().filter(|other| other == address).count() == 1
            && addresses.consists_of(Family::of(*address), own().chain(records.keys().copied()))
    });
    let removed = records
        .keys()
        .filter(|it| !addresses.contains(**it))
        .map(|it| (*it, None));
    let changes = BTreeMap::from_iter(added.map(|(address, node)| (address, Some(node))).chain(removed));
    (!changes.is_empty()).then_some(changes)
}

fn listed(cache: &Cache) -> impl Iterator<Item = (IpAddr, &str)> {
    let nodes = cache.nodes.iter();
    nodes.flat_map(|(key, node)| node.addresses.iter().map(|address| (*address, key.name.as_str())))
}

/// `None` if the pool is invalid or unreadable.
fn pool_addresses(pool: &Pool) -> Option<AddressSet> {
    let (spec, mut addresses) = (&pool.spec, AddressSet::default());
    for entry in &spec.addresses {
        addresses.insert(entry.parse().ok()?);
    }
    for entry in &spec.exclude {
        addresses.remove(entry.parse().ok()?);
    }
    (!addresses.is_empty()).then_some(addresses)
}

async fn send(executor: Executor, pool: PoolName, patch: Value) {
    let pools = executor.pools();
    let error = match timeout(
        CALL_TIMEOUT,
        pools.patch_status(pool.as_str(), &params(), &Patch::Merge(patch)),
    )
    .await
    {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => ApiError::of(&error),
        Err(_) => ApiError::timed_out(),
    };
    if !matches!(error.reason, Reason::Conflict | Reason::NotFound) {
        warn!(
            event = "node_address_write_failed",
            pool = pool.as_str(),
            error = error.sentence,
            "Failed to record a Node's address in its pool; retrying"
        );
        sleep(error.wait.unwrap_or(RETRY)).await;
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_runtime::index::{Change, ObjectKey};
    use serde_json::from_value;

    use super::*;
    use crate::reconciler::update::CachedNode;

    #[test]
    fn records_only_one_nodes_address_in_a_pool_of_node_addresses() {
        const OWN: &str = "192.0.2.11";
        const BOTH: &str = "192.0.2.11-192.0.2.12";
        for (range, hosts, records, expected) in [
            (OWN, [11, 12], json!({}), json!({OWN: "n1"})),
            (BOTH, [11, 12], json!({}), json!({OWN: "n1", "192.0.2.12": "n2"})),
            (BOTH, [23, 12], json!({OWN: "n1"}), json!({"192.0.2.12": "n2"})),
            (OWN, [23, 11], json!({OWN: "n1"}), json!({OWN: "n2"})),
            (
                "192.0.2.23",
                [23, 12],
                json!({OWN: "n1"}),
                json!({OWN: null, "192.0.2.23": "n1"}),
            ),
            (OWN, [11, 12], json!({OWN: "n1"}), Value::Null),
            (OWN, [23, 12], json!({OWN: "n1"}), Value::Null),
            (OWN, [23, 12], json!({}), Value::Null),
            (OWN, [11, 11], json!({}), Value::Null),
            ("192.0.2.11-192.0.2.13", [11, 12], json!({}), Value::Null),
            ("2001:db8::1", [11, 12], json!({}), Value::Null),
        ] {
            let mut cache = Cache::default();
            for (name, host) in ["n1", "n2"].into_iter().zip(hosts) {
                let (addresses, is_ready) = ([IpAddr::from([192, 0, 2, host])].into(), true);
                cache.nodes.absorb(Change::Apply(
                    ObjectKey::cluster(name),
                    CachedNode {
                        addresses,
                        is_ready,
                        labels: Default::default(),
                    },
                ));
            }
            let pool = json!({"metadata": {"name": "own"}, "spec": {"addresses": [range]}, "status": {"nodeAddresses": records}});
            let pool = CachedPool::new(&from_value(pool).unwrap());
            assert_eq!(
                json!(changes(&cache, &pool)),
                expected,
                "{range} {hosts:?} {records}"
            );
        }
    }
}
