//! Writes `status.prefix` of the pools with `followPrefix`, and watches the NodeStates while there are any.
//!
//! Such a pool moves its IPv6 addresses to the prefix that the router advertises. Speakers report the advertised
//! prefixes in their NodeStates, [`choose`] finds those on which the nodes agree, and [`status::next`] derives the
//! status. A new status is written only after it has stayed the same for a hold time.
//!
//! The allocator reads the prefix from the status, so the prefix is stored before any Service moves.
//!
//! For example, the ISP replaces 2001:db8:a::/64 with 2001:db8:b::/64. Once most nodes report the new prefix, a
//! status with that prefix becomes the pool's [`Proposal`]. If each poll derives the same status for 1.5 s, it is
//! written.

mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use ferrolb_core::allocator::{KubernetesEvent, Regarding};
use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::reason::Reason;
use ferrolb_core::resources::pool::prefix::{Link, choose};
use ferrolb_core::resources::pool::{Pool, PoolName};
use ferrolb_core::time::Time;
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::Network;
use ferrolb_crds::pool::{AddressPool, PrefixStatus};
use ferrolb_runtime::error;
use ferrolb_runtime::index::{Change, Index};
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, Patch};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::warn;

use super::Leader;
use super::cache::Cache;
use super::update::CachedPool;
use crate::executor::{params, with_timeout};

/// The minimum time between checks.
const INTERVAL: Duration = Duration::from_millis(250);

/// The wait after a failed write.
const RETRY: Duration = Duration::from_secs(2);

/// Keeps the pools' `status.prefix` up to date while this replica leads.
pub(crate) struct PrefixFollower {
    client: Client,
    metrics: WatchMetrics,
    /// `None` on a standby replica, and while no pool needs the watch.
    states: Option<NodeStates>,
    proposals: BTreeMap<PoolName, Proposal>,
    /// The earliest time of the next check.
    due: Time,
    writes: JoinSet<Option<KubernetesEvent>>,
}

/// A status that differs from the stored one, and waits for its hold time to pass.
struct Proposal {
    /// `None` removes the status.
    status: Option<PrefixStatus>,
    since: Time,
}

