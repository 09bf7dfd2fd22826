//! `kubectl ferrolb` against real speakers.

pub(super) mod doctor;
mod migration;
mod owners;
mod ui;
