//! A node's links, reduced to what interface selection depends on.
//!
//! Pod links and host addresses are left out, because pods, IPv6 privacy addresses and the VIPs of other programs come
//! and go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface, Links, MacAddress};
use ferrolb_core::net::subnet::is_link_local;
use ferrolb_core::placement::cluster_state::NodeInfo;
use ferrolb_core::placement::interfaces::{admits_link, chooses};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MAX_INTERFACES: usize = 64;
const MAX_SUBNETS: usize = 16;

/// The links of a node.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Network {
    /// The working Ethernet interfaces that have a subnet or a default route, or that a pool names. Container and
    /// tunnel interfaces are listed only if they can be selected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub interfaces: Vec<NetworkInterface>,
    /// The subnets of interfaces that are down or have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down_subnets: Vec<String>,
    /// The IP families whose default route is on none of these interfaces, because it uses a tunnel or policy routing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_default_routes: Vec<String>,
    /// By IP family, the interface or tunnel whose default route the kernel uses, if another interface has one too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub preferred_default_routes: BTreeMap<String, String>,
    /// The second networks with a VIP to which replies from the Node's own addresses bypass the router.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub direct_replies: Vec<String>,
    /// Whether a list was cut off after 64 interfaces or 16 subnets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// A network interface.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct NetworkInterface {
    /// Name of the interface.
    pub name: String,
    /// The MAC address that clients resolve addresses to.
    pub mac_address: String,
    /// Its subnets. A single address is listed only if the Node object has it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<String>,
    /// The Node's InternalIP, if this interface has it.
    #[serde(rename = "internalIP", default, skip_serializing_if = "Option::is_none")]
    pub internal_ip: Option<String>,
    /// The IP families whose default route leaves by this interface.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub default_routes: Vec<String>,
    /// The global IPv6 prefixes that a default router advertises. Reported while a pool has global IPv6 addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// Such prefixes that the router has deprecated or stopped advertising.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_prefixes: Vec<String>,
}

impl Network {
    /// Describes a node's links. `patterns` has the `interfaces` of each advertisement of every pool.
    pub fn new(links: Links<'_>, node: &NodeInfo, patterns: &BTreeSet<&[String]>) -> Self {
        // Keep the pattern lists that select interfaces by name, as opposed to only excluding some.
        let named: Vec<_> = patterns.iter().filter(|patterns| chooses(patterns)).collect();
        let is_relevant = |link: &&Interface| {
            let has_subnet = || subnets(&link.addresses, node).any(|subnet| !is_link_local(subnet.addr()));
            let admits = |patterns: &[String]| admits_link(patterns, link, node.internal_ip);
            if !link.default_routes.is_empty() {
                return true;
            }
            // Without patterns, container and tunnel interfaces are ruled out, unless they have the node's
            // InternalIP.
            let is_selectable_by_default = admits(&[]) && has_subnet();
            is_selectable_by_default || named.iter().any(|patterns| admits(patterns))
        };
        let mut relevant: Vec<_> = links.usable.iter().filter(is_relevant).collect();
        // Links with a default route come first, so that truncation keeps them.
        relevant.sort_by_key(|link| (link.default_routes.is_empty(), link.name.as_str()));
        let mut truncated = relevant.len() > MAX_INTERFACES;
        let mut interfaces = Vec::new();
        for link in relevant.into_iter().take(MAX_INTERFACES) {
            let link_subnets: BTreeSet<IpNet> = subnets(&link.addresses, node).collect();
            truncated |= link_subnets.len() > MAX_SUBNETS;
            interfaces.push(NetworkInterface {
                name: link.name.clone(),
                prefixes: Vec::new(),
                former_prefixes: Vec::new(),
                mac_address: link.mac.to_string(),
                subnets: format_subnets(&link_subnets),
                internal_ip: node
                    .internal_ip
                    .filter(|ip| link.addresses.iter().any(|address| address.addr() == *ip))
                    .map(|ip| ip.to_string()),
                default_routes: link
                    .default_routes
                    .iter()
                    .map(|family| family.as_str().to_owned())
                    .collect(),
            });
        }
        // `away` has the subnets of the links that are down. Link-local ones are omitted, because each deleted pod's
        // link has one and is down for a moment.
        let down: BTreeSet<IpNet> = subnets(links.away, node)
            .filter(|subnet| !is_link_local(subnet.addr()))
            .collect();
        truncated |= down.len() > MAX_SUBNETS;
        let down_subnets = format_subnets(&down);
        Self {
            interfaces,
            down_subnets,
            truncated,
            ..Self::default()
        }
    }

    /// The usable links and the subnets of links that are down, as in [`Links`]. They let another program repeat the
    /// speaker's interface selection.
    ///
    /// Each interface's index is its position in [`Self::interfaces`], and its MAC address is a placeholder.
    pub fn links(&self) -> (Vec<Interface>, Vec<IpNet>) {
        let link = |(index, interface): (u32, &NetworkInterface)| {
            let own = interface.internal_ip.iter().flat_map(|ip| ip.parse::<IpAddr>());
            let has_route = |family: &Family| {
                interface
                    .default_routes
                    .iter()
                    .any(|name| name == family.as_str())
            };
            Interface {
                index: IfIndex(index),
                name: interface.name.clone(),
                mac: MacAddress::BROADCAST,
                port_macs: Vec::new(),
                addresses: parse(&interface.subnets).chain(own.map(IpNet::from)).collect(),
                default_routes: Family::ALL.into_iter().filter(has_route).collect(),
            }
        };
        let usable = (0..).zip(&self.interfaces).map(link).collect();
        (usable, parse(&self.down_subnets).collect())
    }

