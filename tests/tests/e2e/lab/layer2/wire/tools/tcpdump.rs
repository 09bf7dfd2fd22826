//! tcpdump's output for each kind of frame that a speaker sends.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

pub(super) const GRATUITOUS_REQUEST: &str = "02:fe:00:00:00:0b > ff:ff:ff:ff:ff:ff, ethertype ARP (0x0806), \
    length 60: Ethernet (len 6), IPv4 (len 4), Request who-has 192.0.2.200 tell 192.0.2.200, length 46";

pub(super) const GRATUITOUS_REPLY: &str = "02:fe:00:00:00:0b > ff:ff:ff:ff:ff:ff, ethertype ARP (0x0806), \
    length 60: Ethernet (len 6), IPv4 (len 4), Reply 192.0.2.200 is-at 02:fe:00:00:00:0b, length 46";

pub(super) const REPLY: &str = "02:fe:00:00:00:0b > 02:fe:00:00:00:64, ethertype ARP (0x0806), \
    length 60: Ethernet (len 6), IPv4 (len 4), Reply 192.0.2.200 is-at 02:fe:00:00:00:0b, length 46";

pub(super) const UNSOLICITED_ADVERTISEMENT: &str = "02:fe:00:00:00:0b > 33:33:00:00:00:01, ethertype IPv6 (0x86dd), \
    length 86: (hlim 255, next-header ICMPv6 (58) payload length: 32) 2001:db8::200 > ff02::1: [icmp6 sum ok] \
    ICMP6, neighbor advertisement, length 32, tgt is 2001:db8::200, Flags [override] \
    destination link-address option (2), length 8 (1): 02:fe:00:00:00:0b";

pub(super) const SOLICITED_ADVERTISEMENT: &str = "02:fe:00:00:00:0b > 02:fe:00:00:00:64, ethertype IPv6 (0x86dd), \
    length 86: (hlim 255, next-header ICMPv6 (58) payload length: 32) 2001:db8::200 > 2001:db8::100: [icmp6 sum ok] \
    ICMP6, neighbor advertisement, length 32, tgt is 2001:db8::200, Flags [solicited, override] \
    destination link-address option (2), length 8 (1): 02:fe:00:00:00:0b";

/// Probes, requests to a conflicting host, and echo replies, for both families.
pub(super) const QUESTIONS_AND_ECHOES: [&str; 6] = [
    "> ff:ff:ff:ff:ff:ff, ethertype ARP (0x0806), length 60: Ethernet (len 6), IPv4 (len 4), \
     Request who-has 192.0.2.200 tell 0.0.0.0, length 46",
    ":: > ff02::1:ff00:200: [icmp6 sum ok] ICMP6, neighbor solicitation, length 24, who has 2001:db8::200",
    "> 02:fe:00:00:00:64, ethertype ARP (0x0806), length 60: Ethernet (len 6), IPv4 (len 4), \
     Request who-has 192.0.2.200 tell 0.0.0.0, length 46",
    "> 02:fe:00:00:00:64, ethertype IPv6 (0x86dd), length 86: (hlim 255, next-header ICMPv6 (58) payload length: 32) \
     fe80::fe:ff:fe00:b > ff02::1:ff00:200: [icmp6 sum ok] ICMP6, neighbor solicitation, length 32, \
     who has 2001:db8::200 source link-address option (1), length 8 (1): 02:fe:00:00:00:0b",
    "192.0.2.200 > 192.0.2.100: ICMP echo reply",
    "2001:db8::200 > 2001:db8::100: [icmp6 sum ok] ICMP6, echo reply",
];

/// The pcap header for Ethernet frames: version 2.4, UTC, no length limit.
const HEAD: [u32; 6] = [0xa1b2_c3d4, 0x0004_0002, 0, 0, 0xffff, 1];

/// Decodes frames with tcpdump and counts each distinct description.
pub(super) fn decode(frames: &[Vec<u8>]) -> Result<BTreeMap<String, usize>> {
    let mut capture = HEAD.map(u32::to_le_bytes).concat();
    for frame in frames {
        let length = u32::try_from(frame.len())?;
        capture.extend([0, 0, length, length].map(u32::to_le_bytes).concat());
        capture.extend(frame);
    }
    let mut tcpdump = Command::new("tcpdump")
        .args(["-r", "-", "-t", "-n", "-e", "-v"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // The frames fit into the pipe buffer, so the write cannot block.
    let mut input = tcpdump.stdin.take().context("tcpdump has no stdin")?;
    input.write_all(&capture)?;
    drop(input);
    let done = tcpdump.wait_with_output()?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));

    let mut counts = BTreeMap::new();
    // Continuation lines are indented.
    for text in String::from_utf8(done.stdout)?.replace("\n\t", " ").lines() {
        let words: Vec<_> = text.split_whitespace().collect();
        *counts.entry(words.join(" ")).or_default() += 1;
    }
    Ok(counts)
}
