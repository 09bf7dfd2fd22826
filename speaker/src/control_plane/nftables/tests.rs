//! Sends packets with unusual headers through the real rules, between two private network namespaces.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::process::Command;

use ferrolb_runtime::netfilter::program::{ACK, FIN, PSH, SYN};
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, CpuSet, sched_getcpu, sched_setaffinity, setns, unshare};
use nix::unistd::Pid;

use super::*;

const API: u16 = 6443;
/// For experiments (RFC 3692). It has no ports, like IPIP or ESP.
const PORTLESS: u8 = 253;

/// Host numbers.
const NODE: u8 = 1;
const CLIENT: u8 = 2;
const OTHER: u8 = 3;
const VIP: u8 = 9;

/// The VIP's owner, and a namespace with all other hosts. The thread is in the owner's.
struct Site {
    family: Family,
    namespaces: [File; 2],
    table: Table,
    sender: socket2::Socket,
}

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn address(family: Family, host: u8) -> IpAddr {
    match family {
        Family::V4 => [192, 0, 2, host].into(),
        Family::V6 => [0x2001, 0xdb8, 0, 0, 0, 0, 0, host.into()].into(),
    }
}

fn raw(family: Family, protocol: u8) -> socket2::Socket {
    let domain = Domain::for_address((address(family, NODE), 0).into());
    let socket = socket2::Socket::new(domain, Type::RAW, Some(i32::from(protocol).into())).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

fn receives(mut socket: &socket2::Socket) -> bool {
    socket.read(&mut [0; 128]).is_ok()
}

/// Adds a firewall that accepts translated connections, as firewalld does.
fn set_firewall(rule: &str) {
    shell(&format!(
        "nft 'table inet firewall; flush table inet firewall; table inet firewall {{
            chain input {{ type filter hook input priority 10; ct status dnat accept; {rule}; }}; }}'"
    ));
}

fn configure(family: Family, own: &[u8], neighbors: &[u8]) {
    let suffix = if family == Family::V4 { "24" } else { "64 nodad" };
    // Both ends have this MAC address.
    shell("ip link set lo up; ip link set eth0 address 2:0:0:0:0:1 up");
    for host in own {
        shell(&format!(
            "ip address add {}/{suffix} dev eth0",
            address(family, *host)
        ));
    }
    for host in neighbors {
        shell(&format!(
            "ip neighbor add {} lladdr 2:0:0:0:0:1 dev eth0",
            address(family, *host)
        ));
    }
}

impl Site {
    fn each(change: impl Fn(&mut Delivery)) -> impl Iterator<Item = Self> {
        // Keeps the packets in order.
        let mut cpus = CpuSet::new();
        cpus.set(sched_getcpu().unwrap()).unwrap();
        sched_setaffinity(Pid::from_raw(0), &cpus).unwrap();
        [Family::V4, Family::V6]
            .into_iter()
            .map(move |family| Self::new(family, &change))
    }

    fn new(family: Family, change: impl Fn(&mut Delivery)) -> Self {
        println!("{family:?}");
        let namespaces = [(); 2].map(|()| {
            unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
            File::open("/proc/thread-self/ns/net").unwrap()
        });
        let node = format!("/proc/{}/fd/{}", std::process::id(), namespaces[0].as_raw_fd());
        shell(&format!("ip link add eth0 type veth peer name eth0 netns {node}"));
        configure(family, &[CLIENT, OTHER], &[VIP]);
        let sender = raw(family, libc::IPPROTO_RAW as u8);
        setns(&namespaces[0], CloneFlags::CLONE_NEWNET).unwrap();
        configure(family, &[NODE], &[CLIENT, OTHER]);
        let mut delivery = Delivery {
            vip: address(family, VIP),
            link: Link {
                interfaces: vec![IfIndex(if_nametoindex("eth0").unwrap())],
                node_address: address(family, NODE),
                has_vip: false,
            },
            ports: Ports {
                api_server: API,
                endpoints: Vec::new(),
                host: Vec::new(),
            },
            is_owner: true,
            phase: Phase::Serving,
            unmapped: [].into(),
            firewall: None,
            relay: None,
        };
        change(&mut delivery);
        let mut table = Table::create(delivery.vip, &delivery.ports).unwrap();
        table.apply(Some(delivery)).unwrap();
        // A firewall that was saved with these rules must load again.
        shell(&format!(
            "saved=$(nft list ruleset); echo \"$saved\" | sed s/{NAME}/copy/ | nft --check -f -"
        ));
        Self {
            family,
            namespaces,
            table,
            sender,
        }
    }

