//! Leader election between two controller replicas.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::objects::ingress;
use ferrolb_tests::lab::product::{LEASE, NAMESPACE, leader};
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::churn::Churn;
use super::shared::start_with;
use super::tenant::{Tenant, bound};
use crate::suite::sized;

#[tokio::test(flavor = "multi_thread")]
async fn leader_returns_to_standby_after_losing_lease() -> Result<()> {
    let (lab, controllers) = start_with(2, &[]).await?;
    let tenant = Tenant::new(&lab, "stolen").await?;
    tenant
        .pool("stolen", json!({ "addresses": ["10.25.1.0/28"] }))
        .await?;
    let leases: Api<Lease> = Api::namespaced(lab.client(), NAMESPACE);
    let pids = [controllers[0].process()?.pid(), controllers[1].process()?.pid()];
    let mut led = [false, false];
    for round in 0..3 {
        led[leader(&controllers).await?] = true;
        let theft = json!({ "spec": {
            "holderIdentity": "a thief", "leaseDurationSeconds": 2, "renewTime": null, "acquireTime": null,
        }});
        leases
            .patch(LEASE, &PatchParams::default(), &Patch::Merge(theft))
            .await?;
        eventually(RECONCILE, "no replica is leader", async || {
            for controller in &controllers {
                let state = controller.state().await?;
                ensure!(state["leading"] == false, "{state}");
                ensure!(
                    state["decisions"].is_null(),
                    "a standby still has allocation state: {state}"
                );
            }
            Ok(())
        })
        .await?;
        let name = format!("s{round}");
        tenant.service_from("stolen", &name).await?;
        tenant
            .wait_for_ingress(&name, &[&format!("10.25.1.{round}")])
            .await?;
    }
    led[leader(&controllers).await?] = true;
    for (controller, pid) in controllers.iter().zip(pids) {
        assert_eq!(controller.process()?.pid(), pid);
        controller.process()?.check_running()?;
        assert_eq!(controller.admin("/readyz").await?.status, 200);
    }
    println!("replicas that were leader: {led:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_releases_lease_on_sigterm() -> Result<()> {
    let (lab, controllers) = start_with(2, &[]).await?;
    let tenant = Tenant::new(&lab, "ended").await?;
    tenant
        .pool("ended", json!({ "addresses": ["10.25.2.0/28"] }))
        .await?;
    let leader = leader(&controllers).await?;
    let process = controllers[leader].process()?;
    process.term()?;
    let status = process.wait(Duration::from_secs(10)).await?;
    ensure!(status.success(), "exited with {status}");
    let other = &controllers[1 - leader];
    eventually(
        Duration::from_secs(3),
        "the standby becomes leader before the Lease expires",
        async || {
            ensure!(other.is_leading().await?, "still on standby");
            Ok(())
        },
    )
    .await?;
    tenant.service_from("ended", "web").await?;
    tenant.wait_for_ingress("web", &["10.25.2.0"]).await?;
    Ok(())
}

/// The time allowed from killing the leader to the standby's first write: the 4 s Lease plus a margin for a
/// busy machine.
const TAKEN_OVER: Duration = Duration::from_secs(12);

/// The takeover target on an idle machine.
const PROMISED: Duration = Duration::from_secs(5);

mod strict {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn leader_failover_under_load_keeps_addresses() -> Result<()> {
        let (lab, mut controllers) = start_with(2, &[]).await?;
        let tenant = Tenant::new(&lab, "loaded").await?;
        let churn = Churn::start(&lab, &tenant, "10.25.4.0/23", Duration::from_secs(1)).await?;
        let mut random = churn.random();
        let names = ["kept-0", "kept-1", "kept-2"];
        for name in names {
            tenant.service(name, json!({})).await?;
        }
        let addresses = async || {
            let mut addresses = Vec::new();
            for name in names {
                let service = tenant.services().get(name).await?;
                let in_status = ingress(&service)?;
                ensure!(in_status.len() == 1, "{name} shows {in_status:?}");
                addresses.extend(in_status);
            }
            Ok(addresses)
        };
        let before = eventually(RECONCILE, "they are served", addresses).await?;
        let taken_over = bound(PROMISED, TAKEN_OVER);
        for round in 0..sized(1, 3) {
            churn.goes_on(&mut random, 10..30).await?;
            let leader = leader(&controllers).await?;
            controllers[leader].kill()?;
            let began = clock::now();
            let other = &controllers[1 - leader];
            eventually(taken_over, "the standby becomes leader", async || {
                ensure!(other.is_leading().await?, "still on standby");
                Ok(())
            })
            .await?;
            churn.goes_on(&mut random, 1..2).await?;
            let took = began.elapsed();
            println!("round {round}: the standby has written {took:?} after the leader was killed");
            ensure!(took <= taken_over, "it took {took:?}");
            ensure!(addresses().await? == before, "the addresses changed");
            controllers[leader].start()?;
            controllers[leader].wait_ready().await?;
        }
        churn.settle(&mut controllers).await
    }
}
