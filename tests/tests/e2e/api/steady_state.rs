//! The controller writes nothing in steady state, even after a restart. `FERROLB_IDLE_SECONDS` sets the
//! observation time.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::AddressClaim;
use ferrolb_crds::pool::AddressPool;
use ferrolb_tests::lab::product::Controller;
use ferrolb_tests::lab::writes::{self, between, wait_quiet};
use ferrolb_tests::lab::{clock, eventually, throughout};
use ferrolb_tests::timeouts::RECONCILE;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::events::v1::Event;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::churn::number;
use super::shared::start_with;
use super::tenant::{Tenant, asking, merge};

/// The default observation time in seconds. It is several times the controller's longest timer: pool status
/// (1 s), Lease renewal (1 s) and status conflicts (10 s).
const WATCHED: u64 = 30;

/// The observation time after a restarted controller has synced and become leader.
const AFTER_START: Duration = Duration::from_secs(5);

/// Kernel ticks in a second, in which `/proc` counts processor time.
const TICKS: f64 = 100.0;

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_writes_in_steady_state_or_after_restart() -> Result<()> {
        let (lab, mut controllers) = start_with(1, &[]).await?;
        let controller = &mut controllers[0];
        let tenant = Tenant::new(&lab, "settled").await?;
        populate(&tenant).await?;
        // Otherwise a slow controller manager's first writes would count.
        lab.wait_service_account("settled").await?;
        wait_quiet(&lab.client(), Duration::from_secs(3), RECONCILE).await?;

        let before = Observed::now(&lab.client()).await?;
        let (began, cpu) = (clock::now(), cpu_ticks(controller)?);
        let client = lab.client();
        let is_untouched = async || before.is_unchanged(&client).await;
        let watched = Duration::from_secs(number("FERROLB_IDLE_SECONDS")?.unwrap_or(WATCHED));
        throughout(watched, "nothing is written while idle", is_untouched).await?;
        let busy = (cpu_ticks(controller)? - cpu) / TICKS / began.elapsed().as_secs_f64();
        println!(
            "idle controller: no write in {watched:?}, {:.2} % of a core, {} KiB",
            busy * 100.0,
            controller.process()?.resident_kib()?
        );

        controller.kill()?;
        controller.start()?;
        controller.wait_ready().await?;
        leads(controller).await?;
        throughout(AFTER_START, "nothing is written after a restart", is_untouched).await?;

        // A new Service proves that the controller is reconciling.
        tenant.service_from("settled", "new").await?;
        tenant.wait_for_ingress("new", &["10.23.0.1"]).await?;
        Ok(())
    }
}

/// Creates an object in each stable state.
async fn populate(tenant: &Tenant) -> Result<()> {
    tenant
        .pool("settled", json!({ "addresses": ["10.23.0.0/29", "fd23::/125"] }))
        .await?;
    tenant
        .pool(
            "settled-rest",
            json!({ "addresses": ["10.23.0.16/31"], "quarantine": "1h" }),
        )
        .await?;
    tenant
        .pool(
            "settled-bad",
            json!({ "addresses": ["fd23::9-fd23::1", "10.23.0.4/30"] }),
        )
        .await?;
    tenant.service_from("settled", "single").await?;
    tenant.wait_for_ingress("single", &["10.23.0.0"]).await?;
    let mut dual = asking("settled");
    merge(
        &mut dual,
        json!({ "spec": { "ipFamilyPolicy": "RequireDualStack", "loadBalancerIP": "" } }),
    );
    let ips =
        json!({ "metadata": { "annotations": { "ferrolb.io/load-balancer-ips": "fd23::3,10.23.0.3" } } });
    merge(&mut dual, ips);
    tenant.service("dual", dual).await?;
    tenant.wait_for_ingress("dual", &["10.23.0.3", "fd23::3"]).await?;
    tenant.service_from("settled-absent", "waiting").await?;
    tenant.is_refused("waiting", "PoolNotFound").await?;
    tenant.service_from("settled-rest", "gone").await?;
    tenant.wait_for_ingress("gone", &["10.23.0.16"]).await?;
    tenant.delete("gone").await?;
    tenant.claim_is("10.23.0.16", "Quarantined").await?;
    let foreign = json!({ "spec": { "loadBalancerClass": "example.com/other" } });
    tenant.service("foreign", foreign).await?;
    tenant
        .change_status(
            "foreign",
            json!({ "loadBalancer": { "ingress": [{ "ip": "203.0.113.9" }] } }),
        )
        .await?;
    tenant.service("unpooled", json!({})).await?;
    tenant.is_refused("unpooled", "NoAutoAssignPool").await?;
    // Another load balancer wrote this status, and no address is available to replace it.
    let hostname = json!({ "loadBalancer": { "ingress": [{ "hostname": "elsewhere.example" }] } });
    tenant.change_status("unpooled", hostname).await?;
    Ok(())
}

/// Waits until the controller is leader, has synced and has no in-flight requests.
async fn leads(controller: &Controller) -> Result<()> {
    eventually(RECONCILE, "the controller leads", async || {
        let state = controller.state().await?;
        ensure!(
            state["leading"] == true && state["listed"] == true && state["callsUnderWay"] == json!([]),
            "{state}"
        );
        Ok(())
    })
    .await
}

/// Processor time that a controller has used.
fn cpu_ticks(controller: &Controller) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", controller.process()?.pid()))?;
    // Fields 14 and 15; the name, in parentheses, may have blanks.
    let (_, rest) = stat.rsplit_once(") ").context("no name in /proc/PID/stat")?;
    let fields: Vec<&str> = rest.split(' ').collect();
    Ok(fields[11].parse::<f64>()? + fields[12].parse::<f64>()?)
}

/// A snapshot of resource versions and API write counts.
struct Observed {
    writes: writes::Writes,
    versions: BTreeMap<String, String>,
}

impl Observed {
    async fn now(client: &Client) -> Result<Self> {
        let mut versions = BTreeMap::new();
        add::<Service>(client, &mut versions).await?;
        add::<AddressPool>(client, &mut versions).await?;
        add::<AddressClaim>(client, &mut versions).await?;
        add::<Event>(client, &mut versions).await?;
        let writes = writes::count(client).await?;
        Ok(Self { writes, versions })
    }

    async fn is_unchanged(&self, client: &Client) -> Result<()> {
        let now = Self::now(client).await?;
        let different = |pair: &(&String, &String)| self.versions.get(pair.0) != Some(pair.1);
        let changed: Vec<_> = now.versions.iter().filter(different).collect();
        ensure!(changed.is_empty(), "these were written: {changed:?}");
        assert_eq!(now.versions.len(), self.versions.len(), "objects were deleted");
        let new = between(&self.writes, &now.writes);
        ensure!(new.is_empty(), "the API server has counted writes: {new:?}");
        Ok(())
    }
}

async fn add<K>(client: &Client, versions: &mut BTreeMap<String, String>) -> Result<()>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Clone + std::fmt::Debug,
{
    for object in Api::<K>::all(client.clone())
        .list(&ListParams::default())
        .await?
        .items
    {
        let namespace = object.namespace().unwrap_or_default();
        let key = format!("{} {namespace}/{}", K::kind(&()), object.name_any());
        versions.insert(key, object.resource_version().unwrap_or_default());
    }
    Ok(())
}
