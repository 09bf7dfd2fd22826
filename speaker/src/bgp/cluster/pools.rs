//! The pools as BGP sees them. As in the election, a deleted pool stays for a while, so that recreating or renaming it
//! withdraws no route.

use std::collections::BTreeMap;

use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::ownership::Timing;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Pools(BTreeMap<String, Pool>);

struct Pool {
    labels: Labels,
    has_layer2: bool,
    /// Set once the pool is deleted.
    expires: Option<Instant>,
}

impl Pools {
    /// Takes the name and the labels of each existing pool, and whether it has `layer2` entries.
    pub(super) fn update<'a>(
        &mut self,
        now: Instant,
        pools: impl Iterator<Item = (&'a str, &'a Labels, bool)>,
    ) {
        // Mark every pool as deleted. The next loop overwrites those that still exist.
        for pool in self.0.values_mut() {
            pool.expires.get_or_insert(now + Timing::default().linger);
        }
        for (name, labels, has_layer2) in pools {
            let pool = Pool {
                labels: labels.clone(),
                has_layer2,
                expires: None,
            };
            self.0.insert(name.to_owned(), pool);
        }
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.0.values().filter_map(|pool| pool.expires).min()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, pool| pool.expires.is_none_or(|at| now < at));
    }

    pub(super) fn labels(&self) -> BTreeMap<String, Labels> {
        let pools = self.0.iter();
        pools
            .map(|(name, pool)| (name.clone(), pool.labels.clone()))
            .collect()
    }

    pub(super) fn has_layer2(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|pool| pool.has_layer2)
    }
}
