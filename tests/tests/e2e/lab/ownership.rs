//! VIP ownership with real kernels and clients: election, failover, handover, withdrawal and API server
//! outages.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, LabBuilder, Owned};
use ferrolb_tests::logs;
use serde_json::Value;

use crate::suite::sized;

mod claims;
mod disturbances;
mod exclude_label;
mod exposure;
mod failover;
mod gain;
mod grace;
mod handover;
mod health;
mod interruption;
mod large;
mod local;
mod one_pod;
mod outage;
mod outage_faults;
mod partition;
mod patterns;
mod renumbered;
mod requested_moves;
mod spread;
mod state_transfer;

/// The candidate nodes.
pub(super) const OWNERS: [&str; 3] = ["n1", "n2", "n3"];

/// Three candidates, and the endpoints on a fourth node, so that a fault affects only the owner.
pub(super) fn four_nodes() -> LabBuilder {
    four_monitored_nodes().keep_nodes_ready()
}

/// Like [`four_nodes`], but a node that loses its power or the API server becomes NotReady.
fn four_monitored_nodes() -> LabBuilder {
    Lab::builder()
        .process_nodes(4)
        .candidates(&OWNERS)
        .web(&["n4"])
        .speakers(&[])
}

/// How often each failover and handover is repeated. Rounds alternate between IPv4 and IPv6.
fn round_count() -> usize {
    sized(2, 10)
}

/// Fails unless a VIP is owned as before.
async fn check_unmoved(lab: &Lab, vip: IpAddr, before: &Owned) -> Result<()> {
    let owned = lab.wait_owned(vip).await?;
    ensure!(owned == *before, "{vip} went from {before:?} to {owned:?}");
    Ok(())
}

/// The owner changes that a node's speaker has logged, across restarts.
fn logged_moves(lab: &Lab, name: &str) -> Result<Vec<Value>> {
    let log = lab.node(name)?.speaker()?.read_log()?;
    logs::select(&log, "owner_changed")
}

/// The logged changes that gave a VIP to a node that had not owned it.
fn acquisitions(lab: &Lab, vip: IpAddr, node: &str) -> Result<Vec<Value>> {
    let mut moves = logged_moves(lab, node)?;
    moves.retain(|change| change["vip"] == vip.to_string() && change["to"] == node && change["from"] != node);
    Ok(moves)
}
