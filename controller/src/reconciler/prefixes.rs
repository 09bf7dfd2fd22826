//! Writes `status.prefix` of the pools with `followPrefix`, and watches the NodeStates while there are any.
//!
//! The allocator reads the prefix from the status, so it is stored before any Service moves.

mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use ferrolb_core::allocator::{KubernetesEvent, Regarding};
use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::reason::Reason;
use ferrolb_core::resources::pool::prefix::{Link, PrefixMode, choose};
use ferrolb_core::resources::pool::{Pool, PoolName};
use ferrolb_core::time::Time;
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::Network;
use ferrolb_crds::pool::{AddressPool, PrefixStatus};
use ferrolb_runtime::error::{self, ApiError};
use ferrolb_runtime::index::{Change, Index};
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, Patch};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use super::Leader;
use super::cache::Cache;
use super::update::CachedPool;
use crate::executor::{CALL_TIMEOUT, params};

/// The minimum time between checks.
const INTERVAL: Duration = Duration::from_millis(250);

/// The wait after a failed write.
const RETRY: Duration = Duration::from_secs(2);

/// Active only in the leader.
pub(crate) struct PrefixFollower {
    client: Client,
    metrics: WatchMetrics,
    states: Option<NodeStates>,
    /// The statuses that differ from the stored ones, and since when.
    proposed: BTreeMap<PoolName, (Option<PrefixStatus>, Time)>,
    due: Time,
    writes: JoinSet<Option<KubernetesEvent>>,
}

struct NodeStates {
    links: Index<Vec<Link>>,
    changes: mpsc::Receiver<Change<Vec<Link>>>,
    _watch: JoinSet<()>,
}

impl PrefixFollower {
    pub(crate) fn new(client: Client, metrics: WatchMetrics) -> Self {
        Self {
            client,
            metrics,
            states: None,
            proposed: BTreeMap::new(),
            due: Time::ZERO,
            writes: JoinSet::new(),
        }
    }

    /// Starts the writes that are due. Must be called at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, leader: Option<&Leader>, now: Time) {
        let Some(leader) = leader.filter(|leader| leader.is_synced) else {
            self.states = None;
            self.proposed.clear();
            return self.writes.abort_all();
        };
        if now < self.due || !self.writes.is_empty() || !leader.term.is_certain() {
            return;
        }
        self.due = now + INTERVAL;
        let mut before = std::mem::take(&mut self.proposed);
        let pools = cache.pools.iter().map(|(_, pool)| pool);
        let pools = Vec::from_iter(
            pools.filter(|it| it.prefix.mode != PrefixMode::Written || it.prefix.status.is_some()),
        );
        if pools.is_empty() {
            self.states = None;
            return;
        }
        let links = &self
            .states
            .get_or_insert_with(|| NodeStates::watch(&self.client, &self.metrics))
            .links;
        if !links.is_listed() || links.is_outdated() || cache.nodes.is_outdated() {
            return;
        }
        let nodes = Vec::from_iter(links.iter().filter_map(|(key, links)| {
            let node = cache.nodes.get(key).filter(|node| node.is_ready)?;
            Some((&node.labels, links.as_slice()))
        }));
        for CachedPool { pool, prefix, .. } in pools {
            let stored = prefix.status.as_deref();
            let agreed = || choose(pool, &prefix.layer2, leader.allocator.prefix(&pool.name), &nodes);
            let (wanted, hold) = (prefix.mode != PrefixMode::Written)
                .then(|| status::next(stored, agreed()))
                .unzip();
            if wanted.as_ref() == stored {
                continue;
            }
            let unchanged = before.remove(&pool.name).filter(|(status, _)| *status == wanted);
            let since = unchanged.map_or(now, |(_, since)| since);
            if since + hold.unwrap_or(status::HOLD) <= now {
                let event = wanted.as_ref().and_then(|wanted| event(pool, stored, wanted));
                self.writes
                    .spawn(send(self.client.clone(), pool.clone(), wanted.clone(), event));
            }
            self.proposed.insert(pool.name.clone(), (wanted, since));
        }
    }

    /// Waits for a NodeState to change or a write to finish, and returns the write's Event. Cancel safe.
    pub(super) async fn advance(follower: Option<&mut Self>) -> Option<KubernetesEvent> {
        let Some(Self { states, writes, .. }) = follower else {
            return std::future::pending().await;
        };
        let absorb = async {
            let states = states.as_mut()?;
            Some(states.links.absorb(states.changes.recv().await?))
        };
        tokio::select! {
            Some(_) = absorb => None,
            Some(result) = writes.join_next() => result.ok().flatten(),
            else => std::future::pending().await,
        }
    }
}

