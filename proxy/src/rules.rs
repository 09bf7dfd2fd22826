//! The contents of one nftables table, in the datapath's own terms.
//!
//! [`plan`] computes a [`Ruleset`], [`diff`] turns it into commands, and the `kernel` module compiles each
//! [`Statement`] to nftables expressions. The tests interpret the same statements without a kernel.
//!
//! The rules must bring each packet to the node that has its flow's conntrack entry. For example, n1 owns a VIP,
//! forwards a client's SYN to n3, and records that choice. If n1 dies, the new owner n2 has no record, and guesses
//! the node from a hash. If the guess is wrong, the packet is passed from node to node until it reaches n3. n3 then
//! tells n2 where the flow is.
//!
//! [Glossary](ferrolb_core::glossary): entry node, frontend, notice, path probe, permit, search, selected node,
//! standby, tracking node, trial.

mod chain;
pub(crate) mod diff;
pub(crate) mod plan;
mod set;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

pub(crate) use ferrolb_runtime::netfilter::program::Forwarding;
use ipnet::IpNet;

pub(crate) use self::chain::Chain;
pub(crate) use self::set::Set;
use crate::backend::probe::{Checkpoint, ProbeKind};
use crate::steering::{Frontend, Heartbeat, Permit, Protocol, Subject};

/// The bits of packet and connection marks that route replies to a pool's gateway. The mask avoids other programs'
/// bits: kube-proxy and Calico use higher ones, and Talos's KubeSpan uses bits within `0x00e0`.
pub(crate) const MARK_MASK: u32 = 0x1f1f;

/// Identifies the notices that the proxy builds itself. They have a probe's format, with this in place of the node ID.
pub(crate) const NOTICE_TAG: u32 = 0xfe22_01b1;

/// The lowest source port of a speaker's address check.
pub(crate) const FIRST_CHECK_PORT: u16 = 61_440;

/// Chains and set elements. The sets themselves are fixed, because load time is quadratic in their number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ruleset {
    pub(crate) chains: BTreeMap<Chain, Vec<Rule>>,
    pub(crate) sets: BTreeMap<Set, Elements>,
}

pub(crate) type Elements = BTreeMap<Key, Value>;

/// Statements are evaluated in order until a match fails or one decides about the packet.
pub(crate) type Rule = Vec<Statement>;

impl Ruleset {
    pub(crate) const EMPTY: Self = Self {
        chains: BTreeMap::new(),
        sets: BTreeMap::new(),
    };

    pub(crate) fn insert(&mut self, set: Set, key: Key, value: Value) {
        self.sets.entry(set).or_default().insert(key, value);
    }

    /// The rules of a chain, which is added if it does not exist.
    fn rules_mut(&mut self, chain: Chain) -> &mut Vec<Rule> {
        self.chains.entry(chain).or_default()
    }

    pub(crate) fn elements(&self, set: Set) -> &Elements {
        static EMPTY: Elements = Elements::new();
        self.sets.get(&set).unwrap_or(&EMPTY)
    }
}

/// One of the proxy's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Forwards and translates the clients' packets.
    Steering,
    /// Returns the peers' path probes and trials, and records this node's own probes.
    Probes,
    /// Clears Don't Fragment in forwarded IPv4 datagrams. This table is of the netdev family.
    Ingress,
    /// Marks replies for a pool's gateway. This table exists only while a gateway is in use.
    Replies,
}

impl Role {
    pub(crate) const fn table(self) -> &'static str {
        match self {
            Self::Steering => "ferrolb",
            Self::Probes => "ferrolb-probe",
            Self::Ingress => "ferrolb-ingress",
            Self::Replies => "ferrolb-replies",
        }
    }

    pub(crate) const fn sets(self) -> &'static [Set] {
        match self {
            Self::Steering => &Set::STEERING,
            Self::Probes => &[Set::Trials, Set::Results],
            Self::Ingress => &[Set::Vips],
            Self::Replies => &[Set::Gateways],
        }
    }
}

