//! The gossip messages with which speakers compare their links to second networks, and their default routes.
//!
//! They are extensions 2 and 3 of `docs/contributing/gossip.md`. Link indexes differ between nodes, so a message
//! identifies a network by one of its VIPs.
//!
//! Each speaker probes hosts on its second networks by ARP or NDP. If a host answers its peers but not itself, it
//! concludes that its own link is cut off.
//!
//! [Glossary](crate::glossary): cut off, reference host, second network.

use std::net::IpAddr;

use crate::codec::{self, Wire, append, decode_exact, wire_types};
use crate::net::address::Family;
use crate::net::interface::IfIndex;
use crate::ownership::Extension;

/// The IDs of [`Report`] and [`RouteReport`].
pub(in crate::speaker) const EXTENSION: u32 = 2;
pub(in crate::speaker) const ROUTES_EXTENSION: u32 = 3;

/// Questions, answers and verdicts about second networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::speaker) struct Report {
    /// The networks for which the sender wants the receiver's reference host.
    pub(super) asks: Vec<IpAddr>,
    /// The answers to the receiver's `asks`.
    pub(super) reference_hosts: Vec<ReferenceHost>,
    /// The sender's links that do not reach their network.
    pub(super) cut_off: Vec<IfIndex>,
}

/// A host on a VIP's network that has answered the sender's last round of probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReferenceHost {
    pub(super) vip: IpAddr,
    pub(super) address: IpAddr,
}

/// The route checks that the sender has passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::speaker) struct RouteReport {
    /// The networks on which the sender cannot resolve a peer, but is proven to be on the right VLAN, because the
    /// router's IP replies reach it.
    pub(super) proven: Vec<IpAddr>,
    /// The families in which the sender has a default route that its gossiped interfaces do not list.
    pub(super) routed: Vec<Family>,
}

// `struct X for Y` declares the wire layout `X` of the type `Y`, and conversions between them. Fields are encoded in order.
wire_types! {
    struct RouteData for RouteReport { proven: Vec<IpAddr>, routed: Vec<codec::Family> }
    struct Data for Report { asks: Vec<IpAddr>, reference_hosts: Vec<ReferenceHostData>, cut_off: Vec<u32> }
    struct ReferenceHostData for ReferenceHost { vip: IpAddr, address: IpAddr }
}

impl Report {
    pub(in crate::speaker) fn encode(&self) -> Vec<u8> {
        let data = &append(Vec::new(), &Data::from_internal(self));
        Extension { id: EXTENSION, data }.encode()
    }

    /// Decodes the extension's data.
    pub(in crate::speaker) fn decode(data: &[u8]) -> Option<Self> {
        decode_exact(data).map(Data::into_internal)
    }
}

impl RouteReport {
    pub(super) fn encode(&self) -> Vec<u8> {
        let data = &append(Vec::new(), &RouteData::from_internal(self));
        Extension {
            id: ROUTES_EXTENSION,
            data,
        }
        .encode()
    }

    /// Decodes the extension's data.
    pub(in crate::speaker) fn decode(data: &[u8]) -> Option<Self> {
        decode_exact(data).map(RouteData::into_internal)
    }
}

#[cfg(test)]
mod tests {
    use super::super::networks::MAX_NETWORKS;
    use super::{Extension, Family, IfIndex, ReferenceHost, Report, RouteReport};

    fn report(vip: &str, address: &str, link: u32, networks: usize) -> Report {
        let (vip, address) = (vip.parse().unwrap(), address.parse().unwrap());
        Report {
            asks: vec![vip; networks],
            reference_hosts: vec![ReferenceHost { vip, address }; networks],
            cut_off: vec![IfIndex(link); networks],
        }
    }

    #[test]
    fn matches_golden_bytes() {
        let report = report("10.0.0.9", "10.0.0.1", 300, 1);
        let bytes = b"\x7f\x02\x01\0\x0a\0\0\x09\x01\0\x0a\0\0\x09\0\x0a\0\0\x01\x01\xac\x02";
        assert_eq!(report.encode(), bytes);
        assert_eq!(
            Report::decode(Extension::decode(bytes).unwrap().data),
            Some(report)
        );
    }

    #[test]
    fn a_route_report_matches_golden_bytes() {
        let report = RouteReport {
            proven: vec![[10, 0, 0, 9].into()],
            routed: vec![Family::V6],
        };
        let bytes = b"\x7f\x03\x01\0\x0a\0\0\x09\x01\x01";
        assert_eq!(report.encode(), bytes);
        assert_eq!(RouteReport::decode(&bytes[2..]), Some(report));
    }

    #[test]
    fn the_longest_report_fits_in_a_message() {
        let report = report("2001:db8::9", "fe80::1", u32::MAX, MAX_NETWORKS);
        assert!(report.encode().len() <= crate::membership::MAX_MESSAGE);
    }
}
