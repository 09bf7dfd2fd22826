//! Which VIPs can change owner without breaking connections, because the datapath steers their traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::cluster_state::ClaimInfo;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;

/// The Services that the datapath steers, which protects their connections when a VIP moves. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    families: BTreeMap<Family, Rule>,
}

/// Which Services of one address family are steered.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    /// Whether Services are steered by default.
    is_steered: bool,
    /// The Services for which the opposite holds.
    exceptions: BTreeSet<ServiceKey>,
}

impl Protection {
    /// Sets whether the Services of one family are steered, apart from the exceptions.
    pub fn set(&mut self, family: Family, is_steered: bool, exceptions: BTreeSet<ServiceKey>) {
        self.families.insert(
            family,
            Rule {
                is_steered,
                exceptions,
            },
        );
    }

    /// Whether a Service is steered. An address that belongs to no real Service, such as a floating BGP next hop,
    /// matches no exception and so gets its family's default.
    pub fn steers(&self, family: Family, service: &ServiceKey) -> bool {
        match self.families.get(&family) {
            Some(rule) if rule.exceptions.contains(service) => !rule.is_steered,
            Some(rule) => rule.is_steered,
            None => false,
        }
    }

    /// Whether the datapath is on, and steers every Service of every family that has a rule.
    pub(crate) fn steers_all(&self) -> bool {
        let mut rules = self.families.values();
        !self.families.is_empty() && rules.all(|rule| rule.is_steered && rule.exceptions.is_empty())
    }

    /// Whether all Services that share a VIP are steered.
    pub(crate) fn steers_vip(&self, vip: IpAddr, claim: &ClaimInfo) -> bool {
        let mut holders = claim.holders.iter();
        holders.all(|holder| self.steers(Family::of(vip), &holder.service))
    }
}
