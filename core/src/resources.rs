//! The controller's view of its resources: pools, claims, Service requests and sharing rules.
//!
//! [`crate::allocator`] makes the allocation decisions.

pub mod claim;
pub mod hints;
pub mod pool;
pub mod request;
pub mod selection;
pub mod sharing;
