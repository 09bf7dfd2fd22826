//! Infrastructure shared by the controller, the speaker and the proxy: flags, logging, clocks, the API client,
//! watches, leader election, the admin server, graceful shutdown and the nftables encoder.
//!
//! This crate contains no load balancer logic.

pub mod admin;
pub mod args;
pub mod backoff;
pub mod client;
pub mod clock;
mod deprecated;
pub mod error;
// Not part of the stable API.
#[doc(hidden)]
pub mod forwarding;
pub mod index;
pub mod latest;
pub mod lease;
pub mod logging;
// Not part of the stable API.
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod memory;
// Not part of the stable API.
#[cfg(feature = "netfilter")]
#[doc(hidden)]
#[allow(missing_docs, reason = "the names are those of nftables")]
#[allow(clippy::exhaustive_enums, clippy::exhaustive_structs)]
pub mod netfilter;
pub mod parsed;
// Not part of the stable API.
#[cfg(target_os = "linux")]
#[doc(hidden)]
pub mod qos;
pub mod readiness;
// Not part of the stable API.
#[doc(hidden)]
pub mod rollout;
pub mod shutdown;
pub mod supervisor;
#[cfg(any(test, feature = "scripted"))]
pub mod testing;
pub mod throttle;
pub mod watch;

pub use self::deprecated::*;

/// Version and commit, as `--version` prints them.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("FERROLB_COMMIT"), ")");
