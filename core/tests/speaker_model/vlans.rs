//! VIPs on a second network, whose ports fail while gossip goes on.
#![allow(clippy::print_stdout, reason = "a failing test shows its seed and history")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::membership::Detection;
use ferrolb_core::net::interface::{IfIndex, Interface, MacAddress};
use ferrolb_core::wire::Frame;
use ferrolb_core::wire::arp::{self, ArpPacket};
use ferrolb_core::wire::ethernet::EthernetFrame;
use ferrolb_core::wire::ndp::{self, NdpMessage};
use ipnet::IpNet;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::group::{Group, vip};
use crate::simulator::fixtures::{mk_advertisement, mk_claim, mk_interface};
use crate::simulator::sized;

const LINK: IfIndex = IfIndex(30);
const MOVE_LIMIT: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(50);
const ROUTER_MAC: MacAddress = MacAddress([2, 0, 0, 0, 30, 255]);

#[derive(Clone, Copy, Debug)]
struct Layout {
    size: usize,
    /// So many nodes have a link to the VLAN.
    members: usize,
    is_ipv6: bool,
    /// The host number of the router, which resolves a VIP once a second unless the pool names it.
    router: Option<u8>,
    names_gateway: bool,
    has_addresses: bool,
    isolates_ports: bool,
    /// So many nodes have a VLAN interface on their main link. The others have a second port.
    tagged: usize,
}

const PLAIN: Layout = Layout {
    size: 2,
    members: 2,
    is_ipv6: false,
    router: Some(1),
    names_gateway: false,
    has_addresses: true,
    isolates_ports: false,
    tagged: 0,
};

const LAYOUTS: [Layout; 9] = [
    PLAIN,
    Layout {
        is_ipv6: true,
        ..PLAIN
    },
    Layout {
        router: Some(77),
        ..PLAIN
    },
    Layout {
        router: Some(77),
        names_gateway: true,
        is_ipv6: true,
        ..PLAIN
    },
    Layout {
        has_addresses: false,
        ..PLAIN
    },
    Layout {
        size: 3,
        members: 3,
        isolates_ports: true,
        ..PLAIN
    },
    Layout {
        size: 3,
        members: 3,
        router: Some(254),
        ..PLAIN
    },
    Layout {
        size: 4,
        members: 3,
        router: Some(77),
        ..PLAIN
    },
    Layout {
        size: 4,
        members: 4,
        router: Some(77),
        isolates_ports: true,
        ..PLAIN
    },
];

struct Vlan {
    group: Group,
    layout: Layout,
    /// These nodes share a hypervisor whose uplink lacks the VLAN.
    cut: BTreeSet<usize>,
    /// These nodes have the link on the main LAN, where the router answers too.
    misplaced: BTreeSet<usize>,
    /// These nodes have it on a third VLAN, where the router answers only ARP.
    elsewhere: BTreeSet<usize>,
    /// The router drops the IP packets of these nodes.
    filtered: BTreeSet<usize>,
    is_router_up: bool,
    loss: f64,
    rng: StdRng,
    /// The requests and replies that each node has sent.
    sent: Vec<usize>,
}

impl Layout {
    fn address(self, host: u8) -> IpAddr {
        match self.is_ipv6 {
            true => Ipv6Addr::new(0x2001, 0xdb8, 30, 0, 0, 0, 0, host.into()).into(),
            false => Ipv4Addr::new(203, 0, 113, host).into(),
        }
    }

    fn vips(self) -> impl Iterator<Item = IpAddr> {
        (200..204).map(move |host| self.address(host))
    }

    fn link(self, node: usize) -> Interface {
        let own = IpNet::new(self.address(11 + node as u8), if self.is_ipv6 { 64 } else { 24 });
        Interface {
            index: LINK,
            name: "vlan30".to_owned(),
            mac: match node < self.tagged {
                true => mk_interface(node).mac,
                false => MacAddress([2, 0, 0, 0, 30, node as u8]),
            },
            port_macs: Vec::new(),
            addresses: Vec::from_iter(own.ok().filter(|_| self.has_addresses)),
            default_routes: Vec::new(),
        }
    }
}

