//! `layer2` entries that select Services, as a client on the LAN sees them.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, eventually, throughout};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use crate::lab::bgp::wait_announced_condition;
use crate::plugin::Plugin;
use crate::tenant::Tenant;

const VIP: &str = "192.0.2.200";

#[tokio::test(flavor = "multi_thread")]
async fn labels_choose_the_node_that_answers() -> Result<()> {
    let lab = Lab::builder()
        .bare_nodes(2)
        .controllers(1, &[])
        .speakers(&[])
        .start()
        .await?;
    let tenant = Tenant::new(&lab, "default").await?;
    let entries = ["n1", "n2"].map(|node| {
        json!({
            "name": node,
            "serviceSelectors": [{"matchLabels": {"via": node}}],
            "nodeSelectors": [{"matchLabels": {"kubernetes.io/hostname": node}}],
        })
    });
    lab.create_pool_with("lan", json!({"addresses": [VIP], "layer2": entries}))
        .await?;
    for (name, port) in [("web", 80), ("mail", 25)] {
        let metadata = json!({"annotations": {"ferrolb.io/sharing-key": "front"}});
        tenant
            .service(
                name,
                json!({"metadata": metadata, "spec": {"ports": [{"port": port}]}}),
            )
            .await?;
        tenant.wait_for_ingress(name, &[VIP]).await?;
    }
    wait_announced_condition(&lab, "web", Some("NoAdvertisement")).await?;
    Plugin::of(&lab).expect("explain web", 1, &["NoAdvertisement", "serviceSelectors"])?;
    wait_answer(&lab, None).await?;

    // While both entries apply, the lab's oracle also checks that only one node answers.
    for (service, label, owner) in [
        ("web", "via=n1", "n1"),
        ("mail", "via=n2", "n1"),
        ("web", "via-", "n2"),
    ] {
        lab.kubectl(["label", "service", service, label])?;
        wait_answer(&lab, Some(owner)).await?;
        wait_announced_condition(&lab, "web", None).await?;
    }

    // Renaming the entry starts no election.
    let claim = |path: &str| lab.kubectl(["get", "addressclaim", VIP, &format!("-o=jsonpath={{{path}}}")]);
    let epoch = claim(".status.epoch")?;
    let rename = r#"--patch=[{"op": "replace", "path": "/spec/layer2/1/name", "value": "renamed"}]"#;
    lab.kubectl(["patch", "addresspool", "lan", "--type=json", rename])?;
    eventually(SETTLING, "the claim lists the new name", async || {
        ensure!(claim(".spec.holders")?.contains("renamed"));
        Ok(())
    })
    .await?;
    wait_answer(&lab, Some("n2")).await?;
    assert_eq!(claim(".status.epoch")?, epoch);

    lab.kubectl(["label", "service", "mail", "via-"])?;
    wait_answer(&lab, None).await
}

/// Waits until the client keeps resolving the address to this node, or to none.
async fn wait_answer(lab: &Lab, node: Option<&str>) -> Result<()> {
    let (client, vip) = (lab.client_host()?, VIP.parse::<IpAddr>()?);
    let expected = node.map(|it| lab.node(it)).transpose()?.map(|it| it.lan().mac());
    let resolves = async || {
        let found = client.neighbor(vip)?;
        ensure!(found == expected, "{found:?} answers instead of {node:?}");
        Ok(())
    };
    eventually(SETTLING, "the selected node answers", async || {
        client.forget_neighbor(vip)?;
        client.ask_for(vip)?;
        eventually(Duration::from_millis(500), "the answer arrives", resolves).await?;
        throughout(Duration::from_secs(1), "no other node answers", resolves).await
    })
    .await
}
