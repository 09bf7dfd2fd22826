//! A single node that cannot reach the API server serves new VIPs and withdraws deleted ones, using cluster
//! state from its peers.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually};
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use super::{OWNERS, four_monitored_nodes};

/// A Service created during the outage, with the same endpoints as the fixture's Service.
const NEW: &str = "new";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn node_without_api_access_uses_state_from_peers() -> Result<()> {
        let lab = four_monitored_nodes().start().await?;
        let [gone, _] = VIPS;
        let behind = lab.wait_owned(gone).await?.node;
        lab.node(&behind)?.cut_management()?;
        wait_following(&lab, &behind, false).await?;

        let spec = json!({ "selector": { "app": WEB } });
        lab.create_load_balancer(NEW, spec).await?;
        let new = lab.wait_addresses(NEW, 2).await?;
        lab.kubectl(["delete", "service", WEB, "--wait=false"])?;
        let held = eventually(REACTION, "all speakers agree on the owners", async || {
            for vip in VIPS {
                let answering = lab.answering(vip).await?;
                ensure!(answering.is_empty(), "{answering:?} answer for {vip}");
            }
            owners(&lab, &new).await
        })
        .await?;

        lab.node(&behind)?.restore_management()?;
        wait_following(&lab, &behind, true).await?;
        let now = owners(&lab, &new).await?;
        ensure!(now == held, "{held:?} became {now:?} when {behind} was back");
        Ok(())
    }
}

/// The owners of these VIPs. Fails unless all speakers agree.
async fn owners(lab: &Lab, vips: &[IpAddr]) -> Result<Vec<String>> {
    let mut agreed = Vec::new();
    for vip in vips {
        let mut owners = Vec::new();
        for node in OWNERS {
            let owner = &lab.speaker_state(node).await?["vips"][vip.to_string()]["owner"];
            let owner = owner
                .as_str()
                .with_context(|| format!("{node} knows no owner of {vip}"))?;
            owners.push(owner.to_owned());
        }
        owners.dedup();
        ensure!(owners.len() == 1, "{vip} is owned by {owners:?}");
        agreed.extend(owners);
    }
    Ok(agreed)
}

/// Waits until a node reports its API watches as lost or restored.
async fn wait_following(lab: &Lab, node: &str, is_following: bool) -> Result<()> {
    let what = format!("{node} follows the API: {is_following}");
    eventually(REACTION, &what, async || {
        ensure!(
            lab.speaker_state(node).await?["followsApi"] == is_following,
            "not yet"
        );
        Ok(())
    })
    .await
}
