//! Annotates each claim with those settings of its Services that the speakers need.
//!
//! Speakers test each other's VIPs by connecting to them. Source ranges and session affinity, together called *source
//! rules*, make the result depend on which node connects, and an annotation forbids the connections. Cilium's
//! annotations can limit a Service to some nodes. Speakers cannot read Services, so they learn of these settings from the claim.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrolb_core::k8s::selector::Selector;
use ferrolb_core::time::Time;
use ferrolb_crds::annotation::{EXPOSED_NODES, HAS_SESSION_AFFINITY, HAS_SOURCE_RANGES, UNCHECKED_SERVICES};
use ferrolb_runtime::error::Reason;
use ferrolb_runtime::lease::Term;
use kube::api::Patch;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use super::cache::Cache;
use super::source_rules::SourceRules;
use crate::executor::{Executor, params, with_timeout};

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);
/// Maximum writes per interval. They are sent one at a time.
const BATCH: usize = 100;

#[derive(Default)]
pub(super) struct ClaimAnnotator {
    due: Time,
    writes: JoinSet<()>,
}

impl ClaimAnnotator {
    /// Starts the writes that are due. The leader calls this at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, term: &Term, executor: &Executor, now: Time) {
        // Reap the previous batch, if it has finished.
        self.writes.try_join_next();
        if now < self.due || !self.writes.is_empty() || cache.claims.is_outdated() {
            return;
        }
        self.due = now + INTERVAL;
        let patches = patches(cache);
        if !patches.is_empty() {
            self.writes.spawn(send(executor.clone(), term.clone(), patches));
        }
    }
}

/// The name and the merge patch of each claim whose annotations are out of date, up to [`BATCH`].
fn patches(cache: &Cache) -> Vec<(String, Value)> {
    let rules_by_service: BTreeMap<_, _> = cache
        .services
        .iter()
        .map(|(_, cached)| (&cached.known.service.key, cached.source_rules))
        .filter(|(_, rules)| *rules != SourceRules::default())
        .collect();
    let all_unchecked: BTreeSet<_> = cache
        .services
        .iter()
        .filter(|(_, cached)| !cached.checks_ports)
        .map(|(_, cached)| &cached.known.service.key)
        .collect();
    let exposures: BTreeMap<_, _> = cache
        .services
        .iter()
        .filter_map(|(_, cached)| Some((&cached.known.service.key, cached.exposure.as_deref()?)))
        .collect();
    let mut patches = Vec::new();
    for (key, cached) in cache.claims.iter() {
        let Some(cached) = cached else { continue };
        // Several Services can share the address. A setting counts if any of them has it.
        let holders = cached.claim.spec.holders.iter();
        let unchecked: Vec<_> = holders
            .clone()
            .filter(|holder| all_unchecked.contains(&holder.service))
            .map(|holder| holder.service.to_string())
            .collect();
        let unchecked = (!unchecked.is_empty()).then(|| unchecked.join(","));
        let selectors = holders
            .clone()
            .filter_map(|holder| exposures.get(&holder.service).copied());
        let exposed = exposed_nodes(cache, &Vec::from_iter(selectors));
        let wanted = holders
            .filter_map(|holder| rules_by_service.get(&holder.service).copied())
            .fold(SourceRules::default(), SourceRules::union);
        if wanted == cached.source_rules
            && unchecked == cached.unchecked_services
            && exposed == cached.exposed_nodes
        {
            continue;
        }
        let annotations = json!({
            HAS_SOURCE_RANGES: wanted.has_ranges.then_some("true"),
            HAS_SESSION_AFFINITY: wanted.has_affinity.then_some("true"),
            UNCHECKED_SERVICES: unchecked,
            EXPOSED_NODES: exposed,
        });
        let version = cached.claim.resource_version.as_str();
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": annotations}});
        patches.push((key.name.clone(), patch));
        if patches.len() == BATCH {
            break;
        }
    }
    patches
}

/// The value of [`EXPOSED_NODES`]: the nodes that match all selectors. Without any such node, no owner is better than another.
fn exposed_nodes(cache: &Cache, selectors: &[&Selector]) -> Option<String> {
    if selectors.is_empty() {
        return None;
    }
    let names: Vec<&str> = cache
        .nodes
        .iter()
        .filter(|(_, node)| selectors.iter().all(|selector| selector.matches(&node.labels)))
        .map(|(key, _)| key.name.as_str())
        .collect();
    (!names.is_empty()).then(|| names.join(","))
}

async fn send(executor: Executor, term: Term, patches: Vec<(String, Value)>) {
    let claims = executor.claims();
    let params = params();
    for (claim, patch) in patches {
        // Stop if the leader's Lease may have expired.
        if !term.is_certain() {
            return;
        }
        let Err(error) = with_timeout(claims.patch(&claim, &params, &Patch::Merge(patch))).await else {
            continue;
        };
        if !matches!(error.reason, Reason::Conflict | Reason::NotFound) {
            warn!(
                event = "claim_annotation_write_failed",
                claim,
                error = error.sentence,
                "Failed to annotate a claim; retrying"
            );
            sleep(error.wait.unwrap_or(RETRY)).await;
        }
    }
}
