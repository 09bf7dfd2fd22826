//! A node's stance on a VIP: keep it, yield it to a healthier peer, or never own it.
//!
//! Only the control plane VIP (the address of the Kubernetes API server) has a stance. Its nodes cannot depend on the
//! API server for shared settings, so each has its own configuration and tells only its own election what to do.
//!
//! Their interface settings can differ too. For a VIP with a stance, the election therefore does not use this node's
//! interface patterns to judge whether a peer is a candidate.
//!
//! [Glossary](crate::glossary): stance.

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
