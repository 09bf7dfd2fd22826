//! Resolves host names as the host's other programs do.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::process::Command;

/// The exit code for an unknown name.
const GETENT_NOT_FOUND: i32 = 2;

/// Resolves a name, through the host's `getent` if this is a static Linux binary.
///
/// A static binary cannot use the host's NSS modules, such as `mdns` and `myhostname`: musl ignores them, and glibc
/// crashes (rust-lang/rust#100711). A host without `getent` is unlikely to have such modules.
pub(super) fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    // No `--` before the name, because a `getent` without options would look it up.
    if cfg!(all(target_os = "linux", target_feature = "crt-static"))
        && !name.starts_with('-')
        && let Ok(output) = Command::new("getent").args(["ahosts", name]).output()
    {
        if output.status.code() == Some(GETENT_NOT_FOUND) {
            return Err(io::Error::other(format!("cannot resolve the name {name}")));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let addresses: Vec<_> = text.lines().filter_map(stream_address).collect();
        if !addresses.is_empty() {
            return Ok(addresses);
        }
    }
    Ok((name, 0).to_socket_addrs()?.collect())
}

/// Parses a line such as `192.0.2.1 STREAM name`. An IPv6 address may have a scope, as in `fe80::1%2`.
fn stream_address(line: &str) -> Option<SocketAddr> {
    let address = line.split_once(" STREAM")?.0.trim();
    format!("{address}:0")
        .parse()
        .or_else(|_| format!("[{address}]:0").parse())
        .ok()
}
