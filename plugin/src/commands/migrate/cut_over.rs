//! Creates the pools so that FerroLB adopts every address, while MetalLB or Cilium still answers.
//!
//! Only the node that announces an address has the conntrack entries of its connections, so the address must stay
//! there. The pools therefore start without `layer2`, and get it once each claim is pinned to that node.
//! BGP cannot overlap in this way; see [`sessions`].
//!
//! For example, MetalLB announces a Service's address on n2, and the user has stopped MetalLB's controller:
//!
//! 1. The pool is *staged*: applied without `layer2` and `autoAssign`.
//! 2. FerroLB's controller *adopts* the address: it creates a claim for the Service that already has it.
//! 3. The claim is *pinned* to n2 with the annotation `ferrolb.io/move-to`.
//! 4. The final pool is applied, so FerroLB's speaker on n2 becomes the owner.
//! 5. The pin is removed, and the user can stop MetalLB's speakers.

mod announcers;
mod pins;
mod sessions;
mod speakers;

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_crds::{GROUP, VERSION};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use serde_json::{Value, json};

use self::pins::Pins;
use self::sessions::Sessions;
use super::Migration;
use super::source::Source;
use crate::args::Wait;
use crate::client::{Client, FIELD_MANAGER, parse};
use crate::commands::wait;
use crate::finding::{Finding, Reason, has_errors};
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;
use crate::{manifests, problems};

/// The load balancer that announces the addresses until FerroLB does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Predecessor {
    MetalLb,
    Cilium,
}

impl Predecessor {
    const fn title(self) -> &'static str {
        match self {
            Self::MetalLb => "MetalLB",
            Self::Cilium => "Cilium",
        }
    }

    /// The part that allocates addresses, which must stop before the cut-over.
    const fn controller(self) -> &'static str {
        match self {
            Self::MetalLb => "MetalLB's controller",
            Self::Cilium => "Cilium's operator",
        }
    }

    /// The part that announces addresses, which must run until the cut-over is complete.
    const fn announcer(self) -> &'static str {
        match self {
            Self::MetalLb => "MetalLB's speakers",
            Self::Cilium => "Cilium's announcements",
        }
    }

    const fn next_step(self) -> &'static str {
        match self {
            Self::MetalLb => "Stop MetalLB's speakers.",
            Self::Cilium => "Delete Cilium's pools, end its announcements, and then start its operator.",
        }
    }
}

/// Performs the cut-over, and adds the outcome to `migration`. Changes nothing if `migration` already has an error.
pub(super) async fn run(
    client: &Client,
    predecessor: Predecessor,
    source: Source,
    migration: &mut Migration,
    wait: Wait,
) -> Result<()> {
    let Source {
        mut snapshot,
        controller,
        namespace,
        ..
    } = source;
    snapshot.require_crds()?;
    migration.findings.extend(problems::of_installation(&snapshot));
    migration
        .findings
        .extend(check_controller(predecessor, controller));
    // Plan the switch of the BGP sessions. The result is `None` if the cut-over is for layer 2 alone.
    let sessions = Sessions::prepare(client, &snapshot, &namespace, migration, wait).await;
    let sessions = sessions.context("nothing was changed")?;
    // This run creates the BGPPeers only if MetalLB's speakers have stopped.
    let have_metallb_sessions_ended = sessions.as_ref().is_some_and(Sessions::creates_peers);
    if have_metallb_sessions_ended {
        // `ControlPlaneAddress` warns that kubectl may lose the API server when MetalLB's BGP sessions end. They
        // have already ended, and the API server still answers. Stopping for that finding would only prolong the
        // outage.
        migration
            .findings
            .retain(|finding| !finding.is(Reason::ControlPlaneAddress));
    }
    if has_errors(&migration.findings) {
        migration.conclusion = "Nothing was changed, because of the errors above.".to_owned();
        return Ok(());
    }
    // Stage a pool that is new, or still lacks its `layer2` entries. Staging one that an earlier run has completed
    // would stop its announcements.
    let needs_staging = |pool: &Value| {
        let existing = snapshot.pools.get(name(pool));
        let stays_silent = pool.pointer("/spec/layer2") == Some(&json!([]));
        existing.is_none_or(|existing| existing.spec.advertisements().is_empty() && !stays_silent)
    };
    let staged: Vec<Value> = migration
        .pools
        .iter()
        .filter(|pool| needs_staging(pool))
        .map(staged_form)
        .collect();
    let mut to_validate = Vec::from_iter(&staged);
    if sessions.is_some() {
        to_validate.extend(migration.bgp.manifests());
    }
    for object in to_validate {
        dry_run(client, object).await.context("nothing was changed")?;
    }
    for pool in &migration.pools {
        let planned = dry_run(client, pool).await.context("nothing was changed")?;
        snapshot.add_pool(parse(&planned));
    }
    let Some(sessions) = sessions else {
        let announcer = predecessor.announcer();
        return switch_layer2(
            client,
            predecessor,
            &namespace,
            &mut snapshot,
            &staged,
            migration,
            wait,
        )
        .await
        .with_context(|| format!("the cut-over is incomplete; keep {announcer} running and run this again"));
    };
    let steps = async {
        // The sessions come first, because the routers have no routes if MetalLB's have ended.
        sessions.start(client, &migration.bgp).await?;
        switch_layer2(
            client,
            predecessor,
            &namespace,
            &mut snapshot,
            &staged,
            migration,
            wait,
        )
        .await?;
        sessions.finish(client, &mut snapshot, migration, wait).await
    };
    steps.await.context("the cut-over is incomplete; run this again")
}

