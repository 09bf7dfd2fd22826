//! `kubectl ferrolb ui` in headless Chromium, through a failover. Screenshots go to the lab's log directory.
//!
//! The plugin and the browser run in a node's network namespace, which has no route to the internet.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::json;

use crate::browser::Browser;
use crate::plugin::Plugin;
use crate::tenant::{Tenant, asking};

const MARKUP: &str = "<img src=x><b>pool</b>";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_page_follows_a_failover() -> Result<()> {
        let lab = Lab::builder()
            .bare_nodes(3)
            .controllers(1, &["--leader-elect=false"])
            .speakers(&["--failover-profile=balanced"])
            .start()
            .await?;
        let tenant = Tenant::new(&lab, "default").await?;
        tenant
            .pool(
                "home",
                json!({"addresses": ["192.0.2.200-192.0.2.215"], "autoAssign": true}),
            )
            .await?;
        for name in ["web", "dns", "mail", "git", "media"] {
            tenant.service(name, json!({})).await?;
            lab.wait_owner(lab.wait_addresses(name, 1).await?[0], None)
                .await?;
        }
        Plugin::of(&lab).expect("move web n2", 0, &[])?;

        let netns = lab.node("n1")?.netns()?;
        let ui = Launch::new("ui", &netns, lab.artifacts().tools().join("kubectl-ferrolb"));
        let ui = ui
            .args(["ui"])
            .env("KUBECONFIG", lab.home().pki("admin.kubeconfig"))
            .start(lab.home())?;
        let url = eventually(RECONCILE, "the plugin prints its URL", async || {
            let log = ui.read_log()?;
            Ok(log
                .split(' ')
                .find(|word| word.starts_with("http://127.0.0.1:"))
                .context(log.clone())?
                .to_owned())
        })
        .await?;
        let foreign = netns.exec(
            "curl",
            &["-si", "-H", "Host: other.example", &format!("{url}status")],
        )?;
        ensure!(
            foreign.starts_with("HTTP/1.1 403") && !foreign.contains("192.0.2"),
            "{foreign}"
        );

        let browser = Browser::start(&lab, &netns).await?;
        browser.open(&url)?;
        browser.shows("[data-node=n2]", "default/web").await?;
        browser.shows("#pools", "5 of 16 IPv4").await?;
        lab.node("n2")?.kill_speaker()?;
        let owner = lab.wait_owner("192.0.2.200".parse()?, Some("n2")).await?;
        browser
            .shows(&format!("[data-node={owner}]"), "default/web")
            .await?;
        browser
            .shows("#moves", &format!("192.0.2.200 from n2 to {owner} (NodeDown)"))
            .await?;
        browser.shows("[data-node=n2]", "No addresses").await?;
        let light = browser.screenshot(&lab, "light", "failover")?;

        tenant.service("typo", asking(MARKUP)).await?;
        browser.shows("#problems", MARKUP).await?;
        ensure!(
            browser.screenshot(&lab, "dark", "problem")? != light,
            "the page ignores the color scheme"
        );
        browser.click("#problems [data-target='default/typo']")?;
        browser.shows("#explanation", MARKUP).await?;
        assert_eq!(
            browser.evaluate("document.querySelectorAll('img, b').length")?,
            0,
            "cluster text became markup"
        );
        browser.click("dialog form button")?;
        browser.click("#nodes [data-target='default/web']")?;
        browser.shows("#explanation", &format!("{owner} on eth0")).await?;
        browser.screenshot(&lab, "light", "explanation")?;

        ui.kill()?;
        browser.shows("#state", "Not up to date").await
    }
}
