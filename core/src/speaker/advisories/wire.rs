//! The encoding of an advisory, in which a speaker tells a peer how long to wait for it and what BGP routes it has.
//!
//! This is extension 1 of `docs/contributing/gossip.md`.

use std::net::IpAddr;

use crate::codec::{Wire, append, decode_exact, wire_types};
use crate::k8s::node::Boot;
use crate::ownership::Extension;
use crate::speaker::grace;

/// The extension's ID.
pub(in crate::speaker) const EXTENSION: u32 = 1;

/// A speaker's grace periods and BGP metric, and what it knows of the receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::speaker) struct Advisory {
    /// The receiver's boot ID (one run of its speaker), to which `ack` and `paused_ms_ago` refer.
    pub(super) to: Boot,
    /// Acknowledges the receiver's advisories up to this version. Versions start at 1, so 0 acknowledges nothing.
    pub(super) ack: u32,
    /// The version of this advisory's content; `None` if the message is only an acknowledgment.
    pub(super) version: Option<u32>,
    /// How long to wait for the sender when it falls silent: `stall_ms` while its kernel still answers ARP or NDP at one
    /// of the addresses in `targets`, and `pause_ms` while the kernel is silent too.
    pub(in crate::speaker) periods: super::Periods,
    /// If the sender has seen the receiver's whole node freeze, how long ago that began.
    pub(in crate::speaker) paused_ms_ago: Option<u32>,
    /// The sender's BGP state; `None` if it runs no BGP.
    pub(in crate::speaker) report: Option<super::Report>,
}

// `struct X for Y` declares the wire layout `X` of the type `Y`, and conversions between them. Fields are encoded in order.
wire_types! {
    struct Data for Advisory {
        to: u64,
        ack: u32,
        version: Option<u32>,
        periods: Periods,
        paused_ms_ago: Option<u32>,
        report: Option<Report>,
    }
    struct Report for super::Report { metric: u32, has_session: bool, has_routes: bool }
    struct Periods for super::Periods { stall_ms: u16, pause_ms: u16, targets: Vec<Target> }
    struct Target for grace::Target { address: IpAddr, mac: [u8; 6] }
}

impl Advisory {
    pub(super) fn encode(&self) -> Vec<u8> {
        let data = &append(Vec::new(), &Data::from_internal(self));
        Extension { id: EXTENSION, data }.encode()
    }

    /// Decodes the extension's data.
    pub(in crate::speaker) fn decode(data: &[u8]) -> Option<Self> {
        decode_exact(data).map(Data::into_internal)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Periods, Report};
    use super::{Advisory, Boot, Extension};
    use crate::codec::golden::assert_golden;
    use crate::net::interface::MacAddress;
    use crate::speaker::grace::Target;

    #[test]
    fn advisories_match_golden_bytes() {
        let target = |address: &str| Target {
            address: address.parse().unwrap(),
            mac: MacAddress([2, 0, 0, 0, 0, 1]),
        };
        let ack = Advisory {
            to: Boot(300),
            ack: 2,
            version: None,
            periods: Periods::default(),
            paused_ms_ago: None,
            report: None,
        };
        let full = Advisory {
            version: Some(3),
            periods: Periods {
                stall_ms: 4_500,
                pause_ms: 3_500,
                targets: vec![target("192.0.2.1"), target("2001:db8::1")],
            },
            paused_ms_ago: Some(1_000),
            report: Some(Report {
                metric: 300,
                has_session: true,
                has_routes: false,
            }),
            ..ack
        };
        assert_golden("grace", [("ack", ack.encode()), ("full", full.encode())]);
        for advisory in [ack, full] {
            let bytes = advisory.encode();
            assert_eq!(
                Advisory::decode(Extension::decode(&bytes).unwrap().data),
                Some(advisory)
            );
        }
    }
}
