//! Pool entries such as `192.0.2.50/24`: CIDRs with host bits set.
//!
//! Such an entry means the whole subnet. It was probably copied from an interface address, so the
//! prefix is that of the LAN, and its network and broadcast addresses are unusable. They stay in the
//! pool, so that no Service loses its address, but automatic allocation skips them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::net::subnet;
use crate::resources::pool::PoolSpec;
use crate::util::quote::quote;

/// The entries of one pool that have host bits set.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostBits {
    warnings: Vec<String>,
    skipped: BTreeSet<IpAddr>,
}

impl HostBits {
    pub(crate) fn find(spec: &PoolSpec) -> Self {
        let subnets = spec.addresses.iter().filter_map(|entry| with_host_bits(entry));
        Self {
            warnings: warnings("addresses", &spec.addresses)
                .chain(warnings("exclude", &spec.exclude))
                .collect(),
            skipped: subnets
                .flat_map(subnet::reserved_addresses)
                .map(|(address, _)| address)
                .collect(),
        }
    }

    /// One message per entry.
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The addresses that are allocated only on request.
    pub(crate) fn skipped(&self) -> &BTreeSet<IpAddr> {
        &self.skipped
    }
}

fn with_host_bits(entry: &str) -> Option<IpNet> {
    let cidr: IpNet = entry.trim().parse().ok()?;
    (cidr != cidr.trunc()).then_some(cidr)
}

fn warnings(field: &str, entries: &[String]) -> impl Iterator<Item = String> {
    entries.iter().enumerate().filter_map(move |(index, entry)| {
        let cidr = with_host_bits(entry)?;
        Some(format!(
            "spec.{field}[{index}]: {} has host bits set and means {}-{}. Write {} for a single address, or a \
             first-last range",
            quote(entry),
            cidr.network(),
            cidr.broadcast(),
            cidr.addr()
        ))
    })
}
