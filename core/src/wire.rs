//! Packet parsing and encoding: Ethernet, ARP, IPv6, NDP, ICMP echo, TCP, DHCP and gossip frames.
//!
//! Received frames are untrusted. For any input, the parsers return a validated value or a [`DropReason`],
//! without panicking or allocating. Each layer checks the length once and then works on fixed-size arrays.
//! They do not use `pnet_packet`, whose NDP option parser overflows on large option lengths.
//!
//! Outgoing ARP and NDP frames are built on the stack with `pnet_packet`, and copy only addresses from a
//! request. The responder decides whether to send them.

pub mod arp;
pub mod dhcp;
pub mod echo;
pub mod ethernet;
pub mod gossip;
pub mod icmpv6;
pub mod ipv6;
pub mod ndp;
pub(crate) mod neighbor;
pub mod packet;
pub(crate) mod sum;
pub mod tcp;

/// A frame to be sent, complete with its Ethernet header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Frame {
    /// An ARP reply, gratuitous ARP or a probe.
    Arp([u8; arp::FRAME_LENGTH]),
    /// A neighbor advertisement, or a solicitation with a source address.
    Ndp([u8; ndp::FRAME_LENGTH]),
    /// A duplicate address detection probe: a solicitation from `::`.
    NdpProbe([u8; ndp::PROBE_LENGTH]),
}

/// Why a received frame was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum DropReason {
    /// The frame is shorter than a header or than its declared length.
    Truncated,
    /// ARP or neighbor discovery in a jumbo frame.
    Oversized,
    /// The packet type or destination MAC indicates another host.
    OtherHost,
    /// The frame is outgoing, or its sender MAC belongs to this node.
    OwnFrame,
    /// The frame has a VLAN tag. The kernel strips the tags of VLANs that have an interface.
    VlanTagged,
    /// Neither ARP, IPv4 nor IPv6.
    EtherType,
    /// ARP that is not for IPv4 over Ethernet.
    ArpFormat,
    /// Neither an ARP request nor a reply.
    ArpOperation,
    /// The sender is invalid: its MAC is zero, broadcast or multicast, or its IP address is multicast.
    Sender,
    /// Not ICMP over IPv4, or a packet that is fragmented or has IP options.
    NotIcmp,
    /// Not a DHCPREQUEST that accepts an offer.
    NotDhcp,
    /// Not ICMPv6 directly after an IPv6 header. This includes fragments (RFC 6980).
    NotIcmpv6,
    /// The hop limit is not 255: the frame crossed a router (RFC 4861 section 7.1).
    HopLimit,
    /// The ICMPv6 checksum is wrong.
    Checksum,
    /// Neither a neighbor solicitation nor an advertisement, or its code is not 0.
    IcmpType,
    /// The target is a multicast address.
    MulticastTarget,
    /// An option has length 0, overruns the message, or holds a link-layer address of the wrong size.
    OptionLength,
    /// A solicitation from `::` has a source option or is not sent to a solicited-node group (RFC 4861
    /// section 7.1.1).
    UnspecifiedSource,
    /// A multicast advertisement has the Solicited flag (RFC 4861 section 7.1.2).
    SolicitedMulticast,
    /// The frame is valid, but is not about a VIP announced on this interface.
    NotAnnounced,
}

impl Frame {
    /// The encoded frame, without the frame check sequence.
    pub const fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Arp(bytes) => bytes,
            Self::Ndp(bytes) => bytes,
            Self::NdpProbe(bytes) => bytes,
        }
    }
}

impl DropReason {
    /// The reasons whose metrics are registered at startup: all except `NotIcmp`, which applies only to
    /// pings.
    pub const ALL: [Self; 19] = [
        Self::Truncated,
        Self::Oversized,
        Self::OtherHost,
        Self::OwnFrame,
        Self::VlanTagged,
        Self::EtherType,
        Self::ArpFormat,
        Self::ArpOperation,
        Self::Sender,
        Self::NotDhcp,
        Self::NotIcmpv6,
        Self::HopLimit,
        Self::Checksum,
        Self::IcmpType,
        Self::MulticastTarget,
        Self::OptionLength,
        Self::UnspecifiedSource,
        Self::SolicitedMulticast,
        Self::NotAnnounced,
    ];

    /// The reason code used in metrics and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Truncated => "Truncated",
            Self::Oversized => "Oversized",
            Self::OtherHost => "OtherHost",
            Self::OwnFrame => "OwnFrame",
            Self::VlanTagged => "VlanTagged",
            Self::EtherType => "EtherType",
            Self::ArpFormat => "ArpFormat",
            Self::ArpOperation => "ArpOperation",
            Self::Sender => "Sender",
            Self::NotIcmp => "NotIcmp",
            Self::NotDhcp => "NotDhcp",
            Self::NotIcmpv6 => "NotIcmpv6",
            Self::HopLimit => "HopLimit",
            Self::Checksum => "Checksum",
            Self::IcmpType => "IcmpType",
            Self::MulticastTarget => "MulticastTarget",
            Self::OptionLength => "OptionLength",
            Self::UnspecifiedSource => "UnspecifiedSource",
            Self::SolicitedMulticast => "SolicitedMulticast",
            Self::NotAnnounced => "NotAnnounced",
        }
    }
}

#[cfg(test)]
mod properties;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod testing;
