//! Classic BPF filters for the packet sockets.
//!
//! They only avoid wake-ups on a busy network. The responder validates every frame again, since a filter checks
//! only fixed offsets and the last 32 bits of an address.
//!
//! Offsets count from the start of the Ethernet header. A jump gives the number of instructions to skip, so 0
//! continues with the next one. Returning 0 drops the frame. The fragments for ARP, NDP and ping *fall through* to
//! a lookup of the address, which `subjects` generates.

use std::io;

use ferrolb_core::address_check::FIRST_PORT;
use ferrolb_core::net::address::Family;
use socket2::{SockFilter, Socket};

use crate::socket::Listen;

mod subjects;

use subjects::Reversed;
pub use subjects::Subjects;

/// Drops every frame.
pub(super) const DROP_ALL: &[SockFilter] = &[SockFilter::new(RETURN, 0, 0, 0)];

const LOAD_BYTE: u16 = 0x30;
const LOAD_HALF: u16 = 0x28;
const LOAD_WORD: u16 = 0x20;
const JUMP_EQUAL: u16 = 0x15;
const JUMP_AT_LEAST: u16 = 0x35;
const JUMP_ANY_BIT: u16 = 0x45;
const LOAD_WORD_INDEXED: u16 = 0x40;
const LOAD_HALF_INDEXED: u16 = 0x48;
const SET_INDEX: u16 = 0x01;
const SET_INDEX_TO_HEADER_LENGTH: u16 = 0xb1;
const RETURN: u16 = 0x06;

/// The ancillary offset of the packet type: `SKF_AD_OFF + SKF_AD_PKTTYPE`.
const PACKET_TYPE: u32 = 0xffff_f000 + 4;
/// The ancillary offsets of `SKF_AD_VLAN_TAG` and `SKF_AD_VLAN_TAG_PRESENT`.
const VLAN_TAG: u32 = 0xffff_f000 + 44;
const HAS_VLAN_TAG: u32 = 0xffff_f000 + 48;
/// The return value that accepts the whole frame.
const WHOLE: u32 = 0x0004_0000;

// Offsets of header fields. Those after the IP header assume no options or extension headers.
const ETHER_TYPE: u32 = 12;
const IP_HEADER: u32 = 14;
const ARP_OPERATION: u32 = 20;
const IPV4_PROTOCOL: u32 = 23;
const IPV6_NEXT_HEADER: u32 = 20;
const ICMP_TYPE: u32 = 34;
const ICMPV6_TYPE: u32 = 54;

// Values of those fields.
const ARP_REQUEST: u32 = 1;
const ARP_REPLY: u32 = 2;
const PROTOCOL_ICMP: u32 = 1;
const PROTOCOL_IPIP: u32 = 4;
const PROTOCOL_TCP: u32 = 6;
const PROTOCOL_UDP: u32 = 17;
const PROTOCOL_ICMPV6: u32 = 58;
const ECHO_REQUEST_V4: u32 = 8;
const ECHO_REQUEST_V6: u32 = 128;
const ROUTER_ADVERTISEMENT: u32 = 134;
const NEIGHBOR_SOLICITATION: u32 = 135;
const NEIGHBOR_ADVERTISEMENT: u32 = 136;

/// A BPF instruction: opcode, jump if true, jump if false, operand.
#[derive(Clone, Copy, Debug)]
struct Instruction(u16, u8, u8, u32);

/// Limits on the size of an address lookup, in runs (ranges of addresses; see `subjects`), tried in order. The
/// first fits two lookups in the 4,096-instruction maximum. The kernel also limits memory per socket, tightly
/// before Linux 6.8.
const MAX_RUNS: [usize; 4] = [660, 330, 165, 75];

