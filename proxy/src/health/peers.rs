//! The liveness of the other nodes.
//!
//! A node's nftables rules answer probes, not its proxy. An answer therefore shows that the node forwards
//! packets, even while its proxy and speaker restart or get no CPU time.
//!
//! An answer does not show that the node's pods run. Each proxy therefore also sends heartbeats, to its own rules and
//! to its peers'. Rules that hear none from their own proxy report that, and their node is then on standby.
//!
//! The speaker's membership would not do, because a node whose speaker is dead still serves its connections.
//!
//! A node without rules refuses probes, and a dead one is silent. Only the first leaves its Services to kube-proxy,
//! which would keep sending connections to the second. A node that has never answered may have a firewall and no proxy,
//! and counts as lacking one after two minutes. A node that had rules is probably booting, and gets the same time.

mod link;
mod liveness;
mod prober;

pub(crate) use self::link::Link;
pub(crate) use self::liveness::heartbeat_timeout;
#[cfg(test)]
pub(crate) use self::liveness::{Liveness, Replies, heartbeat_interval};
pub(crate) use self::prober::{Prober, Target, Targets};
