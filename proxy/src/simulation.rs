//! A model of the whole datapath, in virtual time.
//!
//! The real state machine plans the real rules. An interpreter runs them with conntrack and expiring sets, for clients'
//! packets and for the proxies' own probes. `histories` checks the invariants in `docs/contributing/invariants.md`
//! under random events, and `scenarios` has the tests of single situations. The other modules are the model.
//!
//! It leaves out IPv6, IPVS, fragments, TCP windows and the pools' gateways.

mod api;
mod faults;
mod histories;
mod kernel;
pub(crate) mod netfilter;
mod network;
pub(crate) mod packet;
mod proxy;
mod scenarios;
mod stack;
mod world;

/// `cargo xtask test --full` takes the second value.
pub(crate) fn sized<T>(default: T, full: T) -> T {
    std::env::var_os("FERROLB_FULL").map_or(default, |_| full)
}
