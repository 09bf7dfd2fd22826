//! Drops all privileges before the first thread starts.
//!
//! Packet sockets need NET_RAW, and Kubernetes grants capabilities only to root. The process therefore starts as
//! root with NET_RAW, SETUID and SETGID, opens a [`SocketPool`](crate::socket::SocketPool), and calls [`drop_all`].
//! It then runs as an ordinary user without capabilities, with `no_new_privs` and a seccomp allowlist.
//!
//! These settings apply to the calling thread and are inherited only by threads that it starts later.

use std::fs;
use std::io;

use nix::sys::prctl::set_no_new_privs;
use nix::unistd::{Gid, Uid, geteuid, setgroups, setresgid, setresuid};

use crate::socket::sys;

mod seccomp;

/// The unprivileged user and group ID: `nobody`, also the `fsGroup` of the chart's pods.
pub const UNPRIVILEGED: u32 = 65534;

const CAP_NET_ADMIN: u32 = 12;

/// The result of dropping privileges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Dropped {
    /// The process was root and is user 65534 now.
    Root,
    /// The process kept its user, and lost the capabilities that it no longer needs.
    KeptUser,
}

/// A failure to drop privileges. The process must exit, since they may be partly dropped.
#[derive(Debug, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum DropError {
    /// Threads exist that would keep the privileges.
    #[error("privileges must be dropped before the first thread, but {0} threads exist")]
    Threads(usize),
    /// The thread count could not be read from `/proc`.
    #[error("reading /proc/self/task: {0}; mount /proc")]
    Proc(#[source] io::Error),
    /// The capability SETGID is missing.
    #[error(
        "becoming group {UNPRIVILEGED} was refused ({0}): a speaker that starts as root needs the \
         capability SETGID (in Kubernetes securityContext.capabilities.add: [\"SETGID\"])"
    )]
    Group(#[source] io::Error),
    /// The capability SETUID is missing.
    #[error(
        "becoming user {UNPRIVILEGED} was refused ({0}): a speaker that starts as root needs the \
         capability SETUID (in Kubernetes securityContext.capabilities.add: [\"SETUID\"])"
    )]
    User(#[source] io::Error),
    /// Clearing capabilities or setting `no_new_privs` failed.
    #[error("dropping capabilities: {0}")]
    Capabilities(#[source] io::Error),
    /// The kernel lacks seccomp filters, or the architecture is unsupported.
    #[error("restricting system calls: {0}; the kernel must have CONFIG_SECCOMP_FILTER")]
    Seccomp(String),
}

/// Drops all privileges. Call it once, after opening the sockets and before starting any thread.
pub fn drop_all() -> Result<Dropped, DropError> {
    ensure_one_thread()?;
    let dropped = if geteuid().is_root() {
        let user = Uid::from_raw(UNPRIVILEGED);
        let group = Gid::from_raw(UNPRIVILEGED);
        // Groups first, because changing the user removes the right to change them.
        setgroups(&[group])
            .and_then(|()| setresgid(group, group, group))
            .map_err(|errno| DropError::Group(errno.into()))?;
        setresuid(user, user, user).map_err(|errno| DropError::User(errno.into()))?;
        Dropped::Root
    } else {
        Dropped::KeptUser
    };
    confine(0)?;
    Ok(dropped)
}

/// Like [`drop_all`], but keeps NET_ADMIN for the control plane VIP's rules, and the user, who owns the key file.
pub(crate) fn keep_net_admin() -> Result<Dropped, DropError> {
    ensure_one_thread()?;
    confine(1 << CAP_NET_ADMIN)?;
    Ok(Dropped::KeptUser)
}

fn ensure_one_thread() -> Result<(), DropError> {
    match fs::read_dir("/proc/self/task").map_err(DropError::Proc)?.count() {
        1 => Ok(()),
        threads => Err(DropError::Threads(threads)),
    }
}

/// Keeps only the capabilities in this bit mask, and sets `no_new_privs` and the seccomp filter.
fn confine(capabilities: u32) -> Result<(), DropError> {
    sys::set_capabilities(capabilities).map_err(DropError::Capabilities)?;
    set_no_new_privs().map_err(|errno| DropError::Capabilities(errno.into()))?;
    seccomp::restrict().map_err(DropError::Seccomp)
}

#[cfg(test)]
mod tests;