impl Vlan {
    fn new(layout: Layout, seed: u64) -> Self {
        println!("{layout:?}, seed {seed}");
        let (mut group, mut rng) = (
            Group::new(layout.size, &[Detection::default()], seed),
            StdRng::seed_from_u64(seed),
        );
        let links = BTreeMap::from_iter((0..layout.members).map(|node| (node, layout.link(node))));
        group.add_network(links.clone(), |_| {});
        for node in 0..layout.size {
            // The nodes' rounds are not aligned.
            group
                .run(Duration::from_millis(rng.random_range(1..300)))
                .unwrap();
            group.start(node);
            let gateway = layout
                .router
                .filter(|_| layout.names_gateway)
                .map(|host| layout.address(host));
            group
                .speaker(node)
                .unwrap()
                .set_gateways([("dmz".to_owned(), Vec::from_iter(gateway))].into());
        }
        group.run(Duration::from_secs(5)).unwrap();
        assert_eq!(
            group.second_link_probes,
            [],
            "a network without a VIP is not probed"
        );
        group.add_network(links, |cluster| {
            let mut advertisement = mk_advertisement("all");
            advertisement
                .interfaces
                .extend((!layout.has_addresses).then(|| "vlan30".to_owned()));
            cluster.pools.insert("dmz".to_owned(), vec![advertisement]);
            for vip in layout.vips() {
                let claim = cluster.claims.entry(vip).or_insert(mk_claim(vip));
                "dmz".clone_into(&mut Arc::make_mut(claim).pool);
            }
        });
        group.run(TICK * 2).unwrap();
        Self {
            group,
            layout,
            cut: BTreeSet::new(),
            misplaced: BTreeSet::new(),
            elsewhere: BTreeSet::new(),
            filtered: BTreeSet::new(),
            is_router_up: true,
            loss: 0.0,
            rng,
            sent: vec![0; layout.size],
        }
    }

    /// Checks that only the VLAN's VIPs move, only from nodes that are cut off, and that no other node says it is.
    fn run(&mut self, duration: Duration) {
        let vips = Vec::from_iter(self.layout.vips().chain((0..self.layout.size).map(vip)));
        let owners = |group: &Group| Vec::from_iter(vips.iter().map(|vip| group.owners(*vip).next()));
        let mut blamed = &self.verdicts() | &self.cut;
        blamed.extend(&self.elsewhere);
        if self.misplaced.len() < self.layout.members {
            blamed.extend(&self.misplaced);
        }
        for tick in 0..duration.as_millis() / TICK.as_millis() {
            let before = owners(&self.group);
            self.group.run(TICK).unwrap();
            for (from, frame) in std::mem::take(&mut self.group.second_link_probes) {
                self.answer(from, frame);
            }
            for (from, check) in std::mem::take(&mut self.group.route_checks) {
                let is_lost = [&self.misplaced, &self.elsewhere, &self.filtered]
                    .iter()
                    .any(|it| it.contains(&from));
                if self.router_for(from).is_some() && !is_lost && !self.rng.random_bool(self.loss) {
                    self.group.speaker(from).unwrap().pass_route_check(check);
                }
            }
            if tick % 20 == 10 && !self.layout.names_gateway {
                self.resolve_from_router();
            }
            for ((vip, old), new) in vips.iter().zip(before).zip(owners(&self.group)) {
                let may_move = |old| blamed.contains(&old) && self.layout.vips().any(|it| it == *vip);
                assert!(old == new || old.is_none_or(may_move), "{vip} left {old:?}");
            }
            assert!(self.verdicts().is_subset(&blamed), "{:?}", self.verdicts());
        }
    }

    fn verdicts(&mut self) -> BTreeSet<usize> {
        let nodes = 0..self.layout.size;
        nodes
            .filter(|node| {
                self.group
                    .speaker(*node)
                    .is_some_and(|it| it.cut_off_links().eq([LINK]))
            })
            .collect()
    }

    fn owners(&self) -> BTreeSet<usize> {
        let only = |vip| <[usize; 1]>::try_from(Vec::from_iter(self.group.owners(vip))).unwrap();
        self.layout.vips().flat_map(only).collect()
    }

    fn router_for(&self, node: usize) -> Option<IpAddr> {
        let router = self
            .layout
            .router
            .filter(|_| self.is_router_up && !self.cut.contains(&node));
        router.map(|host| self.layout.address(host))
    }

