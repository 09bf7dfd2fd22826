//! The proxies with `--cilium`, whose bypass program runs here ahead of kube-proxy. `--cilium` of `cargo xtask test`
//! has the tests with real Cilium.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{Loss, Scenario, Stage};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use super::{LOAD, check};

const SERVICE: &str = "cluster";

/// What Cilium's `installNoConntrackIptablesRules` does to the packets that test for it.
const NO_CONNTRACK: &str = "table inet imitation { chain raw { type filter hook prerouting priority raw
    tcp dport 7978 notrack; }; }";

#[tokio::test(flavor = "multi_thread")]
async fn steers_unmasqueraded_and_only_while_replies_are_translated() -> Result<()> {
    let stage = Stage::start(3).await?;
    let lab = stage.lab();
    give_each_proxy_a_bpf_file_system(lab)?;
    let flags = [
        "--cilium",
        "--bpf-directory=/mnt",
        "--masquerade",
        "--reset-grace-ms=0",
    ];
    stage.enable_datapath_with(&flags).await?;
    eventually(SETTLING, "each proxy has tested both families", async || {
        let leases = lab.kubectl(["get", "leases", "--all-namespaces", "--output=json"])?;
        ensure!(leases.matches("translates_replies").count() == 6, "{leases}");
        Ok(())
    })
    .await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    let (one, other) = (stage.node(0)?, stage.node(1)?);
    scenario.move_vips([one, other, other, one]).await?;
    scenario.fail(one, Loss::Power, false).await?;
    check(&scenario.finish().await?)?;

    let pin = |step| json!({"metadata": {"annotations": {"ferrolb.io/datapath": step}}});
    lab.patch_service(SERVICE, &pin("masquerade")).await?;
    wait_condition(lab, "False Pinned Cilium handles new connections").await?;

    // Not even a pin may steer to a pod whose replies are lost.
    lab.patch_service(SERVICE, &pin("direct")).await?;
    for node in [other, stage.node(2)?] {
        node.exec("nft", &[NO_CONNTRACK])?;
    }
    wait_condition(lab, "False EbpfDatapath").await?;
    wait_condition(lab, "installNoConntrackIptablesRules=false").await
}

fn give_each_proxy_a_bpf_file_system(lab: &Lab) -> Result<()> {
    let wrapper = lab.home().path("ferrolb-proxy");
    let proxy = lab.artifacts().proxy();
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -ec 'mount -t bpf bpf /mnt; exec \"$@\"' sh '{}' \"$@\"\n",
        proxy.display()
    );
    fs::write(&wrapper, script)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    for node in lab.nodes() {
        node.set_datapath_program(wrapper.clone());
    }
    Ok(())
}

/// Waits until the status, reason and message of the Service's Datapath condition contain this text.
async fn wait_condition(lab: &Lab, text: &str) -> Result<()> {
    let output = "--output=jsonpath={range .status.conditions[*]}{.status} {.reason} {.message}; {end}";
    eventually(SETTLING, text, async || {
        let conditions = lab.kubectl(["get", "service", SERVICE, output])?;
        ensure!(conditions.contains(text), "{conditions}");
        Ok(())
    })
    .await
}
