//! An excluded node advertises routes while the workers are off.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::placement::candidate::EXCLUDE_LABEL;
use ferrolb_tests::bgp::{Failover, Software};
use ferrolb_tests::lab::clock;
use ferrolb_tests::survival::Stage;

const LIMIT: Duration = Duration::from_secs(5);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn excluded_node_gets_the_routes_of_dead_workers() -> Result<()> {
        for has_datapath in [true, false] {
            let stage = Stage::start_routed(&[]).await?;
            let (lab, vips) = (stage.lab(), stage.vips());
            lab.label_node("n1", EXCLUDE_LABEL, Some("")).await?;
            if has_datapath {
                stage.start_speakers().await?;
            } else {
                for node in lab.nodes() {
                    node.kill_datapath()?;
                    node.exec("nft", &["delete table ip ferrolb; delete table ip6 ferrolb"])?;
                }
                lab.start_speakers(&["--failover-profile=auto"]).await?;
            }
            let router = stage.start_router(Software::Frr, Failover::Med).await?;
            let names = |nodes: &[&str]| BTreeSet::from_iter(nodes.iter().map(ToString::to_string));
            router.wait_entry_nodes(lab, &vips, &names(&["n2", "n3"])).await?;

            let started = clock::now();
            tokio::try_join!(lab.node("n2")?.power_off(), lab.node("n3")?.power_off())?;
            router.wait_entry_nodes(lab, &vips, &names(&["n1"])).await?;
            let elapsed = started.elapsed();
            println!("datapath {has_datapath}: the router uses n1 after {elapsed:.1?}");
            ensure!(elapsed <= LIMIT, "the router took {elapsed:.1?}");
            // Under policy Local, kube-proxy too uses only the pod on n1.
            for vip in &vips[2..] {
                ensure!(lab.remote_host()?.http_get(*vip, 80).await?.node == "n1");
            }
        }
        Ok(())
    }
}
