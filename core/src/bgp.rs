//! BGP: what a node advertises, and the sessions that carry it.
//!
//! A router sends a VIP's traffic to the nodes that advertise a route to it, so each node must advertise exactly the
//! VIPs that it can serve. The speaker only dials out and only advertises. It keeps none of a router's routes.
//!
//! For example, a Service with policy Local has the VIP 192.0.2.10, and pods on n1 and n2. On both nodes, [`plan`]
//! yields the route 192.0.2.10/32, [`next_hops`] chooses its next hop, and [`session`] sends it to the router. When
//! n1's pod is gone, n1 withdraws the route. If n1 loses power instead, the router detects that by [`bfd`] or its
//! hold timer.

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
