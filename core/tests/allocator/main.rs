//! Tests the allocator against an in-memory API server: examples, crashes and random histories.
//!
//! `api` is the server. `world` runs controller replicas against it, with optional faults. `oracle`
//! checks the invariants after every step and in the steady state.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

mod admission;
mod allocation;
mod api;
mod applies;
mod bgp;
mod bursts;
mod class;
mod conflicts;
mod contested;
mod control_plane;
mod crashes;
mod documented;
mod events;
mod examples;
mod exhaustive;
mod external_ips;
mod finalizer;
mod foreign_status;
mod hinted;
mod history;
mod host_bits;
mod objects;
mod oracle;
mod order;
mod prefixes;
mod properties;
mod ranges;
mod reference_model;
mod rejected;
mod renumbering;
mod repair;
mod requests;
mod reservations;
mod reshaped;
mod restore;
mod scale;
mod selection;
mod sharing;
mod subnets;
mod throttled;
mod unreadable;
mod world;
