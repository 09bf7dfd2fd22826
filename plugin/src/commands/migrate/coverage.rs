//! Predicts how the converted objects announce the Services' current addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::k8s::selector::Selector;
use ferrolb_core::resources::pool::layout::Layout;
use ferrolb_core::resources::selection::selects;
use ferrolb_crds::annotation::{ADVERTISED_EXTERNALLY, is_set};
use kube::ResourceExt;

use crate::finding::{Finding, Reason};
use crate::snapshot::bgp::Bgp;
use crate::snapshot::{self, Snapshot};

/// The BGPAdvertisements that send each address to a peer.
pub(super) type Routes = BTreeMap<IpAddr, BTreeSet<String>>;

#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// The addresses to which a `layer2` entry applies, with their pools.
    pub(super) layer2: BTreeMap<IpAddr, String>,
    pub(super) routes: Routes,
}

impl Coverage {
    /// Computes the coverage, and reports the Services that all advertisements of their pool leave out. `after`
    /// must have the converted pools, and `layout` maps each address to one of them.
    pub(super) fn of(after: &Snapshot, layout: &Layout, bgp: &Bgp, findings: &mut Vec<Finding>) -> Self {
        let mut coverage = Self::default();
        let mut should_be_announced = Vec::new();
        for (key, service) in after
            .services
            .iter()
            .filter(|(_, service)| service.metadata.deletion_timestamp.is_none())
        {
            let applies = |selectors: &[Selector]| selects(selectors, key, service.labels());
            for address in snapshot::ingress(service) {
                let Some(pool) = layout
                    .pool_of(address)
                    .and_then(|name| after.pools.get(name.as_str()))
                else {
                    continue;
                };
                let entries = pool.spec.layer2_selectors();
                // Each BGPAdvertisement of the pool, paired with each peer that it would send the address to.
                let exports = bgp.exports(pool, address);
                if entries.iter().any(|(_, selectors)| applies(selectors)) {
                    coverage.layer2.insert(address, pool.name_any());
                }
                for (advertisement, _) in exports
                    .iter()
                    .filter(|(advertisement, _)| applies(&advertisement.service_selectors))
                {
                    coverage
                        .routes
                        .entry(address)
                        .or_default()
                        .insert(advertisement.name.clone());
                }
                let pool_is_unannounced = entries.is_empty() && exports.is_empty();
                if !pool_is_unannounced && !is_set(&pool.metadata, ADVERTISED_EXTERNALLY) {
                    should_be_announced.push((key, address));
                }
            }
        }
        // Check only now, because an address that several Services share is announced if any of them is selected.
        should_be_announced.retain(|(_, address)| {
            !coverage.layer2.contains_key(address) && !coverage.routes.contains_key(address)
        });
        findings.extend(should_be_announced.into_iter().map(|(key, address)| {
            let message = format!("No advertisement selects it, so {address} stays unannounced.");
            Finding::new(Reason::NotAdvertised, format!("Service {key}"), message)
                .with_fix("To announce it, give it the labels that an advertisement of its pool selects.")
        }));
        coverage
    }

    pub(super) fn is_bgp_only(&self, address: IpAddr) -> bool {
        self.routes.contains_key(&address) && !self.layer2.contains_key(&address)
    }
}