/// The watch of the NodeStates, which stops when this is dropped.
struct NodeStates {
    /// Each node's interfaces, with the prefixes that routers advertise on them.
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
            proposals: BTreeMap::new(),
            due: Time::ZERO,
            writes: JoinSet::new(),
        }
    }

    /// Starts the writes that are due. Must be called at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, leader: Option<&Leader>, now: Time) {
        // Only a leader with a complete cache follows prefixes.
        let Some(leader) = leader.filter(|leader| leader.is_synced) else {
            self.states = None;
            self.proposals.clear();
            self.writes.abort_all();
            return;
        };
        // Also wait while writes are in flight, or the leader's Lease may have expired.
        if now < self.due || !self.writes.is_empty() || !leader.term.is_certain() {
            return;
        }
        self.due = now + INTERVAL;
        // A proposal survives only if this poll makes it again, so each early exit below restarts its hold time.
        let mut earlier_proposals = std::mem::take(&mut self.proposals);
        // A pool whose `followPrefix` was turned off may still have a status to remove.
        let pools = cache.pools.iter().map(|(_, pool)| pool);
        let pools =
            Vec::from_iter(pools.filter(|pool| pool.prefix.is_followed() || pool.prefix.status.is_some()));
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
        // Only Ready nodes count, because a dead node's NodeState keeps the old prefix.
        let nodes = Vec::from_iter(links.iter().filter_map(|(key, links)| {
            let node = cache.nodes.get(key).filter(|node| node.is_ready)?;
            Some((&node.labels, links.as_slice()))
        }));
        for CachedPool { pool, prefix, .. } in pools {
            let stored = prefix.status.as_deref();
            let (wanted, hold) = if prefix.is_followed() {
                let in_use = leader.allocator.prefix(&pool.name);
                let agreed = choose(pool, &prefix.layer2, in_use, &nodes);
                let (next, hold) = status::next(stored, agreed);
                (Some(next), hold)
            } else {
                (None, status::HOLD)
            };
            if wanted.as_ref() == stored {
                continue;
            }
            let since = match earlier_proposals.remove(&pool.name) {
                Some(earlier) if earlier.status == wanted => earlier.since,
                _ => now,
            };
            if since + hold <= now {
                let event = wanted.as_ref().and_then(|wanted| event(pool, stored, wanted));
                self.writes
                    .spawn(send(self.client.clone(), pool.clone(), wanted.clone(), event));
            }
            self.proposals.insert(
                pool.name.clone(),
                Proposal {
                    status: wanted,
                    since,
                },
            );
        }
    }

    /// Waits for a NodeState to change or a write to finish, and returns the write's Event. Without a follower, it
    /// never returns. Cancel safe.
    pub(super) async fn advance(follower: Option<&mut Self>) -> Option<KubernetesEvent> {
        let Some(Self { states, writes, .. }) = follower else {
            return std::future::pending().await;
        };
        let absorb = async {
            let states = states.as_mut()?;
            let change = states.changes.recv().await?;
            Some(states.links.absorb(change))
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
        let kind = ApiResource::erase::<NodeState>(&());
        let (sink, changes) = mpsc::channel(8);
        // Nothing reads this `Readiness`, so the watch cannot make the controller unready.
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

/// Reads a NodeState's interfaces and their advertised prefixes. An interface without IPv6 receives no router
/// advertisements, so it is left out, unless its addresses may be missing from a truncated report.
fn ipv6_links(state: &DynamicObject) -> Vec<Link> {
    let network = state.data.get("network").cloned().unwrap_or_default();
    let network: Network = serde_json::from_value(network).unwrap_or_default();
    let parse = |texts: &[String]| texts.iter().filter_map(|text| Prefix::parse(text)).collect();
    let prefixes = network.interfaces.iter().map(|link| parse(&link.prefixes));
    let (interfaces, _) = network.links();
    interfaces
        .into_iter()
        .zip(prefixes)
        .filter(|(link, _)| link.has_ipv6() || network.truncated)
        .collect()
}

/// The Event for a new status, if it has a problem or another prefix.
fn event(pool: &Pool, before: Option<&PrefixStatus>, after: &PrefixStatus) -> Option<KubernetesEvent> {
    let (reason, message) = match &after.problem {
        Some(problem) => (Reason::PrefixNotFollowed, problem.clone()),
        None if before.is_some_and(|before| before.current == after.current) => return None,
        None => {
            let current = after.current.as_ref()?;
            (Reason::PrefixChanged, format!("The pool now uses {current}"))
        }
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

/// Writes a pool's `status.prefix`, and returns `event` on success. The resource version in the patch keeps a former
/// leader from restoring an old prefix.
async fn send(
    client: Client,
    pool: Pool,
    status: Option<PrefixStatus>,
    event: Option<KubernetesEvent>,
) -> Option<KubernetesEvent> {
    let status = status.map(|status| {
        // A merge patch needs an explicit null to remove a field.
        let others = (!status.others.is_empty()).then_some(status.others);
        json!({
            "current": status.current,
            "previous": status.previous,
            "others": others,
            "problem": status.problem,
        })
    });
    let patch = Patch::Merge(json!({
        "metadata": {"resourceVersion": pool.resource_version.as_str()},
        "status": {"prefix": status},
    }));
    let pools = Api::<Parsed<AddressPool>>::all(client);
    let Err(error) = with_timeout(pools.patch_status(pool.name.as_str(), &params(), &patch)).await else {
        return event;
    };
    if !matches!(error.reason, error::Reason::Conflict | error::Reason::NotFound) {
        warn!(
            event = "prefix_write_failed",
            pool = pool.name.as_str(),
            error = error.sentence,
            "Failed to write the pool's prefix; retrying"
        );
        // `poll` starts no write while this task runs, so sleeping here delays the retry.
        tokio::time::sleep(error.wait.unwrap_or(RETRY)).await;
    }
    None
}
