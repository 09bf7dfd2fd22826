//! Which Services a pool admits, and in which order it is tried.

use std::collections::BTreeSet;

use crate::k8s::selector::{Labels, Selector};

/// A pool's admission rules, priority and quota. The default admits every Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Allocation {
    /// Lower values are tried first, and `None` last.
    pub priority: Option<u32>,
    /// Namespaces by name.
    pub namespaces: BTreeSet<String>,
    /// Admits namespaces that match any selector, in addition to `namespaces`.
    pub namespace_selectors: Vec<Selector>,
    /// Within the admitted namespaces, admits only Services that match any selector.
    pub service_selectors: Vec<Selector>,
    /// How many addresses one namespace may hold; shared ones count once.
    pub max_per_namespace: Option<u32>,
}

/// The attributes of a Service that admission depends on.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Applicant<'a> {
    /// Its namespace.
    pub namespace: &'a str,
    /// The namespace's labels.
    pub namespace_labels: &'a Labels,
    /// Its own labels.
    pub labels: &'a Labels,
}

/// Why a pool does not admit a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum AdmissionError {
    /// The namespace matches neither by name nor by label.
    Namespace,
    /// The Service's labels match no selector.
    Labels,
}

impl Allocation {
    /// Whether the pool is restricted ("pinned") to certain Services. Those Services try it before the open pools.
    pub fn is_pinned(&self) -> bool {
        !(self.namespaces.is_empty()
            && self.namespace_selectors.is_empty()
            && self.service_selectors.is_empty())
    }

    /// Whether a Service may have an address.
    pub fn admits(&self, applicant: Applicant<'_>) -> bool {
        self.unadmitted(applicant).is_none()
    }

    /// Why a Service may not have an address; `None` when it may.
    pub fn unadmitted(&self, applicant: Applicant<'_>) -> Option<AdmissionError> {
        if !self.admits_namespace(applicant) {
            Some(AdmissionError::Namespace)
        } else if !self.admits_labels(applicant.labels) {
            Some(AdmissionError::Labels)
        } else {
            None
        }
    }

    /// The field and index of the first invalid selector. It matches nothing, but other selectors in its list
    /// still apply.
    pub fn invalid_selector(&self) -> Option<(&'static str, usize)> {
        let find = |list: &[Selector]| list.iter().position(|selector| !selector.is_valid());
        find(&self.namespace_selectors)
            .map(|index| ("namespaceSelectors", index))
            .or_else(|| find(&self.service_selectors).map(|index| ("serviceSelectors", index)))
    }

    fn admits_namespace(&self, applicant: Applicant<'_>) -> bool {
        let is_open = self.namespaces.is_empty() && self.namespace_selectors.is_empty();
        let mut selectors = self.namespace_selectors.iter();
        is_open
            || self.namespaces.contains(applicant.namespace)
            || selectors.any(|selector| selector.matches(applicant.namespace_labels))
    }

    fn admits_labels(&self, labels: &Labels) -> bool {
        let mut selectors = self.service_selectors.iter();
        self.service_selectors.is_empty() || selectors.any(|selector| selector.matches(labels))
    }
}
