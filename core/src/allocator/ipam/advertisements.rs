//! Decides which advertisements a claim lists for a Service.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::pools::Pools;
use crate::resources::pool::PoolName;
use crate::resources::request::Service;
use crate::resources::selection::{BGP_PREFIX, ServiceSelectors, bgp_name, selects};

#[derive(Clone, Debug, Default)]
pub(super) struct Advertisements {
    /// Overrides the names in a stored pool, which an API response can update before its selectors arrive.
    layer2: BTreeMap<PoolName, ServiceSelectors>,
    /// `None` until the BGPAdvertisements are listed.
    bgp: Option<ServiceSelectors>,
}

impl Advertisements {
    /// Returns whether they changed.
    pub(super) fn set_layer2(&mut self, pool: &PoolName, entries: ServiceSelectors) -> bool {
        self.layer2.insert(pool.clone(), entries).as_ref() != self.layer2.get(pool)
    }

    /// Returns whether they changed.
    pub(super) fn set_bgp(&mut self, advertisements: ServiceSelectors) -> bool {
        self.bgp.replace(advertisements) != self.bgp
    }

    pub(super) fn remove_pool(&mut self, pool: &PoolName) {
        self.layer2.remove(pool);
    }

    /// While the pool is missing or the BGPAdvertisements are unknown, their part of `recorded` stays.
    pub(super) fn of(
        &self,
        pools: &Pools,
        pool: &PoolName,
        service: &Service,
        recorded: &[String],
    ) -> Arc<[String]> {
        let kept = |is_bgp| {
            recorded
                .iter()
                .filter(move |it| bgp_name(it).is_some() == is_bgp)
                .cloned()
        };
        let all = pools.advertisements(pool);
        let mut names: Vec<String> = match (all, self.layer2.get(pool)) {
            (None, _) => kept(false).collect(),
            (Some(all), None) => all.to_vec(),
            (Some(_), Some(entries)) => selecting(entries, service).cloned().collect(),
        };
        match &self.bgp {
            Some(bgp) => names.extend(selecting(bgp, service).map(|name| format!("{BGP_PREFIX}{name}"))),
            None => names.extend(kept(true)),
        }
        all.filter(|all| all[..] == names)
            .map_or_else(|| names.into(), Arc::clone)
    }
}

fn selecting<'a>(all: &'a ServiceSelectors, service: &Service) -> impl Iterator<Item = &'a String> {
    all.iter()
        .filter(|(_, selectors)| selects(selectors, &service.key, &service.request.labels))
        .map(|(name, _)| name)
}