    fn answer(&mut self, from: usize, frame: Frame) {
        *self.sent.get_mut(from).unwrap() += 1;
        let (bytes, main) = (frame.as_bytes(), mk_interface(from));
        let frame = EthernetFrame::parse(bytes).unwrap();
        if frame.destination == main.mac {
            if self.misplaced.contains(&from) && !self.cut.contains(&from) {
                self.group
                    .speaker(from)
                    .unwrap()
                    .handle_kernel_reply_on(main.index, bytes);
            }
            return;
        }
        let mac = Some(frame.destination)
            .filter(|it| it.is_unicast())
            .unwrap_or(ROUTER_MAC);
        let (target, reply): (IpAddr, _) = match NdpMessage::parse(frame.payload) {
            Ok(NdpMessage::Solicitation(it)) => (
                it.target.into(),
                ndp::solicited(mac, it.target, it.source, frame.source),
            ),
            _ => {
                let request = ArpPacket::parse(frame.payload).unwrap();
                (
                    request.target_ip.into(),
                    arp::reply(mac, request.target_ip, &request),
                )
            }
        };
        let is_peer = |node: usize| {
            self.layout.address(11 + node as u8) == target
                && !self.layout.isolates_ports
                && self.elsewhere.contains(&node) == self.elsewhere.contains(&from)
                && self.cut.contains(&node) == self.cut.contains(&from)
                && (self.misplaced.contains(&node) == self.misplaced.contains(&from)
                    || node < self.layout.tagged)
        };
        let peer = (0..self.layout.members).find(|node| is_peer(*node));
        if let Some(peer) = peer {
            *self.sent.get_mut(peer).unwrap() += 1;
        }
        if (self.router_for(from) == Some(target) || peer.is_some()) && !self.rng.random_bool(self.loss) {
            self.deliver(from, reply);
        }
    }

    fn resolve_from_router(&mut self) {
        for node in 0..self.layout.members {
            if let Some(IpAddr::V4(router)) = self.router_for(node) {
                let mut request = arp::probe(ROUTER_MAC, Ipv4Addr::new(203, 0, 113, 200));
                if let Frame::Arp(bytes) = &mut request {
                    bytes[28..32].copy_from_slice(&router.octets());
                }
                self.deliver(node, request);
            }
        }
    }

    fn deliver(&mut self, node: usize, frame: Frame) {
        if let Some(speaker) = self.group.speaker(node) {
            speaker.handle_kernel_reply_on(LINK, frame.as_bytes());
        }
    }

    fn cut_off(&mut self, nodes: impl IntoIterator<Item = usize>) {
        self.cut = nodes.into_iter().collect();
        println!("{:?}: cut off {:?}", self.group.net.now, self.cut);
        self.run(MOVE_LIMIT);
        assert_eq!(self.verdicts(), self.cut);
        assert!(self.owners().is_disjoint(&self.cut), "{:?}", self.owners());
    }
}

#[test]
fn vips_leave_exactly_the_nodes_that_are_cut_off() {
    for (seed, layout) in (0..sized(9, 45)).zip(LAYOUTS.into_iter().cycle()) {
        let mut vlan = Vlan::new(layout, seed);
        for _ in 0..sized(1, 3) {
            let (first, count) = (
                vlan.owners().pop_first().unwrap(),
                vlan.rng.random_range(1..layout.members),
            );
            vlan.cut_off((first..first + count).map(|node| node % layout.members));
            vlan.cut_off([]);
            for is_up in [false, true, false, true] {
                vlan.is_router_up = is_up;
                let millis = vlan.rng.random_range(100..8_000);
                vlan.run(Duration::from_millis(millis));
            }
            vlan.run(Duration::from_secs(2));
        }
    }
}

#[test]
fn a_router_that_restarts_returns_no_vip_to_a_node_that_is_cut_off() {
    let mut vlan = Vlan::new(
        Layout {
            size: 3,
            members: 3,
            ..PLAIN
        },
        0,
    );
    vlan.cut_off([0, 1]);
    vlan.is_router_up = false;
    vlan.run(Duration::from_secs(60));
    assert_eq!((vlan.verdicts(), vlan.owners()), ([0, 1].into(), [2].into()));
}

#[test]
fn a_repaired_node_recovers_although_the_host_that_it_missed_is_gone() {
    let mut vlan = Vlan::new(PLAIN, 0);
    vlan.cut_off([0]);
    (vlan.is_router_up, vlan.cut) = (false, BTreeSet::new());
    vlan.run(Duration::from_secs(12));
    assert_eq!(vlan.verdicts(), BTreeSet::new());
}

#[test]
fn peers_are_the_witnesses_on_a_network_without_a_router() {
    let mut vlan = Vlan::new(
        Layout {
            size: 3,
            members: 3,
            router: None,
            ..PLAIN
        },
        0,
    );
    for node in 0..3 {
        vlan.cut_off([node]);
        vlan.cut_off([]);
    }
}

#[test]
fn a_node_that_is_cut_off_is_the_last_resort() {
    let mut vlan = Vlan::new(PLAIN, 0);
    vlan.cut_off([0]);
    vlan.group.crash(1);
    vlan.group.run(crate::FAILOVER).unwrap();
    assert_eq!(vlan.owners(), [0].into());
}

