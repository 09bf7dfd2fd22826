//! The hosts that send requests to a VIP, and the tools that measure what those clients see.

pub mod caller;
pub mod host;
pub mod http;
pub(crate) mod neighbor;
pub mod prober;
pub mod traffic;
