//! Generates the plugin's output in `docs/troubleshooting.md` from a running cluster.

use anyhow::Result;
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::json;

use super::check;
use crate::plugin::Plugin;
use crate::tenant::Tenant;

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
    let explain = transcript(&plugin, "explain web", 0, &settled).await?;

    tenant
        .service("wiki", json!({"spec": {"selector": {"app": "wkii"}}}))
        .await?;
    lab.wait_addresses("wiki", 1).await?;
    lab.wait_owner("192.0.2.201".parse()?, None).await?;
    let request = json!({"ferrolb.io/load-balancer-ips": "192.0.2.53"});
    tenant
        .service("dns", json!({"metadata": {"annotations": request}}))
        .await?;
    tenant.is_refused("dns", "AddressNotInPool").await?;
    let doctor = transcript(&plugin, "doctor", 1, &["(NoEndpoints)"]).await?;

    check(
        "docs/troubleshooting.md",
        &[("explain", explain), ("doctor", doctor)],
    )
}

/// A code block with the command and its output, once that has the exit code and all the texts.
async fn transcript(plugin: &Plugin, command: &str, code: i32, texts: &[&str]) -> Result<String> {
    let ran = eventually(RECONCILE, "the output is complete", async || {
        plugin.expect(command, code, texts)
    })
    .await?;
    let mut output = String::new();
    let mut lines = ran.stdout.lines();
    while let Some(line) = lines.next() {
        // The lab runs FerroLB without the chart, so leave out that warning and its fix.
        if line.contains("(NotInstalled)") {
            lines.next();
        } else {
            output += line;
            output += "\n";
        }
    }
    let output = output.trim();
    Ok(format!("```text\n$ kubectl ferrolb {command}\n{output}\n```\n"))
}
