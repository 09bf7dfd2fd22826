//! Builds the binaries, the images and the chart, and pushes them. The installer, releases and the lab share this.

pub(crate) mod arch;
pub(crate) mod binaries;
pub(crate) mod chart;
pub(crate) mod digest;
pub(crate) mod image;
pub(crate) mod registry;
pub(crate) mod toolchain;
