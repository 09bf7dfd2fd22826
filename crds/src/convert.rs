//! Conversions between Kubernetes objects and the types of `core`.
//!
//! Conversions drop the fields that no decision depends on, so that equivalent objects compare equal. Invalid
//! input becomes a value that matches nothing, or an error that names the field.

pub mod bgp;
pub mod claim;
pub mod condition;
pub mod endpoints;
pub mod node;
pub mod pool;
pub mod selector;
pub mod service;
pub mod time;
