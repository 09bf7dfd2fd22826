//! Runs the bypass program in the kernel, with the proxy's capabilities and in namespaces of the test's own.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::thread;

use ferrolb_crds::datapath::Step;
use ferrolb_runtime::clock;
use ferrolb_runtime::netfilter::packet::Packet;
use ferrolb_runtime::netfilter::program::{ACK, SYN};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{MsgFlags, sendto};
use socket2::{Domain, Socket, Type};

use super::assembler::Register::{R0, R1, R2};
use super::assembler::{Assembler, Size};
use super::program::{AWAY_AFTER, NEW_FLOWS_END_AFTER, TCX_NEXT, TCX_PASS};
use super::selection::ADOPTION_RECORDS;
use super::sys::{Layout, Map, MapKind};
use super::*;
use crate::rules::Phase;
use crate::rules::plan::fixtures;
use crate::steering::peers::PeerState::{self, Down, Up};
use crate::steering::{Permit, Protocol, Routed, ServicePort, Standing, dummy_address};

const RULES: i32 = TCX_PASS;
const CILIUM: i32 = TCX_NEXT;
const PROBE_PORT: u16 = 7978;
const SECOND: Duration = Duration::from_secs(1);

/// A BPF file system covers this directory in the test's mount namespace.
const ROOT: &str = "/mnt";

/// Node 0 of three. Its Service has a pod here and one on node 1, which owns the VIP.
struct Node {
    family: Family,
    bypass: Bypass,
    host: Host,
    port: ServicePort,
    peers: [PeerState; 3],
}

/// Runs a test for each IP family, on a thread of its own. `script` prepares the network namespace.
fn for_each_family(script: &str, test: impl Fn(Node) + Sync) {
    for family in Family::ALL {
        thread::scope(|scope| {
            scope.spawn(|| {
                unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("needs root");
                let script = format!("mount --make-rprivate /; mount -t bpf bpf {ROOT}; {script}");
                assert!(
                    Command::new("sh")
                        .args(["-ec", &script])
                        .status()
                        .unwrap()
                        .success()
                );
                sys::restrict_capabilities().unwrap();
                let mut port = fixtures::port(family, 0, &[1, 1]);
                port.owner = Some(fixtures::address(family, 0, 1));
                test(Node {
                    family,
                    bypass: Bypass::new(family, Path::new(ROOT), PROBE_PORT),
                    host: fixtures::host(family, 0),
                    port,
                    peers: [Up; 3],
                });
            });
        });
    }
}

impl Node {
    /// Starts a new proxy process.
    fn start(&mut self) {
        self.bypass = Bypass::new(self.family, Path::new(ROOT), PROBE_PORT);
        self.bypass.set_interfaces(clock::boottime(), &self.host);
        self.sync();
        self.renew(Duration::ZERO, true);
    }

    fn sync(&mut self) {
        self.bypass.select(Steering {
            host: &self.host,
            peers: &fixtures::peers(self.family, 0, &self.peers),
            delegation_targets: &[],
            may_have_missed_notices: false,
            standing: Standing::Serving,
            ports: std::slice::from_ref(&self.port),
            routed: &Routed::default(),
        });
    }

    fn renew(&mut self, ago: Duration, has_rules: bool) {
        // The program's subtraction wraps too, if the machine has booted less long ago.
        let nanoseconds = (clock::boottime().as_nanos() as u64).wrapping_sub(ago.as_nanos() as u64);
        let works = self.bypass.renew(Duration::from_nanos(nanoseconds), has_rules);
        assert!(works, "{:?}", self.bypass.error);
    }

    fn packet(&self, client_port: u16, flags: u8) -> Packet {
        let frontend = self.port.frontend;
        Packet {
            source: SocketAddr::new(fixtures::address(self.family, 3, 0), client_port),
            destination: SocketAddr::new(frontend.vip, frontend.port),
            protocol: frontend.protocol as u8,
            ttl: 60,
            sequence: 1,
            acknowledgment: 1,
            flags,
            window: 1000,
        }
    }

