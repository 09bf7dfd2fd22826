//! A Service that Cilium's annotations limit to some nodes.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, VIPS};

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_address_moves_to_the_node_that_exposes_its_service() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(3)
            .keep_nodes_ready()
            .web(&["n1"])
            .speakers(&[])
            .start()
            .await?;
        let [vip, _] = VIPS;
        let before = lab.wait_served(vip).await?;
        let exposed = if before.node == "n3" { "n2" } else { "n3" };
        let label = "service.cilium.io/node=edge";
        lab.kubectl(["label", "node", exposed, label])?;
        lab.kubectl(["annotate", "service", "web", label])?;
        let after = lab.wait_moved_from(vip, &before.node).await?;
        ensure!(after.node == exposed, "{after:?}");
        Ok(())
    }
}
