//! Each speaker publishes its node's state, and writes it only on change.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::node_state::FaultReason;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::product::NAMESPACE;
use ferrolb_tests::lab::{Lab, eventually, throughout, writes};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use crate::plugin::Plugin;

const FLAGS: [&str; 2] = [
    "--failover-profile=relaxed",
    "--proxy-health-url=http://127.0.0.1:7983/readyz",
];

/// Longer than a restarted speaker takes to compare its state with the stored one.
const QUIET: Duration = Duration::from_secs(6);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn node_states_follow_changes_and_nothing_else() -> Result<()> {
        let lab = Lab::builder()
            .bare_nodes(2)
            .keep_nodes_ready()
            .crds()
            .start()
            .await?;
        lab.create_namespace(NAMESPACE).await?;
        lab.nodes().iter().try_for_each(Node::start_datapath)?;
        lab.node("n1")?.wait_datapath(1).await?;
        lab.node("n2")?.wait_datapath(1).await?;

        starts_without_the_crd(&lab).await?;
        describes_the_node(&lab).await?;
        ignores_churn_and_restarts(&lab).await?;
        names_the_peer_with_another_key(&lab).await?;

        // The node's DHCP lease ends, and the Node object keeps the address.
        let n2 = lab.node("n2")?;
        let address = n2.lan().ipv4().to_string();
        n2.netns()?.ip(&[&format!("addr del {address}/24 dev eth0")])?;
        lab.wait_fault("n2", FaultReason::NodeAddressMissing, &[&address])
            .await?;
        Plugin::of(&lab).expect("status", 1, &["Node n2 (NodeUnreachable)", &address, "DHCP"])?;
        Ok(())
    }
}

async fn starts_without_the_crd(lab: &Lab) -> Result<()> {
    lab.kubectl(["delete", "crd", "nodestates.ferrolb.io"])?;
    lab.start_speakers(&FLAGS).await?;
    let n1 = lab.node("n1")?;
    let warnings = || logs::select(&n1.speaker()?.read_log()?, "node_state_write_failed");
    eventually(REACTION, "the speaker names the missing CRD", async || {
        let warnings = warnings()?;
        ensure!(
            warnings
                .iter()
                .any(|line| logs::mentions(line, "fix", "kubectl apply")),
            "{warnings:?}"
        );
        Ok(())
    })
    .await?;
    throughout(Duration::from_millis(500), "retries are not logged", async || {
        ensure!(warnings()?.len() == 1, "{:?}", warnings()?);
        n1.wait_speaker_ready().await
    })
    .await?;
    lab.install_crds().await
}

async fn describes_the_node(lab: &Lab) -> Result<()> {
    for (node, peer) in [("n2", "n1"), ("n1", "n2")] {
        let state = lab
            .wait_node_state(node, |state| {
                state.gossip.heard == [peer] && state.summary.path == "direct"
            })
            .await?;
        let uid = lab.kubectl(["get", "node", node, "--output=jsonpath={.metadata.uid}"])?;
        let owner = json!([{"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid}]);
        assert_eq!(json!(state.metadata.owner_references), owner);
        let lan = lab.node(node)?.lan();
        let eth0 = json!({
            "name": "eth0", "macAddress": lan.mac(), "internalIP": lan.ipv4(),
            "subnets": ["192.0.2.0/24", "2001:db8::/64", "fe80::/64"], "defaultRoutes": ["IPv4", "IPv6"],
        });
        assert_eq!(json!(state.spec.network.interfaces.first()), eth0);
    }
    let table = lab.kubectl(["get", "nodestates", "--output=wide"])?;
    println!("{table}");
    let words = table.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "NAME INTERFACES PEERS PATH FAULTS AGE",
        "n1 eth0,mgmt 1/1 direct <none>",
        " relaxed ",
    ] {
        ensure!(words.contains(expected), "no {expected:?} in {table}");
    }
    Ok(())
}

async fn ignores_churn_and_restarts(lab: &Lab) -> Result<()> {
    let before = writes::count(&lab.client()).await?;
    lab.node("n1")?.netns()?.ip(&[
        "link add veth1 up type veth peer name eni1",
        "link set eni1 up",
        "addr add 2001:db8::aaaa/64 dev eth0 valid_lft 3 preferred_lft 1",
    ])?;
    let n2 = lab.node("n2")?;
    n2.term_speaker().await?;
    n2.start_speaker()?;
    n2.wait_speaker_ready().await?;
    throughout(QUIET, "no NodeState is written", async || {
        let new = writes::between(&before, &writes::count(&lab.client()).await?);
        ensure!(new.keys().all(|write| !write.ends_with("nodestates")), "{new:?}");
        Ok(())
    })
    .await
}

/// The speakers share one key file, so n1 is frozen while that holds the new key, and then finds it invalid.
async fn names_the_peer_with_another_key(lab: &Lab) -> Result<()> {
    let (n1, n2, file) = (lab.node("n1")?, lab.node("n2")?, lab.home().path("gossip-key"));
    n2.kill_speaker()?;
    n1.freeze_speaker()?;
    fs::write(&file, "another key that is long enough to be one")?;
    n2.start_speaker()?;
    eventually(REACTION, "n2 has read the key", async || {
        n2.speaker_admin("/livez").await
    })
    .await?;
    fs::write(&file, "invalid")?;
    n1.thaw_speaker()?;
    lab.wait_fault("n1", FaultReason::GossipKeyMismatch, &["n2"])
        .await?;
    lab.wait_node_state("n1", |state| state.gossip.missing == ["n2"])
        .await?;
    Plugin::of(lab).expect("doctor", 1, &["Node n1 (GossipKeyMismatch)", "Affected: n2"])?;
    Ok(())
}
