//! The contents of one nftables table, in the datapath's own terms.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use ferrolb_core::net::address::claim_name;
pub(crate) use ferrolb_runtime::netfilter::program::Forwarding;
use ipnet::IpNet;

use crate::probe::{Checkpoint, ProbeKind};
use crate::steering::{Frontend, Heartbeat, Protocol, RuleLease, Subject};

/// The number of buckets that flows are hashed into.
pub(crate) const BUCKETS: u32 = 256;

/// Chains and set elements. The sets themselves are fixed, because load time is quadratic in their number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) chains: BTreeMap<Chain, Vec<Rule>>,
    pub(crate) sets: BTreeMap<Set, Elements>,
}

pub(crate) type Elements = BTreeMap<Key, Value>;

/// Statements are evaluated in order until a match fails or one gives a verdict.
pub(crate) type Rule = Vec<Statement>;

impl Ruleset {
    pub(crate) const EMPTY: Self = Self {
        chains: BTreeMap::new(),
        sets: BTreeMap::new(),
    };

    pub(crate) fn insert(&mut self, set: Set, key: Key, value: Value) {
        self.sets.entry(set).or_default().insert(key, value);
    }

    pub(crate) fn elements(&self, set: Set) -> &Elements {
        static EMPTY: Elements = Elements::new();
        self.sets.get(&set).unwrap_or(&EMPTY)
    }
}

/// One of the proxy's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Steering,
    Probes,
    /// Of the netdev family, for IPv4 only.
    Ingress,
}

impl Role {
    pub(crate) const fn table(self) -> &'static str {
        match self {
            Self::Steering => "ferrolb",
            Self::Probes => "ferrolb-probe",
            Self::Ingress => "ferrolb-ingress",
        }
    }

    pub(crate) const fn sets(self) -> &'static [Set] {
        match self {
            Self::Steering => &Set::STEERING,
            Self::Probes => &[Set::Results],
            Self::Ingress => &[],
        }
    }
}

/// Why a peer forwarded a packet. A packet moves to a later phase, except that a delegated one starts over once.
///
/// The discriminant is the TTL on the wire, so it is frozen. Clients start at 64, 128 or 255 and would need
/// over 40 hops to arrive with one of these. A node that routes the packet instead also advances its phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// A path probe on its way to a peer.
    Probe = 210,
    /// A path probe on its way back. Skipping a value shows that the peer's kernel lets rules set the TTL.
    Returned = 208,
    /// The flow's bucket points to the receiver.
    Hashed = 203,
    /// The packet visits the nodes in order of address until one knows the flow.
    Search = 202,
    /// A search that ends without a reset, and without assigning a datagram.
    QuietSearch = 201,
    /// The packet must not be forwarded again.
    Final = 200,
    /// A datagram for kube-proxy visits the nodes until it is back on the owner. To any other packet, and to an
    /// older proxy, this is the same as [`Self::Final`].
    Return = 199,
    /// A new flow from a node on standby, which the receiver assigns in its place. To an older proxy, this is the same
    /// as [`Self::Final`].
    Unassigned = 198,
    /// A client's packet from a node on standby. The receiver steers it as if it were the owner.
    Delegated = 190,
    /// A copy of a datagram, which only tells the receiver that its session exists.
    Mirror = 171,
    /// A packet of a client on the LAN, on its way to the router. It comes back as any client's.
    ToRouter = 63,
}

impl Phase {
    /// What is left of the last phase after two nodes have routed the packet.
    const LOWEST_TTL: u8 = Self::Return as u8 - 2;

    /// The TTLs of packets that a peer has forwarded, also after two nodes have routed them.
    pub(crate) const FORWARDED: RangeInclusive<u8> = Self::Delegated as u8 - 2..=Self::Hashed as u8;

    pub(crate) const fn only(self) -> RangeInclusive<u8> {
        self as u8..=self as u8
    }

