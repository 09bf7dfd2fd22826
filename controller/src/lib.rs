//! FerroLB's controller, which allocates addresses from pools to Services of type LoadBalancer.
//!
//! ```text
//!  watches --> project --> Index --> core::allocator --> Executor --> API server
//!                                      ^      |             |
//!                                      |      +--> Events   |
//!                                      +------ outcome -----+
//! ```
//!
//! `core::allocator` makes the allocation decisions. This crate feeds it watch events and executes its API
//! calls. Start reading in [`app`].

#![forbid(unsafe_code)]

mod annotations;
pub mod app;
pub mod args;
mod bgp;
mod checks;
pub mod crd_upgrade;
mod datapath;
mod deprecated;
pub mod events;
pub mod executor;
pub mod gossip_secret;
pub mod metrics;
pub mod patch;
pub mod project;
pub mod reconciler;
mod rollouts;
pub mod speakers;
#[cfg(test)]
mod testing;
mod untyped;
mod withdrawal;

pub use self::deprecated::*;

/// Selects the chart's speaker DaemonSet and its pods.
const SPEAKER_LABELS: &str = "app.kubernetes.io/name=ferrolb,app.kubernetes.io/component=speaker";
