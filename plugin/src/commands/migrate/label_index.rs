//! An index from labels to pools, which finds the pools that may match a label selector without testing all of
//! them.
//!
//! For `zone in (a), tier in (x, y)`, a caller picks the requirement with the fewest pools, and tests the whole
//! selector only on those. A pool is identified by its position in the caller's list.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::k8s::selector::{Requirement, Selector};

/// Positions of pools, by the key and the value of a label.
#[derive(Debug, Default)]
pub(super) struct LabelIndex<'a>(BTreeMap<&'a str, BTreeMap<&'a str, Vec<usize>>>);

impl<'a> LabelIndex<'a> {
    pub(super) fn insert(&mut self, key: &'a str, value: &'a str, pool: usize) {
        self.0
            .entry(key)
            .or_default()
            .entry(value)
            .or_default()
            .push(pool);
    }

    /// The pools that have one of the values.
    pub(super) fn with(&self, key: &str, values: &BTreeSet<String>) -> impl Iterator<Item = &[usize]> {
        let by_value = self.0.get(key);
        values
            .iter()
            .filter_map(move |value| Some(by_value?.get(value.as_str())?.as_slice()))
    }

    /// The selector's `In` requirement that the fewest pools meet.
    pub(super) fn narrowest<'s>(&self, selector: &'s Selector) -> Option<(&'s str, &'s BTreeSet<String>)> {
        listed_values(selector)
            .min_by_key(|(key, values)| self.with(key, values).map(<[_]>::len).sum::<usize>())
    }
}

/// The keys and values of a selector's `In` requirements.
pub(super) fn listed_values(selector: &Selector) -> impl Iterator<Item = (&str, &BTreeSet<String>)> {
    selector
        .requirements
        .iter()
        .filter_map(|requirement| match requirement {
            Requirement::In(key, values) => Some((key.as_str(), values)),
            _ => None,
        })
}
