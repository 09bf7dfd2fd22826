//! Generates the plugin's output in `docs/troubleshooting.md` from a running cluster.

use anyhow::{Context, Result};
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::json;

use super::check;
use crate::plugin::Plugin;
use crate::tenant::Tenant;

/// The characters that fit into a code block of the site without scrolling.
const WIDTH: usize = 84;

#[tokio::test(flavor = "multi_thread")]
async fn output_is_up_to_date() -> Result<()> {
    let lab = Lab::builder()
        .process_nodes(2)
        .keep_nodes_ready()
        .pool(&["192.0.2.200-192.0.2.240"])
        .controllers(1, &["--leader-elect=false"])
        .start()
        .await?;
    let (plugin, tenant) = (Plugin::of(&lab), Tenant::new(&lab, "default").await?);
    lab.run_app(WEB, &["n1"]).await?;
    let ports = json!([{"port": 80, "targetPort": 8080}]);
    tenant
        .service(WEB, json!({"spec": {"selector": {"app": WEB}, "ports": ports}}))
        .await?;
    lab.start_serving(&VIPS[..1], &["--failover-profile=relaxed"])
        .await?;
    let settled = ["no fault in ARP or TCP", "Ping:", "n2 Candidate"];
    check_output(&plugin, "explain web", 0, &settled).await?;

    let typo = json!({"spec": {"selector": {"app": "wkii"}}});
    tenant.service("wiki", typo).await?;
    lab.wait_owner("192.0.2.201".parse()?, None).await?;
    let outside_pool = json!({
        "metadata": {"annotations": {"ferrolb.io/load-balancer-ips": "192.0.2.80"}},
        "spec": {"selector": {"app": WEB}},
    });
    tenant.service("blog", outside_pool).await?;
    tenant.is_refused("blog", "AddressNotInPool").await?;
    check_output(&plugin, "doctor", 1, &["(NoEndpoints)", "(CheckSkipped)"]).await
}

/// Compares the page's part for a command with its output, which is complete once it has all the texts.
async fn check_output(plugin: &Plugin, command: &str, code: i32, texts: &[&str]) -> Result<()> {
    eventually(RECONCILE, "the page has the output", async || {
        let printed = plugin.expect(command, code, texts)?.stdout;
        let output = without_chart_warnings(&printed);
        let block = format!("```text\n$ kubectl ferrolb {command}\n{output}\n```\n");
        check("docs/troubleshooting.md", &[(command, block)]).context(output)
    })
    .await
}

/// The lab runs FerroLB without the chart, so this leaves out the warnings about that, and their fixes.
fn without_chart_warnings(printed: &str) -> String {
    let mut kept = Vec::new();
    let mut lines = printed.lines();
    while let Some(line) = lines.next() {
        if line.contains("(NotInstalled)") {
            lines.next();
        } else {
            kept.push(wrapped(line));
        }
    }
    kept.join("\n").trim().to_owned()
}

/// Breaks a long line between words, and indents the rest.
fn wrapped(line: &str) -> String {
    let mut lines = Vec::new();
    let mut current = String::new();
    for word in line.split_inclusive(' ') {
        if current.len() + word.len() > WIDTH {
            lines.push(current.trim_end().to_owned());
            current = " ".repeat(6);
        }
        current += word;
    }
    lines.push(current);
    lines.join("\n")
}
