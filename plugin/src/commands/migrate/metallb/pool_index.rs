//! Finds the IPAddressPools that an advertisement selects.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::k8s::selector::Labels;
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::formats::Protocol;
use crate::commands::migrate::config::Config;
use crate::commands::migrate::label_index::LabelIndex;
use crate::finding::{Finding, Reason};

/// How a pool is announced.
pub(super) enum Announced {
    /// An IPAddressPool, which has these labels.
    ByAdvertisements(Labels),
    /// A pool of the older formats, which names its own protocol. No advertisement resource selects it.
    ByProtocol(Protocol),
}

/// The pools that an advertisement selects. Without names and selectors, it covers every IPAddressPool.
pub(super) struct Selection {
    /// The advertisement, for messages.
    pub(super) origin: String,
    pub(super) names: Vec<String>,
    pub(super) selectors: Vec<LabelSelector>,
}

/// Looks up the positions of IPAddressPools in [`Config::pools`].
#[derive(Default)]
pub(super) struct PoolIndex<'a> {
    by_name: BTreeMap<String, usize>,
    by_label: LabelIndex<'a>,
    labels: BTreeMap<usize, &'a Labels>,
}

impl<'a> PoolIndex<'a> {
    /// `announced` has an entry for each pool.
    pub(super) fn of(config: &Config, announced: &'a [Announced]) -> Self {
        let mut index = Self::default();
        for (position, (pool, announced)) in config.pools.iter().zip(announced).enumerate() {
            if let Announced::ByAdvertisements(labels) = announced {
                index.by_name.insert(pool.name.clone(), position);
                index.labels.insert(position, labels);
                for (key, value) in labels {
                    index.by_label.insert(key, value, position);
                }
            }
        }
        index
    }

    /// A pool's labels. `None` for a pool of the older formats.
    pub(super) fn labels(&self, position: usize) -> Option<&'a Labels> {
        self.labels.get(&position).copied()
    }

    /// The positions of the selected pools. Reports names that no pool has, and an empty result.
    pub(super) fn select(&self, selection: &Selection, findings: &mut Vec<Finding>) -> BTreeSet<usize> {
        let covered = self.covered_by(selection);
        let missing = selection
            .names
            .iter()
            .filter(|name| !self.by_name.contains_key(*name));
        let missing = missing.map(|name| format!("It names the pool {name:?}, which does not exist."));
        let is_unused = covered.is_empty() && selection.names.is_empty();
        for message in missing.chain(is_unused.then(|| "It selects no pool.".to_owned())) {
            let finding = Finding::new(Reason::UnusedAdvertisement, &selection.origin, message);
            findings.push(finding.with_fix("Correct it, or add the pool to the input."));
        }
        covered
    }

    fn covered_by(&self, Selection { names, selectors, .. }: &Selection) -> BTreeSet<usize> {
        let all = || self.labels.keys().copied();
        if names.is_empty() && selectors.is_empty() {
            return all().collect();
        }
        let mut covered: BTreeSet<_> = names
            .iter()
            .filter_map(|name| self.by_name.get(name).copied())
            .collect();
        for selector in selectors.iter().map(selector) {
            // To avoid testing every pool, start from those that meet the selector's most restrictive `In`
            // requirement.
            let candidates: Vec<_> = match self.by_label.narrowest(&selector) {
                Some((key, values)) => self.by_label.with(key, values).flatten().copied().collect(),
                None => all().collect(),
            };
            let matches = |position: &usize| {
                self.labels(*position)
                    .is_some_and(|labels| selector.matches(labels))
            };
            covered.extend(candidates.into_iter().filter(matches));
        }
        covered
    }
}
