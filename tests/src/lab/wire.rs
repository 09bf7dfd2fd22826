//! The network between a lab's hosts: namespaces, topology, faults, and packets from other devices.

pub(super) mod faults;
pub mod frames;
pub mod keepalived;
pub mod netns;
pub mod network;
pub mod replay;
