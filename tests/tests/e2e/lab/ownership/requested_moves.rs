//! Moves requested by annotation, node preference or rebalancing. A client that sends 1,000 datagrams a
//! second loses none.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_tests::lab::{Lab, VIPS, eventually};
use ferrolb_tests::timeouts::REACTION;

use super::{OWNERS, four_nodes};

/// The first owner that is not this one.
fn other_than(node: &str) -> Result<&'static str> {
    let other = OWNERS.into_iter().find(|owner| *owner != node);
    other.context("there are three")
}

/// Requests a move, checks that it is lossless, and returns the new owner.
async fn moves(
    lab: &Lab,
    vip: IpAddr,
    reason: &str,
    ask: impl AsyncFnOnce(&str) -> Result<()>,
) -> Result<String> {
    let before = lab.wait_owned(vip).await?;
    let prober = lab.probe(vip).await?;
    ask(&before.node).await?;
    let after = lab.wait_moved_from(vip, &before.node).await?;
    prober.wait_for_answers(500, REACTION).await?;
    let report = prober.stop()?;
    ensure!(after.reason == reason, "{after:?}");
    ensure!(report.lost() == 0, "{reason}: {:?}", report.outages());
    Ok(after.node)
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn requested_moves_are_lossless() -> Result<()> {
        let lab = four_nodes().speakers(&["--drain-cordoned"]).start().await?;
        let vip = VIPS[0];
        let claim = claim_name(vip);

        // The pool prefers a node other than the owner.
        let mut wanted = "";
        let preferred = moves(&lab, vip, "Preferred", async |from| {
            wanted = other_than(from)?;
            let prefer = format!(
                r#"[{{"op": "add", "path": "/spec/layer2/0/preferredNodes", "value": [{{"weight": 10,
                "selector": {{"matchLabels": {{"kubernetes.io/hostname": "{wanted}"}}}}}}]}}]"#
            );
            lab.kubectl(["patch", "addresspool", "lan", "--type=json", "--patch", &prefer])
                .map(drop)
        })
        .await?;
        ensure!(
            preferred == wanted,
            "{wanted} is preferred, but the VIP moved to {preferred}"
        );
        wait_nodes(&lab, 1).await?;

        // Both VIPs are now on that node. Without the preference, the pool is rebalanced.
        let drop_preference = r#"[{"op": "remove", "path": "/spec/layer2/0/preferredNodes"}]"#;
        lab.kubectl([
            "patch",
            "addresspool",
            "lan",
            "--type=json",
            "--patch",
            drop_preference,
        ])?;
        let mut probers = Vec::new();
        for vip in VIPS {
            probers.push(lab.probe_beside(vip).await?);
        }
        lab.kubectl(["annotate", "addresspool", "lan", "ferrolb.io/rebalance="])?;
        wait_nodes(&lab, 2).await?;
        let mut reasons = Vec::new();
        for (prober, vip) in probers.into_iter().zip(VIPS) {
            prober.wait_for_answers(100, REACTION).await?;
            prober.stop_lossless()?;
            reasons.push(lab.wait_owned(vip).await?.reason);
        }
        ensure!(
            reasons.contains(&"Rebalanced".to_owned()),
            "they are where they are by {reasons:?}"
        );
        lab.kubectl(["annotate", "addresspool", "lan", "ferrolb.io/rebalance-"])?;

        // An operator requests a node.
        let arrived = moves(&lab, vip, "Requested", async |from| {
            wanted = other_than(from)?;
            let request = format!("ferrolb.io/move-to={wanted}");
            lab.kubectl(["annotate", "addressclaim", &claim, &request])
                .map(drop)
        })
        .await?;
        ensure!(
            arrived == wanted,
            "requested {wanted}, but the VIP moved to {arrived}"
        );
        lab.kubectl(["annotate", "addressclaim", &claim, "ferrolb.io/move-to-"])?;

        // The node is drained, and no VIP returns to it.
        let next = moves(&lab, vip, "Drain", async |from| {
            lab.kubectl(["annotate", "node", from, "ferrolb.io/drain="])
                .map(drop)
        })
        .await?;
        lab.kubectl(["annotate", "node", &arrived, "ferrolb.io/drain-"])?;
        lab.wait_candidate(&arrived).await?;
        ensure!(
            lab.wait_owned(vip).await?.node == next,
            "the VIP must not fail back"
        );

        moves(&lab, vip, "Drain", async |from| {
            lab.kubectl(["cordon", from]).map(drop)
        })
        .await?;
        Ok(())
    }
}

/// Waits until the VIPs are on so many nodes.
async fn wait_nodes(lab: &Lab, count: usize) -> Result<()> {
    eventually(REACTION, &format!("the VIPs are on {count} nodes"), async || {
        let mut nodes = BTreeSet::new();
        for vip in VIPS {
            nodes.insert(lab.owned(vip).await?.node);
        }
        ensure!(nodes.len() == count, "they are on {nodes:?}");
        Ok(())
    })
    .await
}