/// Tells the receiver why a peer forwarded a packet. Forwarded packets have no extra header, so the TTL carries the
/// phase. Each discriminant is that TTL, and must stay the same across releases.
///
/// A client's packet takes the phases in the order `Delegated`, `Direct`, `Search`, `QuietSearch`, `Final`. It may
/// skip some but never goes back, so it cannot loop. From `Direct` on, the TTLs descend by one. Ordinary IP routing,
/// which decrements the TTL, therefore also moves the packet to the next phase.
///
/// Clients start at a TTL of 64, 128 or 255, and would need over 40 hops to arrive in one of those phases by
/// accident.
///
/// A client can forge a phase, though. A phase must therefore affect only the packet's own flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// A path probe on its way to a peer.
    Probe = 210,
    /// A path probe on its way back. Forwarding alone would give it 209, so 208 proves that the peer's kernel lets
    /// rules set the TTL.
    Returned = 208,
    /// A client's packet from a node on standby. The receiver becomes its entry node.
    Delegated = 190,
    /// The entry node expects the flow on the receiver.
    Direct = 203,
    /// The packet visits the tracking nodes in order of address until one tracks the flow.
    Search = 202,
    /// Like `Search`, but used while a silent node may have the flow. If no node tracks the flow, the last one drops
    /// the packet instead of resetting the connection.
    QuietSearch = 201,
    /// The packet must not be forwarded again.
    Final = 200,
    /// A copy that only tells the receiver that its flow is on the sender.
    Notice = 171,
    /// A LAN client's packet that is sent to the BGP router, so that the router sees both directions of the
    /// connection. It returns as an ordinary client packet.
    ToRouter = 63,
}

impl Phase {
    /// The TTL of a packet in the last phase after three nodes have routed it.
    const LOWEST_TTL: u8 = Self::Final as u8 - 3;

    /// The TTLs of packets that a peer has forwarded, also after two nodes have routed them.
    pub(crate) const FORWARDED: RangeInclusive<u8> = Self::Delegated as u8 - 2..=Self::Direct as u8;

    /// The TTL of this phase, as a range.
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
    FinOrReset,
}

