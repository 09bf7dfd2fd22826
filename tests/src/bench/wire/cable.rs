//! Sends ARP and NDP requests over a direct link to a node, which avoids the overhead of the bridge and the
//! capture.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::wire::ndp;

use crate::lab::clock;
use crate::lab::frames::FramePort;
use crate::lab::host::Host;
use crate::lab::node::Node;

/// The interface name at both ends.
pub(super) const LINK: &str = "eth1";

/// The addresses of the node's kernel, the minimal responder and the client, all in the VIPs' subnets.
pub(super) const NODE: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 2);
pub(super) const NODE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 1, 0xffff);
pub(super) const MINIMAL: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 3);
pub(super) const CLIENT: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 1);
const CLIENT_MAC: MacAddress = MacAddress([2, 0xfe, 0, 0, 0xff, 1]);

const TIMEOUT: Duration = Duration::from_secs(5);

/// The clients' links to the node that owns the VIPs, and to a node with no speaker.
pub(super) struct Links<'a> {
    pub(super) owner: &'a Node,
    pub(super) to_owner: FramePort,
    pub(super) to_idle: FramePort,
}

/// Connects a node and a client with a veth pair.
pub(super) fn connect(node: &Node, client: &Host) -> Result<()> {
    node.netns()?.ip(&[
        &format!(
            "link add {LINK} type veth peer name {LINK} address {CLIENT_MAC} netns {}",
            client.netns().name()
        ),
        &format!("addr add {NODE}/15 dev {LINK}"),
        &format!("addr add {NODE_V6}/112 dev {LINK} nodad"),
        &format!("link set {LINK} up"),
    ])?;
    client.netns().ip(&[
        &format!("addr add {CLIENT}/15 dev {LINK}"),
        &format!("link set {LINK} up"),
    ])
}

/// Sends a request for each address and waits for all replies. Returns the time from sending the last request until
/// the last reply reaches the client's interface.
pub(super) fn resolve(port: &FramePort, addresses: &[IpAddr]) -> Result<Duration> {
    let mut sent = UNIX_EPOCH;
    for address in addresses {
        let packet = match address {
            IpAddr::V4(address) => request(CLIENT, *address),
            IpAddr::V6(address) => ndp::resolution(CLIENT_MAC, *address).as_bytes().to_vec(),
        };
        sent = clock::wall_clock();
        port.send(&packet)?;
    }
    // Count unicast replies, not announcements.
    let is_reply = |frame: &[u8]| {
        let is_from = |address: &IpAddr| match address {
            IpAddr::V4(address) => {
                frame.get(20..22) == Some(&[0, 2]) && frame.get(28..32) == Some(&address.octets())
            }
            IpAddr::V6(address) => {
                frame.get(54) == Some(&136) && frame.get(62..78) == Some(&address.octets())
            }
        };
        frame.get(..6) == Some(CLIENT_MAC.0.as_slice()) && addresses.iter().any(is_from)
    };
    let (mut missing, mut waited) = (addresses.len(), Duration::ZERO);
    while missing > 0 {
        let frame = port.next(TIMEOUT)?.filter(|_| waited < TIMEOUT);
        let frame = frame.with_context(|| format!("{missing} replies for {addresses:?} are missing"))?;
        waited = frame.at.duration_since(sent).unwrap_or_default();
        missing -= usize::from(is_reply(&frame.bytes));
    }
    Ok(waited)
}

/// An ARP request from the client's MAC address.
pub(super) fn request(sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = [&[0xff; 6], CLIENT_MAC.0.as_slice(), &[8, 6]];
    let arp = [
        &[0, 1, 8, 0, 6, 4, 0, 1],
        CLIENT_MAC.0.as_slice(),
        &sender.octets(),
    ];
    [
        ethernet.concat(),
        arp.concat(),
        vec![0; 6],
        target.octets().to_vec(),
    ]
    .concat()
}
