//! Decides which VIPs' replies go to their pool's gateway.
//!
//! This is independent of the steering, so it also holds for Services that kube-proxy serves. A gateway is used only
//! while it answers ARP or NDP, so a wrong one leaves the replies on the node's own routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::subnet::{is_link_local, keeping};
use ferrolb_runtime::netfilter::octets;

use super::{Host, Interface};

/// How long a gateway may be unresolved before it counts as silent. The kernel also drops the entries of working ones.
const SILENT_AFTER: Duration = Duration::from_secs(4);

/// The marks have five bits for an exit's number.
const MAX_EXITS: u8 = 32;

/// A VIP whose pool has a gateway of its family.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) vip: IpAddr,
    pub(crate) pool: &'a str,
    pub(crate) gateway: IpAddr,
    /// The gateway is a VIP or a node's address.
    pub(crate) is_in_cluster: bool,
}

/// A gateway in use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exit<'a> {
    pub(crate) gateway: IpAddr,
    pub(crate) link: &'a Interface,
    pub(crate) vips: Vec<IpAddr>,
}

/// By a number that selects the marks and the routing table. A restarted proxy derives the same numbers.
pub(crate) type Exits<'a> = BTreeMap<u8, Exit<'a>>;

/// The history of each gateway, by the index of its interface and its address.
#[derive(Default)]
pub(crate) struct Gateways(BTreeMap<(u32, IpAddr), History>);

#[derive(Clone, Copy)]
struct History {
    has_answered: bool,
    /// When it was last resolved, or first tried.
    since: Duration,
}

impl Wanted<'_> {
    pub(crate) fn describe(&self, problem: &str) -> String {
        format!("pool {} ({} {problem})", self.pool, self.gateway)
    }

    /// Why the gateway cannot be a router on this link.
    fn mistake(&self, link: &Interface) -> Option<&'static str> {
        match link.subnet(self.gateway) {
            None => (!is_link_local(self.gateway)).then_some("is outside the subnets of"),
            Some(own) if keeping(own, self.gateway).is_some() => Some("is no host address on"),
            Some(_) => self.is_in_cluster.then_some("belongs to a node or a Service on"),
        }
    }
}

impl Gateways {
    /// Also describes the gateways that cannot be used. `resolve` tells whether the kernel has a neighbor's MAC address.
    pub(crate) fn decide<'h>(
        &mut self,
        now: Duration,
        host: &'h Host,
        wanted: &[Wanted<'_>],
        mut resolve: impl FnMut(u32, IpAddr) -> bool,
    ) -> (Exits<'h>, BTreeSet<String>) {
        let mut groups = BTreeMap::new();
        for wanted in wanted {
            // Connections to the node's own address are not only a Service's.
            let is_on = |link: &&Interface| {
                link.subnet(wanted.vip)
                    .is_some_and(|own| own.addr() != wanted.vip)
            };
            if let Some(link) = host.interfaces().find(is_on) {
                let (.., vips) =
                    groups
                        .entry((link.index, wanted.gateway))
                        .or_insert((link, wanted, Vec::new()));
                vips.push(wanted.vip);
            }
        }
        self.0.retain(|key, _| groups.contains_key(key));
        let (mut exits, mut unused) = (Exits::new(), BTreeSet::new());
        for (key @ (index, gateway), (link, wanted, vips)) in groups {
            let describe = |problem| wanted.describe(&format!("{problem} {}", link.name));
            if let Some(problem) = wanted.mistake(link) {
                unused.insert(describe(problem));
                continue;
            }
            let current = History {
                has_answered: resolve(index, gateway),
                since: now,
            };
            let history = self.0.entry(key).or_insert(current);
            if current.has_answered {
                *history = current;
            }
            let first = octets(gateway).into_iter().fold(index as u8, u8::wrapping_add);
            let mut numbers = (0..MAX_EXITS).map(|offset| first.wrapping_add(offset) % MAX_EXITS);
            match numbers.find(|number| !exits.contains_key(number)) {
                _ if now >= history.since + SILENT_AFTER => _ = unused.insert(describe("does not answer on")),
                None => _ = unused.insert(describe("exceeds the node's limit of 32 gateways, on")),
                Some(number) => exits.extend(
                    history
                        .has_answered
                        .then_some((number, Exit { gateway, link, vips })),
                ),
            }
        }
        (exits, unused)
    }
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
