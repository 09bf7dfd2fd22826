//! Tests of the BPF programs, run in the kernel.

use std::fs;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::wire::{arp, ndp};
use nix::sched::{CloneFlags, unshare};
use proptest::collection::btree_set;
use proptest::prelude::*;
use socket2::SockRef;

use super::*;
use crate::socket::groups::tests::LOOPBACK;
use crate::socket::{open_idle, sys};

const MAC: MacAddress = MacAddress([2, 0, 0, 0, 0, 1]);
const MOST: usize = MAX_RUNS[0];
const FEWEST: usize = MAX_RUNS[3];
const OPTMEM_MAX: &str = "/proc/sys/net/core/optmem_max";

/// A filter on a Unix socket pair. The kernel treats its datagrams like frames to this host.
struct Attached {
    sender: UnixDatagram,
    receiver: UnixDatagram,
}

/// The programs of both families for the same addresses.
struct Filters {
    arp: Attached,
    ndp: Attached,
}

impl Attached {
    fn new(listen: Listen, subjects: &Subjects, most: usize) -> Self {
        let program = accepting(listen, subjects, most);
        assert!(program.len() <= 4096, "{} instructions", program.len());
        let (sender, receiver) = UnixDatagram::pair().unwrap();
        SockRef::from(&receiver).attach_filter(&program).unwrap();
        receiver.set_nonblocking(true).unwrap();
        Self { sender, receiver }
    }

    fn passes(&self, frame: &[u8]) -> bool {
        self.sender.send(frame).unwrap();
        let received = self.receiver.recv(&mut [0; 128]);
        received.is_ok_and(|length| length == frame.len())
    }
}

impl Filters {
    fn new(subjects: &Subjects, most: usize) -> Self {
        let [arp, ndp] = [Listen::Arp, Listen::Ndp].map(|listen| Attached::new(listen, subjects, most));
        Self { arp, ndp }
    }

    /// Whether frames pass that have the address as their target or sender.
    fn hear(&self, address: IpAddr) -> bool {
        let (attached, ask, mut claim, target) = match address {
            IpAddr::V4(address) => {
                let (ask, claim) = (arp::probe(MAC, address), arp::gratuitous_request(MAC, address));
                (&self.arp, ask, claim.as_bytes().to_vec(), 38..42)
            }
            IpAddr::V6(address) => {
                let (ask, claim) = (ndp::probe(MAC, address), ndp::unsolicited(MAC, address));
                (&self.ndp, ask, claim.as_bytes().to_vec(), 74..78)
            }
        };
        // Clear the target, so that only the sender can match.
        claim[target].fill(0);
        let is_heard = attached.passes(ask.as_bytes());
        assert_eq!(is_heard, attached.passes(&claim), "{address}");
        is_heard
    }
}

/// How many runs fit in a filter here. Linux 6.8 raised the default limit from 20 KiB to 128 KiB.
fn kernel_capacity() -> usize {
    match fs::read_to_string(OPTMEM_MAX).map(|limit| limit.trim().parse::<u32>()) {
        Ok(Ok(131_072..)) => MOST,
        _ => MAX_RUNS[2],
    }
}

fn v4(last: u32) -> IpAddr {
    Ipv4Addr::from_bits(last).into()
}

fn v6(last: u32) -> IpAddr {
    Ipv6Addr::from_bits(0x2001_0db8 << 96 | u128::from(last)).into()
}

/// A pool of 20,000 addresses, with a pseudorandom half marked as local.
fn half_of_a_pool() -> impl Iterator<Item = (u32, bool)> + Clone {
    (0x0a00_0001..0x0a00_4e21).map(|last: u32| (last, last.wrapping_mul(0x9e37_79b9) >> 31 == 0))
}

fn subjects_of(pool: impl Iterator<Item = (u32, bool)>) -> Subjects {
    Subjects::new(pool.filter(|(_, is_here)| *is_here).map(|(last, _)| v4(last)))
}

#[test]
fn empty_set_drops_everything() {
    let ears = Filters::new(&Subjects::new([]), MOST);
    for address in [v4(1), v4(0xc000_02c8), v4(u32::MAX), v6(1), v6(u32::MAX)] {
        assert!(!ears.hear(address), "{address}");
    }
}

