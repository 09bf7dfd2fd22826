//! The control plane VIP: `ferrolb-speaker control-plane` on three nodes.
//!
//! Only `cluster` runs API servers, because a node can own the VIP without a healthy one.

use anyhow::{Result, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::ha::HaNode;
use ferrolb_tests::logs;

mod cluster;
mod conflicts;
mod membership;
mod start;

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