/// Falls through for unicast and broadcast ARP requests and replies. A reply with a VIP as sender reveals a
/// conflict.
const ARP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
    Instruction(JUMP_EQUAL, 0, 3, 1), // PACKET_BROADCAST
    Instruction(LOAD_HALF, 0, 0, ARP_OPERATION),
    Instruction(JUMP_EQUAL, 2, 0, ARP_REQUEST),
    Instruction(JUMP_EQUAL, 1, 0, ARP_REPLY),
    Instruction(RETURN, 0, 0, 0),
];
/// Offsets of the target and sender addresses.
const ARP_ADDRESSES: [u32; 2] = [38, 28];

/// Falls through for unicast and multicast neighbor solicitations and advertisements.
const NDP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
    Instruction(JUMP_EQUAL, 0, 5, 2), // PACKET_MULTICAST
    Instruction(LOAD_BYTE, 0, 0, IPV6_NEXT_HEADER),
    Instruction(JUMP_EQUAL, 0, 3, PROTOCOL_ICMPV6),
    Instruction(LOAD_BYTE, 0, 0, ICMPV6_TYPE),
    Instruction(JUMP_EQUAL, 2, 0, NEIGHBOR_SOLICITATION),
    Instruction(JUMP_EQUAL, 1, 0, NEIGHBOR_ADVERTISEMENT),
    Instruction(RETURN, 0, 0, 0),
];
/// Offsets of the last 32 bits of the target and source addresses.
const NDP_ADDRESSES: [u32; 2] = [74, 34];

const PING_V4: &[Instruction] = &ping(IPV4_PROTOCOL, PROTOCOL_ICMP, ICMP_TYPE, ECHO_REQUEST_V4);
/// Offset of the destination address.
const PING_V4_ADDRESSES: [u32; 1] = [30];

const PING_V6: &[Instruction] = &ping(IPV6_NEXT_HEADER, PROTOCOL_ICMPV6, ICMPV6_TYPE, ECHO_REQUEST_V6);
/// Offset of the last 32 bits of the destination address.
const PING_V6_ADDRESSES: [u32; 1] = [50];

/// Falls through for echo requests to this host without IP options.
const fn ping(protocol_offset: u32, protocol: u32, type_offset: u32, echo_request: u32) -> [Instruction; 7] {
    [
        Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 0, 4, 0), // PACKET_HOST
        Instruction(LOAD_BYTE, 0, 0, protocol_offset),
        Instruction(JUMP_EQUAL, 0, 2, protocol),
        Instruction(LOAD_BYTE, 0, 0, type_offset),
        Instruction(JUMP_EQUAL, 1, 0, echo_request),
        Instruction(RETURN, 0, 0, 0),
    ]
}

/// Accepts DHCP client broadcasts without IP options.
const DHCP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 0, 5, 1), // PACKET_BROADCAST
    Instruction(LOAD_BYTE, 0, 0, IPV4_PROTOCOL),
    Instruction(JUMP_EQUAL, 0, 3, PROTOCOL_UDP),
    Instruction(LOAD_HALF, 0, 0, 36), // the destination port
    Instruction(JUMP_EQUAL, 0, 1, 67),
    Instruction(RETURN, 0, 0, WHOLE),
    Instruction(RETURN, 0, 0, 0),
];

/// Accepts broadcasts and frames to this host.
const GOSSIP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
    Instruction(JUMP_EQUAL, 0, 1, 1), // PACKET_BROADCAST
    Instruction(RETURN, 0, 0, WHOLE),
    Instruction(RETURN, 0, 0, 0),
];

/// Accepts router advertisements. The packet type excludes this node's own, and those of VLANs without an interface.
pub(super) fn router_advertisements() -> Vec<SockFilter> {
    assemble(&[
        Instruction(LOAD_BYTE, 0, 0, IPV6_NEXT_HEADER),
        Instruction(JUMP_EQUAL, 0, 6, PROTOCOL_ICMPV6),
        Instruction(LOAD_BYTE, 0, 0, ICMPV6_TYPE),
        Instruction(JUMP_EQUAL, 0, 4, ROUTER_ADVERTISEMENT),
        Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
        Instruction(JUMP_EQUAL, 0, 1, 2), // PACKET_MULTICAST
        Instruction(RETURN, 0, 0, WHOLE),
        Instruction(RETURN, 0, 0, 0),
    ])
}

