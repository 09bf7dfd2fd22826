//! What the address check may connect to behind a VIP.

use std::net::IpAddr;

use crate::k8s::node::NodeName;

/// The most ports of an address or a pod that are checked.
pub const MAX_PORTS: usize = 16;

/// The Services of a VIP whose endpoints are all expected to serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct CheckTarget {
    /// Their TCP ports.
    pub ports: Vec<u16>,
    /// One ready pod per EndpointSlice and node.
    pub pods: Vec<ReadyPod>,
    /// A Service may admit one prober and not another.
    pub has_source_ranges: bool,
    /// A node sends all of a prober's connections to one pod.
    pub has_session_affinity: bool,
}

/// A pod that can be probed without the service proxy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadyPod {
    pub(crate) node: NodeName,
    pub(crate) address: IpAddr,
    pub(crate) ports: Vec<u16>,
}

impl ReadyPod {
    /// Takes the pod's TCP ports.
    pub fn new(node: NodeName, address: IpAddr, ports: impl IntoIterator<Item = u16>) -> Self {
        let ports = ports.into_iter().take(MAX_PORTS).collect();
        Self { node, address, ports }
    }
}
