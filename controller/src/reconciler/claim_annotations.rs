//! Annotates the claims whose holders treat clients by their source address. The address check needs to know that,
//! and speakers cannot read Services.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrolb_core::time::Time;
use ferrolb_crds::annotation::{HAS_SESSION_AFFINITY, HAS_SOURCE_RANGES};
use ferrolb_runtime::error::{ApiError, Reason};
use ferrolb_runtime::lease::Term;
use kube::api::Patch;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::cache::Cache;
use super::source_rules::SourceRules;
use crate::executor::{CALL_TIMEOUT, Executor, params};

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);
/// Maximum writes per interval. They are sent one at a time.
const BATCH: usize = 100;

#[derive(Default)]
pub(super) struct SourceRuleRecorder {
    due: Time,
    writes: JoinSet<()>,
}

impl SourceRuleRecorder {
    /// Starts the writes that are due. The leader calls this at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, term: &Term, executor: &Executor, now: Time) {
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

/// Merge patches, by the name of their claim.
fn patches(cache: &Cache) -> Vec<(String, Value)> {
    let services = cache
        .services
        .iter()
        .map(|(_, it)| (&it.known.service.key, it.source_rules));
    let services = BTreeMap::from_iter(services.filter(|(_, rules)| *rules != SourceRules::default()));
    let patches = cache.claims.iter().filter_map(|(key, cached)| {
        let cached = cached.as_ref()?;
        let rules = cached
            .claim
            .spec
            .holders
            .iter()
            .filter_map(|it| services.get(&it.service));
        let wanted = rules.copied().fold(SourceRules::default(), SourceRules::union);
        (wanted != cached.source_rules).then(|| {
            let annotations = json!({
                HAS_SOURCE_RANGES: wanted.has_ranges.then_some("true"),
                HAS_SESSION_AFFINITY: wanted.has_affinity.then_some("true"),
            });
            let version = cached.claim.resource_version.as_str();
            (
                key.name.clone(),
                json!({"metadata": {"resourceVersion": version, "annotations": annotations}}),
            )
        })
    });
    patches.take(BATCH).collect()
}

async fn send(executor: Executor, term: Term, patches: Vec<(String, Value)>) {
    let (claims, params) = (executor.claims(), params());
    for (claim, patch) in patches {
        if !term.is_certain() {
            return;
        }
        let error = match timeout(CALL_TIMEOUT, claims.patch(&claim, &params, &Patch::Merge(patch))).await {
            Ok(Ok(_)) => continue,
            Ok(Err(error)) => ApiError::of(&error),
            Err(_) => ApiError::timed_out(),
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