#[test]
fn nothing_moves_where_no_node_is_better_off() {
    for (layout, cut, loss) in [
        (Layout { members: 1, ..PLAIN }, &[0][..], 0.0),
        (
            Layout {
                router: None,
                ..PLAIN
            },
            &[0],
            0.0,
        ),
        (PLAIN, &[0, 1], 0.0),
        (PLAIN, &[], 0.2),
    ] {
        let mut vlan = Vlan::new(layout, 0);
        vlan.run(MOVE_LIMIT);
        let owners = vlan.owners();
        (vlan.cut, vlan.loss) = (cut.iter().copied().collect(), loss);
        vlan.run(Duration::from_secs(sized(30, 900)));
        assert_eq!((vlan.verdicts(), vlan.owners()), (BTreeSet::new(), owners));
    }
}

#[test]
fn a_healthy_network_costs_about_four_packets_a_second_and_node() {
    let mut vlan = Vlan::new(Layout { tagged: 1, ..PLAIN }, 0);
    vlan.run(MOVE_LIMIT);
    vlan.sent.fill(0);
    vlan.run(Duration::from_secs(12));
    assert_eq!(vlan.sent, [50, 60], "a second port also sends echoes");
}

#[test]
fn the_rate_without_the_router_does_not_grow_with_the_cluster() {
    for (seed, size) in (0..sized(2, 20)).zip([3, 6].into_iter().cycle()) {
        let layout = Layout {
            size,
            members: size,
            tagged: size,
            names_gateway: true,
            ..PLAIN
        };
        let mut vlan = Vlan::new(layout, seed);
        vlan.run(MOVE_LIMIT);
        vlan.is_router_up = false;
        for (seconds, limit) in [(1, 12), (1, 12), (1, 12), (8, 50)] {
            vlan.sent.fill(0);
            vlan.run(Duration::from_secs(seconds));
            println!("{:?} in {seconds} s", vlan.sent);
            assert!(vlan.sent.iter().all(|sent| *sent <= limit));
        }
    }
}

#[test]
fn vips_leave_links_on_the_main_lan_although_the_router_answers_there() {
    for seed in 0..sized(8, 40) {
        let (size, tagged, is_ipv6) = (2 + seed as usize % 2, seed as usize / 2 % 2, seed / 4 % 2 == 1);
        let mut vlan = Vlan::new(
            Layout {
                size,
                members: size,
                tagged,
                is_ipv6,
                ..PLAIN
            },
            seed,
        );
        vlan.run(MOVE_LIMIT);
        vlan.misplaced = (1..size).collect();
        for is_up in [true, false, true] {
            vlan.is_router_up = is_up;
            vlan.run(MOVE_LIMIT);
            assert_eq!(
                (vlan.verdicts(), vlan.owners()),
                (vlan.misplaced.clone(), [0].into())
            );
        }
        vlan.misplaced.clear();
        vlan.cut_off([]);
    }
}

#[test]
fn two_subnets_on_one_segment_are_no_fault() {
    let mut vlan = Vlan::new(
        Layout {
            size: 3,
            members: 3,
            ..PLAIN
        },
        0,
    );
    (vlan.misplaced, vlan.loss) = ((0..3).collect(), 0.2);
    vlan.run(Duration::from_secs(sized(30, 900)));
    vlan.loss = 0.0;
    vlan.cut_off([0]);
    vlan.cut_off([]);
}

#[test]
fn vips_leave_links_on_a_third_vlan_even_if_those_are_the_majority() {
    for seed in 0..sized(6, 60) {
        let size = 2 + seed as usize % 3;
        let mut vlan = Vlan::new(
            Layout {
                size,
                members: size,
                tagged: size,
                isolates_ports: seed % 2 == 1,
                ..PLAIN
            },
            seed,
        );
        vlan.run(MOVE_LIMIT + TICK * seed as u32);
        vlan.elsewhere = (1..size).collect();
        for is_up in [true, false, true] {
            vlan.is_router_up = is_up;
            vlan.run(MOVE_LIMIT);
            assert_eq!(
                (vlan.verdicts(), vlan.owners()),
                (vlan.elsewhere.clone(), [0].into())
            );
        }
        vlan.elsewhere.clear();
        vlan.cut_off([]);
    }
}

#[test]
fn a_router_that_drops_queries_moves_nothing() {
    for (isolates_ports, filtered, cut) in [(true, 0..3, None), (false, 0..1, Some(2))] {
        let mut vlan = Vlan::new(
            Layout {
                size: 3,
                members: 3,
                isolates_ports,
                ..PLAIN
            },
            0,
        );
        vlan.filtered = filtered.collect();
        vlan.cut_off(cut);
        vlan.run(2 * MOVE_LIMIT);
    }
}
