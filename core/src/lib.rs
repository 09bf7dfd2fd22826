//! FerroLB's allocation, election and packet logic, without I/O.
//!
//! Everything here is a synchronous function or state machine: time, randomness and bytes are arguments, and
//! effects are return values. `cargo xtask lint` checks that the crate depends on no runtime, socket, clock or
//! Kubernetes client.
//!
//! | Job | State machines | Built on |
//! |---|---|---|
//! | Allocate addresses | [`allocator`] | [`resources`] |
//! | Elect an owner per VIP | [`speaker`], which combines [`membership`] and [`ownership`] | [`placement`] |
//! | Check that VIPs answer | [`address_check`], which [`speaker`] runs | [`wire`] |
//! | Answer ARP and NDP | [`responder`] | [`wire`] |
//!
//! [`net`], [`k8s`], [`reason`], [`time`] and [`util`] hold the types that they share. The [`glossary`] defines the
//! terms that the comments of all crates use.

#![forbid(unsafe_code)]

// The simulator is also compiled outside this crate, so it imports by the crate's name.
#[cfg(test)]
extern crate self as ferrolb_core;

pub mod address_check;
pub mod allocator;
pub mod bgp;
mod codec;
mod deprecated;
pub mod glossary;
pub mod k8s;
pub mod membership;
pub mod net;
pub mod ownership;
pub mod placement;
pub mod reason;
pub mod resources;
pub mod responder;
pub mod serving;
#[cfg(test)]
mod simulator;
pub mod speaker;
pub mod time;
pub mod util;
pub mod wire;

#[doc(hidden)]
pub use deprecated::root::*;
