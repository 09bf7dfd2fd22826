//! Records in a pool's `status.nodeAddresses` which of its addresses belong to a Node.
//!
//! A pool may consist of the nodes' own addresses. With the record, speakers still know such an address after its
//! Node changes or is deleted. A record lasts for as long as the pool contains the address.
//!
//! For example, a pool has only 10.0.0.11, the InternalIP of n1, and gets the record `10.0.0.11: n1`. If n1 is
//! deleted, no other node takes the address over, because only a Node that lists a recorded address announces it.
//!
//! A Node can also get an ordinary VIP by mistake, as from DHCP. A record would leave that VIP unannounced even after
//! the mistake is fixed. Two cases are therefore not recorded:
//!
//! - The pool also has addresses of the same IP family that belong to no Node.
//! - The address was already a VIP when a Node first listed it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::resources::pool::{Pool, PoolName};
use ferrolb_core::time::Time;
use ferrolb_runtime::error::Reason;
use kube::api::Patch;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::MAX_IN_FLIGHT;
use super::cache::Cache;
use super::update::CachedPool;
use crate::executor::{Executor, params, with_timeout};

const INTERVAL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(5);

/// Distinguishes the Nodes' own addresses from VIPs that a Node merely lists, as with k3s's `--node-external-ip`.
/// The difference is whether the Node or the claim had the address first, so follower replicas track it too.
#[derive(Default)]
pub(super) struct OwnAddresses {
    due: Time,
    /// Each address with its Node. `None` before the first poll.
    nodes: Option<BTreeMap<IpAddr, String>>,
}

impl OwnAddresses {
    /// Call this at least once a second, with a complete cache.
    pub(super) fn poll(&mut self, cache: &Cache, now: Time) {
        if now < self.due {
            return;
        }
        self.due = now + INTERVAL;
        let mut nodes_by_address = BTreeMap::<IpAddr, Vec<_>>::new();
        for (key, node) in cache.nodes.iter() {
            for address in &node.addresses {
                nodes_by_address.entry(*address).or_default().push((key, node));
            }
        }
        let before = self.nodes.take();
        let own = nodes_by_address.into_iter().filter_map(|(address, nodes)| {
            let is_internal = nodes.iter().any(|(_, node)| node.internal_ips.contains(&address));
            // An ExternalIP that several Nodes list belongs to none of them. A repeated InternalIP still belongs to
            // one machine, because the other Node objects are stale.
            if nodes.len() > 1 && !is_internal {
                return None;
            }
            let was_own = match &before {
                Some(before) => before.contains_key(&address),
                // At startup it is unknown which came first, so only an InternalIP counts as the Node's own.
                None => is_internal,
            };
            // The claim had the address first, so it is a VIP.
            if !was_own && cache.claim(address).is_some() {
                return None;
            }
            // Prefer a Ready Node to a stale one.
            let (key, _) = nodes.iter().max_by_key(|(_, node)| node.is_ready)?;
            Some((address, key.name.clone()))
        });
        self.nodes = Some(own.collect());
    }
}

/// Writes the records while this replica is the leader.
#[derive(Default)]
pub(super) struct NodeAddressRecorder {
    due: Time,
    writes: JoinSet<()>,
}

impl NodeAddressRecorder {
    /// Starts the writes that are due. The leader calls this at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, own: &OwnAddresses, executor: &Executor, now: Time) {
        while self.writes.try_join_next().is_some() {}
        if now < self.due || !self.writes.is_empty() {
            return;
        }
        self.due = now + INTERVAL;
        let pools = cache
            .pools
            .iter()
            .filter_map(|(_, cached)| changes(cache, own, cached).map(|changes| (&cached.pool, changes)));
        for (pool, changes) in pools.take(MAX_IN_FLIGHT) {
            let version = pool.resource_version.as_str();
            let patch =
                json!({"metadata": {"resourceVersion": version}, "status": {"nodeAddresses": changes}});
            self.writes
                .spawn(send(executor.clone(), pool.name.clone(), patch));
        }
    }
}

/// The changes that a pool's records need, if any. Each address maps to its Node, or to `None` for removal.
fn changes<'a>(
    cache: &Cache,
    own: &'a OwnAddresses,
    pool: &CachedPool,
) -> Option<BTreeMap<IpAddr, Option<&'a String>>> {
    let addresses = pool_addresses(&pool.pool)?;
    let records = &pool.node_addresses;
    let has_only_node_addresses = |family| {
        let listed = cache.nodes.iter().flat_map(|(_, node)| &node.addresses);
        addresses.consists_of(family, listed.chain(records.keys()).copied())
    };
    let mut changes = BTreeMap::new();
    for (&address, node) in own.nodes.iter().flatten() {
        if addresses.contains(address)
            && records.get(&address) != Some(node)
            && has_only_node_addresses(Family::of(address))
        {
            changes.insert(address, Some(node));
        }
    }
    for &address in records.keys() {
        if !addresses.contains(address) {
            changes.insert(address, None);
        }
    }
    (!changes.is_empty()).then_some(changes)
}

