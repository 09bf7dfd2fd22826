//! The kinds of chain, and their names in the kernel.

use std::fmt;
use std::net::IpAddr;

use ferrolb_core::net::address::claim_name;

use crate::steering::{Frontend, Protocol};

/// Those up to `Postrouting` have a hook. The planner documents each chain with its rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Chain {
    /// With the index of its interface.
    Ingress(u32),
    RawPrerouting,
    BeforeConntrack,
    Prerouting,
    Translate,
    AfterInput,
    Forward,
    RawOutput,
    BeforeIpvs,
    AfterIpvs,
    AfterForward,
    Masquerade,
    MarkRequests,
    MarkRequestsAgain,
    MarkReplies,
    MarkOwnReplies,
    Postrouting,
    Probed,
    Returned,
    ProbePort,
    FromLan,
    Follow,
    FirstHop,
    Delegate,
    Steer,
    Segment,
    Datagram,
    Search,
    Assign,
    Keep,
    Decline,
    Divert,
    Refusal,
    FallbackClient,
    Known,
    Announce,
    Learn,
    Reply,
    Gateway(u8),
    Node(IpAddr),
    Group(u64),
    Holders(u64),
    Notify(u64),
    Pick(u32),
    Sources(Frontend),
    Affinity(Frontend),
    PickBound(Frontend),
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ingress(index) => write!(f, "ingress-{index}"),
            Self::RawPrerouting => f.write_str("raw-prerouting"),
            Self::BeforeConntrack => f.write_str("before-conntrack"),
            Self::Prerouting => f.write_str("prerouting"),
            Self::Translate => f.write_str("translate"),
            Self::AfterInput => f.write_str("after-input"),
            Self::Forward => f.write_str("routed-back"),
            Self::RawOutput => f.write_str("raw-output"),
            Self::BeforeIpvs => f.write_str("before-ipvs"),
            Self::AfterIpvs => f.write_str("after-ipvs"),
            Self::AfterForward => f.write_str("after-forward"),
            Self::Masquerade => f.write_str("source-nat"),
            Self::MarkRequests => f.write_str("mark-requests"),
            Self::MarkRequestsAgain => f.write_str("mark-requests-again"),
            Self::MarkReplies => f.write_str("mark-replies"),
            Self::MarkOwnReplies => f.write_str("mark-own-replies"),
            Self::Postrouting => f.write_str("postrouting"),
            Self::Probed => f.write_str("probed"),
            Self::Returned => f.write_str("returned"),
            Self::ProbePort => f.write_str("probe-port"),
            Self::FromLan => f.write_str("from-lan"),
            Self::Follow => f.write_str("follow"),
            Self::FirstHop => f.write_str("first-hop"),
            Self::Delegate => f.write_str("delegate"),
            Self::Steer => f.write_str("steer"),
            Self::Segment => f.write_str("segment"),
            Self::Datagram => f.write_str("datagram"),
            Self::Search => f.write_str("search"),
            Self::Assign => f.write_str("assign"),
            Self::Keep => f.write_str("keep"),
            Self::Divert => f.write_str("divert"),
            Self::Refusal => f.write_str("refusal"),
            Self::Decline => f.write_str("decline"),
            Self::FallbackClient => f.write_str("fallback-client"),
            Self::Known => f.write_str("known"),
            Self::Announce => f.write_str("announce"),
            Self::Learn => f.write_str("learn"),
            Self::Reply => f.write_str("replies"),
            Self::Gateway(number) => write!(f, "gateway-{number}"),
            Self::Node(node) => write!(f, "to-{}", claim_name(*node)),
            Self::Group(id) => write!(f, "group-{id:x}"),
            Self::Holders(id) => write!(f, "holders-{id:x}"),
            Self::Notify(id) => write!(f, "notify-{id:x}"),
            Self::Pick(slots) => write!(f, "pick-{slots}"),
            Self::Sources(frontend) => write!(f, "sources-{frontend}"),
            Self::Affinity(frontend) => write!(f, "affinity-{frontend}"),
            Self::PickBound(frontend) => write!(f, "pick-{frontend}"),
        }
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        write!(f, "{}/{protocol}/{}", claim_name(self.vip), self.port)
    }
}
