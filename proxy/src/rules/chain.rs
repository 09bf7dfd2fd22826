//! The kinds of chain, and their names in the kernel.
//!
//! Only one node *tracks* a flow, which means that it has the conntrack entry. Other nodes *record* that node in a map,
//! and forward the flow's packets to it. Without a record, a search finds the entry. To *sample* a flow is to list it
//! in a set that the proxy's failure detectors read.
//!
//! For example, a SYN passes `BeforeConntrack`, `Follow`, `Prerouting`, `Steer`, `Assign` and `FirstHop` on the VIP's
//! owner. The pod's node takes it in `Keep`, and picks a pod in `Translate`.
//!
//! Some chains handle the proxies' own packets: liveness probes, path probes, trials and proxy heartbeats.
//!
//! [Glossary](ferrolb_core::glossary): liveness probe, path probe, proxy heartbeat, search, trial.

use std::fmt;
use std::net::IpAddr;

use ferrolb_core::net::address::claim_name;

use crate::steering::{Frontend, Protocol};

/// An nftables chain. The variants up to `Postrouting` are base chains, whose hooks `kernel/command.rs` sets. The
/// others are reached by jumps. `rules/plan/` has the rules of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Chain {
    /// The ingress hook of the interface with this index.
    Ingress(u32),
    /// Recognizes path probes and trials before conntrack sees them, and passes them to `Probed`.
    RawPrerouting,
    /// Handles the packets that need no conntrack entry, such as those of recorded flows.
    BeforeConntrack,
    /// Accepts the flows that this node tracks, and passes a Service's other flows to `Steer`.
    Prerouting,
    /// Does the DNAT to a local pod.
    Translate,
    /// Records that a trial's probe has passed the node's firewall on its way to a pod on the host network.
    AfterInput,
    /// Drops the packets from a BGP router that no Service has taken, which would otherwise loop.
    Forward,
    /// Keeps the proxy's own packets out of conntrack.
    RawOutput,
    /// Scrambles a forwarded packet's port, so that kube-proxy's IPVS service does not capture it.
    BeforeIpvs,
    /// Restores that port.
    AfterIpvs,
    /// Like `AfterInput`, for a pod that is reached by routing.
    AfterForward,
    /// Does the source NAT of the flows that have fallen back to masquerading.
    Masquerade,
    /// Marks the requests whose replies must go to a pool's gateway.
    MarkRequests,
    /// Repeats `MarkRequests`, because wg-quick overwrites the mark.
    MarkRequestsAgain,
    /// Marks the replies to those requests, so that policy routing sends them to the gateway.
    MarkReplies,
    /// Like `MarkReplies`, for pods on the host network.
    MarkOwnReplies,
    /// Handles replies as they leave the node, and passes some to `Reply`.
    Postrouting,
    /// Sends a peer's path probes and trials back to that peer, and passes this node's own probes to `Returned`.
    Probed,
    /// Records this node's path probes and trials when they come back.
    Returned,
    /// Handles packets to the proxy's probe port: answers liveness probes, and records proxy heartbeats.
    ProbePort,
    /// Redirects a request that came straight from a LAN client to the BGP router, whose firewall must see both
    /// directions of the connection.
    FromLan,
    /// Forwards a client's packet to the node that is recorded for its flow, if there is one.
    Follow,
    /// Forwards a client's packet from the node where it entered the cluster to the selected node.
    FirstHop,
    /// Passes a client's packet to a peer whose proxy is running. Used while this node's proxy sends no heartbeats,
    /// because this node's rules may then be outdated.
    Delegate,
    /// Handles a flow that this node does not track.
    Steer,
    /// Finds the node of an established TCP connection.
    Segment,
    /// Finds the node of an existing UDP flow.
    Datagram,
    /// Forwards to the next node that may track the flow.
    Search,
    /// Records a flow's node, and forwards to it.
    Assign,
    /// Takes a new flow on this node.
    Keep,
    /// Leaves a new flow to kube-proxy.
    Decline,
    /// Lists a UDP flow that kube-proxy takes for lack of an endpoint. The proxy deletes its conntrack entry once an
    /// endpoint is back.
    Divert,
    /// Drops an ICMP error about a liveness probe unless a node sent it. The proxy takes such an error to mean that the
    /// probed peer has no rules.
    Refusal,
    /// Tells the pods' nodes that a client that has fallen back to kube-proxy is still active. They no longer see its
    /// traffic, and would otherwise end its fallback.
    FallbackClient,
    /// Samples a flow that this node tracks.
    Known,
    /// Tells the peers that a flow is on this node.
    Announce,
    /// Records a flow that a peer has announced.
    Learn,
    /// Samples a pod's reply.
    Reply,
    /// Marks a connection for the gateway with this number.
    Gateway(u8),
    /// Forwards to this peer.
    Node(IpAddr),
    /// Selects the node of a new flow. The field is a hash of the nodes and their weights.
    Group(u64),
    /// Selects the next node of a search. The field is a hash of the nodes.
    NextInSearch(u64),
    /// Sends a copy of the packet to some peers. The field is a hash of those peers.
    Notify(u64),
    /// Translates to a random one of this number of local pods.
    Pick(u32),
    /// Checks a port's source ranges.
    Sources(Frontend),
    /// Selects the node of a client with session affinity.
    Affinity(Frontend),
    /// Translates to the pod of a client with session affinity.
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
            // No claim is involved: `claim_name` only formats an IP address without colons.
            Self::Node(node) => write!(f, "to-{}", claim_name(*node)),
            Self::Group(id) => write!(f, "group-{id:x}"),
            Self::NextInSearch(id) => write!(f, "holders-{id:x}"),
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
        // This text becomes part of a chain's name. `claim_name` formats the VIP without colons.
        write!(f, "{}/{protocol}/{}", claim_name(self.vip), self.port)
    }
}
