//! A node that gets a new DHCP lease, while its Node keeps the old InternalIP.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, VIPS, eventually};
use ferrolb_tests::timeouts::REACTION;

const NEW_ADDRESS: &str = "192.0.2.23";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn traffic_avoids_a_node_that_loses_its_internal_ip() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(3)
            .keep_nodes_ready()
            .web(&["n1", "n2", "n3"])
            .speakers(&["--failover-profile=relaxed"])
            .start()
            .await?;
        lab.nodes().iter().try_for_each(Node::start_datapath)?;
        for node in lab.nodes() {
            node.wait_datapath(2).await?;
        }
        let [vip, _] = VIPS;
        let before = lab.wait_served(vip).await?;
        let node = lab.node(&before.node)?;
        // The kernel answers for this address, which is no VIP.
        lab.oracle()?.leave_alone(NEW_ADDRESS.parse()?);
        // The second address takes over the routes.
        let script = format!(
            "echo 1 > /proc/sys/net/ipv4/conf/eth0/promote_secondaries
         ip addr add {NEW_ADDRESS}/24 dev eth0
         ip addr del {}/24 dev eth0",
            node.lan().ipv4()
        );
        node.exec("sh", &["-ec", &script])?;

        lab.wait_moved_from(vip, &before.node).await?;
        let after = lab.wait_served(vip).await?;
        ensure!(after.node != before.node, "{after:?}");
        let client = lab.client_host()?;
        eventually(REACTION, "the other nodes serve all connections", async || {
            for _ in 0..12 {
                let served = client.http_get(vip, 80).await?;
                ensure!(served.node != before.node, "{served:?}");
            }
            Ok(())
        })
        .await
    }
}
