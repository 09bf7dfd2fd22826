//! Finds addresses that a Service can share, by sharing key.
//!
//! An address is identified by its *number*, which is its position in the pool's allocation order. Numbers are
//! stored as ranges. If a port is taken on a whole range, a search skips that range in one step, so its cost does not
//! depend on the number of addresses.
//!
//! For example, addresses 0 to 99 have the sharing key `web`, and port 80 is taken on 0 to 89. A search for port
//! 80 tries 0, skips the range 0 to 89, and returns 90.
//!
//! [Glossary](crate::glossary): holder, sharing terms.

use std::collections::BTreeMap;

use rangemap::RangeInclusiveSet;

use crate::k8s::selector::Labels;
use crate::k8s::service::{ServicePort, TrafficPolicy};
use crate::net::address::Family;
use crate::resources::pool::{PoolName, Sharing};
use crate::resources::sharing::SharingSpec;

/// The combined terms of the holders of a shareable address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    /// The sharing key of all holders.
    pub(crate) key: String,
    /// The holders' namespace, or `None` if they are in several.
    pub(crate) namespace: Option<String>,
    /// The holders' common traffic policy.
    pub(crate) policy: TrafficPolicy,
    /// The holders' common pod selector. Empty unless the policy is Local.
    pub(crate) selector: Labels,
    /// The ports of all holders.
    pub(crate) ports: Vec<ServicePort>,
}

/// A Service that looks for an address to share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) terms: &'a SharingSpec,
}

/// The shareable addresses, by sharing key, pool and class.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharingIndex {
    by_key: BTreeMap<String, BTreeMap<PoolName, BTreeMap<Class, Runs>>>,
}

/// Addresses of one pool and key that differ in their ports only.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    family: Family,
    policy: TrafficPolicy,
    selector: Labels,
    /// The namespace of all holders, or `None` for any.
    namespace: Option<String>,
}

/// The addresses of one class, as runs of consecutive numbers.
#[derive(Clone, Debug, Default)]
struct Runs {
    all: RangeInclusiveSet<u128>,
    /// For each port, the addresses on which a holder uses it.
    used: BTreeMap<ServicePort, RangeInclusiveSet<u128>>,
}

impl Offer {
    /// Combines the namespace and terms of each holder. `None` if a holder has no sharing key, or they disagree.
    pub(crate) fn of<'a>(mut holders: impl Iterator<Item = (&'a str, &'a SharingSpec)>) -> Option<Self> {
        let (namespace, terms) = holders.next()?;
        let key = terms.key.clone()?;
        let mut offer = Self {
            key,
            namespace: Some(namespace.to_owned()),
            policy: terms.policy,
            selector: selector_of(terms),
            ports: terms.ports.clone(),
        };
        for (namespace, terms) in holders {
            if terms.key.as_ref() != Some(&offer.key) || terms.policy != offer.policy {
                return None;
            }
            if offer.policy == TrafficPolicy::Local && terms.selector != offer.selector {
                return None;
            }
            if offer.namespace.as_deref() != Some(namespace) {
                offer.namespace = None;
            }
            offer.ports.extend(&terms.ports);
        }
        Some(offer)
    }

    /// The classes that index an address with this offer: one for searches across namespaces, and one for the
    /// holders' namespace if they all have the same.
    fn classes(&self, family: Family) -> impl Iterator<Item = Class> {
        let class = |namespace| Class {
            family,
            policy: self.policy,
            selector: self.selector.clone(),
            namespace,
        };
        let own = self.namespace.clone().map(|namespace| class(Some(namespace)));
        [class(None)].into_iter().chain(own)
    }
}

impl SharingIndex {
    pub(crate) fn insert(&mut self, pool: &PoolName, family: Family, number: u128, offer: &Offer) {
        let pools = self.by_key.entry(offer.key.clone()).or_default();
        let by_class = pools.entry(pool.clone()).or_default();
        for class in offer.classes(family) {
            let runs = by_class.entry(class).or_default();
            runs.all.insert(number..=number);
            for port in &offer.ports {
                runs.used.entry(*port).or_default().insert(number..=number);
            }
        }
    }

    pub(crate) fn remove(&mut self, pool: &PoolName, family: Family, number: u128, offer: &Offer) {
        let Some(pools) = self.by_key.get_mut(&offer.key) else {
            return;
        };
        if let Some(by_class) = pools.get_mut(pool) {
            for class in offer.classes(family) {
                if let Some(runs) = by_class.get_mut(&class) {
                    runs.remove(number, &offer.ports);
                    if runs.all.is_empty() {
                        by_class.remove(&class);
                    }
                }
            }
            if by_class.is_empty() {
                pools.remove(pool);
            }
        }
        if pools.is_empty() {
            self.by_key.remove(&offer.key);
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_key.clear();
    }

    /// The pools that have an address with this sharing key.
    pub(crate) fn pools(&self, key: &str) -> impl Iterator<Item = &PoolName> {
        self.by_key.get(key).into_iter().flat_map(BTreeMap::keys)
    }

    /// The lowest address number at or after `from` that the requester can share, and the count of search steps.
    pub(crate) fn first(
        &self,
        pool: &PoolName,
        family: Family,
        requester: Requester<'_>,
        sharing: Sharing,
        from: u128,
    ) -> (Option<u128>, u64) {
        let Requester { namespace, terms } = requester;
        let class = Class {
            family,
            policy: terms.policy,
            selector: selector_of(terms),
            namespace: match sharing {
                Sharing::SameNamespace => Some(namespace.to_owned()),
                Sharing::CrossNamespace => None,
            },
        };
        let pools = terms.key.as_ref().and_then(|key| self.by_key.get(key));
        let runs = pools
            .and_then(|pools| pools.get(pool))
            .and_then(|by_class| by_class.get(&class));
        runs.map_or((None, 0), |runs| runs.first(&terms.ports, from))
    }
}

impl Runs {
    /// The lowest number at or after `from` on which all `ports` are free, and the count of search steps.
    fn first(&self, ports: &[ServicePort], mut from: u128) -> (Option<u128>, u64) {
        let mut steps = 0;
        loop {
            steps += 1;
            let Some(run) = self.all.overlapping(from..=u128::MAX).next() else {
                return (None, steps);
            };
            let number = from.max(*run.start());
            let blocking_runs = ports.iter().filter_map(|port| self.used.get(port)?.get(&number));
            let Some(last_blocked) = blocking_runs.map(|run| *run.end()).max() else {
                return (Some(number), steps);
            };
            let Some(next) = last_blocked.checked_add(1) else {
                return (None, steps);
            };
            from = next;
        }
    }

    fn remove(&mut self, number: u128, ports: &[ServicePort]) {
        self.all.remove(number..=number);
        for port in ports {
            if let Some(used) = self.used.get_mut(port) {
                used.remove(number..=number);
                if used.is_empty() {
                    self.used.remove(port);
                }
            }
        }
    }
}

/// The selector, which matters only with policy Local.
fn selector_of(terms: &SharingSpec) -> Labels {
    match terms.policy {
        TrafficPolicy::Cluster => Labels::new(),
        TrafficPolicy::Local => terms.selector.clone(),
    }
}

#[cfg(test)]
mod tests;