    fn at(&self, host: u8, port: u16) -> SocketAddr {
        SocketAddr::new(address(self.family, host), port)
    }

    /// A client's raw socket, connected to the VIP.
    fn connect(&self, host: u8, protocol: u8) -> socket2::Socket {
        setns(&self.namespaces[1], CloneFlags::CLONE_NEWNET).unwrap();
        let socket = raw(self.family, protocol);
        setns(&self.namespaces[0], CloneFlags::CLONE_NEWNET).unwrap();
        socket.bind(&self.at(host, 0).into()).unwrap();
        socket.connect(&self.at(VIP, 0).into()).unwrap();
        socket
    }

    /// Whether a client gets any of these payloads to the node's sockets.
    fn delivers(&self, protocol: u8, payloads: &[&[u8]]) -> bool {
        let (client, server) = (self.connect(CLIENT, protocol), raw(self.family, protocol));
        server.bind(&self.at(NODE, 0).into()).unwrap();
        server.connect(&self.at(CLIENT, 0).into()).unwrap();
        for payload in payloads {
            client.send(payload).unwrap();
        }
        receives(&server)
    }

    fn segment(&self, host: u8, port: u16, flags: u8) -> Packet {
        Packet {
            source: self.at(host, 40_000),
            destination: self.at(VIP, port),
            protocol: TCP,
            ttl: 64,
            sequence: 1,
            acknowledgment: 1,
            flags,
            window: 1_000,
        }
    }

    fn send(&self, packet: Packet) {
        self.sender
            .send_to(&packet.encode(), &self.at(VIP, 0).into())
            .unwrap();
    }

    /// Whether a SYN or its retransmission reaches the node's sockets.
    fn admits(&self, host: u8, port: u16, ttl: u8) -> bool {
        let server = raw(self.family, TCP);
        for _ in 0..2 {
            self.send(Packet {
                ttl,
                ..self.segment(host, port, SYN)
            });
        }
        receives(&server)
    }