/// One part of a rule. The variants come in three groups: matches, effects, and decisions about the packet.
///
/// Statements share one variable, the selected node. nftables has no variables, so it is stored in the packet's
/// priority, which the rules clear before the packet goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Statement {
    /// The packet's key is in the set. Each set defines its key, such as the flow, the frontend or the selected node.
    In(Set),
    NotIn(Set),
    Ttl(RangeInclusive<u8>),
    NotTtl(RangeInclusive<u8>),
    Proto(Protocol),
    SourcePort(u16),
    DestinationPort(u16),
    Tcp(TcpFlags),
    SourceIn(IpNet),
    DestinationIn(IpNet),
    FromVip,
    /// The source is in [`Set::Routed`], the VIPs that only BGP advertises.
    FromRouted,
    /// The destination is not in [`Set::Checkers`], the node addresses from which speakers test the VIPs.
    NotToChecker,
    /// A SYN or a reset with the source port and the window of a speaker's address check.
    AddressCheck,
    /// The flow's destination is translated.
    Translated,
    /// The destination before DNAT was a VIP.
    OriginallyToVip,
    /// The flow, or the one that an ICMP error quotes, goes to this UDP port.
    OriginallyToUdpPort(u16),
    /// The index of the output interface.
    LeavesBy(u32),
    /// The output interface has this permit.
    LeavesWith(Permit),
    /// The index of the input interface.
    ArrivesBy(u32),
    HasMark(u32),
    /// The packet's mark has this value under this mask.
    Marked(u32, u32),
    /// The packet is a reply in a connection with this mark.
    RepliesTo(u32),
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
    /// A liveness probe from the local segment to this address, which asks whether this permit is still valid.
    Probe(SocketAddr, Permit),
    /// A proxy heartbeat from the local segment to this address, whose sender is in this state or a better one. From
    /// worst to best, the states are `Standby`, `Serving` and `Current`.
    HeartbeatTo(SocketAddr, Heartbeat),
    /// A recent proxy heartbeat from the given node said that it serves.
    Heard(IpAddr),
    NotHeard(IpAddr),
    /// The packet replies to a flow in this set.
    RepliesToFlowIn(Set),
    /// A probe with the same ID has reached this point.
    HasPassed(Checkpoint),
    FromLoopback,
    /// A probe whose kind is in this inclusive range.
    PathProbe(ProbeKind, ProbeKind),
    /// A path probe from the node with this ID.
    ProbeFrom(u32),
    /// An endpoint's reply to a path probe.
    ProbeReply,
    /// Matches a share of the flows. For example, `Share(hash, 0..1, 4)` matches the first quarter of the hash values.
    Share(FlowHash, Range<u32>, u32),
    /// The given node is the selected one.
    Selected(IpAddr),
    /// Matches a few hundred times a second at most.
    Sample,
    /// The client is bound to the endpoint with this ID.
    Bound(u32),
    NotBound(u32),
    /// The flow has had no reply.
    Unreplied,
    /// The packet came in by an interface, so no program on this node has sent it.
    FromOutside,
    /// A trial's probe for the endpoint with this number.
    ProbeTo(u16),

    /// Selects the node that a map has for the packet, or ends the rule.
    Select(Set),
    SelectNode(IpAddr),
    Deselect,
    /// Deselects, and gives the packet the priority of network control traffic.
    Prioritize,
    /// Selects the node that [`Set::Clients`] has for the client of the Service with this ID, or ends the rule.
    SelectClient(u32),
    /// Records the selected node for that client, or restarts the timeout of its record.
    RefreshClient(u32, Duration),
    RemoveClient(u32),
    /// Sets the TTL so that the packet is in this phase once forwarded.
    Enter(Phase),
    /// Binds the client to the endpoint with this ID.
    Bind(u32, Duration),
    Unbind(u32),
    /// Scrambles the destination port, or restores it. That hides the packet from kube-proxy's IPVS services.
    TogglePort,
    /// Adds the packet's key to a set, or to a map with the selected node. An element that exists keeps its node.
    /// Like every statement that adds an element, it ends the rule if the set is full.
    Add(Set),
    /// Adds the key, or restarts the timeout of an element that exists.
    Refresh(Set),
    /// Like [`Self::Refresh`], with this timeout instead of the set's.
    RefreshFor(Set, Duration),
    Remove(Set),
    /// For a reply: removes its flow from [`Set::Attempts`], the flows that a local pod has yet to answer.
    RemoveAttempt,
    /// For a reply: adds its flow to [`Set::Refusals`], the connections whose SYN got a reset.
    AddRefusal,
    /// For a reply: adds its client to [`Set::Served`], the clients that recently got a reply.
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
    /// Replaces the bits of [`MARK_MASK`] in the packet's mark.
    ReplaceMark(u32),
    /// Replaces the bits of [`MARK_MASK`] in the connection's mark.
    ReplaceConnectionMark(u32),
    NoTrack,
    /// Swaps the addresses and ports of a liveness probe for this address.
    Reflect(SocketAddr),
    /// Clears Don't Fragment in a forwarded IPv4 datagram for a VIP.
    AllowFragments,

    /// Sends the packet to a node with its addresses unchanged.
    Forward(IpAddr),
    /// Sends the packet on without passing the forward hook.
    ForwardToDestination,
    Dnat(Protocol, SocketAddr),
    /// Translates to a random one of the frontend's entries in [`Set::Endpoints`]. The field is their number.
    DnatToSlot(u32),
    Masquerade,
    Reset,
    /// Applies the action that the map has for the packet, if any.
    Dispatch(Set),
    Action(Action),
}

/// A hash of the client's address. It is the same on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FlowHash {
    pub(crate) includes_port: bool,
    /// Choices with different seeds are independent.
    pub(crate) seed: u8,
}

/// An nftables verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Accept,
    Drop,
    Return,
    Jump(Chain),
    Goto(Chain),
}

/// The key of a set element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Number(u32),
    Address(IpAddr),
    Frontend(Frontend),
    /// A frontend with the number of a local endpoint, or with a node's ID.
    Slot(Frontend, u32),
    Client(Subject),
}

/// The value of a map element; `None` in a plain set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    None,
    Action(Action),
    Node(IpAddr),
    Endpoint(SocketAddr),
}
