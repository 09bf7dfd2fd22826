//! What the address check leaves out, and why.
//!
//! In the address check, a peer resolves each VIP by ARP or NDP, and sends TCP SYNs through its owner.
//!
//! A NodeState lists only the addresses that have not passed. An address that is not listed has therefore either
//! passed or been skipped. The plugin tells the two apart with the same rules by which the speakers skip.

use std::fmt;

use crate::k8s::node::NodeName;
use crate::placement::check_target::{CheckTarget, MAX_PORTS};

/// The maximum number of findings in one NodeState.
pub const MAX_REPORTED: usize = 128;

/// Why an address has no result at all. Displays as a clause that follows "because".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unchecked {
    /// No node answers ARP or NDP for a BGP-only address.
    BgpOnly,
    /// The check runs through the owner, and there is none.
    NoOwner,
    /// A peer sends the probes, and the cluster has only one node.
    SingleNode,
    /// The address belongs to a node, so it cannot move.
    NodeAddress,
    /// The owner's NodeState is missing or outdated.
    NoReport,
    /// The owner's speaker does not run the check.
    Disabled,
    /// The owner has no live peer that could send the probes.
    NoPeer,
    /// The owner's NodeState already lists [`MAX_REPORTED`] findings.
    ReportFull,
}

impl fmt::Display for Unchecked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BgpOnly => "it uses only BGP",
            Self::NoOwner => "it has no owner",
            Self::SingleNode => "the check needs a second node",
            Self::NodeAddress => "it is a node's own address",
            Self::NoReport => "its owner has no current NodeState",
            Self::Disabled => "speaker.checkAddresses is false, or the owner's speaker predates the check",
            Self::NoPeer => "its owner hears no other speaker",
            Self::ReportFull => "its owner's NodeState has no room for further results",
        })
    }
}

/// Why the check does not cover all TCP ports of an address as clients use them. Displays as a clause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TcpGap {
    /// The EndpointSlices could not be read.
    EndpointsUnknown,
    /// A connection may go to a pod that does not serve, so a failure would prove nothing.
    UnreliablePod,
    /// There is nothing to connect to.
    NoPort,
    /// The datapath carries the clients' connections, but leaves the probes to kube-proxy.
    Steered,
    /// The address has more than [`MAX_PORTS`] TCP ports.
    TooManyPorts,
    /// The address has only UDP or SCTP ports.
    NoTcp,
    /// A Service's annotation forbids SYNs.
    OptedOut,
    /// The owner reports that it has no SYNs sent to any address.
    SkippedByOwner,
}

impl TcpGap {
    /// Whether a Service of the address gets no SYNs at all.
    pub const fn skips_syns(self) -> bool {
        !matches!(self, Self::Steered | Self::TooManyPorts)
    }
}

impl fmt::Display for TcpGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EndpointsUnknown => f.write_str("the endpoints are unknown"),
            Self::UnreliablePod => f.write_str("a published pod is unready, or its node's speaker is down"),
            Self::NoPort => f.write_str("a TCP port has no ready pod"),
            Self::NoTcp => f.write_str("the check cannot test UDP or SCTP"),
            Self::OptedOut => f.write_str("the annotation ferrolb.io/check-ports turns that off"),
            Self::SkippedByOwner => f.write_str(
                "the owner's proxy is older than 0.7.0, or its speaker cannot read the EndpointSlices or the proxy's Lease",
            ),
            Self::Steered => f.write_str("the datapath tests its own forwarding"),
            Self::TooManyPorts => write!(f, "only {MAX_PORTS} TCP ports are checked"),
        }
    }
}

/// Why no SYNs are sent to `target`, or `None` if they are. `has_gone` tells whether a node's speaker is down.
pub fn why_tcp_is_skipped(target: &CheckTarget, has_gone: impl Fn(&NodeName) -> bool) -> Option<TcpGap> {
    // Kubernetes lists the pods of a failed node as ready for almost a minute.
    if target.pods.iter().any(|pod| has_gone(&pod.node)) {
        return Some(TcpGap::UnreliablePod);
    }
    if target.ports.is_empty() {
        return Some(TcpGap::NoPort);
    }
    None
}

/// Why SYNs that pass do not prove that all of the clients' connections work, or `None` if they do.
pub fn why_tcp_is_partial(target: &CheckTarget, is_steered: bool) -> Option<TcpGap> {
    if is_steered {
        return Some(TcpGap::Steered);
    }
    if target.ports.len() > MAX_PORTS {
        return Some(TcpGap::TooManyPorts);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::check_target::{Inclusion, ReadyPod};

    fn pod() -> ReadyPod {
        ReadyPod::new("n1".into(), [10, 0, 0, 1].into(), [8080])
    }

    fn target(ports: usize) -> CheckTarget {
        let mut target = CheckTarget::default();
        target.add_service((1..).take(ports), [Some(&[pod()][..])]);
        target
    }

    #[test]
    fn skips_tcp_while_the_speaker_of_a_pods_node_is_down() {
        let while_down = |down| why_tcp_is_skipped(&target(1), |node| node.as_str() == down);
        assert_eq!(while_down("n1"), Some(TcpGap::UnreliablePod));
        assert_eq!(while_down("n2"), None);
    }

    #[test]
    fn skips_tcp_without_a_port() {
        assert_eq!(why_tcp_is_skipped(&target(0), |_| false), Some(TcpGap::NoPort));
    }

    #[test]
    fn leaves_out_services_that_may_not_answer() {
        let mut shared = target(1);
        assert_eq!(shared.add_service([80], [Some(&[][..])]), Inclusion::NoReadyPod);
        assert_eq!(
            shared.add_service([80], [Some(&[pod()][..]), None]),
            Inclusion::PublishesUnreadyPod
        );
        assert_eq!(shared, target(1));
    }

    #[test]
    fn covers_neither_steered_connections_nor_ports_beyond_the_limit() {
        assert_eq!(why_tcp_is_partial(&target(MAX_PORTS), false), None);
        let large = target(MAX_PORTS + 1);
        assert_eq!(why_tcp_is_partial(&large, false), Some(TcpGap::TooManyPorts));
        assert_eq!(why_tcp_is_partial(&large, true), Some(TcpGap::Steered));
    }
}
