//! The speaker runs on every node and answers ARP and NDP for the VIPs that the node owns. It also advertises
//! VIPs by BGP.
//!
//! This is a library only so that tests can run its parts against a real kernel. The program is `main.rs`.

pub mod announcer;
pub mod api;
pub mod app;
pub mod args;
mod bgp;
pub mod command_line;
pub mod control_plane;
#[cfg(test)]
#[path = "../../core/src"]
mod core_src {
    pub(crate) mod simulator;
}
mod entropy;
pub mod frames;
pub mod gossip;
mod key_file;
pub mod mailbox;
pub mod netlink;
mod observations;
pub mod privileges;
pub mod protocol;
pub mod proxy_health;
mod router_discovery;
mod routes;
mod settings;
pub mod socket;
mod source;
mod timer;
mod wait;
mod watchdog;
