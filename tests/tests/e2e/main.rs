//! End-to-end tests against a real control plane.
//!
//! The first module of a test's path is its tier: `api` has the control plane alone, `lab` real
//! binaries as processes of node namespaces, `cluster` real nodes that run the chart's pods, and `cilium`
//! such nodes with real Cilium. Modules without tests are what several of these have in common.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "these are tests"
)]

mod api;
mod browser;
mod churn;
mod cilium;
mod cluster;
mod exit;
mod lab;
mod plugin;
mod prometheus;
mod shell;
mod suite;
mod tenant;
mod transcript;
mod workloads;