    /// The TTLs of this phase and all later ones.
    pub(crate) const fn onward(self) -> RangeInclusive<u8> {
        Self::LOWEST_TTL..=self as u8
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TcpFlags {
    /// SYN without ACK.
    Syn,
    Reset,
    SynOrReset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    /// The packet's key is in the set.
    In(Set),
    NotIn(Set),
    Ttl(RangeInclusive<u8>),
    Proto(Protocol),
    Tcp(TcpFlags),
    SourceIn(IpNet),
    DestinationIn(IpNet),
    FromVip,
    /// The source is in [`Set::Routed`].
    FromRouted,
    /// The flow's destination is translated.
    Translated,
    /// The destination before DNAT was a VIP.
    OriginallyToVip,
    /// The index of the output interface.
    LeavesBy(u32),
    /// The output interface has this lease.
    LeavesWith(RuleLease),
    HasMark(u32),
    /// This node has a conntrack entry for the flow.
    Tracked,
    /// Conntrack ignores the packet, as it does all that [`Self::Forward`] sends.
    Untracked,
    /// A TCP segment other than the first.
    MidStream,
    /// A plain TCP segment that contradicts this node's conntrack entry.
    OutOfWindow,
    /// Destination Unreachable or Packet Too Big.
    IcmpError,
    /// A liveness probe from the local segment for this address and lease.
    Probe(SocketAddr, RuleLease),
    /// A heartbeat from the local segment for this address, of this kind or a greater one.
    HeartbeatTo(SocketAddr, Heartbeat),
    /// This node's proxy has lately sent a heartbeat that says that it serves.
    Heard(IpAddr),
    NotHeard(IpAddr),
    /// The packet replies to a flow in [`Set::Attempts`].
    RepliesToAttempt,
    /// A path probe of one of these two kinds, or of one between them.
    PathProbe(ProbeKind, ProbeKind),
    /// A path probe from the node with this ID.
    ProbeFrom(u32),
    /// An endpoint's reply to a path probe.
    ProbeReply,
    /// The flow's bucket of this group has this node.
    BucketHas(u32, FlowHash, IpAddr),
    /// Matches a few hundred times a second at most.
    Sample,
    /// The client is pinned to the endpoint with this ID.
    Pinned(u32),
    /// The client's address falls into this one of so many equal shares.
    Share(u32, u32),
    /// The flow has had no reply.
    Unreplied,
    /// The packet came in by an interface, so no program on this node has sent it.
    FromOutside,
    /// A trial's probe for the endpoint with this number.
    ProbeTo(u16),

    /// Sets the TTL so that the packet is in this phase once forwarded.
    Enter(Phase),
    /// Pins the client to the endpoint with this ID.
    Pin(u32, Duration),
    /// Scrambles the destination port, or restores it.
    TogglePort,
    /// Adds the packet's key to a set. Like every statement that adds an element, it ends the rule if the set is full.
    Add(Set),
    /// The same, for this long instead of the set's timeout.
    AddFor(Set, Duration),
    /// Adds the key, or restarts the timeout of an element that exists.
    Refresh(Set),
    Remove(Set),
    /// Removes the flow that this packet replies to from [`Set::Attempts`].
    RemoveAttempt,
    /// Adds the flow that this packet replies to to [`Set::Refusals`].
    AddRefusal,
    /// Adds the client that this packet replies to to [`Set::Served`].
    AddServed,
    /// Records in [`Set::Overflows`] that one of [`Set::BOUNDED`] is full.
    NoteFull(Set),
    /// Makes [`Self::Heard`] match for this long.
    Hear(IpAddr, Duration),
    /// Records that a path probe, or the reply to it, has reached this point.
    Pass(Checkpoint),
    /// Sends a copy of the packet to a node.
    Copy(IpAddr),
    SetMark(u32),
    NoTrack,
    /// Swaps the addresses and ports of a liveness probe for this address.
    Reflect(SocketAddr),
    /// Clears Don't Fragment in a forwarded IPv4 datagram.
    AllowFragments,

    /// Sends the packet to a node with its addresses unchanged.
    Forward(IpAddr),
    /// Forwards to the node in the flow's bucket of this group, unless the bucket is empty.
    ForwardToBucket(u32, FlowHash),
    /// Sends the packet on without passing the forward hook.
    ForwardToDestination,
    Dnat(Protocol, SocketAddr),
    /// Translates to a random one of the frontend's slots, of which there are so many.
    DnatToSlot(u32),
    Masquerade,
    Reset,
    /// Applies the verdict that the map has for the packet, if any.
    VerdictMap(Set),
    Verdict(Verdict),
}

/// The fields that select a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FlowHash {
    Source,
    SourceAndPort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    Drop,
    Return,
    Jump(Chain),
    Goto(Chain),
}

/// The planner documents each chain with its rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Chain {
    Ingress,
    RawPrerouting,
    Prerouting,
    AfterSteering,
    Translate,
    AfterInput,
    Forward,
    RawOutput,
    BeforeIpvs,
    AfterIpvs,
    AfterForward,
    Masquerade,
    Postrouting,
    Probed,
    Bounce,
    Answer,
    Heartbeat,
    Delegate,
    PreferLocal,
    Expired,
    Reassign,
    FromLan,
    FromProxy,
    Known,
    Mirror,
    Reply,
    Answered,
    Remember,
    Targets,
    Steer,
    Segment,
    Datagram,
    Locate,
    Return,
    Assign,
    AssignHere,
    Search,
    SearchQuietly,
    FirstNode,
    NextNode,
    Group(u32, FlowHash),
    Pick(u32),
    Sources(Frontend),
    Affinity(Frontend),
    PickPinned(Frontend),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Set {
    /// The index of each steered interface.
    RuleLease(RuleLease),
    Vips,
    /// The VIPs that arrive through a router.
    Routed,
    Frontends,
    /// Frontends whose new flows can go to an endpoint on this node.
    Hosted,
    /// Those of them that are masqueraded.
    Masqueraded,
    /// Frontends whose new flows are left to kube-proxy.
    Fallbacks,
    /// Single clients of a frontend that are treated as if it were in [`Self::Masqueraded`] or [`Self::Fallbacks`].
    MasqueradedClients,
    FallbackClients,
    /// Frontends whose searches also visit the peers behind a blocked path.
    SearchedEverywhere,
    /// Frontend to [`Chain::Sources`].
    Firewalls,
    /// Frontend to [`Chain::Affinity`], or to "accept" if a search for a UDP flow is pointless.
    Affinities,
    /// Frontend to [`Chain::Group`].
    Groups,
    /// Frontend to [`Chain::Pick`] or [`Chain::PickPinned`].
    Pickers,
    /// `group * BUCKETS + bucket` to a peer. This node's buckets are absent.
    Buckets,
    /// Frontend and slot to a local endpoint.
    Endpoints,
    /// Client and endpoint ID.
    Pins,
    /// The UDP sessions on other nodes.
    Flows,
    /// Those on this node that the peers have lately been told about.
    Mirrored,
    /// The UDP sessions of [`Self::Fallbacks`] that enter the cluster on this node.
    Entries,
    /// Flows to local endpoints that have had no reply yet.
    Attempts,
    /// Connections to local endpoints whose SYN came again.
    Retries,
    /// Connections to local endpoints whose SYN got a reset.
    Refusals,
    /// Clients of a frontend that have lately had a reply.
    Served,
    /// The positions in [`Self::BOUNDED`] of the sets that have lately lacked room.
    Overflows,
    /// The IDs of the nodes whose proxies serve. That of the foreign address stands for any whose watches work.
    Heartbeats,
    /// The interfaces on which segments of unknown connections arrive while no peer answers.
    Strays,
    /// ID of a path probe and a checkpoint that it passed.
    Results,
}

impl Set {
    /// The sets that traffic can fill. The rules add to the others at a limited rate.
    pub(crate) const BOUNDED: [Self; 4] = [Self::Pins, Self::Flows, Self::Mirrored, Self::Entries];