/// The filter of the address check's socket. It accepts:
/// - ARP replies and neighbor advertisements to this host;
/// - TCP segments to this host that answer a SYN of the check, which has a source port of at least
///   [`FIRST_PORT`] and `tag` in the upper half of its sequence number;
/// - the SYNs of any speaker's check, also wrapped in IPIP, and ICMP errors that quote one;
/// - the broadcasts of DHCP clients.
///
/// A client can imitate those SYNs and fill the socket, so `CheckSocket` reports each overflow to the check.
pub(super) fn check_answers(tag: u16) -> Vec<SockFilter> {
    let tag = u32::from(tag);
    let port = u32::from(FIRST_PORT);
    let dhcp_length = DHCP.len() as u8;
    // Untagged IPv4 broadcasts fall through to `DHCP`, and other broadcasts jump to its final drop. All other
    // frames skip to `answers`, with the packet type still loaded.
    let broadcasts = [
        Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 0, 6 + dhcp_length, 1), // PACKET_BROADCAST
        Instruction(LOAD_HALF, 0, 0, ETHER_TYPE),
        Instruction(JUMP_EQUAL, 0, 3 + dhcp_length, 0x0800), // IPv4
        // A VLAN's frame is seen on the parent first. VLAN 0 only carries a priority.
        Instruction(LOAD_BYTE, 0, 0, HAS_VLAN_TAG),
        Instruction(JUMP_EQUAL, 2, 0, 0),
        Instruction(LOAD_HALF, 0, 0, VLAN_TAG),
        Instruction(JUMP_ANY_BIT, dhcp_length - 1, 0, 0xfff),
    ];
    let answers = [
        Instruction(JUMP_EQUAL, 0, 29, 0), // PACKET_HOST
        Instruction(LOAD_HALF, 0, 0, ETHER_TYPE),
        // ARP: accept a reply, and drop the rest.
        Instruction(JUMP_EQUAL, 0, 2, 0x0806),
        Instruction(LOAD_HALF, 0, 0, ARP_OPERATION),
        Instruction(JUMP_EQUAL, 24, 25, ARP_REPLY),
        // IPv4: continue at TCP, look for a SYN in IPIP or a quoted one in ICMP, or drop.
        Instruction(JUMP_EQUAL, 0, 7, 0x0800),
        Instruction(SET_INDEX_TO_HEADER_LENGTH, 0, 0, IP_HEADER),
        Instruction(LOAD_BYTE, 0, 0, IPV4_PROTOCOL),
        Instruction(JUMP_EQUAL, 12, 0, PROTOCOL_TCP),
        Instruction(SET_INDEX, 0, 0, 20 + 20), // the outer and inner IP headers
        Instruction(JUMP_EQUAL, 14, 0, PROTOCOL_IPIP),
        Instruction(SET_INDEX, 0, 0, 20 + 8 + 20), // the IP, ICMP and quoted IP headers
        Instruction(JUMP_EQUAL, 12, 17, PROTOCOL_ICMP),
        // IPv6: the same, and accept a neighbor advertisement.
        Instruction(JUMP_EQUAL, 0, 16, 0x86dd),
        Instruction(SET_INDEX, 0, 0, 40),
        Instruction(LOAD_BYTE, 0, 0, IPV6_NEXT_HEADER),
        Instruction(JUMP_EQUAL, 4, 0, PROTOCOL_TCP),
        Instruction(JUMP_EQUAL, 0, 12, PROTOCOL_ICMPV6),
        Instruction(SET_INDEX, 0, 0, 40 + 8 + 40),
        Instruction(LOAD_BYTE, 0, 0, ICMPV6_TYPE),
        Instruction(JUMP_EQUAL, 8, 4, NEIGHBOR_ADVERTISEMENT),
        // TCP, with the IP header's length in the index register: accept an answer to a SYN of the check.
        Instruction(LOAD_HALF_INDEXED, 0, 0, 22), // the acknowledgment number
        Instruction(JUMP_EQUAL, 0, 2, tag),
        Instruction(LOAD_HALF_INDEXED, 0, 0, 16), // the destination port
        Instruction(JUMP_AT_LEAST, 4, 0, port),
        // Also accept a SYN without options and with a window of 1, which only the check sends.
        Instruction(LOAD_WORD_INDEXED, 0, 0, 26), // the data offset, flags and window
        Instruction(JUMP_EQUAL, 0, 3, 0x5002_0001),
        Instruction(LOAD_HALF_INDEXED, 0, 0, 14), // the source port
        Instruction(JUMP_AT_LEAST, 0, 1, port),
        Instruction(RETURN, 0, 0, WHOLE),
        Instruction(RETURN, 0, 0, 0),
    ];
    assemble(&[&broadcasts, DHCP, &answers].concat())
}

