//! Generates the chart's CRDs and the documentation site.

pub(crate) mod crds;
pub(crate) mod docs;
