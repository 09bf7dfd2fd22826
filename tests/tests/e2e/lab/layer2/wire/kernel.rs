//! Interoperation with Linux: resolution, reachability checks and DAD on a client, and kernel replies on a
//! node.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::node_state::FaultReason;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;
use serde_json::{Value, json};

use super::{VIP4, VIP6, allocate, resolves_to, start};

#[tokio::test(flavor = "multi_thread")]
async fn linux_host_resolves_verifies_and_detects_a_vip_as_duplicate() -> Result<()> {
    let lab = start(1).await?;
    let mac = lab.node("n1")?.lan().mac();
    let client = lab.client_host()?;
    for vip in [VIP4, VIP6] {
        allocate(&lab, "lan", vip).await?;
        resolves_to(&lab, vip, &mac).await?;
        // Verification is by unicast: a speaker that answers broadcasts only would fail here.
        client
            .netns()
            .ip(&[&format!("neigh change {vip} lladdr {mac} dev eth0 nud probe")])?;
        eventually(REACTION, "the client has verified its neighbor", async || {
            let entry = client.exec("ip", &["neigh", "show", vip, "dev", "eth0"])?;
            ensure!(entry.contains("REACHABLE"), "{entry}");
            Ok(())
        })
        .await?;
    }

    client.netns().sysctl(&[
        ("net/ipv6/conf/all/accept_dad", "1"),
        ("net/ipv6/conf/eth0/accept_dad", "1"),
        ("net/ipv6/conf/eth0/dad_transmits", "1"),
    ])?;
    client.netns().ip(&[&format!("addr add {VIP6}/64 dev eth0")])?;
    eventually(REACTION, "the kernel finds the address taken", async || {
        let output = client.exec("ip", &["-6", "addr", "show", "dev", "eth0"])?;
        ensure!(output.contains("dadfailed"), "{output}");
        Ok(())
    })
    .await
}

/// Mimics kube-proxy in IPVS mode, without needing the kernel module.
#[tokio::test(flavor = "multi_thread")]
async fn kernel_replies_for_a_vip_are_reported_with_the_fix() -> Result<()> {
    let lab = start(1).await?;
    let node = lab.node("n1")?;
    allocate(&lab, "lan", VIP4).await?;
    resolves_to(&lab, VIP4, &node.lan().mac()).await?;
    let answered = async |expected: Value| {
        eventually(
            REACTION,
            &format!("{expected} is answered by the kernel"),
            async || {
                let state: Value = serde_json::from_str(&node.speaker_admin("/debug/state").await?.body)?;
                let found = &state["api"]["answeredByKernel"];
                ensure!(*found == expected, "{found}");
                Ok(())
            },
        )
        .await
    };
    answered(json!({})).await?;
    node.netns()?.ip(&[&format!("addr add {VIP4}/32 dev lo")])?;
    answered(json!({VIP4: "lo"})).await?;
    let log = node.speaker()?.read_log()?;
    let lines = logs::select(&log, "kernel_answers_vip")?;
    let line = lines.first().context("no kernel_answers_vip event")?;
    ensure!(
        logs::mentions(line, "message", "strictARP") && line["first"] == VIP4,
        "{line}"
    );
    lab.wait_fault("n1", FaultReason::KernelAnswers, &["lo"]).await?;

    // What strictARP does.
    node.netns()?.sysctl(&[("net/ipv4/conf/all/arp_ignore", "1")])?;
    answered(json!({})).await
}
