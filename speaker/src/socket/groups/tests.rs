//! Tests multicast memberships against the kernel's list for the loopback interface.

use std::cell::RefCell;
use std::fs::File;
use std::io::{BufRead, BufReader};

use nix::sched::{CloneFlags, unshare};

use super::*;

/// The loopback interface is the first of every network namespace.
pub(crate) const LOOPBACK: IfIndex = IfIndex(1);

thread_local! {
    /// The groups passed to `IPV6_LEAVE_GROUP`, in order. The kernel keeps no such list.
    static LEFT: RefCell<Vec<Ipv6Addr>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn record_leave(group: Ipv6Addr) {
    LEFT.with_borrow_mut(|left| left.push(group));
}

/// A VIP with a per-test prefix, so that concurrent tests do not share groups.
fn vip(test: u16, number: u32) -> Ipv6Addr {
    let [_, high, middle, low] = number.to_be_bytes();
    let segment = u16::from_be_bytes([high, test.to_be_bytes()[1]]);
    Ipv6Addr::new(
        0x2001,
        0xdb8,
        0,
        0,
        test,
        0,
        segment,
        u16::from_be_bytes([middle, low]),
    )
}

/// The kernel's list of groups on the loopback interface, most recently joined first.
pub(crate) fn kernel_groups() -> impl Iterator<Item = Ipv6Addr> {
    let list = File::open("/proc/thread-self/net/igmp6").expect("a kernel with IPv6");
    BufReader::new(list).lines().filter_map(|line| {
        let line = line.unwrap();
        let group = line.split_once(" lo ")?.1.split_whitespace().next()?;
        Some(u128::from_str_radix(group, 16).unwrap().into())
    })
}

fn kernel_has(group: Ipv6Addr) -> bool {
    kernel_groups().any(|joined| joined == group)
}

#[test]
fn vips_that_share_their_low_bits_share_a_group_until_the_last_is_gone() {
    let one = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0x00aa, 0x0001);
    let other = Ipv6Addr::new(0x2001, 0xdb8, 2, 0, 0, 0, 0x00aa, 0x0001);
    let group = solicited_node_group(one);
    let mut groups = SolicitedNodeGroups::new(LOOPBACK);
    assert!(groups.join([one, other]).is_empty());
    assert_eq!(groups.len(), 1);
    assert!(kernel_has(group));

    groups.leave_all_but([other]);
    assert!(kernel_has(group), "the other VIP still needs it");
    groups.leave_all_but([]);
    assert!(groups.is_empty());
    assert!(!kernel_has(group));
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn more_groups_than_a_socket_can_hold_are_spread() {
    // One socket holds about 2,300 groups with the default `optmem_max`.
    const VIPS: u32 = 3_000;
    // Concurrent tests could not read a list this long atomically.
    unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
    let mut groups = SolicitedNodeGroups::new(LOOPBACK);
    for again in [false, true] {
        let mut left = VIPS as usize;
        while left > 0 {
            let refused = groups.join((0..VIPS).map(|number| vip(0xbb, number)));
            assert!(refused.len() < left, "nothing was joined");
            let mut errors = refused.values();
            assert!(
                errors.all(|error| error.kind() == io::ErrorKind::WouldBlock),
                "{refused:?}"
            );
            left = refused.len();
        }
        assert_eq!(
            groups.sockets.len(),
            (VIPS as usize).div_ceil(MAX_PER_SOCKET),
            "again: {again}"
        );
        groups.join_again();
    }
    for number in [0, VIPS / 2, VIPS - 1] {
        assert!(
            kernel_has(solicited_node_group(vip(0xbb, number))),
            "number {number}"
        );
    }
    drop(groups);
    assert!(
        !kernel_has(solicited_node_group(vip(0xbb, 0))),
        "memberships end with the sockets"
    );
}

#[test]
fn a_group_that_cannot_be_joined_is_returned_with_its_reason() {
    let mut groups = SolicitedNodeGroups::new(IfIndex(0x00ff_ffff));
    // Allow one join per batch: the first failure must not block the others.
    groups.batch_budget = Duration::ZERO;
    let vips = || (0..10).map(|number| vip(0xcc, number));
    let refused = groups.join(vips());
    assert!(refused.keys().copied().eq(vips()), "there is no such interface");
    for error in refused.values() {
        assert_eq!(error.raw_os_error(), Some(libc::ENODEV));
    }
    assert!(groups.is_empty());
}

#[test]
fn rejoins_in_batches_after_new_groups_without_losing_memberships() {
    const OLD: u32 = 10;
    let mut groups = SolicitedNodeGroups::new(LOOPBACK);
    let old = || (0..OLD).map(|number| vip(0xdd, number));
    groups.batch_budget = Duration::MAX;
    assert!(groups.join(old()).is_empty());
    groups.join_again();
    groups.batch_budget = Duration::ZERO;
    let new = vip(0xdd, OLD);
    for left in (0..=OLD as usize).rev() {
        let waiting = groups.join(old().chain([new]));
        assert_eq!(waiting.len(), left, "one at a time");
        assert!(!waiting.contains_key(&new));
        for vip in old().chain([new]) {
            assert!(kernel_has(solicited_node_group(vip)), "{vip}");
        }
    }
}

#[test]
fn groups_are_left_newest_first_on_withdrawal_and_on_drop() {
    let group = |number| solicited_node_group(vip(0xee, number));
    let mut groups = SolicitedNodeGroups::new(LOOPBACK);
    for number in [2, 4, 0, 5, 1, 3] {
        assert!(groups.join([vip(0xee, number)]).is_empty());
    }
    groups.leave_all_but([3, 4, 5].map(|number| vip(0xee, number)));
    assert_eq!(LEFT.take(), [1, 0, 2].map(group));
    drop(groups);
    assert_eq!(LEFT.take(), [3, 5, 4].map(group));
    assert!(!(0..6).map(group).any(kernel_has));
}

#[test]
fn memberships_open_no_port() {
    let mut groups = SolicitedNodeGroups::new(LOOPBACK);
    assert!(groups.join([vip(0xef, 0)]).is_empty());
    let address = groups.sockets[0].socket.local_addr().expect("it is a socket");
    assert_eq!(address.as_socket().map(|address| address.port()), Some(0));
}
