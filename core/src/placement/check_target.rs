//! What the address check may connect to behind a VIP.
//!
//! The address check connects to a VIP to test that its owner forwards traffic. It can also connect to a pod directly,
//! to tell a broken node from a broken application.
//!
//! [Glossary](crate::glossary): address check.

use std::net::IpAddr;
use std::ops::Range;

use crate::k8s::node::NodeName;

/// The maximum number of ports that are checked per address, and per pod.
pub const MAX_PORTS: usize = 16;

/// The ports and pods behind a VIP. Only Services whose endpoints are all expected to serve are included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct CheckTarget {
    /// The Services' TCP ports.
    pub ports: Vec<u16>,
    /// One ready pod per EndpointSlice and node.
    pub pods: Vec<ReadyPod>,
    /// Whether a Service has `loadBalancerSourceRanges`, which may admit one probing node and not another.
    pub has_source_ranges: bool,
    /// Whether a Service has session affinity, so that all connections from one probing node go to the same pod.
    pub has_session_affinity: bool,
    pub(crate) services: Vec<ServiceRanges>,
}

/// The positions of one Service's ports and pods in a [`CheckTarget`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ServiceRanges {
    ports: Range<usize>,
    pods: Range<usize>,
}

/// Whether [`CheckTarget::add_service`] has included a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Inclusion {
    /// The Service's ports and pods were added.
    Included,
    /// Left out, because no connection could succeed.
    NoReadyPod,
    /// Left out, because some connections would fail through any node.
    PublishesUnreadyPod,
}

impl CheckTarget {
    /// Adds one of the VIP's Services, if every connection to it should succeed.
    ///
    /// `slices` yields the ready pods of each of the Service's EndpointSlices, or `None` for a slice that also
    /// publishes an unready pod.
    pub fn add_service<'a>(
        &mut self,
        tcp_ports: impl IntoIterator<Item = u16>,
        slices: impl IntoIterator<Item = Option<&'a [ReadyPod]>>,
    ) -> Inclusion {
        let mut pods = Vec::new();
        for slice in slices {
            let Some(ready) = slice else {
                return Inclusion::PublishesUnreadyPod;
            };
            pods.extend_from_slice(ready);
        }
        if pods.is_empty() {
            return Inclusion::NoReadyPod;
        }
        let first_port = self.ports.len();
        let first_pod = self.pods.len();
        self.ports.extend(tcp_ports);
        self.pods.extend(pods);
        self.services.reserve_exact(1);
        self.services.push(ServiceRanges {
            ports: first_port..self.ports.len(),
            pods: first_pod..self.pods.len(),
        });
        Inclusion::Included
    }

    /// The pods of the Service that has `port`, or all pods if the port did not come from [`Self::add_service`].
    pub(crate) fn pods_behind(&self, port: u16) -> &[ReadyPod] {
        let service = self.services.iter().find(|service| {
            let mut positions = service.ports.clone();
            positions.any(|position| self.ports.get(position) == Some(&port))
        });
        service
            .and_then(|service| self.pods.get(service.pods.clone()))
            .unwrap_or(&self.pods)
    }

    /// The pod that gets every connection to `port`; `None` if there are several.
    pub(crate) fn only_pod_behind(&self, port: u16) -> Option<&ReadyPod> {
        let pods = self.pods_behind(port);
        let first = pods.first()?;
        let is_alone = pods
            .iter()
            .all(|pod| pod.address == first.address && !pod.has_neighbors);
        is_alone.then_some(first)
    }
}

/// A pod that can be probed without the service proxy.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadyPod {
    pub(crate) node: NodeName,
    pub(crate) address: IpAddr,
    pub(crate) ports: Vec<u16>,
    /// A hash of the pod's UID, because its replacement can have the same address.
    pub id: u32,
    /// Whether the EndpointSlice has further ready pods on the same node.
    pub has_neighbors: bool,
}

impl ReadyPod {
    /// `ports` are the pod's TCP ports. Only the first [`MAX_PORTS`] are used.
    pub fn new(node: NodeName, address: IpAddr, ports: impl IntoIterator<Item = u16>) -> Self {
        let ports = ports.into_iter().take(MAX_PORTS).collect();
        Self {
            node,
            address,
            ports,
            id: 0,
            has_neighbors: false,
        }
    }
}
