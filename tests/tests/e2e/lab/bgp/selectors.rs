//! A BGPAdvertisement that selects Services, as the router sees it.

use std::collections::BTreeSet;

use anyhow::Result;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{self, NAME, Router, Software};
use ferrolb_tests::lab::Lab;
use serde_json::json;

use super::{wait_announced_condition, wait_session};
use crate::plugin::Plugin;

#[tokio::test(flavor = "multi_thread")]
async fn labels_choose_the_routes() -> Result<()> {
    let lab = Lab::builder()
        .bare_nodes(2)
        .controllers(1, &[])
        .speakers(&[])
        .start()
        .await?;
    let only = |via| json!({"serviceSelectors": [{"matchLabels": {"via": via}}]});
    let pool = json!({"addresses": ["203.0.113.16/28", "2001:db8:2::10/124"], "layer2": [only("arp")]});
    lab.put::<AddressPool>(NAME, pool).await?;
    lab.put::<BGPAdvertisement>(NAME, only("bgp")).await?;
    lab.put::<BGPPeer>(NAME, bgp::peer()).await?;
    let nodes = BTreeSet::from(["n1", "n2"].map(str::to_owned));
    for node in &nodes {
        wait_session(&lab, node, NAME, |_| true).await?;
    }
    let router = Router::start(&lab, lab.router()?, Software::Frr, NAME).await?;
    for name in ["web", "mail"] {
        lab.create_load_balancer(name, json!({})).await?;
    }

    let plugin = Plugin::of(&lab);
    for (shown, hidden) in [("web", "mail"), ("mail", "web")] {
        lab.kubectl(["label", "service", shown, "via=bgp"])?;
        lab.kubectl(["label", "service", hidden, "via-"])?;
        for (name, nodes, reason) in [
            (shown, &nodes, None),
            (hidden, &BTreeSet::new(), Some("NoAdvertisement")),
        ] {
            router
                .wait_advertisers(&lab, &lab.wait_addresses(name, 2).await?, nodes)
                .await?;
            wait_announced_condition(&lab, name, reason).await?;
        }
        for (name, present, absent) in [
            (shown, "Advertiser", "NoAdvertisement"),
            (hidden, "NoAdvertisement", "Advertiser"),
        ] {
            let report = plugin.json(&format!("explain {name}"))?.to_string();
            assert!(report.contains(present) && !report.contains(absent), "{report}");
        }
        let claims = lab.kubectl(["get", "addressclaims"])?;
        assert!(
            !claims
                .lines()
                .any(|row| row.contains(shown) && row.contains("NoAdvertisement")),
            "{claims}"
        );
    }
    Ok(())
}
