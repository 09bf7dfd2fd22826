//! Selects the interfaces for a VIP by matching an advertisement's patterns against a node's links.
//!
//! For each advertisement:
//!
//! - Positive patterns (`eth0`, `bond*`) select interfaces by name. An IPv6 VIP needs an interface with an
//!   IPv6 address.
//! - Without a positive pattern, the default is the interfaces on the VIP's subnet, or else those with a
//!   default route for its family. There is no fallback if the subnet's link is down, because the clients are
//!   on that link and another node can serve them.
//! - Negated patterns (`!eth9`) exclude interfaces in both cases. Container and tunnel interfaces
//!   ([`is_excluded`]) are also excluded, unless a pattern names them or they have the Node's InternalIP.
//!
//! The speaker's netlink module has already removed unusable links.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::net::address::Family;
use crate::net::interface::{IfIndex, Interface, Links};
use crate::net::subnet;
use crate::util::small::SmallSet;

/// Name prefixes of container, tunnel and proxy interfaces. The link kind cannot identify them, because a LAN
/// interface may be a veth or a bridge. [`is_excluded`] narrows `br-`.
pub const EXCLUDED_PREFIXES: [&str; 12] = [
    "br-",
    "cali",
    "cni",
    "docker",
    "flannel",
    "kube-ipvs",
    "lxc",
    "nodelocaldns",
    "tun",
    "veth",
    "virbr",
    "wg",
];

/// Cilium's host and tunnel interfaces are excluded too. The length of [`EXCLUDED_PREFIXES`] is part of its released type.
const CILIUM_PREFIX: &str = "cilium_";

/// One pattern of an advertisement's `interfaces`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pattern<'a> {
    /// The pattern without its `!`. A `*` matches zero or more characters.
    glob: &'a str,
    /// The pattern starts with `!` and excludes its matches.
    is_negated: bool,
}

/// All patterns of an advertisement.
#[derive(Clone, Debug)]
struct PatternSet<'a> {
    /// Positive patterns. If empty, the default interfaces are selected.
    chosen: Vec<Pattern<'a>>,
    /// Negated patterns.
    negated: Vec<Pattern<'a>>,
}

/// The interfaces on which a VIP may be announced by one advertisement with these patterns.
///
/// The caller takes the union over all advertisements. An empty pattern matches nothing.
pub fn allowed_interfaces(patterns: &[String], vip: IpAddr, links: Links<'_>) -> SmallSet<IfIndex> {
    allowed_on_node(patterns, vip, links, None)
}

/// Like [`allowed_interfaces`], but the link that has `node_ip`, the node's InternalIP, is never excluded as a
/// container or tunnel interface.
pub fn allowed_on_node(
    patterns: &[String],
    vip: IpAddr,
    links: Links<'_>,
    node_ip: Option<IpAddr>,
) -> SmallSet<IfIndex> {
    let patterns = PatternSet::parse(patterns);
    let admitted: Vec<_> = links
        .usable
        .iter()
        .filter(|interface| {
            patterns.admits_link(interface, node_ip) && (vip.is_ipv4() || interface.has_ipv6())
        })
        .collect();
    if !patterns.chosen.is_empty() {
        return indexes(&admitted, |_| true);
    }
    let on_link = indexes(&admitted, |interface| contains(interface, vip));
    // `away` has the subnets of the links that are down. If the VIP is in one, return even an empty result.
    if !on_link.is_empty() || links.away.iter().any(|subnet| subnet.contains(&vip)) {
        return on_link;
    }
    let family = Family::of(vip);
    let is_default = |interface: &Interface| interface.default_routes.contains(&family);
    let by_route = indexes(&admitted, is_default);
    if !by_route.is_empty() {
        return by_route;
    }
    // If the patterns exclude the link with the best default route, another link to its LAN stands in.
    indexes(&admitted, |interface| {
        let mut usable = links.usable.iter();
        usable.any(|other| is_default(other) && other.shares_lan(interface, family))
    })
}