    const STEERING: [Self; 28] = [
        Self::RuleLease(RuleLease::New),
        Self::RuleLease(RuleLease::Established),
        Self::Vips,
        Self::Routed,
        Self::Frontends,
        Self::Hosted,
        Self::Masqueraded,
        Self::Fallbacks,
        Self::MasqueradedClients,
        Self::FallbackClients,
        Self::SearchedEverywhere,
        Self::Firewalls,
        Self::Affinities,
        Self::Groups,
        Self::Pickers,
        Self::Buckets,
        Self::Endpoints,
        Self::Pins,
        Self::Flows,
        Self::Mirrored,
        Self::Entries,
        Self::Attempts,
        Self::Retries,
        Self::Refusals,
        Self::Served,
        Self::Overflows,
        Self::Heartbeats,
        Self::Strays,
    ];

    /// Whether its elements are part of the ruleset. Those of the other sets follow the traffic and expire, and a
    /// ruleset has at most their initial ones.
    pub(crate) const fn is_planned(self) -> bool {
        self.capacity().is_none()
    }

    /// The most elements of a set that follows the traffic.
    pub(crate) const fn capacity(self) -> Option<u32> {
        Some(match self {
            // Further clients of Services with affinity keep their pods only while the endpoints stay the same.
            Self::Pins => 262_144,
            // Further UDP sessions can move to another pod while their node is silent.
            Self::Flows | Self::Mirrored | Self::Entries => 65_536,
            // Several times what the proxy's own probes leave there.
            Self::Results => 32_768,
            Self::Attempts
            | Self::Retries
            | Self::Refusals
            | Self::Served
            | Self::Overflows
            | Self::Heartbeats
            | Self::Strays => 4096,
            _ => return None,
        })
    }

