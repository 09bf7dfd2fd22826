//! Recovery from an etcd restore, which rolls back resource versions, and from deleted pools.

use anyhow::Result;
use serde_json::json;

use super::shared::start_with;
use super::tenant::Tenant;

/// Extra writes after the backup. The restored server soon reaches the old resource version in the first
/// case, but not in the second.
const TURNS: [u16; 2] = [0, 1000];

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn allocation_resumes_after_etcd_restore() -> Result<()> {
        for turns in TURNS {
            restores(turns).await?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pruned_pools_restore_their_addresses() -> Result<()> {
        let (lab, _controllers) = start_with(1, &[]).await?;
        let tenant = Tenant::new(&lab, "pruned").await?;
        let spec = |first| json!({"addresses": [format!("{first}/28")], "autoAssign": true});
        let (a, b) = ("10.29.1.0", "10.29.2.0");
        for (name, first) in [("b", b), ("a", a)] {
            tenant.pool(name, spec(first)).await?;
            tenant.service(name, json!({})).await?;
            tenant.wait_for_ingress(name, &[first]).await?;
        }
        lab.kubectl(["delete", "addresspools", "--all"])?;
        for name in ["a", "b"] {
            tenant.is_refused(name, "NoPool").await?;
        }
        tenant.pool("a", spec(a)).await?;
        tenant.wait_for_ingress("a", &[a]).await?;
        tenant.is_refused("b", "PoolNotFound").await?;
        tenant.pool("b", spec(b)).await?;
        tenant.wait_for_ingress("b", &[b]).await.map(drop)
    }
}

async fn restores(turns: u16) -> Result<()> {
    let (lab, controllers) = start_with(1, &[]).await?;
    let tenant = Tenant::new(&lab, "restored").await?;
    let spec = json!({ "addresses": ["10.29.0.0/28"], "autoAssign": true });
    tenant.pool("restored", spec).await?;
    tenant.service("before", json!({})).await?;
    tenant.wait_for_ingress("before", &["10.29.0.0"]).await?;

    lab.back_up().await?;
    tenant.service("forgotten", json!({})).await?;
    tenant.wait_for_ingress("forgotten", &["10.29.0.1"]).await?;
    for turn in 0..turns {
        tenant
            .change(
                "forgotten",
                json!({"metadata": {"labels": {"turn": turn.to_string()}}}),
            )
            .await?;
    }

    lab.restore().await?;
    tenant.service("after", json!({})).await?;
    tenant.wait_for_ingress("after", &["10.29.0.1"]).await?;
    tenant.wait_for_ingress("before", &["10.29.0.0"]).await?;
    controllers[0].process()?.check_running()
}
