//! The bypass program of one IP family, which gives each arriving packet either to the nftables rules or to Cilium.
//!
//! The first row that matches decides:
//!
//! | Packet | Goes to |
//! |---|---|
//! | Any, once the proxy has been gone for as long as the permit for established connections lasts | Cilium |
//! | A path probe, or a trial | The rules |
//! | Not for a listed frontend | Cilium |
//! | A notice | The rules |
//! | A later segment of a recorded TCP connection | Whichever got its first segment |
//! | Another later segment, from a peer | The rules, which search for the connection |
//! | Another later segment, while the frontend may have connections that are older than the records | Cilium |
//! | The SYN of a speaker's address check | Cilium |
//! | A repeated SYN while the proxy is away, and so cannot report that its rules are gone | Cilium |
//! | A SYN that is in a routing loop, because no rule has taken it | Cilium |
//! | Any other, if the rules are in force and steer this frontend and client | The rules |
//! | Any other | Cilium |
//!
//! A fragment follows its datagram's first fragment, and an ICMP error follows the flow that it quotes.

use std::os::fd::OwnedFd;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_runtime::netfilter::program::{ACK, SYN};

use super::assembler::Condition::{Equal, Greater, HasAnyBit, Less, NotEqual};
use super::assembler::Operation::{Add, And, Or, ShiftLeft, ShiftRight, Subtract};
use super::assembler::Register::{self, R0, R1, R2, R3, R4, R6, R7, R8, R9, Stack};
use super::assembler::Size::{U8, U16, U32, U64};
use super::assembler::{Assembler, Helper};
use super::maps::{self, Maps, octets};
use crate::rules::Phase;
use crate::steering::{Permit, Protocol, dummy_address};

/// How long after the proxy's last renewal it counts as away. A running proxy renews at every tick, and a client
/// repeats its SYN after a second, so even the first repetition finds a stopped proxy away.
pub(super) const AWAY_AFTER: Duration = Duration::from_millis(900);

/// How long after the proxy's last renewal new flows go to Cilium. The rules' permit for new flows lasts at least that
/// long, so no flow reaches rules that would ignore it.
pub(super) const NEW_FLOWS_END_AFTER: Duration = Duration::from_secs(19);

/// Without rules, a node may route a VIP's packet to the router, which sends it back. A SYN that has been seen before
/// and has a TTL below this is in such a loop, and the ICMP error at its end would make the client give up.
const LOOPED_TTL: i32 = 10;

/// The tcx verdicts: skip the interface's other programs, or run the next one.
pub(super) const TCX_PASS: i32 = 0;
pub(super) const TCX_NEXT: i32 = -1;

/// The fields of the kernel's `struct __sk_buff`.
const ETHER_TYPE: i16 = 16;
const HAS_VLAN_TAG: i16 = 20;
const CLASS_ID: i16 = 72;
const DATA: i16 = 76;
const DATA_END: i16 = 80;

const ETHERNET_BYTES: i32 = 14;
const ICMP_HEADER_BYTES: i32 = 8;
const IPV6_FRAGMENT_HEADER: i32 = 44;

/// The registers that keep their values throughout.
const PACKET: Register = R6;
const TRANSPORT_OFFSET: Register = R7;
/// The time since the proxy's last renewal, in the unit of [`age`].
const AGE: Register = R8;
/// The ID of the datagram that the packet is a fragment of, or zero.
const FRAGMENT_ID: Register = R9;

/// The stack's variables. The IP header ends with the client's and the VIP's address, and is loaded just below the
/// first three. The keys of all maps are then slices of the stack, and need no copying.
const SERVER_PORT: i16 = -8;
const PROTOCOL: i16 = -6;
const CLIENT_PORT: i16 = -4;
const SCRATCH: i16 = -56;
/// A copy of the frontend's value, which has two numbers.
const STEERS_NEW_FLOWS: i16 = -64;
const ADOPTS_UNTIL: i16 = -72;

