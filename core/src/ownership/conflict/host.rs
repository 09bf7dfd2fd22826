//! Describes another host that announced or answered for a VIP: the input of conflict detection.

use crate::k8s::node::NodeName;
use crate::net::interface::MacAddress;

/// A host that announced or answered for a VIP on the LAN.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ConflictingHost {
    /// The source address of its frames.
    pub mac: MacAddress,
    /// The Node with that address, if the driver knows it. Gossip only identifies peers that have been heard.
    pub node: Option<NodeName>,
    /// Whether it replied to this node's probe for the VIP.
    pub answers: bool,
}
