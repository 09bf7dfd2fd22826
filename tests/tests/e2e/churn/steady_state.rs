//! Steady-state invariants: every Service has its addresses or a valid failure reason, and no address is
//! leaked.

mod accessors;
mod snapshot;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::allocations::Seen;
use ferrolb_tests::lab::product::{Controller, leader};
use ferrolb_tests::lab::writes::{between, count, wait_quiet};
use ferrolb_tests::lab::{eventually, throughout};
use k8s_openapi::api::events::v1::Event;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use self::snapshot::Snapshot;
use super::SETTLED;
use crate::tenant::{Tenant, is_ours};

/// The time without writes that counts as steady state.
const QUIET: Duration = Duration::from_secs(3);

/// How long controllers that have just started are watched for writes.
const AFTER_START: Duration = Duration::from_secs(5);

/// Delayed writes by the API server's own cluster IP repair loop. The controller's Events are checked
/// separately.
const REPAIRS: [&str; 4] = [
    "POST ipaddresses",
    "DELETE ipaddresses",
    "POST events",
    "PATCH events",
];

/// Service counts by outcome.
#[derive(Default)]
pub(super) struct Served {
    with: usize,
    refused: BTreeMap<String, usize>,
    not_ours: usize,
    sharers: usize,
}

/// Checks the invariants of all claims, Services and pools.
pub(super) async fn check(tenant: &Tenant) -> Result<Served> {
    let all = Snapshot::read(tenant).await?;
    let mut served = Served::default();
    for (address, claim) in &all.claims {
        all.check_claim(*address, claim)
            .with_context(|| format!("claim {address}: {:?}", claim.spec))?;
        served.sharers += claim.spec.holders.len().saturating_sub(1);
    }
    for service in all.services.values() {
        all.check_service(service, &mut served)
            .with_context(|| Seen::Service(Box::new(service.clone())).to_string())?;
    }
    for (name, pool) in &all.pools {
        all.check_pool(name, pool)
            .with_context(|| format!("pool {name}: {:?} {:?}", pool.spec, pool.status))?;
    }
    Ok(served)
}

/// Checks that restarting the controllers causes no writes.
pub(super) async fn is_left_alone(tenant: &Tenant, controllers: &mut [Controller]) -> Result<()> {
    wait_quiet(&tenant.client, QUIET, SETTLED).await?;
    for controller in controllers.iter_mut() {
        controller.kill()?;
        controller.start()?;
    }
    let before = (count(&tenant.client).await?, our_events(tenant).await?);
    let leads = leader(controllers).await?;
    eventually(SETTLED, "the leader has synced", async || {
        let state = controllers[leads].state().await?;
        ensure!(state["listed"] == true, "got {state}");
        Ok(())
    })
    .await?;
    throughout(AFTER_START, "nothing is written after a restart", async || {
        let mut new = between(&before.0, &count(&tenant.client).await?);
        for repair in REPAIRS {
            new.remove(repair);
        }
        ensure!(new.is_empty(), "the API server has counted writes: {new:?}");
        let events = our_events(tenant).await?;
        ensure!(
            events == before.1,
            "the Events are {events:?}, expected {:?}",
            before.1
        );
        Ok(())
    })
    .await
}

/// The Events that the controller has written, with their versions.
async fn our_events(tenant: &Tenant) -> Result<BTreeMap<String, Option<String>>> {
    let events = Api::<Event>::all(tenant.client.clone());
    let events = events.list(&ListParams::default()).await?.items.into_iter();
    let ours = events.filter(is_ours);
    Ok(ours
        .map(|event| (event.name_any(), event.resource_version()))
        .collect())
}

/// Removes all reservations.
pub(super) async fn clear(tenant: &Tenant) -> Result<()> {
    let all = Snapshot::read(tenant).await?;
    for (address, claim) in &all.claims {
        if claim.spec.reserved {
            tenant.end_reservation(*address).await?;
        }
    }
    Ok(())
}

/// Checks that no claim or Service remains and that every address is available.
pub(super) async fn is_empty(tenant: &Tenant) -> Result<()> {
    let all = Snapshot::read(tenant).await?;
    let left: Vec<_> = all.claims.values().map(|claim| &claim.spec).take(3).collect();
    ensure!(
        left.is_empty(),
        "{} claims are left, like {left:?}",
        all.claims.len()
    );
    ensure!(
        all.services.is_empty(),
        "{} Services are left",
        all.services.len()
    );
    for (name, pool) in &all.pools {
        all.check_pool(name, pool)
            .with_context(|| format!("pool {name}: {:?} {:?}", pool.spec, pool.status))?;
    }
    Ok(())
}

impl fmt::Display for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            with,
            refused,
            not_ours,
            sharers,
        } = self;
        write!(
            f,
            "Services: {with} allocated, {sharers} sharing, {not_ours} unmanaged, refused: {refused:?}"
        )
    }
}
