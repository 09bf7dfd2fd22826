//! Tells whether the node's network configuration may have changed, which is much cheaper than reading it.

use std::io;
use std::time::Duration;

use netlink_sys::protocols::NETLINK_ROUTE;

/// The rtnetlink multicast groups whose notifications count as a change.
const GROUPS: [u32; 10] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_TC,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV6_RULE,
    libc::RTNLGRP_IPV4_NETCONF,
    libc::RTNLGRP_IPV6_NETCONF,
];

/// After this long, a change is assumed anyway, because the kernel reports some changes late or never.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The most notifications that one call reads, which bounds the work while routes keep changing. It is more than the
/// socket's buffer holds.
const MAX_NOTIFICATIONS: usize = 1024;

pub(super) struct Changes {
    socket: netlink_sys::Socket,
    refresh_at: Duration,
}

impl Changes {
    pub(super) fn subscribe() -> io::Result<Self> {
        let mut socket = netlink_sys::Socket::new(NETLINK_ROUTE)?;
        socket.set_non_blocking(true)?;
        socket.bind_auto()?;
        GROUPS
            .into_iter()
            .try_for_each(|group| socket.add_membership(group))?;
        Ok(Self {
            socket,
            refresh_at: Duration::ZERO,
        })
    }

    /// Whether anything may have changed since the last call. An overflow of the socket counts as a change.
    pub(super) fn take(&mut self, now: Duration) -> bool {
        let mut has_changed = now >= self.refresh_at;
        for _ in 0..MAX_NOTIFICATIONS {
            // The contents do not matter, and reading one byte discards the whole datagram.
            match self.socket.recv(&mut [0].as_mut_slice(), 0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Ok(_) | Err(_) => has_changed = true,
            }
        }
        if has_changed {
            self.refresh_at = now + REFRESH_INTERVAL;
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    #[ignore = "needs root; run by cargo xtask test"]
    fn reports_each_kind_of_change_once() {
        unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
        let mut changes = Changes::subscribe().unwrap();
        assert!(changes.take(Duration::ZERO));
        for script in [
            "ip link add one type veth peer name other",
            "ip address add 192.0.2.1/24 dev one",
            "ip route add blackhole default",
            "ip -6 rule add from 2001:db8::/64 table 7",
            "tc qdisc add dev one root tbf rate 1mbit burst 9k limit 9k",
            "cd /proc/sys/net/ipv4/conf/one; echo $((1 - $(cat forwarding))) > forwarding",
            "cd /proc/sys/net/ipv6/conf/all; echo $((1 - $(cat forwarding))) > forwarding",
        ] {
            assert!(!changes.take(Duration::ZERO), "before {script}");
            assert!(
                Command::new("sh")
                    .args(["-ec", script])
                    .status()
                    .unwrap()
                    .success()
            );
            assert!(changes.take(Duration::ZERO), "{script}");
        }
        assert!(changes.take(REFRESH_INTERVAL));
    }
}
