//! A node's own decision about a VIP, called its *stance*. The control plane VIP uses it, since its group has no API
//! server.
//!
//! Each node of such a group has its own configuration, so a stance is neither cluster state nor gossiped. A peer may
//! also have other interface patterns, so for a VIP with a stance, the election does not apply this node's patterns
//! to peers.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// This node's stance on each VIP that has one.
pub type Stances = BTreeMap<IpAddr, Stance>;

/// How this node takes part in the election of one VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stance {
    /// As the owner, the node keeps the VIP even if a peer is healthier. Requested moves and drains still apply.
    Keep,
    /// As the owner, the node hands the VIP over to a healthier peer, like a Service's VIP.
    Yield,
    /// The node is no candidate, not even as a last resort.
    Abstain,
}
