//! Detects VIPs that are assigned to a local interface, so that the kernel answers for them regardless of the
//! owner.
//!
//! Linux answers for a local IPv4 address on every link unless `arp_ignore` forbids it, and for an IPv6 address
//! only on the link that has it. kube-proxy in IPVS mode assigns all VIPs to a dummy link.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;

use ferrolb_core::placement::interfaces::is_excluded;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// What the kernel's configuration showed at the last check, for the NodeState object that describes this node.
///
/// [`Self::check`] sets the first two fields. The API thread's event loop fills in the others, from the modules
/// `health` and `routing`.
#[derive(Debug, Default)]
pub(super) struct KernelView {
    /// The links that have VIPs for which the kernel answers.
    pub(super) answering_links: BTreeSet<String>,
    /// The Node's InternalIP and the links that have it; `None` if unknown.
    pub(super) node_ip: Option<(IpAddr, Vec<String>)>,
    /// The sysctls that turn forwarding off.
    pub(super) disabled_forwarding: BTreeSet<String>,
    /// The IP families whose default route uses a tunnel or policy routing.
    pub(super) other_default_routes: Vec<String>,
    /// By IP family, the link whose default route the kernel uses, if another link has one too.
    pub(super) preferred_default_routes: BTreeMap<String, String>,
    /// The subnets with a VIP that have asymmetric routing: their hosts reach the Node's address through the
    /// router, but the node replies directly on a second link.
    pub(super) direct_replies: Vec<String>,
}

/// The links of this node.
#[derive(Debug, Default)]
struct Links {
    /// Addresses with the links that have them.
    addresses: BTreeSet<(IpAddr, String)>,
    /// The `arp_ignore` of each link that may lead to a LAN.
    lans: BTreeMap<String, u8>,
}

impl KernelView {
    /// Returns the VIPs that the kernel answers for, each with a link that has it. Warns when the first one appears.
    pub(super) fn check(
        &mut self,
        vips: &BTreeSet<IpAddr>,
        node_ip: Option<IpAddr>,
    ) -> BTreeMap<IpAddr, String> {
        let links = Links::read();
        let found = links.answer_for(vips);
        if let Some((vip, link)) = found.first_key_value()
            && self.answering_links.is_empty()
        {
            tracing::warn!(
                event = "kernel_answers_vip",
                vips = found.len(),
                first = %vip,
                link,
                "This node's kernel answers for VIPs regardless of their owner; enable strictARP if kube-proxy \
                 assigned them to the link, or else remove them from it"
            );
        }
        self.answering_links = found.values().cloned().collect();
        self.node_ip = if links.addresses.is_empty() {
            // The links could not be read.
            None
        } else {
            node_ip.map(|address| (address, links.having(address)))
        };
        found
    }
}

/// Whether any link has this address. Also true if the links cannot be read.
pub(super) fn is_assigned(address: IpAddr) -> bool {
    let links = Links::read();
    links.addresses.is_empty() || !links.having(address).is_empty()
}

impl Links {
    /// Reads the links from the kernel; empty on error.
    fn read() -> Self {
        let mut links = Self::default();
        for entry in getifaddrs().into_iter().flatten() {
            // An address may have a label of its own, such as eth0:1.
            let name = entry
                .interface_name
                .split(':')
                .next()
                .unwrap_or_default()
                .to_owned();
            let is_lan = entry.flags.contains(InterfaceFlags::IFF_UP)
                && !entry
                    .flags
                    .intersects(InterfaceFlags::IFF_LOOPBACK | InterfaceFlags::IFF_NOARP)
                // Skip the interfaces of containers and tunnels.
                && !is_excluded(&name);
            if is_lan && !links.lans.contains_key(&name) {
                links.lans.insert(name.clone(), arp_ignore(&name));
            }
            let address = entry.address.and_then(|address| {
                let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
                v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
            });
            if let Some(address) = address {
                links.addresses.insert((address, name));
            }
        }
        links
    }

    fn having(&self, address: IpAddr) -> Vec<String> {
        let entries = self.addresses.iter().filter(|(assigned, _)| *assigned == address);
        entries.map(|(_, link)| link.clone()).collect()
    }

    /// The VIPs that the kernel answers for on a LAN, each with a link that has it.
    fn answer_for(&self, vips: &BTreeSet<IpAddr>) -> BTreeMap<IpAddr, String> {
        // An `arp_ignore` of 1 and above requires the address to be on the receiving link, except 3, which only
        // excludes host scope.
        let answers_for_any_link = self.lans.values().any(|ignored| matches!(ignored, 0 | 3));
        let answered = self.addresses.iter().filter(|(address, link)| {
            let is_answered_elsewhere = address.is_ipv4() && answers_for_any_link;
            vips.contains(address) && (self.lans.contains_key(link) || is_answered_elsewhere)
        });
        answered.cloned().collect()
    }
}

/// The effective `arp_ignore`: the maximum of the `all` and per-link values, skipping unreadable ones.
fn arp_ignore(link: &str) -> u8 {
    let of = |name| fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{name}/arp_ignore"));
    let numbers = ["all", link].map(|name| of(name).ok()?.trim().parse().ok());
    numbers.into_iter().flatten().max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detection_honors_arp_ignore() {
        let vips: [IpAddr; 5] = [
            "192.0.2.200",
            "192.0.2.201",
            "2001:db8::200",
            "2001:db8::201",
            "192.0.2.202",
        ]
        .map(|text| text.parse().unwrap());
        let links = ["kube-ipvs0", "eth0", "kube-ipvs0", "eth0"];
        for (ignored, expected) in [(0, &[0, 1, 3][..]), (1, &[1, 3]), (2, &[1, 3]), (3, &[0, 1, 3])] {
            let links = Links {
                addresses: vips.into_iter().zip(links.map(str::to_owned)).collect(),
                lans: BTreeMap::from([("eth0".to_owned(), ignored)]),
            };
            let found = links.answer_for(&vips.into());
            let expected: BTreeSet<_> = expected.iter().map(|place| vips[*place]).collect();
            assert_eq!(
                found.into_keys().collect::<BTreeSet<_>>(),
                expected,
                "arp_ignore {ignored}"
            );
        }
    }

    #[test]
    fn reads_local_links() {
        let loopback: IpAddr = "127.0.0.1".parse().unwrap();
        let links = Links::read();
        assert!(
            links.addresses.iter().any(|(address, _)| *address == loopback),
            "{links:?}"
        );
    }
}
