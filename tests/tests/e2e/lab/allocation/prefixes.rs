//! Pools with `followPrefix`, behind radvd and dnsmasq.

mod full {
    mod alone;
}
mod managers;
mod router;
mod site;

use anyhow::Result;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::manual;
use ferrolb_tests::timeouts::{REACTION, RECONCILE};

use self::router::{TIDY, address, radvd};
use self::site::Site;
use crate::plugin::Plugin;

const PAGE: &str = "ipv6-prefix.md";

async fn wait_reachable(lab: &Lab, prefix: u16, suffix: u16) -> Result<()> {
    let (client, vip) = (lab.remote_host()?, address(prefix, suffix));
    eventually(RECONCILE, &format!("{vip} serves"), || client.http_get(vip, 80))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manual_works_and_doctor_leads_to_it() -> Result<()> {
    let site = Site::start().await?;
    let (lab, user) = (&site.lab, Plugin::of(&site.lab));
    let router = radvd(lab, &[(0xa, TIDY)])?;
    lab.start_speakers(&["--failover-profile=relaxed"]).await?;
    for (_, manifests) in manual::yaml_examples()?
        .iter()
        .filter(|(page, _)| page.ends_with(PAGE))
    {
        lab.apply(&manifests.replace("192.168.1.", "192.0.2."))?;
    }
    wait_reachable(lab, 0xa, 0x110).await?;
    let [check] = manual::commands(PAGE, "Check the result")?;
    user.paste(&check)?
        .expect(0, &["2001:db8:a::/64", "2001:db8:a::110"])?;
    site.wait_doctor(None).await?;

    lab.kubectl(["annotate", "service", "web", "ferrolb.io/load-balancer-ips-"])?;
    let fixed = r#"{"spec": {"followPrefix": false, "addresses": ["192.0.2.210", "2001:db8:a::100/120"]}}"#;
    lab.kubectl(["patch", "addresspool", "lan", "--type=merge", "-p", fixed])?;
    site.wait_doctor(None).await?;
    router.term()?;
    router.wait(REACTION).await?;
    let _router = radvd(lab, &[(0xb, TIDY)])?;
    site.wait_doctor(Some("spec.followPrefix")).await?;
    let [enable] = manual::commands(PAGE, "Convert an existing pool")?;
    user.paste(&enable)?.expect(0, &["patched"])?;
    wait_reachable(lab, 0xb, 0x110).await?;
    site.wait_doctor(None).await
}
