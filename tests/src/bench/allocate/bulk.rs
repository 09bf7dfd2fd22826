//! Measures bulk allocation and its baseline, a controller restart, and a pool edit.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::AddressClaim;
use futures::{TryStreamExt, stream};
use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::objects::{claim, namespace, service};
use super::{Bulk, POOL_NAME};
use crate::lab::objects::{holders, ingress};
use crate::lab::product::Controller;
use crate::lab::{Lab, as_soon_as, clock};

/// The baseline's first address, in the benchmark range 198.18.0.0/15 (RFC 2544).
const BASELINE_START: u32 = u32::from_be_bytes([198, 19, 0, 0]);
const TIMEOUT: Duration = Duration::from_secs(600);
/// The controller's limit on in-flight requests, which the pool edit baseline also uses.
const MAX_IN_FLIGHT: usize = 16;

/// Makes the same writes without a controller, then cleans up. Returns the time to create everything and the time
/// to patch each claim once.
pub(super) async fn baseline(lab: &Lab, bulk: Bulk) -> Result<[Duration; 2]> {
    let services = bulk.services;
    let namespace = namespace(lab, &format!("baseline-{services}-{}", bulk.round)).await?;
    let api: Api<Service> = Api::namespaced(lab.client(), &namespace);
    let claims: Api<AddressClaim> = Api::all(lab.client());
    let address = |number| IpAddr::V4(Ipv4Addr::from_bits(BASELINE_START + number));
    let started = clock::now();
    // Twice the connections: the controller writes while Services are created.
    stream::iter((0..services).map(anyhow::Ok))
        .try_for_each_concurrent(2 * usize::from(bulk.connections), async |number| {
            let name = format!("s{number}");
            api.create(&PostParams::default(), &service(&name)?).await?;
            claims
                .create(
                    &PostParams::default(),
                    &claim(&namespace, &name, address(number))?,
                )
                .await?;
            let entry = json!({ "ip": address(number), "ipMode": "VIP" });
            let status = json!({ "status": { "loadBalancer": { "ingress": [entry] } } });
            api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(status))
                .await?;
            Ok(())
        })
        .await?;
    let created = started.elapsed();
    let started = clock::now();
    stream::iter((0..services).map(anyhow::Ok))
        .try_for_each_concurrent(MAX_IN_FLIGHT, async |number| {
            let change = json!({ "spec": { "heldBy": format!("another {number}") } });
            let name = claim_name(address(number));
            claims
                .patch(&name, &PatchParams::default(), &Patch::Merge(change))
                .await?;
            Ok(())
        })
        .await?;
    let changed = started.elapsed();
    delete_each(&api, (0..services).map(|number| format!("s{number}"))).await?;
    delete_each(&claims, (0..services).map(|number| claim_name(address(number)))).await?;
    Ok([created, changed])
}

/// Creates the Services concurrently. Returns the time until each has a unique address.
pub(super) async fn allocate(lab: &Lab, controller: &Controller, bulk: Bulk) -> Result<Duration> {
    let services = bulk.services;
    let api: Api<Service> = Api::namespaced(lab.client(), &namespace(lab, &served(bulk)).await?);
    let before = calls_made(controller, "PatchService").await?;
    let started = clock::now();
    stream::iter((0..services).map(anyhow::Ok))
        .try_for_each_concurrent(usize::from(bulk.connections), async |number| {
            api.create(&PostParams::default(), &service(&format!("s{number}"))?)
                .await?;
            Ok(())
        })
        .await?;
    as_soon_as(TIMEOUT, "every status is written", async || {
        let written = calls_made(controller, "PatchService").await? - before;
        ensure!(written >= u64::from(services), "{written} written");
        Ok(())
    })
    .await?;
    let elapsed = started.elapsed();
    let holders = holders(&api.list(&ListParams::default()).await?.items)?;
    let double = holders.iter().find(|(_, names)| names.len() > 1);
    ensure!(double.is_none(), "{double:?} is allocated twice");
    ensure!(
        holders.len() == services as usize,
        "{} Services have an address",
        holders.len()
    );
    Ok(elapsed)
}