/// The discriminant is the value in the map of flows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Cilium = 0,
    Rules = 1,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Label {
    MayConcernRules,
    HasProbeTtl,
    NotPathProbe,
    Whole,
    IcmpError,
    QuotesPacket,
    HasKey,
    Listed,
    Unrecorded,
    FromClient,
    Syn,
    NotAddressCheck,
    NewFlow,
    /// Records the way of a TCP connection, and continues at `Forward`.
    Record(Way),
    /// Records the way of a fragmented datagram, and continues at `Exit`.
    Forward(Way),
    Exit(Way),
}

struct Program<'a> {
    code: Assembler<Label>,
    family: Family,
    probe_port: u16,
    maps: &'a Maps,
    /// The stack offsets of the IP header and of its fields.
    header: i16,
    ttl: i16,
    next_header: i16,
    client: i16,
    vip: i16,
}

pub(super) fn assemble(family: Family, probe_port: u16, maps: &Maps) -> Vec<[u8; 8]> {
    let (header_bytes, ttl, next_header) = match family {
        Family::V4 => (20, 8, 9),
        Family::V6 => (40, 7, 6),
    };
    let header = SERVER_PORT - header_bytes;
    let address_bytes = maps::address_bytes(family) as i16;
    let mut program = Program {
        code: Assembler::new(),
        family,
        probe_port,
        maps,
        header,
        ttl: header + ttl,
        next_header: header + next_header,
        client: SERVER_PORT - 2 * address_bytes,
        vip: SERVER_PORT - address_bytes,
    };
    program.require_family();
    program.skip_other_traffic();
    program.load_ip_header();
    program.pass_path_probe();
    program.require_vip();
    program.follow_first_fragment();
    program.build_key();
    program.find_frontend();
    program.place_later_segment();
    program.place_syn();
    program.place_new_flow();
    program.finish(Way::Rules);
    program.finish(Way::Cilium);
    program.code.finish()
}

