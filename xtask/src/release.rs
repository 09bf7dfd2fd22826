//! Prepares, builds and rehearses a release, and keeps the records of earlier ones.

pub(crate) mod compat;
pub(crate) mod dist;
pub(crate) mod history;
pub(crate) mod publish;
pub(crate) mod rehearse;