/// Attaches the most precise filter for these addresses that the kernel has memory for.
pub(super) fn attach(socket: &Socket, listen: Listen, subjects: &Subjects) -> io::Result<()> {
    let attach = |runs| socket.attach_filter(&accepting(listen, subjects, runs));
    let is_too_long = |attached: &io::Result<()>| {
        let error = attached.as_ref().err();
        error.is_some_and(|error| error.raw_os_error() == Some(libc::ENOMEM))
    };
    let attached = attach(MAX_RUNS[0]);
    if !is_too_long(&attached) {
        return attached;
    }
    // The old program counts toward the limit until it is replaced, so attach a short, coarse one first.
    if is_too_long(&attach(1)) {
        socket.attach_filter(DROP_ALL)?;
    }
    for max_runs in MAX_RUNS {
        let attached = attach(max_runs);
        if !is_too_long(&attached) {
            return attached;
        }
    }
    attach(1)
}

/// Builds the program for a protocol; DHCP and gossip ignore `subjects`. With more than `max_runs` runs of addresses,
/// it also accepts some adjacent addresses.
fn accepting(listen: Listen, subjects: &Subjects, max_runs: usize) -> Vec<SockFilter> {
    let program = match listen {
        Listen::Arp => with_lookup(subjects, max_runs, ARP, &ARP_ADDRESSES),
        Listen::Ndp => with_lookup(subjects, max_runs, NDP, &NDP_ADDRESSES),
        Listen::Ping(Family::V4) => with_lookup(subjects, max_runs, PING_V4, &PING_V4_ADDRESSES),
        Listen::Ping(Family::V6) => with_lookup(subjects, max_runs, PING_V6, &PING_V6_ADDRESSES),
        Listen::Dhcp => DHCP.to_vec(),
        Listen::Gossip => GOSSIP.to_vec(),
    };
    assemble(&program)
}

fn assemble(program: &[Instruction]) -> Vec<SockFilter> {
    program
        .iter()
        .map(|&Instruction(code, if_true, if_false, operand)| {
            SockFilter::new(code, if_true, if_false, operand)
        })
        .collect()
}

/// Accepts frames that pass `kind` and have one of the addresses at one of the offsets.
fn with_lookup(
    subjects: &Subjects,
    max_runs: usize,
    kind: &[Instruction],
    offsets: &[u32],
) -> Vec<Instruction> {
    let accept = Instruction(RETURN, 0, 0, WHOLE);
    let reject = Instruction(RETURN, 0, 0, 0);
    // Without addresses, reject at once, because the filter runs for every frame. That is the usual state of the
    // sockets for kernel probes.
    if *subjects == Subjects::default() {
        return vec![reject];
    }
    // `found` and `missed` are jump labels, at first those of `accept` and `reject`.
    let (mut program, found, mut missed) = Reversed::ending_in(accept, reject);
    let runs = subjects.runs(max_runs);
    // The program is built back to front. A miss at one offset continues with the lookup at the next.
    for &offset in offsets.iter().rev() {
        missed = program.search(&runs, offset, found, missed);
    }
    program.put_first(kind);
    program.into_program().collect()
}

#[cfg(test)]
mod tests;
