//! The rules leave a speaker's address check to kube-proxy.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::{Lab, VIPS};
use ferrolb_tests::release::packets::{checksum, octets};
use ferrolb_tests::timeouts::FAILOVER;

use super::{start, start_proxies};

/// Enough for each pod to get a SYN, also the one on the sender's node.
const SYNS: u16 = 24;

#[tokio::test(flavor = "multi_thread")]
async fn is_answered_and_not_recorded() -> Result<()> {
    let lab = start(Lab::builder()).await?;
    start_proxies(&lab).await?;
    let (entry, sender) = (lab.node("n1")?, lab.node("n2")?);
    let macs = format!("{}:{}", entry.lan().mac(), sender.lan().mac());
    let macs: Vec<u8> = macs
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16))
        .collect::<Result<_, _>>()?;
    let sources: [IpAddr; 2] = [sender.lan().ipv4().into(), sender.lan().ipv6().into()];
    entry.wait_forwards(&VIPS).await?;
    for (source, vip) in sources.into_iter().zip(VIPS) {
        let socket = FramePort::open(&sender.netns()?, "eth0")?;
        for port in 61_440..61_440 + SYNS {
            socket.send(&[macs.clone(), syn(source, port, vip)].concat())?;
            let reply = [
                octets(vip),
                octets(source),
                vec![0, 80],
                port.to_be_bytes().into(),
            ]
            .concat();
            let is_reply = |frame: &[u8]| frame.windows(reply.len()).any(|bytes| bytes == reply);
            socket.receive(FAILOVER, is_reply, |frames| !frames.is_empty())?;
        }
        let family = if vip.is_ipv4() { "ip" } else { "ip6" };
        for set in ["served", "attempts", "retries"] {
            let listing = entry.exec("nft", &["list", "set", family, "ferrolb", set])?;
            ensure!(!listing.contains(&format!("{source} ")), "{listing}");
        }
    }
    Ok(())
}

/// A SYN for port 80 with the window 1, from the EtherType on.
fn syn(source: IpAddr, port: u16, vip: IpAddr) -> Vec<u8> {
    let addresses = [octets(source), octets(vip)].concat();
    let tcp = |sum: [u8; 2]| {
        let fields = [0, 80, 0, 0, 0, 1, 0, 0, 0, 0, 0x50, 0x02, 0, 1];
        [&port.to_be_bytes()[..], &fields, &sum, &[0, 0]].concat()
    };
    let tcp = tcp(checksum(&[&addresses[..], &[0, 6, 0, 20], &tcp([0; 2])].concat()));
    if vip.is_ipv6() {
        return [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, 20, 6, 64][..], &addresses, &tcp].concat();
    }
    let header = |sum: [u8; 2]| [&[0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6][..], &sum, &addresses].concat();
    [vec![0x08, 0x00], header(checksum(&header([0; 2]))), tcp].concat()
}
