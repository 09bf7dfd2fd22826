//! The label `node.kubernetes.io/exclude-from-external-load-balancers` and `--ignore-exclude-label`.

use anyhow::{Result, ensure};
use ferrolb_core::placement::candidate::EXCLUDE_LABEL;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::REACTION;

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn excluded_node_announces_only_with_ignore_exclude_label() -> Result<()> {
        // An excluded node is still a last resort, so the test needs a second node without the label.
        let lab = Lab::builder()
            .bare_nodes(2)
            .keep_nodes_ready()
            .crds()
            .start()
            .await?;
        lab.label_node("n1", EXCLUDE_LABEL, Some("")).await?;
        // Two eligible nodes would announce one VIP each.
        let vips = lab.create_claims(2).await?;
        let wait_shares = async |expected: [u64; 2]| {
            let what = format!("n1 and n2 announce {expected:?} VIPs");
            eventually(REACTION, &what, async || {
                let metric = "ferrolb_speaker_announced_vips ";
                let n1 = lab.node("n1")?.speaker_metric(metric).await?;
                let n2 = lab.node("n2")?.speaker_metric(metric).await?;
                ensure!([n1, n2] == expected, "n1 announces {n1}, n2 announces {n2}");
                Ok(())
            })
            .await
        };

        lab.start_speakers(&[]).await?;
        wait_shares([0, 2]).await?;
        for vip in vips {
            let withheld = lab.withheld("n1", vip).await?;
            ensure!(
                withheld == "NodeExcluded",
                "expected NodeExcluded for {vip}, got {withheld}"
            );
        }

        for node in lab.nodes() {
            node.term_speaker().await?;
        }
        lab.start_speakers(&["--ignore-exclude-label"]).await?;
        wait_shares([1, 1]).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn excluded_node_takes_over_from_a_worker_that_cannot_forward_or_is_dead() -> Result<()> {
        let builder = Lab::builder().bare_nodes(2).keep_nodes_ready();
        let lab = builder.crds().start().await?;
        lab.label_node("n1", EXCLUDE_LABEL, Some("")).await?;
        let vips = lab.create_claims(1).await?;
        lab.start_speakers(&[]).await?;
        let wait_owner = async |other| lab.wait_owner(vips[0], Some(other)).await.map(drop);
        let worker = lab.node("n2")?;
        wait_owner("n1").await?;
        for (forwarding, other) in [("0", "n2"), ("1", "n1")] {
            worker.netns()?.sysctl(&[("net/ipv4/ip_forward", forwarding)])?;
            wait_owner(other).await?;
        }
        worker.power_off().await?;
        wait_owner("n2").await
    }
}
