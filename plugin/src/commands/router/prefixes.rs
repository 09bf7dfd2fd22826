//! The prefixes that a router accepts from the nodes.
//!
//! For the pool 192.0.2.16/28 with an aggregation length of 24, these are 192.0.2.16/28 with all longer prefixes,
//! and exactly 192.0.2.0/24.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use ferrolb_core::bgp::config::Peer;
use ferrolb_core::net::address::Family;
use ferrolb_core::net::range::AddressRange;
use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};

use crate::forecast;
use crate::snapshot::Snapshot;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Prefix {
    pub(super) net: IpNet,
    /// Whether the longer prefixes within it are accepted too.
    pub(super) includes_longer: bool,
}

/// Everything within the advertised pools, and exactly those aggregates that reach beyond them.
pub(super) fn of(snapshot: &Snapshot, peer: &Peer) -> BTreeSet<Prefix> {
    let mut prefixes = BTreeSet::new();
    // A pool's share is the set of addresses that belong to it, after exclusions and overlaps with other pools.
    for (pool, share) in forecast::layout(snapshot).shares() {
        let mut advertisements = snapshot.advertisements_of(pool.as_str());
        advertisements.retain(|advertisement| advertisement.peers.includes(&peer.name, &peer.labels));
        let ranges = peer
            .families
            .iter()
            .flat_map(|family| share.belongs().ranges(*family));
        for net in ranges.filter_map(subnets).flatten() {
            for advertisement in &advertisements {
                prefixes.insert(Prefix {
                    net,
                    includes_longer: net.prefix_len() < net.max_prefix_len(),
                });
                let length = match net {
                    IpNet::V4(_) => advertisement.aggregation_length_v4,
                    IpNet::V6(_) => advertisement.aggregation_length_v6,
                };
                if length < net.prefix_len()
                    && let Ok(aggregate) = IpNet::new(net.addr(), length)
                {
                    prefixes.insert(Prefix {
                        net: aggregate.trunc(),
                        includes_longer: false,
                    });
                }
            }
        }
    }
    prefixes
}

/// The fewest CIDRs that make up a range.
fn subnets(range: AddressRange) -> Option<IpSubnets> {
    let first = range.first();
    let last = range.last();
    Some(match range.family() {
        Family::V4 => {
            let address = |number: u128| u32::try_from(number).ok().map(Ipv4Addr::from);
            Ipv4Subnets::new(address(first)?, address(last)?, 0).into()
        }
        Family::V6 => Ipv6Subnets::new(Ipv6Addr::from(first), Ipv6Addr::from(last), 0).into(),
    })
}
