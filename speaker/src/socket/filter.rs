//! Classic BPF filters for the packet sockets.
//!
//! They only avoid wake-ups on a busy network. The responder validates every frame again, since a filter checks
//! only fixed offsets and the last 32 bits of an address.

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
const LOAD_HALF_INDEXED: u16 = 0x48;
const SET_INDEX: u16 = 0x01;
const SET_INDEX_TO_HEADER_LENGTH: u16 = 0xb1;
const RETURN: u16 = 0x06;

/// The ancillary offset of the packet type: `SKF_AD_OFF + SKF_AD_PKTTYPE`.
const PACKET_TYPE: u32 = 0xffff_f000 + 4;
/// Those of `SKF_AD_VLAN_TAG` and `SKF_AD_VLAN_TAG_PRESENT`.
const VLAN_TAG: u32 = 0xffff_f000 + 44;
const HAS_VLAN_TAG: u32 = 0xffff_f000 + 48;
/// The return value that accepts the whole frame.
const WHOLE: u32 = 0x0004_0000;

/// A BPF instruction: opcode, jump if true, jump if false, operand.
#[derive(Clone, Copy, Debug)]
struct Instruction(u16, u8, u8, u32);

/// Limits on the number of address runs, tried in order. The first fits two lookups in the 4,096-instruction
/// maximum. The kernel also limits memory per socket, tightly before Linux 6.8.
const MAX_RUNS: [usize; 4] = [660, 330, 165, 75];

/// Falls through for unicast and broadcast ARP requests and replies. A reply with a VIP as sender reveals a
/// conflict.
const ARP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
    Instruction(JUMP_EQUAL, 0, 3, 1), // PACKET_BROADCAST
    Instruction(LOAD_HALF, 0, 0, 20), // the operation
    Instruction(JUMP_EQUAL, 2, 0, 1),
    Instruction(JUMP_EQUAL, 1, 0, 2),
    Instruction(RETURN, 0, 0, 0),
];
/// Offsets of the target and sender addresses.
const ARP_ADDRESSES: [u32; 2] = [38, 28];

/// Falls through for unicast and multicast neighbor solicitations and advertisements.
const NDP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
    Instruction(JUMP_EQUAL, 0, 5, 2), // PACKET_MULTICAST
    Instruction(LOAD_BYTE, 0, 0, 20), // the next header
    Instruction(JUMP_EQUAL, 0, 3, 58),
    Instruction(LOAD_BYTE, 0, 0, 54), // the ICMPv6 type
    Instruction(JUMP_EQUAL, 2, 0, 135),
    Instruction(JUMP_EQUAL, 1, 0, 136),
    Instruction(RETURN, 0, 0, 0),
];
/// Offsets of the last 32 bits of the target and source addresses.
const NDP_ADDRESSES: [u32; 2] = [74, 34];

const PING_V4: &[Instruction] = &ping((23, 1), (34, 8));
/// Offset of the destination address.
const PING_V4_ADDRESSES: [u32; 1] = [30];

const PING_V6: &[Instruction] = &ping((20, 58), (54, 128));
/// Offset of the last 32 bits of the destination address.
const PING_V6_ADDRESSES: [u32; 1] = [50];

/// Falls through for echo requests to this host without IP options. The arguments are the offset and value of the
/// protocol and of the ICMP type.
const fn ping(protocol: (u32, u32), kind: (u32, u32)) -> [Instruction; 7] {
    [
        Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 0, 4, 0), // PACKET_HOST
        Instruction(LOAD_BYTE, 0, 0, protocol.0),
        Instruction(JUMP_EQUAL, 0, 2, protocol.1),
        Instruction(LOAD_BYTE, 0, 0, kind.0),
        Instruction(JUMP_EQUAL, 1, 0, kind.1),
        Instruction(RETURN, 0, 0, 0),
    ]
}

/// Accepts DHCP client broadcasts without IP options.
const DHCP: &[Instruction] = &[
    Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
    Instruction(JUMP_EQUAL, 0, 5, 1), // PACKET_BROADCAST
    Instruction(LOAD_BYTE, 0, 0, 23), // the protocol
    Instruction(JUMP_EQUAL, 0, 3, 17),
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
        Instruction(LOAD_BYTE, 0, 0, 20), // the next header
        Instruction(JUMP_EQUAL, 0, 6, 58),
        Instruction(LOAD_BYTE, 0, 0, 54), // the ICMPv6 type
        Instruction(JUMP_EQUAL, 0, 4, 134),
        Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 1, 0, 0), // PACKET_HOST
        Instruction(JUMP_EQUAL, 0, 1, 2), // PACKET_MULTICAST
        Instruction(RETURN, 0, 0, WHOLE),
        Instruction(RETURN, 0, 0, 0),
    ])
}

