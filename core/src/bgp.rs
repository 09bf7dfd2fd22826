//! BGP: what a node advertises, and the sessions that carry it.
//!
//! The speaker only dials out and only advertises. It keeps none of a router's routes.

pub mod bfd;
pub mod community;
pub mod config;
pub mod failure;
pub mod next_hops;
pub mod plan;
pub mod routes;
pub mod session;
mod wire;

/// How long a router waits for a restarting speaker: graceful restart keeps its routes, and BFD is suspended.
const RESTART_SECONDS: u16 = 30;
