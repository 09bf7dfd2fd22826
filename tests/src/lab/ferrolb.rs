//! Runs FerroLB in a lab, writes its objects and reads its state.

pub mod claims;
pub(super) mod node_states;
pub mod objects;
pub mod owner_fault;
pub(super) mod owners;
pub mod product;
pub(super) mod setup;
pub(super) mod speaker_state;