    /// How long an element lasts, unless the rule that adds it says otherwise.
    pub(crate) const fn timeout(self) -> Option<Duration> {
        Some(Duration::from_secs(match self {
            Self::RuleLease(lease) => return Some(lease.duration()),
            // Longer than the usual intervals between keepalives, and between scrapes.
            Self::Flows | Self::Overflows => 60,
            // The rules give `Mirrored` a shorter timeout. Its default stays as released, so that an upgrade keeps the set.
            Self::Mirrored | Self::Entries => 10,
            // Long enough for a busy proxy to read a sample, or the result of a probe.
            Self::Attempts
            | Self::Retries
            | Self::Refusals
            | Self::Heartbeats
            | Self::Strays
            | Self::Results => 3,
            // Just enough for each element to be in one sample.
            Self::Served => 2,
            _ => return None,
        }))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Number(u32),
    Address(IpAddr),
    Frontend(Frontend),
    Slot(Frontend, u32),
    Client(Subject),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    None,
    Verdict(Verdict),
    Node(IpAddr),
    Endpoint(SocketAddr),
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

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ingress => f.write_str("ingress"),
            Self::RawPrerouting => f.write_str("raw-prerouting"),
            Self::AfterInput => f.write_str("after-input"),
            Self::RawOutput => f.write_str("raw-output"),
            Self::AfterForward => f.write_str("after-forward"),
            Self::Masquerade => f.write_str("source-nat"),
            Self::Postrouting => f.write_str("postrouting"),
            Self::Probed => f.write_str("probed"),
            Self::Bounce => f.write_str("bounce"),
            Self::FromProxy => f.write_str("from-proxy"),
            Self::Answer => f.write_str("answer"),
            Self::Heartbeat => f.write_str("heartbeat"),
            Self::Delegate => f.write_str("delegate"),
            Self::PreferLocal => f.write_str("prefer-local"),
            Self::Expired => f.write_str("expired"),
            Self::Reassign => f.write_str("reassign"),
            Self::AssignHere => f.write_str("assign-here"),
            Self::AfterSteering => f.write_str("after-steering"),
            Self::Mirror => f.write_str("mirror"),
            Self::Forward => f.write_str("routed-back"),
            Self::FromLan => f.write_str("from-lan"),
            Self::Known => f.write_str("known"),
            Self::Reply => f.write_str("replies"),
            Self::Answered => f.write_str("answered"),
            Self::Remember => f.write_str("remember"),
            Self::Targets => f.write_str("trial-endpoints"),
            Self::Datagram => f.write_str("datagram"),
            Self::Locate => f.write_str("locate"),
            Self::Return => f.write_str("return-to-owner"),
            Self::Prerouting => f.write_str("prerouting"),
            Self::Translate => f.write_str("translate"),
            Self::BeforeIpvs => f.write_str("before-ipvs"),
            Self::AfterIpvs => f.write_str("after-ipvs"),
            Self::Steer => f.write_str("steer"),
            Self::Segment => f.write_str("segment"),
            Self::Assign => f.write_str("assign"),
            Self::Search => f.write_str("search"),
            Self::SearchQuietly => f.write_str("search-quietly"),
            Self::FirstNode => f.write_str("first-node"),
            Self::NextNode => f.write_str("next-node"),
            Self::Group(id, FlowHash::Source) => write!(f, "group-{id}-by-client"),
            Self::Group(id, FlowHash::SourceAndPort) => write!(f, "group-{id}"),
            Self::Pick(slots) => write!(f, "pick-{slots}"),
            Self::Sources(frontend) => write!(f, "sources-{frontend}"),
            Self::Affinity(frontend) => write!(f, "affinity-{frontend}"),
            Self::PickPinned(frontend) => write!(f, "pick-{frontend}"),
        }
    }
}

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RuleLease(RuleLease::New) => "lease-new",
            Self::RuleLease(RuleLease::Established) => "lease-established",
            Self::Routed => "routed",
            Self::Vips => "vips",
            Self::Frontends => "frontends",
            Self::Hosted => "hosted",
            Self::Firewalls => "firewalls",
            Self::Affinities => "affinities",
            Self::Groups => "groups",
            Self::Pickers => "pickers",
            Self::Buckets => "buckets",
            Self::Endpoints => "endpoints",
            Self::Pins => "pins",
            Self::Masqueraded => "masqueraded",
            Self::Fallbacks => "fallbacks",
            Self::Flows => "flows",
            Self::Mirrored => "mirrored",
            Self::Entries => "entries",
            Self::Attempts => "attempts",
            Self::Retries => "retries",
            Self::Refusals => "refusals",
            Self::Heartbeats => "heartbeats",
            Self::Strays => "strays",
            Self::MasqueradedClients => "masqueraded-clients",
            Self::FallbackClients => "fallback-clients",
            Self::SearchedEverywhere => "searched-everywhere",
            Self::Served => "served",
            Self::Overflows => "overflows",
            Self::Results => "results",
        })
    }
}
