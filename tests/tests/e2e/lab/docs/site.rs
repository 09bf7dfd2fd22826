//! Builds the documentation site and searches it in headless Chromium. A screenshot goes to the lab's log directory.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::RECONCILE;

use crate::browser::Browser;

/// A search, the section that must be among its first three results, and a part of the answer there.
const QUESTIONS: [[&str; 3]; 5] = [
    [
        "external IP is pending",
        "troubleshooting.html#the-external-ip-stays-pending",
        "loadBalancerClass",
    ],
    [
        "cannot ping the address",
        "troubleshooting.html#ping-fails",
        "answerPing",
    ],
    [
        "ErrImageNeverPull",
        "troubleshooting.html#pods-do-not-start",
        "cargo xtask install",
    ],
    [
        "BGP session down",
        "troubleshooting.html#a-bgp-session-is-down",
        "lastError",
    ],
    [
        "only pod was on the dead node",
        "failover.html#when-the-only-pod-is-on-a-dead-node",
        "tolerationSeconds",
    ],
];

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn search_answers_troubleshooting_questions() -> Result<()> {
        let lab = Lab::builder().bare_nodes(1).start().await?;
        let built = Command::new(Path::new(env!("CARGO_BIN_EXE_ferrolb-lab")).with_file_name("xtask"))
            .arg("docs")
            .env("CARGO_MANIFEST_DIR", chart::source().join("xtask"))
            .env("CARGO_TARGET_DIR", lab.home().path("target"))
            .output()?;
        ensure!(
            built.status.success(),
            "{}",
            String::from_utf8_lossy(&built.stderr)
        );
        let first_page = format!("file://{}", String::from_utf8(built.stdout)?.trim());

        let browser = Browser::start(&lab, &lab.node("n1")?.netns()?).await?;
        for [question, section, answer] in QUESTIONS {
            browser.open(&first_page)?;
            browser.shows("main", "cargo xtask demo").await?;
            browser.click("#mdbook-search-toggle")?;
            eventually(RECONCILE, "the search field opens", async || {
                browser.type_text("#mdbook-searchbar", question)
            })
            .await?;
            browser.shows("#mdbook-searchresults-header", question).await?;
            let (page, anchor) = section.split_once('#').context("no anchor")?;
            let result =
                format!("#mdbook-searchresults li:nth-child(-n+3) a[href*='/{page}'][href$='#{anchor}']");
            let results = browser
                .evaluate("[...document.querySelectorAll('#mdbook-searchresults a')].map(a => a.href)")?;
            browser.screenshot(&lab, "light", "search")?;
            browser
                .click(&result)
                .with_context(|| format!("{question:?} finds {results:#}"))?;
            browser.shows("main", answer).await?;
        }
        Ok(())
    }
}
