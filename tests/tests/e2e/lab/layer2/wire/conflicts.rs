//! Reporting of an external host that uses an address before or after its allocation.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::REACTION;
use serde_json::{Value, json};

use super::{VIP4, VIP6, hex, resolves_to};

const FOREIGN_MAC: &str = "02:fe:00:00:00:99";

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_uses_a_vip_is_named_in_the_claims_condition_and_in_an_event() -> Result<()> {
    let lab = Lab::builder()
        .bare_nodes(1)
        .controllers(1, &[])
        .pool(&[&format!("{VIP4}/32")])
        .speakers(&[])
        .start()
        .await?;
    let one = json!({ "ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"] });
    lab.create_load_balancer("web", one).await?;
    let vips = lab.wait_addresses("web", 1).await?;
    let vip = *vips.first().context("the Service has no address")?;
    lab.wait_owner(vip, None).await?;

    let mac = FOREIGN_MAC.replace(':', "");
    FramePort::open(lab.client_host()?.netns(), "eth0")?.send(&hex(&format!(
        "ffffffffffff {mac} 0806 0001 0800 0604 0001 {mac} c00002c8 000000000000 c00002c8"
    )))?;
    wait_conflict(&lab, vip, "ForeignHost", FOREIGN_MAC).await?;
    wait_event(&lab).await
}

/// Waits until the claim of an address names a host.
pub(super) async fn wait_conflict(lab: &Lab, vip: IpAddr, reason: &str, mac: &str) -> Result<()> {
    eventually(REACTION, &format!("the claim of {vip} names {mac}"), async || {
        let claim = lab.kubectl(["get", "addressclaim", &claim_name(vip), "-o", "json"])?;
        let claim: Value = serde_json::from_str(&claim)?;
        let condition = &claim["status"]["conditions"][0];
        ensure!(
            condition["type"] == "Conflict" && condition["status"] == "True",
            "{claim}"
        );
        ensure!(condition["reason"] == reason, "{condition}");
        ensure!(condition["message"].to_string().contains(mac), "{condition}");
        Ok(())
    })
    .await
}

async fn wait_event(lab: &Lab) -> Result<()> {
    eventually(REACTION, "the conflict is reported on the Service", async || {
        let events = lab.kubectl(["get", "events", "-o", "json"])?;
        let events: Value = serde_json::from_str(&events)?;
        let mut events = events["items"].as_array().into_iter().flatten();
        let event = events.find(|event| event["reason"] == "AddressConflict");
        let event = event.context("there is no such Event")?;
        ensure!(event["involvedObject"]["name"] == "web", "{event}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicted_address_is_not_allocated_until_the_host_is_gone() -> Result<()> {
    let lab = Lab::builder().bare_nodes(2).controllers(1, &[]).start().await?;
    let addresses = ["192.0.2.200/31", "2001:db8::200/127"];
    lab.create_pool_with("lan", json!({ "addresses": addresses, "quarantine": "0s" }))
        .await?;
    lab.start_speakers(&[]).await?;
    let host = lab.client_host()?;
    let own = [VIP4, VIP6];
    for address in own {
        host.netns()
            .ip(&[&format!("address add {address} dev eth0 nodad")])?;
    }
    let both = json!({ "ipFamilyPolicy": "RequireDualStack" });
    lab.create_load_balancer("web", both).await?;
    let others = ["192.0.2.201", "2001:db8::201"];
    eventually(REACTION, "the Service has other addresses", async || {
        let vips = lab.wait_addresses("web", 2).await?;
        let vips = vips.iter().map(ToString::to_string).collect::<Vec<_>>();
        ensure!(vips == others, "{vips:?}");
        Ok(())
    })
    .await?;
    wait_event(&lab).await?;
    for address in own {
        wait_conflict(&lab, address.parse()?, "InUse", &LanHost::CLIENT.mac()).await?;
        host.netns().ip(&[&format!("address del {address} dev eth0")])?;
    }
    for address in others {
        let owner = lab.wait_owner(address.parse()?, None).await?;
        resolves_to(&lab, address, &lab.node(&owner)?.lan().mac()).await?;
    }
    // Conflicted addresses are probed once a minute.
    eventually(
        Duration::from_secs(80),
        "the first two addresses are available again",
        async || {
            let claims = lab.kubectl(["get", "addressclaims", "-o", "name"])?;
            ensure!(claims.lines().count() == 2, "{claims}");
            Ok(())
        },
    )
    .await
}
