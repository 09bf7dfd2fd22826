//! Tests that run the real binaries as processes in per-node network namespaces, grouped by feature.

mod address_check;
mod allocation;
mod bgp;
mod compatibility;
mod control_plane;
pub(crate) mod datapath;
mod docs;
mod harness;
mod layer2;
mod monitoring;
mod ownership;
mod plugin;
mod speaker;
mod vm;
