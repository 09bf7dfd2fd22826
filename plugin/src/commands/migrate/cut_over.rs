//! Creates the pools so that FerroLB adopts every address, while MetalLB's speakers still answer.
//!
//! Only the node that announces an address has the conntrack entries of its connections, so the address must stay
//! there. The pools therefore start without `layer2`, and get it once each claim is pinned to MetalLB's node.

mod announcers;
mod pins;

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_crds::AddressPool;
use ferrolb_crds::convert::pool::advertisements;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use self::pins::Pins;
use super::Migration;
use super::source::Source;
use crate::args::Wait;
use crate::client::{Client, FIELD_MANAGER, parse};
use crate::commands::wait;
use crate::finding::{Finding, has_errors};
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;
use crate::{forecast, manifests, problems};

/// Adds the outcome to the report. Changes nothing if the report has an error.
pub(super) async fn run(
    client: &Client,
    source: Source,
    migration: &mut Migration,
    wait: Wait,
) -> Result<()> {
    let Source {
        mut snapshot,
        controller,
        ..
    } = source;
    snapshot.require_crds()?;
    migration
        .findings
        .extend(problems::of_installation(&snapshot.installation));
    if controller.is_none() {
        let message = "No Deployment looks like MetalLB's controller, so it is assumed to be stopped.";
        migration
            .findings
            .push(Finding::warning("ControllerNotFound", "Cluster", message));
    }
    if let Some(controller) = controller.filter(Workload::is_running) {
        let finding = Finding::error(
            "ControllerRunning",
            controller.to_string(),
            "Both controllers would write Service status.",
        );
        let fix = format!(
            "kubectl -n {} scale deployment {} --replicas=0",
            controller.namespace, controller.name
        );
        migration.findings.push(finding.with_fix(fix));
    }
    if has_errors(&migration.findings) {
        migration.conclusion = "Nothing was changed, because of the errors above.".to_owned();
        return Ok(());
    }
    let is_staged = |pool: &Value| {
        let existing = snapshot.pools.get(name(pool));
        let stays_silent = pool.pointer("/spec/layer2") == Some(&json!([]));
        existing.is_none_or(|it| advertisements(&it.spec).is_empty() && !stays_silent)
    };
    let staged: Vec<Value> = migration
        .pools
        .iter()
        .filter(|it| is_staged(it))
        .map(passive)
        .collect();
    for pool in &staged {
        apply(client, pool, true).await.context("nothing was changed")?;
    }
    for pool in &migration.pools {
        let planned = apply(client, pool, true).await.context("nothing was changed")?;
        snapshot.add_pool(parse(&planned));
    }
    switch(client, snapshot, &staged, migration, wait)
        .await
        .context(INTERRUPTED)
}

/// Applies the `staged` pools, and then the final ones, which the snapshot already has.
async fn switch(
    client: &Client,
    mut snapshot: Snapshot,
    staged: &[Value],
    migration: &mut Migration,
    wait: Wait,
) -> Result<()> {
    let staged_names: BTreeSet<_> = staged.iter().map(name).collect();
    let expected = advertised(&snapshot, migration, |_| true);
    let adopted = advertised(&snapshot, migration, |pool| staged_names.contains(pool));
    let unclaimed = |now: &Snapshot| -> Vec<IpAddr> {
        let is_vacant = |it: &IpAddr| {
            now.claims
                .get(it)
                .is_none_or(|claim| claim.spec.holders.is_empty())
        };
        adopted.iter().copied().filter(is_vacant).collect()
    };
    let unowned = |now: &Snapshot| -> Vec<IpAddr> {
        expected
            .iter()
            .copied()
            .filter(|it| now.owner(*it).is_none())
            .collect()
    };

    for pool in staged {
        apply(client, pool, false).await?;
    }
    wait::for_claims(client, &mut snapshot, wait, |now| unclaimed(now).is_empty()).await?;
    let late = unclaimed(&snapshot);
    if !late.is_empty() {
        time_out(migration, &late, "FerroLB's controller did not adopt it", wait);
        return Ok(());
    }

    let addresses = unowned(&snapshot);
    let pins = Pins::set(client, &mut snapshot, addresses).await?;
    for pool in &migration.pools {
        apply(client, pool, false).await?;
    }
    let is_done = |now: &Snapshot| unowned(now).is_empty() && pins.have_settled(now);
    wait::for_claims(client, &mut snapshot, wait, is_done).await?;
    migration.findings.extend(pins.warnings(&snapshot));
    pins::remove(client, &snapshot).await?;

    let late = unowned(&snapshot);
    if late.is_empty() {
        migration.conclusion = format!(
            "Addresses that FerroLB now announces: {}. Stop MetalLB's speakers.",
            expected.len()
        );
    } else {
        time_out(migration, &late, "No FerroLB speaker announced it", wait);
    }
    Ok(())
}

fn time_out(migration: &mut Migration, addresses: &[IpAddr], what: &str, wait: Wait) {
    migration.findings.extend(addresses.iter().map(|address| {
        let message = format!("{what} within {:?}.", wait.timeout);
        Finding::error("Timeout", format!("Address {address}"), message)
            .with_fix(format!("See the cause with: kubectl ferrolb explain {address}"))
    }));
    migration.conclusion =
        "The pools exist. Keep MetalLB's speakers running, fix the errors and run this again.".to_owned();
}

/// The pool without announcements. Until all pools exist, `autoAssign` would renumber the Services of the others.
fn passive(pool: &Value) -> Value {
    let mut pool = pool.clone();
    if let Some(Value::Object(spec)) = pool.get_mut("spec") {
        spec.insert("autoAssign".to_owned(), json!(false));
        spec.insert("layer2".to_owned(), json!([]));
    }
    pool
}

const INTERRUPTED: &str = "the cut-over is incomplete; keep MetalLB's speakers running and run this again";

async fn apply(client: &Client, pool: &Value, dry_run: bool) -> Result<DynamicObject> {
    let pools = Api::all_with(client.kube.clone(), &ApiResource::erase::<AddressPool>(&()));
    let params = PatchParams {
        dry_run,
        ..PatchParams::apply(FIELD_MANAGER)
    };
    let applied = client
        .send(pools.patch(name(pool), &params, &Patch::Apply(pool)))
        .await;
    applied.with_context(|| format!("cannot apply AddressPool {}", name(pool)))
}

fn name(pool: &Value) -> &str {
    manifests::text(pool, "/metadata/name")
}

/// The Services' current addresses in the selected pools, except in those without a `layer2` entry.
fn advertised(
    snapshot: &Snapshot,
    migration: &Migration,
    selects: impl Fn(&str) -> bool,
) -> BTreeSet<IpAddr> {
    let layout = forecast::layout(snapshot);
    let is_advertised = |address: &IpAddr| {
        let pool = layout
            .pool_of(*address)
            .filter(|name| selects(name.as_str()))
            .and_then(|name| snapshot.pools.get(name.as_str()));
        pool.is_some_and(|pool| !advertisements(&pool.spec).is_empty())
    };
    let addresses = migration.services.iter().flat_map(|change| &change.before);
    addresses.copied().filter(is_advertised).collect()
}