/// Keeps one interface per subnet of the VIP's family, so that each request gets one reply. Prefers the best default route
/// of that family, then that of the other family, then an interface that already answers. An interface without such a
/// subnet counts as a LAN of its own.
pub fn one_per_lan(
    vip: IpAddr,
    allowed: SmallSet<IfIndex>,
    answering: &SmallSet<IfIndex>,
    links: Links<'_>,
) -> SmallSet<IfIndex> {
    if allowed.len() < 2 {
        return allowed;
    }
    let family = Family::of(vip);
    let mut allowed: Vec<_> = links
        .usable
        .iter()
        .filter(|interface| allowed.contains(&interface.index))
        .collect();
    allowed.sort_by_key(|interface| {
        let is_default = interface.default_routes.contains(&family);
        // `default_routes` lists families, so its length breaks ties by the other family's route.
        let routes = Reverse((is_default, interface.default_routes.len()));
        (routes, !answering.contains(&interface.index), interface.index)
    });
    let mut taken = BTreeSet::new();
    let mut selected = SmallSet::default();
    for interface in allowed {
        let subnets =
            subnet::of_lans(&interface.addresses).filter(|subnet| Family::of(subnet.addr()) == family);
        let subnets: Vec<_> = subnets.collect();
        if subnets.iter().all(|subnet| !taken.contains(subnet)) {
            selected.insert(interface.index);
        }
        taken.extend(subnets);
    }
    selected
}

/// Whether an advertisement with these patterns announces on an interface of this name, if its
/// subnets allow it.
pub fn admits(patterns: &[String], name: &str) -> bool {
    PatternSet::parse(patterns).admits(name, is_excluded(name))
}

/// [`admits`] for a link of the node with this InternalIP.
pub fn admits_link(patterns: &[String], link: &Interface, node_ip: Option<IpAddr>) -> bool {
    PatternSet::parse(patterns).admits_link(link, node_ip)
}

/// Whether the patterns select interfaces by name rather than by subnet.
pub fn chooses(patterns: &[String]) -> bool {
    !PatternSet::parse(patterns).chosen.is_empty()
}

/// Whether a subnet of the interface contains the VIP.
pub fn contains(interface: &Interface, vip: IpAddr) -> bool {
    interface.addresses.iter().any(|subnet| subnet.contains(&vip))
}

impl<'a> PatternSet<'a> {
    fn parse(patterns: &'a [String]) -> Self {
        let (negated, chosen) = patterns
            .iter()
            .map(|text| Pattern::parse(text))
            .partition(|pattern| pattern.is_negated);
        Self { chosen, negated }
    }

    fn admits_link(&self, link: &Interface, node_ip: Option<IpAddr>) -> bool {
        let has_node_ip = || {
            link.addresses
                .iter()
                .any(|address| Some(address.addr()) == node_ip)
        };
        self.admits(&link.name, is_excluded(&link.name) && !has_node_ip())
    }

    fn admits(&self, name: &str, is_excluded: bool) -> bool {
        let is_chosen = match self.chosen.as_slice() {
            [] => !is_excluded,
            chosen => chosen.iter().any(|pattern| pattern.chooses(name, is_excluded)),
        };
        is_chosen && !self.negated.iter().any(|pattern| pattern.matches(name))
    }
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a str) -> Self {
        match text.strip_prefix('!') {
            Some(glob) => Self {
                glob,
                is_negated: true,
            },
            None => Self {
                glob: text,
                is_negated: false,
            },
        }
    }

    fn matches(&self, name: &str) -> bool {
        glob_matches(self.glob, name)
    }

    /// Whether the pattern selects the interface. An excluded interface requires a pattern that starts with
    /// an excluded prefix: `veth1` and `veth*` select a veth, but `*` does not.
    fn chooses(&self, name: &str, is_excluded: bool) -> bool {
        let literal = self.glob.split('*').next().unwrap_or_default();
        self.matches(name) && (!is_excluded || has_excluded_prefix(literal))
    }
}

