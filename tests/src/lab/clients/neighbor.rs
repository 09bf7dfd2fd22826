//! Deletes a neighbor entry at a precise moment. Starting `ip` can take longer than a failover on a busy machine.

use std::io::{self, Read};
use std::net::IpAddr;

use anyhow::{Context, Result};
use nix::net::if_::if_nametoindex;
use socket2::{Socket, Type};

use super::host::Host;
use crate::release::packets::octets;

/// A prepared `RTM_DELNEIGH` request; see rtnetlink(7).
pub(crate) struct NeighborDeletion {
    socket: Socket,
    request: Vec<u8>,
}

impl NeighborDeletion {
    pub(crate) fn prepare(host: &Host, address: IpAddr) -> Result<Self> {
        let (socket, link) = host.netns().run(|| {
            let socket = Socket::new(
                libc::AF_NETLINK.into(),
                Type::RAW,
                Some(libc::NETLINK_ROUTE.into()),
            )?;
            Ok((socket, if_nametoindex("eth0")?))
        })?;
        let family = if address.is_ipv4() {
            libc::AF_INET
        } else {
            libc::AF_INET6
        };
        let address = octets(address);
        let request = [
            // nlmsghdr
            &u32::try_from(32 + address.len())?.to_ne_bytes()[..],
            &libc::RTM_DELNEIGH.to_ne_bytes(),
            &u16::try_from(libc::NLM_F_REQUEST | libc::NLM_F_ACK)?.to_ne_bytes(),
            &[0; 8],
            // ndmsg
            &[u8::try_from(family)?, 0, 0, 0],
            &link.to_ne_bytes(),
            &[0; 4],
            // rtattr
            &u16::try_from(4 + address.len())?.to_ne_bytes(),
            &libc::NDA_DST.to_ne_bytes(),
            &address,
        ]
        .concat();
        Ok(Self { socket, request })
    }

    /// Fails if the host has no such entry.
    pub(crate) fn send(&self) -> Result<()> {
        self.socket.send(&self.request)?;
        let mut reply = [0; 20];
        (&self.socket).read_exact(&mut reply)?;
        let [.., a, b, c, d] = reply;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(-code)).context("cannot delete the neighbor entry"),
        }
    }
}
