//! The kinds of node, and the programs that run on them besides FerroLB.

pub mod agent;
pub(super) mod app;
pub(super) mod cgroups;
pub mod guest;
pub mod kube_proxy;
pub(super) mod machine;
pub mod node;
pub mod node_init;
pub(super) mod pod_node;
pub mod ssh;
pub(super) mod timers;
