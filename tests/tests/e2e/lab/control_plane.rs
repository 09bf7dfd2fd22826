//! The control plane VIP: `ferrolb-speaker control-plane` on three nodes.
//!
//! Only `cluster` runs API servers, because a node can own the VIP without a healthy one.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::ha::{HaLab, HaNode};
use ferrolb_tests::lab::host::Served;
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;

mod cluster;
mod conflicts;
mod membership;
mod start;

/// RKE2's supervisor port.
const SUPERVISOR_PORT: u16 = 9345;

/// Starts the test server on every node's supervisor port, and waits until all listen.
async fn start_servers(lab: &HaLab) -> Result<Vec<Process>> {
    let mut servers = Vec::new();
    for node in lab.nodes() {
        servers.push(node.start_server(SUPERVISOR_PORT)?);
        wait_served(lab, node.lan().ipv4().into()).await?;
    }
    Ok(servers)
}

/// Waits until the client gets a response from the supervisor port.
async fn wait_served(lab: &HaLab, address: IpAddr) -> Result<Served> {
    eventually(REACTION, &format!("{address} is served"), async || {
        lab.client_host().http_get(address, SUPERVISOR_PORT).await
    })
    .await
}

/// Fails unless a node reports a fault in its metrics, and in its log with the fix.
async fn check_fault(node: &HaNode, fault: Fault) -> Result<()> {
    ensure!(
        node.has_fault(fault).await?,
        "no {fault:?} in the metrics of {}",
        node.name()
    );
    let lines = logs::select(&node.program().process()?.read_log()?, "control_plane_fault")?;
    let is_logged = lines
        .iter()
        .any(|line| line["reason"] == fault.as_str() && line["fix"] == fault.fix());
    ensure!(is_logged, "no {fault:?} in the log of {}: {lines:?}", node.name());
    Ok(())
}
