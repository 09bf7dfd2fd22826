//! The proxy's datapath. `forwarding` and `nftables` are helpers for the other modules.

mod allowlist;
mod forwarding;
mod isolation;
mod networks;
mod nftables;
mod steering;
pub(crate) mod survival;