/// Kills and restarts the controller. Returns the time to allocate the Service `name`, created while it was down.
///
/// The controller reconciles the new Service last, after all that already have an address.
pub(super) async fn restart(
    lab: &Lab,
    controller: &mut Controller,
    bulk: Bulk,
    name: &str,
) -> Result<Duration> {
    let api: Api<Service> = Api::namespaced(lab.client(), &served(bulk));
    controller.kill()?;
    api.create(&PostParams::default(), &service(name)?).await?;
    let started = clock::now();
    controller.start()?;
    as_soon_as(TIMEOUT, "the new Service has an address", async || {
        let service = api.get(name).await?;
        ensure!(!ingress(&service)?.is_empty(), "it has no address");
        Ok(())
    })
    .await?;
    Ok(started.elapsed())
}

/// Renames the pool's advertisement. Returns the time until every claim has the new name.
pub(super) async fn edit_pool(lab: &Lab, controller: &Controller) -> Result<Duration> {
    let claims: Api<AddressClaim> = Api::all(lab.client());
    let pools: Api<ferrolb_crds::pool::AddressPool> = Api::all(lab.client());
    let count = claims.list(&ListParams::default()).await?.items.len();
    let before = calls_made(controller, "UpdateClaim").await?;
    let started = clock::now();
    let change = json!({ "spec": { "layer2": [{ "name": "renamed" }] } });
    pools
        .patch(POOL_NAME, &PatchParams::default(), &Patch::Merge(change))
        .await?;
    as_soon_as(TIMEOUT, "every claim is written", async || {
        let written = calls_made(controller, "UpdateClaim").await? - before;
        ensure!(written >= u64::try_from(count)?, "{written} written");
        Ok(())
    })
    .await?;
    let elapsed = started.elapsed();
    let items = claims.list(&ListParams::default()).await?.items;
    let names: BTreeSet<&str> = items
        .iter()
        .flat_map(|claim| &claim.spec.holders)
        .flat_map(|holder| &holder.advertisements)
        .map(String::as_str)
        .collect();
    ensure!(
        names == BTreeSet::from(["renamed"]),
        "the claims list advertisements {names:?}"
    );
    let back = json!({ "spec": { "layer2": null } });
    pools
        .patch(POOL_NAME, &PatchParams::default(), &Patch::Merge(back))
        .await?;
    Ok(elapsed)
}

/// Deletes the Services and waits until their addresses are released.
pub(super) async fn remove(lab: &Lab, bulk: Bulk) -> Result<()> {
    let api: Api<Service> = Api::namespaced(lab.client(), &served(bulk));
    let services = api.list_metadata(&ListParams::default()).await?;
    delete_each(&api, services.iter().map(ResourceExt::name_any)).await?;
    let claims: Api<AddressClaim> = Api::all(lab.client());
    as_soon_as(TIMEOUT, "all addresses are released", async || {
        let left = claims.list(&ListParams::default().limit(1)).await?.items.len();
        ensure!(left == 0, "claims remain");
        Ok(())
    })
    .await
}

fn served(bulk: Bulk) -> String {
    format!("served-{}-{}", bulk.services, bulk.round)
}

/// Deletes objects individually, because deleting a large collection exceeds the API server's request timeout.
async fn delete_each<K>(api: &Api<K>, names: impl Iterator<Item = String>) -> Result<()>
where
    K: Clone + DeserializeOwned + Debug,
{
    stream::iter(names.map(anyhow::Ok))
        .try_for_each_concurrent(MAX_IN_FLIGHT, async |name| {
            api.delete(&name, &DeleteParams::default()).await?;
            Ok(())
        })
        .await
}

/// Counts the controller's successful requests of one kind. Polling its metrics adds no API server load.
async fn calls_made(controller: &Controller, call: &str) -> Result<u64> {
    let metrics = controller.admin("/metrics").await?.body;
    let series = format!("ferrolb_controller_calls_total{{call=\"{call}\",outcome=\"Done\"}} ");
    let line = metrics.lines().find_map(|line| line.strip_prefix(&series));
    line.map_or(Ok(0), |count| count.parse().with_context(|| count.to_owned()))
}
