//! What a lab needs in order to start, and how it is shared, kept and removed.

pub mod artifacts;
pub mod base;
pub mod description;
pub mod home;
pub(crate) mod lean;
pub mod reaper;
pub(super) mod shared;
pub mod teardown;