/// `None` if the pool is invalid or unreadable.
fn pool_addresses(pool: &Pool) -> Option<AddressSet> {
    let spec = &pool.spec;
    let mut addresses = AddressSet::default();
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
    let patch = Patch::Merge(patch);
    let Err(error) = with_timeout(pools.patch_status(pool.as_str(), &params(), &patch)).await else {
        return;
    };
    if !matches!(error.reason, Reason::Conflict | Reason::NotFound) {
        warn!(
            event = "node_address_write_failed",
            pool = pool.as_str(),
            error = error.sentence,
            "Failed to record a Node's address in its pool; retrying"
        );
        // This delays the retry, because `poll` starts no write while one is running.
        sleep(error.wait.unwrap_or(RETRY)).await;
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_runtime::index::{Change, ObjectKey};
    use serde_json::from_value;

    use super::*;
    use crate::reconciler::update::{CachedClaim, CachedNode};

    const OWN: &str = "192.0.2.11";

    fn set_node(cache: &mut Cache, name: &str, type_: &str, host: u8) {
        let node = json!({"status": {
            "addresses": [{"type": type_, "address": format!("192.0.2.{host}")}],
            "conditions": [{"type": "Ready", "status": if name == "stale" { "Unknown" } else { "True" }}],
        }});
        let node = CachedNode::new(&from_value(node).unwrap());
        cache.nodes.absorb(Change::Apply(ObjectKey::cluster(name), node));
    }

    fn add_claim(cache: &mut Cache) {
        let claim = json!({"metadata": {"name": OWN}, "spec": {"address": OWN}});
        let claim = CachedClaim::new(&from_value(claim).unwrap());
        cache.claims.absorb(Change::Apply(ObjectKey::cluster(OWN), claim));
    }

    fn patch(cache: &Cache, own: &mut OwnAddresses, range: &str, records: &Value) -> Value {
        let pool = json!({"metadata": {"name": "own"}, "spec": {"addresses": [range]}, "status": {"nodeAddresses": records}});
        own.poll(cache, own.due);
        json!(changes(cache, own, &CachedPool::new(&from_value(pool).unwrap())))
    }

    #[test]
    fn records_an_address_only_if_its_node_had_it_before_its_claim() {
        for type_ in ["InternalIP", "ExternalIP"] {
            for (first_host, expected) in [(11, json!({OWN: "n1"})), (23, Value::Null)] {
                let (mut cache, mut own) = (Cache::default(), OwnAddresses::default());
                set_node(&mut cache, "n1", type_, first_host);
                own.poll(&cache, own.due);
                add_claim(&mut cache);
                set_node(&mut cache, "n1", type_, 11);
                for _ in 0..2 {
                    assert_eq!(patch(&cache, &mut own, OWN, &json!({})), expected, "{type_}");
                }
            }
        }
    }

    #[test]
    fn a_new_controller_records_a_claimed_address_only_if_it_is_an_internal_ip() {
        for (type_, expected) in [("InternalIP", json!({OWN: "n1"})), ("ExternalIP", Value::Null)] {
            let (mut cache, mut own) = (Cache::default(), OwnAddresses::default());
            add_claim(&mut cache);
            set_node(&mut cache, "n1", type_, 11);
            assert_eq!(patch(&cache, &mut own, OWN, &json!({})), expected, "{type_}");
        }
    }

    #[test]
    fn records_a_repeated_internal_ip_but_never_a_shared_external_ip() {
        for (type_, expected) in [("InternalIP", json!({OWN: "n1"})), ("ExternalIP", Value::Null)] {
            let (mut cache, mut own) = (Cache::default(), OwnAddresses::default());
            set_node(&mut cache, "n1", type_, 11);
            for host in [11, 23] {
                set_node(&mut cache, "stale", type_, host);
                assert_eq!(patch(&cache, &mut own, OWN, &json!({})), expected, "{type_}");
                add_claim(&mut cache);
            }
        }
    }

    #[test]
    fn records_only_one_nodes_address_in_a_pool_of_node_addresses() {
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
                set_node(&mut cache, name, "ExternalIP", host);
            }
            assert_eq!(
                patch(&cache, &mut OwnAddresses::default(), range, &records),
                expected,
                "{range} {hosts:?} {records}"
            );
        }
    }
}