    fn segment(&self, client_port: u16, flags: u8) -> i32 {
        self.verdict(&self.packet(client_port, flags).encode())
    }

    fn verdict(&self, packet: &[u8]) -> i32 {
        let program = &self.bypass.loaded.as_ref().unwrap().program;
        sys::run(program, &self.frame([0; 6], packet), 1).unwrap().0
    }

    fn frame(&self, destination: [u8; 6], packet: &[u8]) -> Vec<u8> {
        let ether_type: &[u8] = match self.family {
            Family::V4 => &[0x08, 0x00],
            Family::V6 => &[0x86, 0xdd],
        };
        [&destination, [2; 6].as_slice(), ether_type, packet].concat()
    }

    /// The first or the second fragment of a datagram.
    fn fragment(&self, datagram: &Packet, id: u8, is_first: bool) -> Vec<u8> {
        let mut packet = datagram.encode();
        if !is_first {
            // Payload takes the place of the ports.
            packet.truncate(packet.len() - 20);
            packet.extend([0x55; 20]);
        }
        match self.family {
            Family::V4 => {
                let position = if is_first { [0x20, 0] } else { [0, 3] };
                packet.splice(4..8, [[0, id], position].concat());
            }
            Family::V6 => {
                let position = if is_first { 1 } else { 3 << 3 };
                packet.splice(6..7, [44]);
                packet.splice(40..40, [datagram.protocol, 0, 0, position, 0, 0, 0, id]);
            }
        }
        packet
    }

