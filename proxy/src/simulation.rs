//! A model of the whole datapath, in virtual time.
//!
//! The real state machine plans the real rules. An interpreter runs them with conntrack and expiring sets, for clients'
//! packets and for the proxies' own probes. Random histories check the invariants in `docs/contributing/invariants.md`.
//!
//! The model has IPv4, one interface per node and policy Cluster. Frames arrive at once or are lost.

mod api;
mod clients;
mod histories;
mod kernel;
pub(crate) mod netfilter;
pub(crate) mod packet;
mod proxy;
mod scenarios;
mod world;