impl Program<'_> {
    fn require_family(&mut self) {
        let ether_type = match self.family {
            Family::V4 => libc::ETH_P_IP,
            Family::V6 => libc::ETH_P_IPV6,
        };
        self.code.set(PACKET, R1);
        self.code.load(R0, U32, PACKET, ETHER_TYPE);
        self.code
            .jump_if(R0, NotEqual, wire(ether_type as u16), Label::Exit(Way::Cilium));
        // A tagged frame arrives again on its VLAN's interface, which may not be steered.
        self.code.load(R0, U32, PACKET, HAS_VLAN_TAG);
        self.code.jump_if(R0, NotEqual, 0, Label::Exit(Way::Cilium));
    }

    /// Ends early for nearly all other traffic, without copying its header. That is possible if the header is in the
    /// packet's linear buffer.
    fn skip_other_traffic(&mut self) {
        let in_packet = |variable: i16| ETHERNET_BYTES as i16 + variable - self.header;
        let (ttl, vip, end) = (in_packet(self.ttl), in_packet(self.vip), in_packet(SERVER_PORT));
        self.code.load(R2, U32, PACKET, DATA);
        self.code.load(R3, U32, PACKET, DATA_END);
        self.code.set(R0, R2);
        self.code.apply(Add, R0, i32::from(end));
        self.code.jump_if(R0, Greater, R3, Label::MayConcernRules);
        self.code.load(R0, U8, R2, ttl);
        self.jump_if_probe_ttl(Label::MayConcernRules);
        self.code.set_to_map(R1, self.maps.vips.descriptor());
        self.code.apply(Add, R2, i32::from(vip));
        self.code.call(Helper::MapLookup);
        self.code.jump_if(R0, Equal, 0, Label::Exit(Way::Cilium));
        self.code.label(Label::MayConcernRules);
    }

    fn load_ip_header(&mut self) {
        self.code.set(TRANSPORT_OFFSET, ETHERNET_BYTES);
        self.require_bytes(0, self.header, self.header_bytes());
        match self.family {
            Family::V4 => {
                // The header's length is in the lower half of its first byte, and counts 32-bit words.
                self.code.load(R0, U8, Stack, self.header);
                self.code.apply(And, R0, 0x0f);
                self.code.apply(ShiftLeft, R0, 2);
                self.code.apply(Add, TRANSPORT_OFFSET, R0);
            }
            Family::V6 => self.code.apply(Add, TRANSPORT_OFFSET, self.header_bytes()),
        }
    }

    /// Path probes must pass before any frontend is listed. Only their reserved source address admits them, because a
    /// client could copy the rest and so evade Cilium's host firewall.
    ///
    /// A probe to the probe port stays with Cilium, whose handling of it reveals BPF host routing.
    fn pass_path_probe(&mut self) {
        self.code.load(R0, U8, Stack, self.ttl);
        self.jump_if_probe_ttl(Label::HasProbeTtl);
        self.code.jump(Label::NotPathProbe);
        self.code.label(Label::HasProbeTtl);
        let dummy = octets(dummy_address(self.family));
        for (offset, word) in (self.client..).step_by(4).zip(dummy.as_chunks().0) {
            self.code.load(R0, U32, Stack, offset);
            self.code.jump_unless_word(R0, *word, Label::NotPathProbe);
        }
        self.require_bytes(2, SCRATCH, 2);
        self.code.load(R0, U16, Stack, SCRATCH);
        self.code
            .jump_if(R0, Equal, wire(self.probe_port), Label::NotPathProbe);
        self.require_recent_proxy();
        self.code.jump(Label::Exit(Way::Rules));
        self.code.label(Label::NotPathProbe);
    }

    fn require_vip(&mut self) {
        self.look_up(self.maps.vips.descriptor(), self.vip);
        self.code.jump_if(R0, Equal, 0, Label::Exit(Way::Cilium));
        self.require_recent_proxy();
    }

    /// Sets [`FRAGMENT_ID`], and decides about a fragment that has no ports. Like Cilium, this expects a datagram's
    /// first fragment to arrive first.
    fn follow_first_fragment(&mut self) {
        self.code.set(FRAGMENT_ID, 0);
        let offset_mask = match self.family {
            Family::V4 => {
                // The flag More Fragments, and the fragment's offset.
                self.code.load(R1, U16, Stack, self.header + 6);
                self.code.apply(And, R1, wire(0x3fff));
                self.code.jump_if(R1, Equal, 0, Label::Whole);
                self.code.load(FRAGMENT_ID, U16, Stack, self.header + 4);
                0x1fff
            }
            Family::V6 => {
                self.code.load(R0, U8, Stack, self.next_header);
                self.code
                    .jump_if(R0, NotEqual, IPV6_FRAGMENT_HEADER, Label::Whole);
                // The fragment header has the protocol, the offset and the ID (RFC 8200, section 4.5).
                self.require_bytes(0, SCRATCH, 8);
                self.code.apply(Add, TRANSPORT_OFFSET, 8);
                self.code.load(R0, U8, Stack, SCRATCH);
                self.code.store(U8, Stack, self.next_header, R0);
                self.code.load(R1, U16, Stack, SCRATCH + 2);
                self.code.load(FRAGMENT_ID, U32, Stack, SCRATCH + 4);
                0xfff8
            }
        };
        // An ID may be zero, so set a bit above those that the key keeps.
        self.code.set(R0, 1);
        self.code.apply(ShiftLeft, R0, 32);
        self.code.apply(Or, FRAGMENT_ID, R0);
        self.code.apply(And, R1, wire(offset_mask));
        self.code.jump_if(R1, Equal, 0, Label::Whole);
        self.build_fragment_key();
        self.look_up(self.maps.flows.descriptor(), self.client);
        self.code.jump_if(R0, Equal, 0, Label::Exit(Way::Cilium));
        self.code.load(R0, U32, R0, 0);
        self.code
            .jump_if(R0, Equal, Way::Rules as i32, Label::Exit(Way::Rules));
        self.code.jump(Label::Exit(Way::Cilium));
        self.code.label(Label::Whole);
    }

    /// Completes the flow's key with its protocol and ports.
    fn build_key(&mut self) {
        // The errors that concern a flow: Destination Unreachable, and in IPv6 Packet Too Big.
        let (icmp, error_types) = match self.family {
            Family::V4 => (libc::IPPROTO_ICMP, [3].as_slice()),
            Family::V6 => (libc::IPPROTO_ICMPV6, [1, 2].as_slice()),
        };
        self.require_bytes(0, SCRATCH, 4);
        self.code.load(R0, U8, Stack, self.next_header);
        self.code.jump_if(R0, Equal, icmp, Label::IcmpError);
        self.code.store(U16, Stack, PROTOCOL, R0);
        self.copy_ports(SCRATCH, SCRATCH + 2);
        self.code.jump(Label::HasKey);

        self.code.label(Label::IcmpError);
        self.code.load(R0, U8, Stack, SCRATCH);
        for error_type in error_types {
            self.code.jump_if(R0, Equal, *error_type, Label::QuotesPacket);
        }
        self.code.jump(Label::Exit(Way::Cilium));

        // The error quotes a packet from the VIP to the client, so its destination is the client.
        self.code.label(Label::QuotesPacket);
        self.code.apply(Add, TRANSPORT_OFFSET, ICMP_HEADER_BYTES);
        let address_bytes = i32::from(self.vip - self.client);
        self.require_bytes(self.header_bytes() - address_bytes, self.client, address_bytes);
        self.require_bytes(i32::from(self.next_header - self.header), SCRATCH, 1);
        self.code.load(R0, U8, Stack, SCRATCH);
        self.code.store(U16, Stack, PROTOCOL, R0);
        self.code.apply(Add, TRANSPORT_OFFSET, self.header_bytes());
        self.require_bytes(0, SCRATCH, 4);
        self.copy_ports(SCRATCH + 2, SCRATCH);
        self.code.label(Label::HasKey);
    }

    /// Copies the frontend's value to the stack, and decides about unlisted ports and notices.
    fn find_frontend(&mut self) {
        self.look_up(self.maps.frontends.descriptor(), self.vip);
        self.code.jump_if(R0, NotEqual, 0, Label::Listed);
        // Trials go to the probe port of a VIP.
        self.code.load(R0, U16, Stack, SERVER_PORT);
        self.code
            .jump_if(R0, Equal, wire(self.probe_port), Label::Exit(Way::Rules));
        self.code.jump(Label::Forward(Way::Cilium));

        self.code.label(Label::Listed);
        self.code.load(R1, U64, R0, maps::FRONTEND_STEERS_NEW_FLOWS);
        self.code.store(U64, Stack, STEERS_NEW_FLOWS, R1);
        self.code.load(R1, U64, R0, maps::FRONTEND_ADOPTS_UNTIL);
        self.code.store(U64, Stack, ADOPTS_UNTIL, R1);
        self.code.load(R0, U8, Stack, self.ttl);
        self.code
            .jump_if(R0, Equal, Phase::Notice as i32, Label::Forward(Way::Rules));
        self.code.load(R0, U16, Stack, PROTOCOL);
        self.code
            .jump_if(R0, NotEqual, Protocol::Tcp as i32, Label::NewFlow);
    }

    fn place_later_segment(&mut self) {
        // Load the TCP header's flags and window. An ICMP error may quote too little, and they are then zero.
        self.load_bytes(12, SCRATCH, 4);
        self.look_up(self.maps.flows.descriptor(), self.client);
        self.code.load(R1, U8, Stack, SCRATCH + 1);
        self.code.apply(And, R1, i32::from(SYN | ACK));
        self.code.jump_if(R1, Equal, i32::from(SYN), Label::Syn);
        self.code.jump_if(R0, Equal, 0, Label::Unrecorded);
        self.code.load(R0, U32, R0, 0);
        self.code
            .jump_if(R0, Equal, Way::Rules as i32, Label::Forward(Way::Rules));
        self.code.jump(Label::Forward(Way::Cilium));

        self.code.label(Label::Unrecorded);
        self.code.load(R0, U8, Stack, self.ttl);
        self.code
            .jump_if(R0, Less, i32::from(*Phase::FORWARDED.start()), Label::FromClient);
        self.code
            .jump_if(R0, Greater, i32::from(*Phase::FORWARDED.end()), Label::FromClient);
        self.code.jump(Label::Forward(Way::Rules));

        self.code.label(Label::FromClient);
        self.code
            .set_to_only_value(R0, self.maps.record_count.descriptor());
        self.code.load(R0, U64, R0, 0);
        self.code.load(R1, U64, Stack, ADOPTS_UNTIL);
        self.code.jump_if(R0, Less, R1, Label::Record(Way::Cilium));
        self.code.jump(Label::NewFlow);
    }

    /// Expects the connection's record, or zero, in `R0`.
    fn place_syn(&mut self) {
        self.code.label(Label::Syn);
        // An address check has a window of at most 1, and a source port from 0xf000.
        self.code.load(R1, U16, Stack, SCRATCH + 2);
        self.code.jump_if(R1, HasAnyBit, wire(!1), Label::NotAddressCheck);
        self.code.load(R1, U32, Stack, CLIENT_PORT);
        self.code.apply(And, R1, wire(0xf000));
        self.code
            .jump_if(R1, Equal, wire(0xf000), Label::Record(Way::Cilium));

        self.code.label(Label::NotAddressCheck);
        self.code.jump_if(R0, Equal, 0, Label::NewFlow);
        self.code.load(R1, U8, Stack, self.ttl);
        self.code
            .jump_if(R1, Less, LOOPED_TTL, Label::Record(Way::Cilium));
        self.code
            .jump_if(AGE, Greater, age(AWAY_AFTER), Label::Record(Way::Cilium));
    }

    /// Every datagram counts as a new flow here.
    fn place_new_flow(&mut self) {
        self.code.label(Label::NewFlow);
        self.code.load(R0, U64, Stack, STEERS_NEW_FLOWS);
        self.code.jump_if(R0, Equal, 0, Label::Record(Way::Cilium));
        self.code
            .jump_if(AGE, Greater, age(NEW_FLOWS_END_AFTER), Label::Record(Way::Cilium));
        self.code.set_to_only_value(R0, self.maps.renewal.descriptor());
        self.code.load(R0, U64, R0, maps::RENEWAL_HAS_RULES);
        self.code.jump_if(R0, Equal, 0, Label::Record(Way::Cilium));
        self.look_up(self.maps.fallback_clients.descriptor(), self.client);
        self.code.jump_if(R0, Equal, 0, Label::Record(Way::Rules));
        self.code.set(R1, i32::from(maps::ACTIVE));
        self.code.store(U8, R0, 0, R1);
        self.code.jump(Label::Record(Way::Cilium));
    }

    fn finish(&mut self, way: Way) {
        self.code.label(Label::Record(way));
        self.code.load(R0, U16, Stack, PROTOCOL);
        self.code
            .jump_if(R0, NotEqual, Protocol::Tcp as i32, Label::Forward(way));
        self.record(way);

        self.code.label(Label::Forward(way));
        self.code.jump_if(FRAGMENT_ID, Equal, 0, Label::Exit(way));
        self.build_fragment_key();
        self.record(way);

        self.code.label(Label::Exit(way));
        match way {
            Way::Cilium => self.code.exit(TCX_NEXT),
            Way::Rules => {
                // With this verdict, the kernel copies the class ID, which has leftover bits, to the packet's
                // `tc_index`. Cilium reads flags there that exempt its own proxy's packets from network policies.
                self.code.set(R0, 0);
                self.code.store(U32, PACKET, CLASS_ID, R0);
                self.code.exit(TCX_PASS);
            }
        }
    }

    /// Expects the TTL in `R0`.
    fn jump_if_probe_ttl(&mut self, target: Label) {
        for phase in [Phase::Probe, Phase::Returned] {
            self.code.jump_if(R0, Equal, phase as i32, target);
        }
    }

    /// Sets [`AGE`], and leaves the packet to Cilium if the proxy has been gone for too long.
    fn require_recent_proxy(&mut self) {
        // Read the renewal before the clock, or a renewal in between would lie in the future.
        self.code.set_to_only_value(R0, self.maps.renewal.descriptor());
        self.code.load(AGE, U64, R0, maps::RENEWAL_TIME);
        self.code.call(Helper::BootTime);
        self.code.apply(Subtract, R0, AGE);
        self.code.apply(ShiftRight, R0, AGE_SHIFT);
        self.code.set(AGE, R0);
        let limit = age(Permit::Established.duration());
        self.code.jump_if(AGE, Greater, limit, Label::Exit(Way::Cilium));
    }

    /// A fragment's key has no protocol and server port, and its datagram's ID in place of the client's port.
    fn build_fragment_key(&mut self) {
        self.code.set(R0, 0);
        self.code.store(U32, Stack, SERVER_PORT, R0);
        self.code.store(U32, Stack, CLIENT_PORT, FRAGMENT_ID);
    }

    fn copy_ports(&mut self, client_port: i16, server_port: i16) {
        self.code.load(R0, U16, Stack, client_port);
        self.code.store(U32, Stack, CLIENT_PORT, R0);
        self.code.load(R0, U16, Stack, server_port);
        self.code.store(U16, Stack, SERVER_PORT, R0);
    }

    /// Stores the way under the current key, and counts the record.
    fn record(&mut self, way: Way) {
        self.code.set(R0, way as i32);
        self.code.store(U32, Stack, SCRATCH, R0);
        self.code.set_to_map(R1, self.maps.flows.descriptor());
        self.code.set_to_stack_address(R2, self.client);
        self.code.set_to_stack_address(R3, SCRATCH);
        self.code.set(R4, 0);
        self.code.call(Helper::MapUpdate);
        self.code
            .set_to_only_value(R0, self.maps.record_count.descriptor());
        self.code.set(R1, 1);
        self.code.add_atomically(R0, R1);
    }

    /// Leaves the address of the value, or zero, in `R0`.
    fn look_up(&mut self, map: &OwnedFd, key: i16) {
        self.code.set_to_map(R1, map);
        self.code.set_to_stack_address(R2, key);
        self.code.call(Helper::MapLookup);
    }

    /// Copies bytes from `offset` after [`TRANSPORT_OFFSET`] to the stack. If the packet is too short, they are zero.
    fn load_bytes(&mut self, offset: i32, variable: i16, length: i32) {
        self.code.set(R1, PACKET);
        self.code.set(R2, TRANSPORT_OFFSET);
        self.code.apply(Add, R2, offset);
        self.code.set_to_stack_address(R3, variable);
        self.code.set(R4, length);
        self.code.call(Helper::LoadBytes);
    }

    /// Like [`Self::load_bytes`], but leaves a packet that is too short to Cilium.
    fn require_bytes(&mut self, offset: i32, variable: i16, length: i32) {
        self.load_bytes(offset, variable, length);
        self.code.jump_if(R0, NotEqual, 0, Label::Exit(Way::Cilium));
    }

    fn header_bytes(&self) -> i32 {
        i32::from(SERVER_PORT - self.header)
    }
}

/// An instruction's constant has only 32 bits, so times are compared in units of 2²⁰ ns, or about 1 ms.
const AGE_SHIFT: i32 = 20;

const fn age(duration: Duration) -> i32 {
    (duration.as_nanos() >> AGE_SHIFT) as i32
}

/// What a 16-bit field with this value looks like when it is loaded from a packet.
const fn wire(value: u16) -> i32 {
    value.to_be() as i32
}
