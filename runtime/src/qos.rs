//! Lets heartbeats pass bulk traffic, so that a busy link does not look like a dead node.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;

use nix::sys::socket::{setsockopt, sockopt};

/// `TC_PRIO_INTERACTIVE`: the first band of `pfifo_fast`, and the highest `SO_PRIORITY` that needs no capability.
pub const PRIORITY: u8 = 6;

/// DSCP CS6, the class of network control (RFC 4594, section 3.2).
const CS6: i32 = 0xc0;

/// Prioritizes a UDP socket's packets, both on this host and in switches. `local` gives the socket's IP family.
///
/// # Errors
/// If the kernel rejects an option.
pub fn prioritize(socket: &impl AsFd, local: IpAddr) -> io::Result<()> {
    // An IPv6 socket uses this option for IPv4-mapped peers.
    setsockopt(socket, sockopt::Ipv4Tos, &CS6)?;
    if local.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6TClass, &CS6)?;
    }
    // This comes last, because `IP_TOS` resets the priority, and maps CS6 to best effort.
    Ok(setsockopt(socket, sockopt::Priority, &PRIORITY.into())?)
}