    pub(super) fn lan_subnets(&self) -> impl Iterator<Item = &str> {
        let subnets = self.interfaces.iter().flat_map(|interface| &interface.subnets);
        let is_lan = |text: &&str| {
            text.parse()
                .is_ok_and(|subnet: IpNet| !is_link_local(subnet.addr()))
        };
        subnets.map(String::as_str).filter(is_lan)
    }
}

/// The subnets of these addresses. A /32 or /128 counts only if the Node object lists it, because others come and go.
fn subnets(addresses: &[IpNet], node: &NodeInfo) -> impl Iterator<Item = IpNet> {
    let is_stable = |address: &&IpNet| {
        address.prefix_len() < address.max_prefix_len() || node.addresses.contains(&address.addr())
    };
    addresses.iter().filter(is_stable).map(IpNet::trunc)
}

/// The first [`MAX_SUBNETS`] subnets as text.
fn format_subnets(subnets: &BTreeSet<IpNet>) -> Vec<String> {
    subnets
        .iter()
        .take(MAX_SUBNETS)
        .map(ToString::to_string)
        .collect()
}

fn parse(subnets: &[String]) -> impl Iterator<Item = IpNet> {
    subnets.iter().flat_map(|subnet| subnet.parse())
}

#[cfg(test)]
mod tests {
    use ferrolb_core::placement::interfaces::allowed_on_node;

    use super::*;

    const NODE_IP: &str = "192.0.2.11";

    fn mk_link(name: &str, addresses: &[&str]) -> Interface {
        Interface {
            index: IfIndex(
                name.bytes()
                    .fold(0, |sum: u32, byte| sum.wrapping_mul(31) ^ u32::from(byte)),
            ),
            name: name.to_owned(),
            mac: MacAddress([2, 0, 0, 0, 0, 1]),
            port_macs: Vec::new(),
            addresses: addresses.iter().map(|text| text.parse().unwrap()).collect(),
            default_routes: if name == "eth0" {
                vec![Family::V4]
            } else {
                Vec::new()
            },
        }
    }

    fn mk_network(usable: &[Interface], away: &[IpNet], patterns: &[String]) -> Network {
        let node = NodeInfo {
            internal_ip: NODE_IP.parse().ok(),
            addresses: [NODE_IP.parse().unwrap()].into(),
            ..NodeInfo::default()
        };
        Network::new(Links { usable, away }, &node, &[patterns].into())
    }

    #[test]
    fn pods_and_temporary_addresses_change_nothing() {
        let before = [mk_link("eth0", &["192.0.2.11/24", "2001:db8::a/64"])];
        let addresses = [
            "192.0.2.11/24",
            "192.0.2.5/32",
            "2001:db8::b/64",
            "2001:db8::c/64",
            "2001:db8::d/128",
        ];
        let after = [
            mk_link("cali12ab", &["fe80::1/64"]),
            mk_link("eni34cd", &["fe80::2/64"]),
            mk_link("veth56ef", &["10.244.0.1/24"]),
            mk_link("cni0", &["10.244.1.1/24"]),
            mk_link("eth0", &addresses),
        ];
        let away = ["fe80::/64".parse().unwrap()];
        assert_eq!(mk_network(&after, &away, &[]), mk_network(&before, &[], &[]));
    }

    #[test]
    fn published_links_select_the_same_interfaces() {
        let usable = [
            mk_link("eth0", &["198.51.100.11/24", "fe80::1/64"]),
            mk_link("wlan0", &["198.51.100.12/24"]),
            mk_link("veth0", &["192.0.2.11/24", "2001:db8::b/64"]),
            mk_link("veth1", &["fe80::2/64"]),
            mk_link("vlan7", &[]),
            mk_link("docker0", &["172.17.0.1/16"]),
        ];
        let away = ["203.0.113.0/24".parse().unwrap()];
        let vips = [
            "192.0.2.9",
            "198.51.100.9",
            "203.0.113.9",
            "172.17.0.9",
            "2001:db8::9",
            "2001:db8:1::9",
        ];
        for patterns in [
            "",
            "*",
            "vlan7",
            "veth*",
            "!eth0",
            "e* !wlan0",
            "docker0",
            "absent",
        ] {
            let patterns: Vec<_> = patterns.split_whitespace().map(str::to_owned).collect();
            let (published, down) = mk_network(&usable, &away, &patterns).links();
            for vip in vips {
                let selected = |usable: &[Interface], away: &[IpNet]| -> BTreeSet<String> {
                    let links = Links { usable, away };
                    let indexes =
                        allowed_on_node(&patterns, vip.parse().unwrap(), links, NODE_IP.parse().ok());
                    let selected = usable.iter().filter(|link| indexes.contains(&link.index));
                    selected.map(|link| link.name.clone()).collect()
                };
                assert_eq!(
                    selected(&published, &down),
                    selected(&usable, &away),
                    "{vip} {patterns:?}"
                );
            }
        }
    }

    #[test]
    fn truncation_keeps_the_uplink() {
        let vlans = (0..200).map(|id| mk_link(&format!("bond0.{id}"), &[&format!("10.0.{id}.1/24")]));
        let usable: Vec<_> = vlans.chain([mk_link("eth0", &["192.0.2.11/24"])]).collect();
        let network = mk_network(&usable, &[], &[]);
        assert!(network.truncated);
        assert_eq!(network.interfaces.len(), MAX_INTERFACES);
        assert_eq!(network.interfaces[0].internal_ip.as_deref(), Some(NODE_IP));
    }
}