/// Whether the name is that of a container or tunnel interface.
pub fn is_excluded(name: &str) -> bool {
    match name.strip_prefix("br-") {
        // Open vSwitch's integration and tunnel bridges.
        Some("int" | "tun") => true,
        // Docker appends a network ID. Other names, such as br-lan and br-ex, are usually uplinks.
        Some(id) => id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => has_excluded_prefix(name),
    }
}

fn has_excluded_prefix(name: &str) -> bool {
    name.starts_with(CILIUM_PREFIX) || EXCLUDED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn indexes(interfaces: &[&Interface], admits: impl Fn(&Interface) -> bool) -> SmallSet<IfIndex> {
    interfaces
        .iter()
        .filter(|interface| admits(interface))
        .map(|interface| interface.index)
        .collect()
}

/// Matches a name against a glob whose only wildcard is `*`.
///
/// The literal parts are found from left to right without backtracking, so the time is bounded by the product
/// of the lengths.
fn glob_matches(glob: &str, name: &str) -> bool {
    let mut parts = glob.split('*');
    let Some(mut rest) = name.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = parts.next_back() else {
        return rest.is_empty() && !glob.is_empty();
    };
    for part in parts {
        match rest.find(part) {
            Some(at) => rest = rest.get(at + part.len()..).unwrap_or_default(),
            None => return false,
        }
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::interface::MacAddress;

    fn mk_interface(index: u32, name: &str, subnets: &[&str], default_routes: &[Family]) -> Interface {
        Interface {
            index: IfIndex(index),
            name: name.to_owned(),
            mac: MacAddress([2, 0, 0, 0, 0, 1]),
            port_macs: Vec::new(),
            addresses: subnets
                .iter()
                .map(|subnet| subnet.parse().expect("a literal subnet"))
                .collect(),
            default_routes: default_routes.to_vec(),
        }
    }

    /// A node with a LAN, a second network, a bond without addresses, and the usual container links.
    fn mk_node() -> Vec<Interface> {
        vec![
            mk_interface(2, "eth0", &["192.0.2.11/24", "2001:db8::11/64"], &[Family::V4]),
            mk_interface(3, "eth1", &["198.51.100.11/24", "fe80::1/64"], &[Family::V6]),
            mk_interface(4, "bond0", &[], &[]),
            mk_interface(5, "docker0", &["172.17.0.1/16"], &[]),
            mk_interface(6, "vethab12", &["10.244.1.1/24"], &[]),
            mk_interface(7, "br-6f1c0a9b3d2e", &["192.0.2.77/24"], &[Family::V4]),
            mk_interface(8, "br0", &["203.0.113.1/24"], &[]),
        ]
    }

    fn chosen(patterns: &[&str], vip: &str) -> Vec<u32> {
        chosen_beside(&[], patterns, vip)
    }

    fn chosen_beside(away: &[&str], patterns: &[&str], vip: &str) -> Vec<u32> {
        let patterns: Vec<String> = patterns.iter().map(|&text| text.to_owned()).collect();
        let away: Vec<_> = away
            .iter()
            .map(|subnet| subnet.parse().expect("a literal subnet"))
            .collect();
        let links = Links {
            usable: &mk_node(),
            away: &away,
        };
        allowed_interfaces(&patterns, vip.parse().expect("a literal address"), links)
            .into_iter()
            .map(|index| index.0)
            .collect()
    }

    #[test]
    fn defaults_to_interfaces_on_the_vip_subnet() {
        assert_eq!(
            chosen(&[], "192.0.2.200"),
            [2],
            "br-6f1c0a9b3d2e has the subnet too, but is a container bridge"
        );
        assert_eq!(chosen(&[], "198.51.100.200"), [3]);
        assert_eq!(chosen(&[], "2001:db8::200"), [2]);
        assert_eq!(chosen(&[], "203.0.113.200"), [8], "br0 is a LAN bridge");
    }

    #[test]
    fn falls_back_to_the_default_route_of_the_family() {
        assert_eq!(chosen(&[], "10.9.9.9"), [2]);
        assert_eq!(chosen(&[], "2001:db8:ffff::1"), [3]);
        assert_eq!(
            chosen(&[], "172.17.0.9"),
            [2],
            "docker0 is excluded, so its subnet does not count"
        );
    }

    #[test]
    fn does_not_fall_back_when_the_subnet_link_is_down() {
        let away = &["10.9.0.0/16"];
        assert_eq!(chosen_beside(away, &[], "10.9.9.9"), [] as [u32; 0]);
        assert_eq!(chosen_beside(away, &[], "10.8.9.9"), [2]);
        assert_eq!(
            chosen_beside(&["192.0.2.0/24"], &[], "192.0.2.200"),
            [2],
            "another link into the same network is there"
        );
        assert_eq!(chosen_beside(away, &["eth1"], "10.9.9.9"), [3], "it is named");
    }

    #[test]
    fn patterns_select_by_name_regardless_of_subnet() {
        assert_eq!(chosen(&["eth1"], "192.0.2.200"), [3]);
        assert_eq!(chosen(&["eth*", "bond*"], "192.0.2.200"), [2, 3, 4]);
        assert_eq!(chosen(&["*th*"], "192.0.2.200"), [2, 3]);
        assert_eq!(
            chosen(&["*"], "192.0.2.200"),
            [2, 3, 4, 8],
            "a star names no excluded interface"
        );
        assert_eq!(chosen(&["nothing"], "192.0.2.200"), [] as [u32; 0]);
        assert_eq!(chosen(&[""], "192.0.2.200"), [] as [u32; 0]);
    }

    #[test]
    fn ipv6_vip_requires_an_ipv6_interface() {
        assert_eq!(chosen(&["eth*", "bond*"], "2001:db8::200"), [2, 3]);
        assert_eq!(chosen(&["bond0"], "2001:db8::200"), [] as [u32; 0]);
    }

    #[test]
    fn an_excluded_interface_announces_when_it_is_named() {
        assert_eq!(chosen(&["vethab12"], "192.0.2.200"), [6]);
        assert_eq!(chosen(&["veth*", "docker0"], "192.0.2.200"), [5, 6]);
        assert_eq!(chosen(&["v*"], "192.0.2.200"), [] as [u32; 0]);
    }

    #[test]
    fn negated_pattern_overrides_positive_patterns() {
        assert_eq!(chosen(&["eth*", "!eth1"], "192.0.2.200"), [2]);
        assert_eq!(
            chosen(&["!eth1", "eth*"], "192.0.2.200"),
            [2],
            "the order does not matter"
        );
        assert_eq!(
            chosen(&["!eth0"], "192.0.2.200"),
            [] as [u32; 0],
            "alone it takes from the default"
        );
        assert_eq!(chosen(&["!eth1"], "192.0.2.200"), [2]);
    }

    #[test]
    fn selects_one_interface_per_subnet() {
        let interfaces = [
            mk_interface(2, "eth0", &["192.0.2.11/24", "fe80::1/64", "10.0.0.1/32"], &[]),
            mk_interface(3, "eth1", &["192.0.2.12/24", "2001:db8::12/64"], &[Family::V4]),
            mk_interface(4, "eth2", &["2001:db8::13/64", "fe80::2/64"], &[]),
            mk_interface(5, "eth3", &["203.0.113.11/24", "fe80::3/64", "10.0.0.1/32"], &[]),
            mk_interface(6, "bond0", &[], &[]),
            mk_interface(7, "bond1", &[], &[]),
            mk_interface(8, "eth4", &["192.0.2.14/24", "2001:db8::14/64"], &[]),
        ];
        let links = Links {
            usable: &interfaces,
            away: &[],
        };
        let indexes = |all: &[u32]| all.iter().copied().map(IfIndex).collect::<SmallSet<_>>();
        for (vip, allowed, present, expected) in [
            ("192.0.2.200", &[2, 3][..], &[][..], &[3][..]),
            ("192.0.2.200", &[2, 3], &[2], &[3]),
            ("192.0.2.200", &[2], &[3], &[2]),
            ("2001:db8::200", &[3, 4], &[], &[3]),
            ("2001:db8::200", &[3, 4], &[4], &[3]),
            ("192.0.2.200", &[2, 8], &[8], &[8]),
            ("2001:db8::200", &[4, 8], &[8], &[8]),
            // The common subnets do not identify a LAN, or belong to the other family.
            ("2001:db8::200", &[2, 3], &[], &[2, 3]),
            ("192.0.2.200", &[2, 4, 5, 6, 7], &[7], &[2, 4, 5, 6, 7]),
        ] {
            let left = one_per_lan(
                vip.parse().expect("a literal address"),
                indexes(allowed),
                &indexes(present),
                links,
            );
            assert_eq!(
                left,
                indexes(expected),
                "{vip} on {allowed:?}, at present {present:?}"
            );
        }
    }

    #[test]
    fn ciliums_interfaces_are_selected_only_by_name() {
        for name in ["cilium_vxlan", "cilium_geneve"] {
            assert!(!admits(&["*".to_owned()], name), "{name}");
            assert!(admits(&["cilium_*".to_owned()], name), "{name}");
        }
    }

    #[test]
    fn only_container_bridges_are_excluded() {
        for name in ["br-lan", "br-ex", "br-mgmt", "br-100", "br-provisioning"] {
            assert!(admits(&[], name), "{name}");
        }
        for name in ["br-6f1c0a9b3d2e", "br-int", "br-tun"] {
            assert!(!admits(&[], name), "{name}");
            assert!(admits(&["br-*".to_owned()], name), "{name}");
        }
    }

    #[test]
    fn link_with_the_internal_ip_is_excluded_only_by_a_pattern() {
        let link = mk_interface(2, "veth0", &["192.0.2.11/24", "2001:db8::11/64"], &[]);
        for node_ip in ["192.0.2.11", "2001:db8::11"].map(|ip| ip.parse().ok()) {
            assert!(admits_link(&[], &link, node_ip));
            assert!(admits_link(&["*".to_owned()], &link, node_ip));
            assert!(!admits_link(&["!veth0".to_owned()], &link, node_ip));
        }
        assert!(!admits_link(&[], &link, "192.0.2.12".parse().ok()));
    }

    #[test]
    fn second_link_to_the_lan_stands_in_for_an_excluded_default_route() {
        let usable = &[
            mk_interface(2, "eth0", &["192.0.2.11/24"], &[Family::V4]),
            mk_interface(3, "wlan0", &["192.0.2.12/24"], &[]),
            mk_interface(4, "eth1", &["198.51.100.11/24"], &[]),
        ];
        let links = Links { usable, away: &[] };
        let allowed = allowed_interfaces(&["!eth0".to_owned()], [10, 9, 9, 9].into(), links);
        assert_eq!(Vec::from_iter(allowed), [IfIndex(3)]);
    }

    #[test]
    fn star_is_the_only_wildcard() {
        for (glob, name, is_match) in [
            ("eth0", "eth0", true),
            ("eth0", "eth01", false),
            ("eth*", "eth", true),
            ("*0", "eth0", true),
            ("*0", "eth01", false),
            ("e*h*0", "eth10", true),
            ("e*h*0", "eth1", false),
            ("eth*0", "eth0", true),
            ("eth0*0", "eth0", false),
            ("**", "x", true),
            ("e?h0", "eth0", false),
        ] {
            assert_eq!(glob_matches(glob, name), is_match, "{glob} against {name}");
        }
    }
}
