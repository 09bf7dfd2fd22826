//! Detects dead nodes within a fraction of a second, so that new connections avoid their pods.
//!
//! The speakers' membership protocol cannot do this job, because a node whose speaker is dead still serves its
//! connections. The proxy sends two kinds of UDP packet instead:
//!
//! - A *liveness probe* is answered by the peer's nftables rules, not by its proxy. An answer shows that the node
//!   forwards packets, even while its proxy and speaker restart or get no CPU time.
//! - A *heartbeat* shows that programs still run on the sender. A proxy sends heartbeats to its own rules and to its
//!   peers' rules. Rules that hear none from their own proxy report that, and their node is then on *standby*.
//!
//! A dead node is silent, whereas a node without rules refuses probes with an ICMP error. Only a node without rules
//! makes its Services fall back, because kube-proxy would keep sending connections to a dead one. Two cases count as
//! lacking a proxy only after two minutes: a node that has never replied, which may have a firewall, and a node that
//! has lost its rules, which is probably booting.
//!
//! # Example
//!
//! With the default settings, n2 loses power. Within 200 ms, n1 marks it `Suspect` and sends it no new flows. After the
//! grace period of 5 s, n2 is `Down`, and its connections are reset. When n2 answers again, it is `Answering` for
//! 500 ms, then `Joining`, and `Up` after 2 s.
//!
//! [`prober`] sends the packets, [`liveness`] derives each peer's state, and [`mod@link`] checks whether this node is
//! the one that was cut off.

mod link;
mod liveness;
mod prober;
mod targets;

pub(crate) use self::link::Link;
pub(crate) use self::liveness::heartbeat_timeout;
#[cfg(test)]
pub(crate) use self::liveness::{Liveness, Replies, heartbeat_interval};
pub(crate) use self::prober::{Prober, Target, Targets};
pub(crate) use self::targets::targets;