#[test]
fn matches_exactly_the_addresses_of_a_range() {
    let pool = 0xc000_0278..=0xc000_0282;
    for make in [v4, v6] {
        let ears = Filters::new(&Subjects::new(pool.clone().map(make)), MOST);
        for last in pool.start() - 2..=pool.end() + 2 {
            assert_eq!(ears.hear(make(last)), pool.contains(&last), "{last:x}");
        }
    }
}

#[test]
fn matches_a_large_scattered_set_exactly() {
    let pool = half_of_a_pool().take(20_000 * kernel_capacity() / MOST);
    let ears = Filters::new(&subjects_of(pool.clone()), MOST);
    for (last, is_here) in pool {
        assert_eq!(ears.hear(v4(last)), is_here, "{last:x}");
    }
}

#[test]
fn regular_patterns_compile_to_short_programs() {
    let whole = Subjects::new((0x0a00_0000..0x0a00_2700).map(v4));
    let every_second = Subjects::new((0x0a00_0000..0x0a00_2700).step_by(2).map(v4));
    for subjects in [whole, every_second] {
        let length = accepting(Listen::Arp, &subjects, MOST).len();
        assert!(length < 50, "{length} instructions");
    }
}

/// Before Linux 6.8, `optmem_max` is global and absent from new namespaces, so the host's limit applies.
#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn falls_back_to_a_coarser_filter_with_low_optmem() {
    const DEFAULT_BEFORE_6_8: &str = "20480";
    let status = sys::in_process(|| {
        let host_limit = fs::read_to_string(OPTMEM_MAX);
        unshare(CloneFlags::CLONE_NEWNET).expect("root runs these tests");
        if fs::exists(OPTMEM_MAX).unwrap() {
            fs::write(OPTMEM_MAX, DEFAULT_BEFORE_6_8).unwrap();
        } else if let Ok(limit) = host_limit {
            assert_eq!(
                limit.trim(),
                DEFAULT_BEFORE_6_8,
                "this test needs the default {OPTMEM_MAX}"
            );
        }
        let socket = open_idle().expect("root can");
        let many = subjects_of(half_of_a_pool().take(10_000));
        let whole = accepting(Listen::Arp, &many, MOST);
        let attached = [(); 2].map(|()| socket.attach_filter(&whole).is_ok());
        assert_eq!(attached, [true, false], "there is room for one at a time");
        for subjects in [&many, &Subjects::default(), &many] {
            attach(&socket, Listen::Arp, subjects).expect("less detail");
        }
        0
    });
    assert_eq!(status.unwrap(), 0);
}

#[test]
#[ignore = "needs root; run by cargo xtask test"]
fn the_check_receives_no_broadcast_but_dhcp_of_the_same_vlan() {
    unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
    assert!(
        Command::new("ip")
            .args(["link", "set", "lo", "up", "broadcast", "ff:ff:ff:ff:ff:ff"])
            .status()
            .unwrap()
            .success()
    );
    let mut socket = open_idle().unwrap();
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket.attach_filter(&check_answers(1)).unwrap();
    sys::bind(&socket, libc::ETH_P_ALL as u16, LOOPBACK).unwrap();
    for (ether_type, port, passes) in [
        (&[8, 0][..], 67, true),
        (&[8, 0], 68, false),
        (&[8, 6], 67, false),
        (&[0x81, 0, 0, 7, 8, 0], 67, false),
        (&[0x81, 0, 0xa0, 0, 8, 0], 67, true),
    ] {
        let mut packet = [0; 28];
        (packet[9], packet[23]) = (17, port);
        socket
            .send(&[&[0xff; 6], &MAC.0, ether_type, &packet].concat())
            .unwrap();
        assert_eq!(
            socket.read(&mut [0; 64]).is_ok(),
            passes,
            "{ether_type:?}, port {port}"
        );
    }
}

proptest! {
    /// Includes sets too large for an exact program.
    #[test]
    fn has_no_false_negatives_and_is_exact_for_small_sets(
        few in btree_set(1..=u32::MAX, 1..=FEWEST / 2),
        many in btree_set(1..=u32::MAX, 0..1_000),
        other in 1..=u32::MAX,
        most in FEWEST..=kernel_capacity(),
    ) {
        for make in [v4, v6] {
            let all = Filters::new(&Subjects::new(many.iter().chain(&few).copied().map(make)), most);
            let alone = Filters::new(&Subjects::new(few.iter().copied().map(make)), most);
            for last in &few {
                prop_assert!(all.hear(make(*last)) && alone.hear(make(*last)));
            }
            prop_assert_eq!(alone.hear(make(other)), few.contains(&other));
        }
    }
}
