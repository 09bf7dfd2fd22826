//! Shared code for the end-to-end tests, the demo and the benchmarks: a Kubernetes lab in network namespaces, and
//! tools to observe it.
//!
//! The lab runs the upstream control plane, kube-proxy and kubelet, and FerroLB's real binaries, over kernel links.

// This crate is not released, so its types may change freely.
#![allow(clippy::exhaustive_enums, clippy::exhaustive_structs)]

pub mod allocations;
pub mod bench;
pub mod bgp;
pub mod chart;
pub mod cluster;
pub mod demo;
pub mod ingress;
#[cfg(test)]
mod invariants;
pub mod lab;
pub mod logs;
pub mod manual;
pub mod one_pod;
pub mod oracle;
pub mod release;
mod simulation;
pub mod survival;
pub mod timeouts;