    fn records(&self, set: Set, host: u8) -> usize {
        let (keys, client) = (
            self.table.socket.keys(elements(set), Duration::MAX),
            address(self.family, host),
        );
        let client = ferrolb_runtime::netfilter::octets(client);
        keys.iter().filter(|key| key.starts_with(&client)).count()
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn a_host_port_opens_no_other_port_or_protocol() {
    for site in Site::each(|it| it.ports.host = vec![22]) {
        for ttl in [1, 64] {
            assert_eq!([22, 23].map(|port| site.admits(CLIENT, port, ttl)), [true, false]);
        }
        assert!(!site.delivers(PORTLESS, &[&[0, 0, 0, 22]]));
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn only_host_ports_leave_an_admission() {
    for site in Site::each(|it| (it.ports.host, it.firewall) = (vec![22], Some(0))) {
        assert_eq!([22, 23].map(|port| site.admits(CLIENT, port, 64)), [true, false]);
        assert_eq!(site.records(ADMITTED, CLIENT), 1);
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn a_packet_too_short_for_ports_does_not_bypass_the_firewall() {
    for site in Site::each(|it| it.firewall = Some(0)) {
        for verdict in ["drop", "accept"] {
            set_firewall(verdict);
            assert_eq!(
                site.delivers(PORTLESS, &[b"?", b"payload", b"payload"]),
                verdict == "accept"
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn the_firewall_decides_about_pings() {
    for site in Site::each(|it| it.firewall = Some(0)) {
        let (protocol, kind) = if site.family == Family::V4 {
            (1, 8)
        } else {
            (58, 128)
        };
        let [first, second] = [1, 2].map(|number: u8| [kind, 0, !kind, !number, 0, 0, 0, number]);
        for verdict in ["drop", "accept"] {
            set_firewall(verdict);
            assert_eq!(site.delivers(protocol, &[&first, &second]), verdict == "accept");
        }
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn a_stray_segment_is_reset_and_admits_no_connection() {
    for site in Site::each(|it| it.firewall = Some(0)) {
        set_firewall("tcp dport 23 tcp flags syn drop");
        let client = site.connect(CLIENT, TCP);
        site.send(site.segment(CLIENT, 23, ACK));
        let is_reset = receives(&client);
        for ttl in [1, 64] {
            assert_eq!([22, 23].map(|port| site.admits(CLIENT, port, ttl)), [true, false]);
        }
        assert!(is_reset);
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn one_client_cannot_use_up_the_admissions() {
    for site in Site::each(|it| it.firewall = Some(0)) {
        for port in 1..=10_000 {
            site.send(site.segment(CLIENT, port, SYN));
        }
        assert!(site.admits(OTHER, API, 64));
        assert_eq!(site.records(ADMITTED, OTHER), 1);
        let records = site.records(ADMITTED, CLIENT);
        assert!((2_000..5_000).contains(&records), "{records}");
    }
}

#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn one_client_cannot_use_up_the_records_for_resets() {
    for (set, is_in_doubt) in [(WAITING, true), (RELAYED, false)] {
        for site in Site::each(|it| {
            it.relay = Some(Relay {
                to: None,
                is_in_doubt,
            });
        }) {
            for number in 0..20_000 {
                site.send(Packet {
                    sequence: number,
                    acknowledgment: number,
                    ..site.segment(CLIENT, API, ACK | PSH)
                });
            }
            site.send(site.segment(OTHER, API, ACK | PSH));
            assert!(site.admits(OTHER, 22, 64));
            assert_eq!(site.records(set, OTHER), 1, "{}", set.name);
        }
    }
}

/// It would circle between two owners that relay to each other.
#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn a_relayed_fin_is_not_relayed_again() {
    let relay = |vip| Relay {
        to: Some(address(Family::of(vip), OTHER)),
        is_in_doubt: false,
    };
    for site in Site::each(|it| it.relay = Some(relay(it.vip))) {
        shell(
            "nft 'table inet tap { chain out { type filter hook postrouting priority 0; tcp flags fin counter; }; }'",
        );
        for ttl in [1, 64] {
            site.send(Packet {
                ttl,
                ..site.segment(CLIENT, API, ACK | FIN)
            });
        }
        let tap = shell("nft list table inet tap");
        assert!(tap.contains("packets 1 "), "{tap}");
    }
}

/// A SYN can be retransmitted between the new owner's rules and [`forget_stale`].
#[tokio::test]
#[ignore = "needs root; run by cargo xtask test"]
async fn a_syn_with_a_stale_conntrack_entry_is_not_refused() {
    for site in Site::each(|it| (it.is_owner, it.phase) = (false, Phase::Evicting)) {
        let mut delivery = site.table.installed.clone().unwrap();
        shell(&format!(
            "echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
             ip neighbor add {} lladdr 2:0:0:0:0:9 dev eth0",
            delivery.vip
        ));
        let client = site.connect(CLIENT, TCP);
        assert!(!site.admits(CLIENT, 22, 64));

        (delivery.is_owner, delivery.phase) = (true, Phase::Serving);
        let rules = delivery.rules(None).into_iter().filter_map(new_rule);
        site.table
            .commit([flush_rules()].into_iter().chain(rules).collect())
            .unwrap();
        assert!(!site.admits(CLIENT, 22, 64));
        assert!(!receives(&client), "the SYN was refused");

        forget_stale(delivery.vip);
        assert!(site.admits(CLIENT, 22, 64));
    }
}
