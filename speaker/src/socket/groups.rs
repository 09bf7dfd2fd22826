//! Manages the solicited-node multicast memberships of one interface.
//!
//! A packet socket joins no group, so the NIC's filter and MLD-snooping switches would drop solicitations. Ordinary
//! UDP sockets hold the memberships instead, which needs no privilege. VIPs with the same low 24 bits share a
//! group. Each socket holds a limited number, and more sockets are opened as needed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv6Addr;
use std::time::Duration;

use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::wire::ipv6::solicited_node_group;
use socket2::{Domain, Socket, Type};
use tokio::time::Instant;

/// Time budget per batch of joins. For each join the kernel scans all memberships and updates the NIC, so 10,000 at
/// once would block heartbeats for over 1 s.
const BATCH_BUDGET: Duration = Duration::from_millis(20);

/// Maximum groups per socket, because the kernel scans them on each join.
const MAX_PER_SOCKET: usize = 128;

/// The memberships on one interface; all are left when this is dropped.
#[derive(Debug)]
pub struct SolicitedNodeGroups {
    index: IfIndex,
    /// The memberships by group address.
    joined: BTreeMap<Ipv6Addr, Membership>,
    /// The number of joins so far.
    joins: u64,
    sockets: Vec<MemberSocket>,
    /// Groups to be left and joined once more.
    again: BTreeSet<Ipv6Addr>,
    /// The time budget of one call to [`Self::join`].
    batch_budget: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Membership {
    /// The socket that has the membership, as an index into `sockets`.
    socket_index: usize,
    /// The sequence number of the join.
    number: u64,
}

/// A socket that only holds memberships. It is unbound, so it receives nothing.
#[derive(Debug)]
struct MemberSocket {
    socket: Socket,
    /// The number of groups that the socket has joined.
    groups: usize,
}

impl SolicitedNodeGroups {
    /// No memberships yet.
    pub const fn new(index: IfIndex) -> Self {
        Self {
            index,
            joined: BTreeMap::new(),
            joins: 0,
            sockets: Vec::new(),
            again: BTreeSet::new(),
            batch_budget: BATCH_BUDGET,
        }
    }

    /// Joins the missing groups of these VIPs, and returns the VIPs that failed. `WouldBlock` means that the time
    /// budget ran out, and the next call continues.
    pub fn join(&mut self, vips: impl IntoIterator<Item = Ipv6Addr>) -> BTreeMap<Ipv6Addr, io::Error> {
        let (joined, new): (Vec<_>, Vec<_>) = vips
            .into_iter()
            .partition(|vip| self.joined.contains_key(&solicited_node_group(*vip)));
        let mut spent = Duration::ZERO;
        let mut refused = BTreeMap::new();
        // New VIPs go first: they are unreachable until joined, while the others only need another MLD report.
        for vip in new.into_iter().chain(joined) {
            let group = solicited_node_group(vip);
            if self.joined.contains_key(&group) && !self.again.contains(&group) {
                continue;
            }
            let began = Instant::now();
            let joined = if spent <= self.batch_budget {
                self.join_group(group)
            } else {
                Err(io::ErrorKind::WouldBlock.into())
            };
            match joined {
                // Failures use no budget, so they cannot starve other groups.
                Ok(()) => spent += began.elapsed(),
                Err(error) => {
                    refused.insert(vip, error);
                }
            }
        }
        refused
    }

    /// Makes [`Self::join`] leave and rejoin every group, so that the kernel sends new MLD reports, as after a link
    /// flap. That can take several calls, and each group stays joined until a call reaches it.
    pub fn join_again(&mut self) {
        self.again = self.joined.keys().copied().collect();
    }

    /// Whether any group still has to be rejoined.
    pub fn is_joining_again(&self) -> bool {
        !self.again.is_empty()
    }

    /// Leaves every group that none of these VIPs needs.
    pub fn leave_all_but(&mut self, vips: impl IntoIterator<Item = Ipv6Addr>) {
        for group in self.unneeded(vips) {
            self.leave_group(group);
        }
        if self.joined.is_empty() {
            self.sockets.clear();
        }
    }

    /// How many groups are joined.
    pub fn len(&self) -> usize {
        self.joined.len()
    }

    /// Whether no group is joined.
    pub fn is_empty(&self) -> bool {
        self.joined.is_empty()
    }

    /// The groups that none of these VIPs needs, newest first, which is the kernel's search order. Leaving 10,000
    /// in the opposite order would block heartbeats for 2 s.
    fn unneeded(&self, vips: impl IntoIterator<Item = Ipv6Addr>) -> Vec<Ipv6Addr> {
        let needed: BTreeSet<_> = vips.into_iter().map(solicited_node_group).collect();
        let joined = self.joined.iter();
        let mut unneeded: Vec<_> = joined.filter(|(group, _)| !needed.contains(group)).collect();
        unneeded.sort_unstable_by_key(|(_, membership)| Reverse(membership.number));
        unneeded.into_iter().map(|(group, _)| *group).collect()
    }

    fn leave_group(&mut self, group: Ipv6Addr) {
        self.again.remove(&group);
        let membership = self.joined.remove(&group);
        if let Some(membership) = membership
            && let Some(member) = self.sockets.get_mut(membership.socket_index)
        {
            // An error means that the interface was removed, along with the membership.
            let _ = member.socket.leave_multicast_v6(&group, self.index.0);
            #[cfg(test)]
            tests::record_leave(group);
            member.groups -= 1;
        }
    }

    fn join_group(&mut self, group: Ipv6Addr) -> io::Result<()> {
        self.leave_group(group);
        let socket_index = self.join_on_any_socket(group)?;
        let number = self.joins;
        self.joins += 1;
        self.joined.insert(group, Membership { socket_index, number });
        Ok(())
    }

    /// Joins a group on a socket with spare capacity, and returns its index in `sockets`.
    fn join_on_any_socket(&mut self, group: Ipv6Addr) -> io::Result<usize> {
        let join = |socket: &Socket| socket.join_multicast_v6(&group, self.index.0);
        for (socket_index, member) in self.sockets.iter_mut().enumerate().rev() {
            // Skip a full socket. An earlier one may have room again.
            if member.groups >= MAX_PER_SOCKET {
                continue;
            }
            match join(&member.socket) {
                Err(error) if is_full(&error) => {}
                Err(error) => return Err(error),
                Ok(()) => {
                    member.groups += 1;
                    return Ok(socket_index);
                }
            }
        }
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
        join(&socket)?;
        self.sockets.push(MemberSocket { socket, groups: 1 });
        Ok(self.sockets.len() - 1)
    }
}

impl Drop for SolicitedNodeGroups {
    fn drop(&mut self) {
        // Closing the sockets would leave the oldest groups first, which is slow.
        self.leave_all_but([]);
    }
}

/// Whether a socket has no option memory for more memberships (`net.core.optmem_max`).
fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOBUFS | libc::ENOMEM))
}

#[cfg(test)]
pub(crate) mod tests;