    /// A router's ICMP message of this type about a reply to a client.
    fn icmp(&self, message_type: u8, client_port: u16) -> Vec<u8> {
        let request = self.packet(client_port, ACK);
        let reply = Packet {
            source: request.destination,
            destination: request.source,
            ..request
        };
        let from_router = Packet {
            source: SocketAddr::new(fixtures::address(self.family, 4, 0), 0),
            ..request
        };
        let mut header = from_router.encode();
        header.truncate(header.len() - 20);
        match self.family {
            Family::V4 => header.splice(9..10, [1]),
            Family::V6 => header.splice(6..7, [58]),
        };
        let mut quoted = reply.encode();
        quoted.truncate(header.len() + 8);
        [header, vec![message_type, 0, 0, 0, 0, 0, 5, 0], quoted].concat()
    }
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn takes_only_the_steered_frontends_and_clients() {
    for_each_family("", |mut node| {
        node.start();
        let syn = node.packet(1000, SYN);
        let to = |address: IpAddr, port| Packet {
            destination: SocketAddr::new(address, port),
            ..syn
        };
        let vip = node.port.frontend.vip;
        assert_eq!(node.verdict(&syn.encode()), RULES);
        assert_eq!(node.verdict(&to(vip, 81).encode()), CILIUM);
        assert_eq!(node.verdict(&to(node.host.address, 80).encode()), CILIUM);
        assert_eq!(node.verdict(&Packet { protocol: 17, ..syn }.encode()), CILIUM);
        let address_check = Packet {
            window: 1,
            ..node.packet(0xf000, SYN)
        };
        assert_eq!(node.verdict(&address_check.encode()), CILIUM);
        assert_eq!(node.segment(0xf001, SYN), RULES);

        node.port.client_steps.insert(syn.source.ip(), Step::KubeProxy);
        node.sync();
        assert_eq!(node.bypass.take_active_clients().len(), 0);
        assert_eq!(node.segment(1001, SYN), CILIUM);
        assert_eq!(node.bypass.take_active_clients().len(), 1);
        assert_eq!(node.bypass.take_active_clients().len(), 0);
        let other_client = Packet {
            source: SocketAddr::new(fixtures::address(node.family, 3, 1), 1001),
            ..syn
        };
        assert_eq!(node.verdict(&other_client.encode()), RULES);

        // The only pod's node is dead, and then the Service has no endpoint, as that of a Gateway never has.
        node.port.client_steps.clear();
        node.port.endpoints.remove(0);
        node.peers = [Up, Down, Up];
        node.sync();
        assert_eq!(node.segment(1002, SYN), CILIUM);
        node.peers = [Up; 3];
        node.sync();
        assert_eq!(node.segment(1003, SYN), RULES);
        node.port.endpoints.clear();
        node.sync();
        assert_eq!(node.segment(1004, SYN), CILIUM);
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn a_connection_keeps_its_way_through_fallbacks_and_restarts() {
    for_each_family("", |mut node| {
        node.start();
        assert_eq!(node.segment(1000, SYN), RULES);
        // This connection began on the previous owner.
        assert_eq!(node.segment(1001, ACK), RULES);
        node.port.step = Step::KubeProxy;
        node.sync();
        assert_eq!(node.segment(1002, SYN), CILIUM);
        // With DSR and Maglev, Cilium itself keeps such a connection.
        assert_eq!(node.segment(1003, ACK), CILIUM);
        for phase in [Phase::Search, Phase::Notice] {
            let from_peer = Packet {
                ttl: phase as u8,
                ..node.packet(1004, ACK)
            };
            assert_eq!(node.verdict(&from_peer.encode()), RULES);
        }
        for step in [Step::KubeProxy, Step::Direct] {
            node.port.step = step;
            node.start();
            let ways = [1000, 1001, 1002, 1003].map(|port| node.segment(port, ACK));
            assert_eq!(ways, [RULES, RULES, CILIUM, CILIUM]);
        }
        assert_eq!(node.segment(1002, SYN), RULES);
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn connections_from_before_the_listing_stay_with_cilium_on_their_node() {
    for_each_family("", |mut node| {
        let peer = node.port.owner.take();
        node.start();
        assert_eq!(node.segment(1000, ACK), CILIUM);
        node.port.owner = Some(node.host.address);
        node.start();
        assert_eq!(node.segment(1001, ACK), CILIUM);
        assert_eq!(node.segment(1002, SYN), RULES);
        assert_eq!(node.segment(1002, ACK), RULES);

        // Once the VIP has been elsewhere, an unrecorded connection is a steered one.
        for owner in [peer, node.port.owner] {
            node.port.owner = owner;
            node.sync();
        }
        assert_eq!(node.segment(1003, ACK), RULES);
        assert_eq!(node.segment(1001, ACK), CILIUM);
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn an_idle_connection_whose_record_was_evicted_stays_steered() {
    for_each_family("", |mut node| {
        node.port.owner = Some(node.host.address);
        node.start();
        assert_eq!(node.segment(1000, SYN), RULES);
        for number in 0..ADOPTION_RECORDS as usize * 6 {
            let client = fixtures::address(node.family, 5, number / 1000);
            let syn = Packet {
                source: SocketAddr::new(client, (number % 1000) as u16),
                ..node.packet(0, SYN)
            };
            node.verdict(&syn.encode());
        }
        assert_eq!(node.segment(1000, ACK), RULES);
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn fails_toward_cilium() {
    for_each_family("", |mut node| {
        node.start();
        assert_eq!(node.segment(1000, SYN), RULES);
        assert_eq!(node.segment(1000, SYN), RULES);

        // The rules are gone, and a SYN goes back and forth between this node and the router.
        for (ttl, way) in [(8, RULES), (60, RULES), (8, CILIUM)] {
            let syn = Packet {
                ttl,
                ..node.packet(999, SYN)
            };
            assert_eq!(node.verdict(&syn.encode()), way);
        }

        // The rules are gone, and the proxy has noticed.
        node.renew(Duration::ZERO, false);
        assert_eq!(node.segment(1001, SYN), CILIUM);
        assert_eq!(node.segment(1000, ACK), RULES);

        // The proxy is away, and a SYN gets no answer.
        node.renew(AWAY_AFTER + SECOND, true);
        assert_eq!(node.segment(1002, SYN), RULES);
        assert_eq!(node.segment(1002, SYN), CILIUM);
        assert_eq!(node.segment(1002, ACK), CILIUM);

        node.renew(NEW_FLOWS_END_AFTER + SECOND, true);
        assert_eq!(node.segment(1003, SYN), CILIUM);
        assert_eq!(node.segment(1000, ACK), RULES);

        node.renew(Permit::Established.duration() + SECOND, true);
        assert_eq!(node.segment(1000, ACK), CILIUM);
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn fragments_and_icmp_errors_follow_their_flow() {
    for_each_family("", |mut node| {
        node.start();
        assert_eq!(node.segment(1000, SYN), RULES);
        node.port.step = Step::KubeProxy;
        node.sync();
        assert_eq!(node.segment(1001, SYN), CILIUM);
        let (too_big, echo) = match node.family {
            Family::V4 => (3, 8),
            Family::V6 => (2, 128),
        };
        assert_eq!(node.verdict(&node.icmp(too_big, 1000)), RULES);
        assert_eq!(node.verdict(&node.icmp(too_big, 1001)), CILIUM);
        assert_eq!(node.verdict(&node.icmp(echo, 1000)), CILIUM);

        node.port.step = Step::Direct;
        node.port.frontend.protocol = Protocol::Udp;
        node.sync();
        let steered = node.packet(1000, 0);
        let other = Packet {
            destination: SocketAddr::new(steered.destination.ip(), 81),
            ..steered
        };
        for is_first in [true, false] {
            assert_eq!(node.verdict(&node.fragment(&steered, 0, is_first)), RULES);
            assert_eq!(node.verdict(&node.fragment(&other, 1, is_first)), CILIUM);
        }
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn probes_pass_but_a_client_cannot_imitate_one_to_evade_the_host_firewall() {
    for_each_family("", |mut node| {
        node.start();
        let dummy = dummy_address(node.family);
        let client = node.packet(0, SYN).source.ip();
        let vip = node.port.frontend.vip;
        let pod = fixtures::address(node.family, 2, 0);
        for (source, destination, port, way) in [
            (dummy, fixtures::address(node.family, 1, 9), 80, RULES),
            (client, node.host.address, 22, CILIUM),
            (client, vip, PROBE_PORT, RULES),
            (dummy, vip, PROBE_PORT, RULES),
            (dummy, pod, PROBE_PORT, CILIUM),
            (dummy, pod, PROBE_PORT ^ 1, RULES),
        ] {
            for phase in [Phase::Probe, Phase::Returned] {
                let probe = Packet {
                    source: SocketAddr::new(source, 2000),
                    destination: SocketAddr::new(destination, port),
                    ttl: phase as u8,
                    ..node.packet(0, SYN)
                };
                assert_eq!(node.verdict(&probe.encode()), way, "{probe:?}");
            }
        }
    });
}

/// A frame enters at `lan`, whose programs are one that leaves bits in the class ID, the bypass program, and one that
/// drops everything in Cilium's place. If it passes, it is routed to `far`, where a program records its `tc_index`.
#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn runs_ahead_of_cilium_outlives_its_process_and_sets_no_policy_exemption() {
    const TC_INDEX: i16 = 44;
    const CLASS_ID: i16 = 72;
    const TCX_DROP: i32 = 2;
    const NOT_SEEN: [u8; 4] = [0xee; 4];
    let script = "
        echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
        echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter > /dev/null
        ip link add lan address 02:00:00:00:00:01 arp off type veth peer name client
        ip link add pods arp off type veth peer name far
        ip link set pods addrgenmode none multicast off; ip link set far addrgenmode none
        for link in lan client pods far; do ip link set $link up; done
        ip route add default dev pods; ip -6 route add default dev pods";
    for_each_family(script, |mut node| {
        let attach = |interface: &str, write: &dyn Fn(&mut Assembler<()>)| {
            let mut code = Assembler::new();
            write(&mut code);
            let program = sys::load_program(&code.finish()).unwrap();
            sys::attach_first(&program, if_nametoindex(interface).unwrap()).unwrap()
        };
        let layout = Layout {
            kind: MapKind::Array,
            key_bytes: 4,
            value_bytes: 4,
            capacity: 1,
        };
        let seen = Map::create(layout).unwrap();
        let _recorder = attach("far", &|code| {
            code.load(R0, Size::U32, R1, TC_INDEX);
            code.set_to_only_value(R2, seen.descriptor());
            code.store(Size::U32, R2, 0, R0);
            code.exit(TCX_DROP);
        });
        let _cilium = attach("lan", &|code| code.exit(TCX_DROP));
        node.host.primary.index = if_nametoindex("lan").unwrap();
        node.start();
        let _leftover_bits = attach("lan", &|code| {
            code.set(R0, 0xffff);
            code.store(Size::U32, R1, CLASS_ID, R0);
            code.exit(TCX_NEXT);
        });

        let socket = Socket::new(Domain::PACKET, Type::RAW, None).unwrap();
        let mut entries = getifaddrs()
            .unwrap()
            .filter(|entry| entry.interface_name == "client");
        let client = entries
            .find_map(|entry| entry.address?.as_link_addr().copied())
            .unwrap();
        let syn = node.frame([2, 0, 0, 0, 0, 1], &node.packet(1000, SYN).encode());
        // The kernel delivers a frame between veth interfaces within the system call.
        let tc_index_at_pod = || {
            seen.insert(&[0; 4], &NOT_SEEN).unwrap();
            sendto(socket.as_raw_fd(), &syn, &client, MsgFlags::empty()).unwrap();
            seen.get(&[0; 4]).unwrap()
        };
        assert_eq!(tc_index_at_pod(), [0; 4]);
        node.bypass = Bypass::new(node.family, Path::new(ROOT), PROBE_PORT);
        assert_eq!(tc_index_at_pod(), [0; 4], "after the process has exited");
        node.start();
        assert_eq!(tc_index_at_pod(), [0; 4], "with the next process's program");
        node.renew(Duration::ZERO, false);
        assert_eq!(tc_index_at_pod(), NOT_SEEN, "without rules");
    });
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn reports_a_directory_that_is_no_bpf_file_system_and_recovers_from_a_deletion() {
    for_each_family("mount -t tmpfs tmpfs /srv", |mut node| {
        let mut misplaced = Bypass::new(node.family, Path::new("/srv"), PROBE_PORT);
        misplaced.set_interfaces(clock::boottime(), &node.host);
        assert!(!misplaced.renew(clock::boottime(), true));
        assert!(misplaced.error.unwrap().contains("needs a BPF file system"));

        node.start();
        fs::remove_dir_all(&node.bypass.directory).unwrap();
        assert!(!node.bypass.renew(clock::boottime(), true));
        node.renew(Duration::ZERO, true);
        node.sync();
        assert_eq!(node.segment(1000, SYN), RULES);
    });
}

mod bench {
    use super::*;

    /// A packet meets the programs of both IP families. The kernel's loop around a program has a cost of its own, which
    /// a program that does nothing shows.
    #[test]
    #[ignore = "needs root; run by cargo xtask test"]
    fn other_packets_lose_less_than_50_ns() {
        for_each_family("", |mut node| {
            node.start();
            let mut code = Assembler::<()>::new();
            code.exit(TCX_NEXT);
            let empty = sys::load_program(&code.finish()).unwrap();
            let bypass = &node.bypass.loaded.as_ref().unwrap().program;
            let cost = |frame: &[u8]| {
                let mut costs = [0; 15].map(|_| {
                    let [with, without] =
                        [bypass, &empty].map(|program| sys::run(program, frame, 100_000).unwrap().1);
                    i64::from(with) - i64::from(without)
                });
                costs.sort_unstable();
                costs[costs.len() / 2]
            };
            let steered = node.packet(1000, ACK);
            let other = Packet {
                destination: SocketAddr::new(node.host.address, 22),
                ..steered
            };
            let mut arp = node.frame([0; 6], &[0; 60]);
            arp.splice(12..14, [0x08, 0x06]);
            let [steered, other] =
                [steered, other].map(|packet| cost(&node.frame([0; 6], &packet.encode())) + cost(&arp));
            let family = node.family.as_str();
            println!("{family}: {steered} ns for a steered packet, {other} ns for another packet");
            assert!(other < 50);
        });
    }
}