/// Accepts, if sent to this host, ARP replies, neighbor advertisements, and the TCP segments that answer or repeat a SYN
/// whose sequence number starts with `tag`. Of the broadcasts, it accepts those of DHCP clients.
pub(super) fn check_answers(tag: u16) -> Vec<SockFilter> {
    let (tag, port, dhcp) = (tag.into(), FIRST_PORT.into(), DHCP.len() as u8);
    let broadcasts = [
        Instruction(LOAD_BYTE, 0, 0, PACKET_TYPE),
        Instruction(JUMP_EQUAL, 0, 6 + dhcp, 1), // PACKET_BROADCAST
        Instruction(LOAD_HALF, 0, 0, 12),
        Instruction(JUMP_EQUAL, 0, 3 + dhcp, 0x0800), // IPv4
        // A VLAN's frame is seen on the parent first. VLAN 0 only carries a priority.
        Instruction(LOAD_BYTE, 0, 0, HAS_VLAN_TAG),
        Instruction(JUMP_EQUAL, 2, 0, 0),
        Instruction(LOAD_HALF, 0, 0, VLAN_TAG),
        Instruction(JUMP_ANY_BIT, dhcp - 1, 0, 0xfff),
    ];
    let answers = [
        Instruction(JUMP_EQUAL, 0, 24, 0), // PACKET_HOST
        Instruction(LOAD_HALF, 0, 0, 12),
        Instruction(JUMP_EQUAL, 0, 2, 0x0806), // ARP
        Instruction(LOAD_HALF, 0, 0, 20),
        Instruction(JUMP_EQUAL, 19, 20, 2),
        Instruction(JUMP_EQUAL, 0, 3, 0x0800), // IPv4
        Instruction(SET_INDEX_TO_HEADER_LENGTH, 0, 0, 14),
        Instruction(LOAD_BYTE, 0, 0, 23),
        Instruction(JUMP_EQUAL, 7, 16, 6),
        Instruction(JUMP_EQUAL, 0, 15, 0x86dd), // IPv6
        Instruction(SET_INDEX, 0, 0, 40),
        Instruction(LOAD_BYTE, 0, 0, 20),
        Instruction(JUMP_EQUAL, 3, 0, 6),
        Instruction(JUMP_EQUAL, 0, 11, 58),
        Instruction(LOAD_BYTE, 0, 0, 54),
        Instruction(JUMP_EQUAL, 8, 9, 136),
        Instruction(LOAD_HALF_INDEXED, 0, 0, 22), // TCP: the acknowledgment number
        Instruction(JUMP_EQUAL, 0, 2, tag),
        Instruction(LOAD_HALF_INDEXED, 0, 0, 16), // the destination port
        Instruction(JUMP_AT_LEAST, 4, 0, port),
        Instruction(LOAD_HALF_INDEXED, 0, 0, 18), // the sequence number
        Instruction(JUMP_EQUAL, 0, 3, tag),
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
    let mut tried = MAX_RUNS.into_iter().map(attach);
    let attached = tried.find(|attached| !is_too_long(attached));
    attached.unwrap_or_else(|| attach(1))
}

/// Builds the program for a protocol; DHCP and gossip ignore `subjects`. With more than `most` runs of addresses,
/// it also accepts some adjacent addresses.
fn accepting(listen: Listen, subjects: &Subjects, most: usize) -> Vec<SockFilter> {
    let program = match listen {
        Listen::Arp => about(subjects, most, ARP, &ARP_ADDRESSES),
        Listen::Ndp => about(subjects, most, NDP, &NDP_ADDRESSES),
        Listen::Ping(Family::V4) => about(subjects, most, PING_V4, &PING_V4_ADDRESSES),
        Listen::Ping(Family::V6) => about(subjects, most, PING_V6, &PING_V6_ADDRESSES),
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
fn about(subjects: &Subjects, most: usize, kind: &[Instruction], offsets: &[u32]) -> Vec<Instruction> {
    let (found, missed) = (Instruction(RETURN, 0, 0, WHOLE), Instruction(RETURN, 0, 0, 0));
    // The sockets for kernel probes mostly have none, and their filters run for every frame.
    if *subjects == Subjects::default() {
        return vec![missed];
    }
    let (mut program, found, mut missed) = Reversed::ending_in(found, missed);
    let runs = subjects.runs(most);
    for &offset in offsets.iter().rev() {
        missed = program.search(&runs, offset, (found, missed));
    }
    program.put_first(kind);
    program.into_program().collect()
}

#[cfg(test)]
mod tests;
