//! Decides which VIPs' replies go to their pool's gateway.
//!
//! A request may arrive on a VLAN while the node's default route uses another interface. The reply would leave by
//! that interface, and a router may drop it. A pool's *gateway* is the VLAN's router, to which replies are sent
//! instead.
//!
//! This is independent of the steering, so it also holds for Services that kube-proxy serves. A gateway is used only
//! while it answers ARP or NDP, so a wrong one leaves the replies on the node's own routes.
//!
//! For example, a pool on VLAN 20 has the gateway 10.0.20.1. Once that address resolves on `eth0.20`, it becomes an
//! *exit* for the pool's VIPs. If it then stays unresolved for 4 s, the exit is removed and reported as a problem.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::subnet::{is_link_local, keeping};
use ferrolb_runtime::netfilter::octets;

use super::{Host, Interface};

/// How long a gateway may be unresolved before it counts as silent. A short gap means nothing, because the kernel
/// also evicts the neighbor entries of working gateways.
const SILENT_AFTER: Duration = Duration::from_secs(4);

/// The most gateways that a node can use, because packet marks have five bits for an exit's number.
const MAX_EXITS: u8 = 32;

/// A VIP whose pool has a gateway of its family.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) vip: IpAddr,
    pub(crate) pool: &'a str,
    pub(crate) gateway: IpAddr,
    /// Whether the gateway is a VIP or a node's address, and so cannot be a router.
    pub(crate) is_in_cluster: bool,
}

/// A gateway in use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exit<'a> {
    pub(crate) gateway: IpAddr,
    pub(crate) link: &'a Interface,
    pub(crate) vips: Vec<IpAddr>,
}

/// The gateways in use, by the number that selects their packet marks and routing table.
pub(crate) type Exits<'a> = BTreeMap<u8, Exit<'a>>;

#[derive(Default)]
pub(crate) struct Gateways {
    neighbors: BTreeMap<NeighborKey, Neighbor>,
}

/// The index of a gateway's interface, and the gateway's address.
type NeighborKey = (u32, IpAddr);

/// Whether a gateway answers ARP or NDP.
#[derive(Clone, Copy)]
enum Neighbor {
    NeverResolved { first_tried: Duration },
    Resolved { last_seen: Duration },
}

/// A gateway that this node would use if it works.
struct PossibleExit<'h, 'w> {
    exit: Exit<'h>,
    /// The first VIP that wants the gateway. Messages name its pool.
    wanted: Wanted<'w>,
}

impl Neighbor {
    fn is_silent(self, now: Duration) -> bool {
        match self {
            Self::NeverResolved { first_tried } => now >= first_tried + SILENT_AFTER,
            Self::Resolved { last_seen } => now >= last_seen + SILENT_AFTER,
        }
    }
}

impl Wanted<'_> {
    pub(crate) fn describe(&self, problem: &str) -> String {
        format!("pool {} ({} {problem})", self.pool, self.gateway)
    }

    /// Why the gateway cannot be a router on this link, as a phrase that the link's name completes.
    fn misconfiguration(&self, link: &Interface) -> Option<&'static str> {
        match link.subnet(self.gateway) {
            None => (!is_link_local(self.gateway)).then_some("is outside the subnets of"),
            // The subnet reserves the address, as it does its broadcast address.
            Some(own) if keeping(own, self.gateway).is_some() => Some("is no host address on"),
            Some(_) => self.is_in_cluster.then_some("belongs to a node or a Service on"),
        }
    }
}

impl Gateways {
    /// Returns the gateways to use, and a message about each that cannot be used. `resolve` takes an interface index
    /// and an address, and tells whether the kernel has that neighbor's MAC address.
    pub(crate) fn decide<'h>(
        &mut self,
        now: Duration,
        host: &'h Host,
        wanted: &[Wanted<'_>],
        mut resolve: impl FnMut(u32, IpAddr) -> bool,
    ) -> (Exits<'h>, BTreeSet<String>) {
        let possible_exits = possible_exits(host, wanted);
        self.neighbors.retain(|key, _| possible_exits.contains_key(key));
        let mut exits = Exits::new();
        let mut problems = BTreeSet::new();
        for (key, PossibleExit { exit, wanted }) in possible_exits {
            let describe = |problem| wanted.describe(&format!("{problem} {}", exit.link.name));
            if let Some(problem) = wanted.misconfiguration(exit.link) {
                problems.insert(describe(problem));
                continue;
            }
            let neighbor = self
                .neighbors
                .entry(key)
                .or_insert(Neighbor::NeverResolved { first_tried: now });
            if resolve(exit.link.index, exit.gateway) {
                *neighbor = Neighbor::Resolved { last_seen: now };
            }
            if neighbor.is_silent(now) {
                problems.insert(describe("does not answer on"));
                continue;
            }
            let Some(number) = free_number(&exit, &exits) else {
                problems.insert(describe("exceeds the node's limit of 32 gateways, on"));
                continue;
            };
            // A new gateway that has not answered yet is neither used nor reported.
            if matches!(neighbor, Neighbor::Resolved { .. }) {
                exits.insert(number, exit);
            }
        }
        (exits, problems)
    }
}