impl NodeStates {
    fn watch(client: &Client, metrics: &WatchMetrics) -> Self {
        let (kind, (sink, changes)) = (ApiResource::erase::<NodeState>(&()), mpsc::channel(8));
        let guard = Readiness::new().guard("list of NodeStates");
        let watch = Watch::new(Api::all_with(client.clone(), &kind), guard, metrics);
        let mut task = JoinSet::new();
        task.spawn(follow_dynamic(watch, kind, ipv6_links, |change| change, sink));
        Self {
            links: Index::new(),
            changes,
            _watch: task,
        }
    }
}

/// Reduces a NodeState. An interface without IPv6 hears no router, so it has no vote.
fn ipv6_links(state: &DynamicObject) -> Vec<Link> {
    let network = state.data.get("network").cloned().unwrap_or_default();
    let network: Network = serde_json::from_value(network).unwrap_or_default();
    let parse = |texts: &[String]| texts.iter().filter_map(|text| Prefix::parse(text)).collect();
    let prefixes = network.interfaces.iter().map(|link| parse(&link.prefixes));
    let links = network.links().0.into_iter().zip(prefixes);
    links
        .filter(|(link, _)| link.has_ipv6() || network.truncated)
        .collect()
}

fn event(pool: &Pool, before: Option<&PrefixStatus>, after: &PrefixStatus) -> Option<KubernetesEvent> {
    let (reason, message) = match &after.problem {
        Some(problem) => (Reason::PrefixNotFollowed, problem.clone()),
        None if before.is_some_and(|before| before.current == after.current) => return None,
        None => (
            Reason::PrefixChanged,
            format!("The pool now uses {}", after.current.as_ref()?),
        ),
    };
    Some(KubernetesEvent {
        regarding: Regarding::Pool {
            name: pool.name.clone(),
            uid: pool.uid.clone(),
        },
        is_warning: after.problem.is_some(),
        reason: reason.as_str().to_owned(),
        message,
    })
}

/// The version precondition keeps a deposed leader from restoring an old prefix.
async fn send(
    client: Client,
    pool: Pool,
    status: Option<PrefixStatus>,
    event: Option<KubernetesEvent>,
) -> Option<KubernetesEvent> {
    let status = status.map(|it| {
        let others = Some(it.others).filter(|others| !others.is_empty());
        json!({"current": it.current, "previous": it.previous, "others": others, "problem": it.problem})
    });
    let patch = Patch::Merge(json!({
        "metadata": {"resourceVersion": pool.resource_version.as_str()},
        "status": {"prefix": status},
    }));
    let (pools, params) = (Api::<Parsed<AddressPool>>::all(client), params());
    let error = match timeout(
        CALL_TIMEOUT,
        pools.patch_status(pool.name.as_str(), &params, &patch),
    )
    .await
    {
        Ok(Ok(_)) => return event,
        Ok(Err(error)) => ApiError::of(&error),
        Err(_) => ApiError::timed_out(),
    };
    if !matches!(error.reason, error::Reason::Conflict | error::Reason::NotFound) {
        warn!(
            event = "prefix_write_failed",
            pool = pool.name.as_str(),
            error = error.sentence,
            "Failed to write the pool's prefix; retrying"
        );
        tokio::time::sleep(error.wait.unwrap_or(RETRY)).await;
    }
    None
}