fn check_controller(predecessor: Predecessor, controller: Option<Workload>) -> Option<Finding> {
    let Some(controller) = controller else {
        let message = format!(
            "No Deployment looks like {}, so it is assumed to be stopped.",
            predecessor.controller()
        );
        return Some(Finding::new(Reason::ControllerNotFound, "Cluster", message));
    };
    if !controller.is_running() {
        return None;
    }
    let message = "Both controllers would write Service status.";
    Some(
        Finding::new(Reason::ControllerRunning, controller.to_string(), message).with_fix(format!(
            "kubectl -n {} scale deployment {} --replicas=0",
            controller.namespace, controller.name
        )),
    )
}

/// Applies the `staged` pools, and then the final ones, which the snapshot already has. `namespace` is the
/// predecessor's.
async fn switch_layer2(
    client: &Client,
    predecessor: Predecessor,
    namespace: &str,
    snapshot: &mut Snapshot,
    staged: &[Value],
    migration: &mut Migration,
    wait: Wait,
) -> Result<()> {
    let staged_names: BTreeSet<_> = staged.iter().map(name).collect();
    let expected = layer2_addresses(migration, |_| true);
    let to_adopt = layer2_addresses(migration, |pool| staged_names.contains(pool));
    let unowned = |now: &Snapshot| -> Vec<IpAddr> {
        expected
            .iter()
            .copied()
            .filter(|address| now.owner(*address).is_none())
            .collect()
    };

    for pool in staged {
        apply(client, pool).await?;
    }
    wait::for_claims(client, snapshot, wait, |now| unclaimed(now, &to_adopt).is_empty()).await?;
    let late = unclaimed(snapshot, &to_adopt);
    if !late.is_empty() {
        time_out(
            predecessor,
            migration,
            &late,
            "FerroLB's controller did not adopt it",
            wait,
        );
        return Ok(());
    }

    // Pin each address that has no owner yet to the node on which the predecessor announces it.
    let addresses = unowned(snapshot);
    let pins = Pins::set(client, predecessor, namespace, snapshot, addresses).await?;
    for pool in &migration.pools {
        apply(client, pool).await?;
    }
    let is_done = |now: &Snapshot| unowned(now).is_empty() && pins.have_settled(now);
    wait::for_claims(client, snapshot, wait, is_done).await?;
    migration.findings.extend(pins.warnings(snapshot));
    migration.findings.extend(pins.remove(client, snapshot).await?);

    let late = unowned(snapshot);
    if late.is_empty() {
        migration.conclusion = format!(
            "Addresses that FerroLB now announces: {}. {}",
            expected.len(),
            predecessor.next_step()
        );
    } else {
        time_out(
            predecessor,
            migration,
            &late,
            "No FerroLB speaker announced it",
            wait,
        );
    }
    Ok(())
}

fn unclaimed<'a>(now: &Snapshot, addresses: impl IntoIterator<Item = &'a IpAddr>) -> Vec<IpAddr> {
    let is_vacant = |address: &IpAddr| {
        now.claims
            .get(address)
            .is_none_or(|claim| claim.spec.holders.is_empty())
    };
    addresses.into_iter().copied().filter(is_vacant).collect()
}

fn time_out(
    predecessor: Predecessor,
    migration: &mut Migration,
    addresses: &[IpAddr],
    what: &str,
    wait: Wait,
) {
    migration.findings.extend(addresses.iter().map(|address| {
        let message = format!("{what} within {:?}.", wait.timeout);
        Finding::new(Reason::Timeout, format!("Address {address}"), message)
            .with_fix(format!("See the cause with: kubectl ferrolb explain {address}"))
    }));
    migration.conclusion = format!(
        "The pools exist. Keep {} running, fix the errors and run this again.",
        predecessor.announcer()
    );
}

/// The pool without announcements and without `autoAssign`. Pools are created one at a time. With `autoAssign`, the
/// first could give new addresses to the Services whose own pool does not exist yet.
fn staged_form(pool: &Value) -> Value {
    let mut pool = pool.clone();
    if let Some(Value::Object(spec)) = pool.get_mut("spec") {
        spec.insert("autoAssign".to_owned(), json!(false));
        spec.insert("layer2".to_owned(), json!([]));
    }
    pool
}

async fn apply(client: &Client, object: &Value) -> Result<DynamicObject> {
    server_side_apply(client, object, PatchParams::apply(FIELD_MANAGER)).await
}

/// Returns the object as the API server would store it.
async fn dry_run(client: &Client, object: &Value) -> Result<DynamicObject> {
    server_side_apply(client, object, PatchParams::apply(FIELD_MANAGER).dry_run()).await
}

async fn server_side_apply(client: &Client, object: &Value, params: PatchParams) -> Result<DynamicObject> {
    let kind = manifests::text(object, "/kind");
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(GROUP, VERSION, kind));
    let api = Api::all_with(client.kube.clone(), &resource);

    let applied = client
        .send(api.patch(name(object), &params, &Patch::Apply(object)))
        .await;
    applied.with_context(|| format!("cannot apply {kind} {}", name(object)))
}

fn name(object: &Value) -> &str {
    manifests::text(object, "/metadata/name")
}

/// The Services' current addresses that layer 2 announces, in the selected pools.
fn layer2_addresses(migration: &Migration, selects: impl Fn(&str) -> bool) -> BTreeSet<IpAddr> {
    let selected = migration.coverage.layer2.iter().filter(|(_, pool)| selects(pool));
    selected.map(|(address, _)| *address).collect()
}