/// Groups the VIPs in this node's subnets by their interface and gateway.
fn possible_exits<'h, 'w>(
    host: &'h Host,
    wanted: &[Wanted<'w>],
) -> BTreeMap<NeighborKey, PossibleExit<'h, 'w>> {
    let mut possible_exits = BTreeMap::new();
    for &wanted in wanted {
        let Wanted { vip, gateway, .. } = wanted;
        // A VIP that is the node's own address is left out, because it also has connections that are not a Service's.
        let link = host
            .interfaces()
            .find(|link| link.subnet(vip).is_some_and(|own| own.addr() != vip));
        let Some(link) = link else {
            continue;
        };
        let possible = possible_exits
            .entry((link.index, gateway))
            .or_insert(PossibleExit {
                exit: Exit {
                    gateway,
                    link,
                    vips: Vec::new(),
                },
                wanted,
            });
        possible.exit.vips.push(vip);
    }
    possible_exits
}

/// An unused number for an exit. It starts from a checksum of the gateway, so that a restarted proxy derives the same
/// numbers, and the marks of open connections stay valid.
fn free_number(exit: &Exit<'_>, taken: &Exits<'_>) -> Option<u8> {
    let preferred = octets(exit.gateway)
        .into_iter()
        .fold(exit.link.index as u8, u8::wrapping_add);
    (0..MAX_EXITS)
        .map(|offset| preferred.wrapping_add(offset) % MAX_EXITS)
        .find(|number| !taken.contains_key(number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::plan::fixtures;

    /// The VIPs that use the gateway, and the complaints, at each of these seconds.
    fn run(vip: &str, gateway: &str, answers: &[(u64, bool)]) -> Vec<(usize, String)> {
        let mut host = fixtures::host(ferrolb_core::net::address::Family::V4, 0);
        host.secondary.push(Interface {
            name: "vlan30".to_owned(),
            index: 30,
            has_carrier: true,
            addresses: ["192.168.30.11/24", "2001:db8:30::11/64"]
                .map(|it| it.parse().unwrap())
                .into(),
        });
        let wanted = [Wanted {
            vip: vip.parse().unwrap(),
            pool: "dmz",
            is_in_cluster: gateway == vip,
            gateway: gateway.parse().unwrap(),
        }];
        let mut gateways = Gateways::default();
        let decide = |&(seconds, answers): &(u64, bool)| {
            let (exits, unused) =
                gateways.decide(Duration::from_secs(seconds), &host, &wanted, |_, _| answers);
            (
                exits.values().map(|exit| exit.vips.len()).sum(),
                String::from_iter(unused),
            )
        };
        answers.iter().map(decide).collect()
    }

    #[test]
    fn a_gateway_is_used_from_its_first_answer_until_it_stays_silent() {
        let answers = [
            (0, false),
            (4, false),
            (5, true),
            (8, false),
            (9, false),
            (10, true),
        ];
        let silent = "pool dmz (192.168.30.1 does not answer on vlan30)";
        let expected = [(0, ""), (0, silent), (1, ""), (1, ""), (0, silent), (1, "")];
        assert_eq!(
            run("192.168.30.200", "192.168.30.1", &answers),
            expected.map(|(vips, text)| (vips, text.to_owned()))
        );
    }

    #[test]
    fn a_gateway_must_be_another_host_on_the_link_of_its_vip() {
        for (vip, gateway, vips, text) in [
            ("2001:db8:30::200", "fe80::1", 1, ""),
            (
                "192.168.30.200",
                "10.0.0.254",
                0,
                "pool dmz (10.0.0.254 is outside the subnets of vlan30)",
            ),
            (
                "192.168.30.200",
                "192.168.30.255",
                0,
                "pool dmz (192.168.30.255 is no host address on vlan30)",
            ),
            (
                "192.168.30.200",
                "192.168.30.200",
                0,
                "pool dmz (192.168.30.200 belongs to a node or a Service on vlan30)",
            ),
            ("192.168.40.200", "192.168.30.1", 0, ""),
            ("192.168.30.11", "192.168.30.1", 0, ""),
        ] {
            assert_eq!(
                run(vip, gateway, &[(0, true)]),
                [(vips, text.to_owned())],
                "{vip}"
            );
        }
    }
}
