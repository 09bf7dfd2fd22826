//! The *steps* on which the datapath can forward a Service's traffic, and the causes of a step down.
//!
//! The direct path is the top step. If a firewall or a route blocks it, the proxy steps down to masquerading, or
//! further to kube-proxy.

use std::collections::BTreeMap;

use ferrolb_core::reason::Reason;
use serde::{Deserialize, Serialize};

use super::ANNOTATION;

/// How new connections reach their pods. A worse step compares as greater: `Direct < Masquerade < KubeProxy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step {
    /// Passed untranslated to the pod's node. The pod sees the client's address.
    Direct,
    /// Passed to the pod's node and masqueraded there. Only possible with `externalTrafficPolicy: Cluster`.
    Masquerade,
    /// Left to kube-proxy on the node that announces the VIP.
    KubeProxy,
}

impl Step {
    /// All steps, from the top.
    pub const ALL: [Self; 3] = [Self::Direct, Self::Masquerade, Self::KubeProxy];

    /// The name in [`ANNOTATION`], logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Masquerade => "masquerade",
            Self::KubeProxy => "kube-proxy",
        }
    }

    /// The step that a Service's annotations pin it to.
    pub fn pinned(annotations: &BTreeMap<String, String>) -> Option<Self> {
        let value = annotations.get(ANNOTATION)?.trim();
        Self::ALL
            .into_iter()
            .find(|step| value.eq_ignore_ascii_case(step.as_str()))
    }
}

/// Why a Service is not on the direct path. "The node" is the one in [`StepDown::node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// [`ANNOTATION`] names the step.
    Pinned,
    /// The endpoints have topology hints, which only kube-proxy follows.
    TopologyHints,
    /// The VIP is on a second network, on which the node has no address.
    NotOnSegment,
    /// A connection's first TCP segment passes between the reporting proxy and the node, but later ones do not.
    StatefulFirewall,
    /// No packet with a foreign source address passes between the reporting proxy and the node.
    SourceFilter,
    /// The node's own output rules drop packets that conntrack ignores.
    OutputFilter,
    /// The proxy on the node cannot send probes, because it lacks `NET_RAW`.
    ProbesUnavailable,
    /// The node drops a client's packets on their way to the pod.
    ForwardFilter,
    /// A client's packets leave the node for the pod, and no reply comes back through the node.
    PodRoute,
    /// The node routes the pod's replies to an interface that is not Ethernet.
    NodeRoute,
    /// A client's connections through the node keep failing, and no probe tells why. Only older proxies report it.
    ConnectionsFail,
    /// The node has no route to a client.
    NoDefaultRoute = 12,
    /// The node has an endpoint, but its Node has no InternalIP of the family.
    NoNodeAddress,
    /// Cilium's BPF host routing sends the replies of the node's pods past netfilter.
    BpfHostRouting,
    /// Cilium exempts the node's pods from conntrack.
    UntrackedPods,
    /// An XDP program on the node runs before the proxy's bypass program.
    Xdp,
    /// The node's kernel does not accept the proxy's bypass program, as before Linux 6.6.
    BypassRejected,
    // Serde needs this variant last, and its released discriminant must not change.
    /// A cause that only a newer release knows.
    #[serde(other)]
    Unknown = 11,
}

impl Cause {
    /// The reason code.
    pub const fn as_str(self) -> &'static str {
        self.reason().as_str()
    }

    /// The row of the reason table.
    pub const fn reason(self) -> Reason {
        match self {
            Self::Pinned => Reason::Pinned,
            Self::TopologyHints => Reason::TopologyHints,
            Self::NotOnSegment => Reason::NotOnSegment,
            Self::StatefulFirewall => Reason::StatefulFirewall,
            Self::SourceFilter => Reason::SourceFilter,
            Self::OutputFilter => Reason::OutputFilter,
            Self::ProbesUnavailable => Reason::ProbesUnavailable,
            Self::ForwardFilter => Reason::ForwardFilter,
            Self::PodRoute => Reason::PodRoute,
            Self::NodeRoute => Reason::NodeRoute,
            Self::ConnectionsFail => Reason::ConnectionsFail,
            Self::NoDefaultRoute => Reason::NoDefaultRoute,
            Self::NoNodeAddress => Reason::NoNodeAddress,
            Self::BpfHostRouting | Self::UntrackedPods | Self::Xdp | Self::BypassRejected => {
                Reason::EbpfDatapath
            }
            Self::Unknown => Reason::Unknown,
        }
    }
}

/// A step below [`Step::Direct`], with its cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StepDown {
    /// How new connections are served instead of by the direct path.
    pub step: Step,
    /// Why the direct path is not used.
    pub cause: Cause,
    /// The node that has the obstacle, or the far end of a blocked path. Empty if the Service itself is the cause.
    pub node: String,
}

impl StepDown {
    /// Describes a step down. `node` is empty if the Service itself is the cause.
    pub fn new(step: Step, cause: Cause, node: &str) -> Self {
        Self {
            step,
            cause,
            node: node.to_owned(),
        }
    }
}
