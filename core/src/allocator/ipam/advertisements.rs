//! Decides which advertisements a claim lists for a Service.
//!
//! An advertisement is a `layer2` entry of a pool, or a BGPAdvertisement. Speakers do not watch Services, so the
//! controller evaluates the advertisements' Service selectors and writes the matching names into the claim.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::pools::Pools;
use crate::resources::pool::PoolName;
use crate::resources::request::Service;
use crate::resources::selection::{BGP_PREFIX, ServiceSelectors, bgp_name, selects};

/// The Service selectors of all advertisements.
#[derive(Clone, Debug, Default)]
pub(super) struct Advertisements {
    /// Each pool's `layer2` entries. They take precedence over the names in the stored pool, because an API
    /// response can update that pool before the watch delivers its selectors.
    layer2: BTreeMap<PoolName, ServiceSelectors>,
    /// The BGPAdvertisements that have Service selectors. `None` until their initial list is complete.
    bgp: Option<ServiceSelectors>,
}

impl Advertisements {
    /// Replaces a pool's `layer2` entries. Returns whether they changed.
    pub(super) fn set_layer2(&mut self, pool: &PoolName, entries: ServiceSelectors) -> bool {
        let has_changed = self.layer2.get(pool) != Some(&entries);
        self.layer2.insert(pool.clone(), entries);
        has_changed
    }

    /// Replaces the BGPAdvertisements. Returns whether they changed.
    pub(super) fn set_bgp(&mut self, advertisements: ServiceSelectors) -> bool {
        let has_changed = self.bgp.as_ref() != Some(&advertisements);
        self.bgp = Some(advertisements);
        has_changed
    }

    pub(super) fn remove_pool(&mut self, pool: &PoolName) {
        self.layer2.remove(pool);
    }

    /// The names of the advertisements that select a Service.
    ///
    /// `recorded` is the claim's current list. Its `layer2` names stay while the pool is missing, and its BGP names
    /// stay while the BGPAdvertisements are unknown.
    pub(super) fn of(
        &self,
        pools: &Pools,
        pool: &PoolName,
        service: &Service,
        recorded: &[String],
    ) -> Arc<[String]> {
        let recorded_layer2 = recorded.iter().filter(|name| bgp_name(name).is_none());
        let recorded_bgp = recorded.iter().filter(|name| bgp_name(name).is_some());
        let all = pools.advertisements(pool);
        let mut names: Vec<String> = match (all, self.layer2.get(pool)) {
            (None, _) => recorded_layer2.cloned().collect(),
            (Some(all), None) => all.to_vec(),
            (Some(_), Some(entries)) => selecting(entries, service).cloned().collect(),
        };
        match &self.bgp {
            Some(bgp) => names.extend(selecting(bgp, service).map(|name| format!("{BGP_PREFIX}{name}"))),
            None => names.extend(recorded_bgp.cloned()),
        }
        match all {
            // Most Services have exactly the pool's list, so they share its memory.
            Some(all) if all[..] == names => Arc::clone(all),
            _ => names.into(),
        }
    }
}

/// The names of the advertisements in `all` whose selectors match a Service.
fn selecting<'a>(all: &'a ServiceSelectors, service: &Service) -> impl Iterator<Item = &'a String> {
    all.iter()
        .filter(|(_, selectors)| selects(selectors, &service.key, &service.request.labels))
        .map(|(name, _)| name)
}
