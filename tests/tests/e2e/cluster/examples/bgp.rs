//! Connects the lab's router to `examples/bgp.yaml`, with the configuration that the plugin prints.

use anyhow::Result;
use ferrolb_crds::bgp::PASSWORDS_SECRET;
use ferrolb_tests::bgp::{Router, Software};
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::node::Node;

use super::wait_served;

const PEER: &str = "example-router";

/// The address in the README.
const VIP: &str = "192.168.50.1";

/// Runs a router until it forwards a client to the Service through every node.
pub(super) async fn is_routed(lab: &Lab, software: Software) -> Result<()> {
    let router = Router::start(lab, lab.router()?, software, PEER).await?;
    let nodes = lab.nodes().iter().map(Node::name).collect();
    router.wait_entry_nodes(lab, &[VIP.parse()?], &nodes).await?;
    wait_served(&lab.remote_host()?, VIP, "web-").await
}

/// Adds a password, which the chart's roles must let the speakers read.
pub(super) fn add_password(lab: &Lab) -> Result<()> {
    let (namespace, entry) = (chart::NAMESPACE, "--from-literal=router=example");
    lab.kubectl([
        "-n",
        namespace,
        "create",
        "secret",
        "generic",
        PASSWORDS_SECRET,
        entry,
    ])?;
    let patch = r#"--patch={"spec": {"passwordKey": "router"}}"#;
    lab.kubectl(["patch", "bgppeer", PEER, "--type=merge", patch])?;
    Ok(())
}
