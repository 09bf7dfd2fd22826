//! The socket filter drops irrelevant frames, so that a busy network does not wake the speaker.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::Lab;

use super::super::hex;
use super::{CLIENT, CLIENT6, NODE, arp, ndp, solicitation};

/// The reasons that the speaker would count if these frames passed the filter.
const UNSEEN: [&str; 6] = [
    "OtherHost",
    "OwnFrame",
    "EtherType",
    "ArpOperation",
    "NotIcmpv6",
    "IcmpType",
];

/// The reasons for other test frames, which only the parser can reject.
const SEEN: [&str; 3] = ["HopLimit", "Checksum", "Oversized"];

/// Frames of each kind: for other hosts, of other protocols, with other contents.
pub(super) fn unwanted() -> Vec<Vec<u8>> {
    let foreign_mac = "02fe000000ee";
    let node6 = format!("20010db8{}11", "0".repeat(22));
    let all_nodes = format!("ff02{}1", "0".repeat(27));
    let to_node = format!("{NODE} {CLIENT}");
    let to_all = format!("333300000001 {CLIENT}");
    let mut udp = ndp(
        &to_node,
        "40",
        &format!("{CLIENT6} {node6}"),
        "0009 0009 0008 0000",
    );
    udp[20] = 17;
    vec![
        arp(foreign_mac, "c0000264"),
        solicitation(foreign_mac, "ff", CLIENT6, &node6, ""),
        // RARP, by its operation and by its type; an experimental type; IPv4.
        hex(&format!(
            "ffffffffffff {CLIENT} 0806 0001 0800 0604 0003 {CLIENT} 00000000 {CLIENT} 00000000"
        )),
        hex(&format!(
            "ffffffffffff {CLIENT} 8035 0001 0800 0604 0003 {CLIENT} 00000000 {CLIENT} 00000000"
        )),
        hex(&format!("ffffffffffff {CLIENT} 88b5 {}", "00".repeat(46))),
        hex(&format!(
            "{NODE} {CLIENT} 0800 4500001c 00000000 4011f6b7 c0000264 c000020b 0009000900080000"
        )),
        udp,
        // An echo request for the node, and one for all nodes.
        ndp(
            &to_node,
            "40",
            &format!("{CLIENT6} {node6}"),
            "8000 0000 00010001",
        ),
        ndp(
            &to_all,
            "ff",
            &format!("{CLIENT6} {all_nodes}"),
            "8000 0000 00010001",
        ),
    ]
}

/// Fails if any unwanted frame reached the speaker.
pub(super) async fn check_unseen(lab: &Lab) -> Result<()> {
    let metrics = lab.node("n1")?.speaker_admin("/metrics").await?.body;
    let count = |reason: &str| -> Result<u64> {
        let name = format!("ferrolb_speaker_dropped_frames_total{{interface=\"eth0\",reason=\"{reason}\"}} ");
        let number = metrics.lines().find_map(|line| line.strip_prefix(&name));
        Ok(number.with_context(|| format!("no {name}: {metrics}"))?.parse()?)
    };
    for reason in SEEN {
        ensure!(count(reason)? > 0, "no frame was counted as {reason}");
    }
    // The reply to a VIP passes, but no request for another address does.
    let others = count("NotAnnounced")?;
    ensure!(others == 1, "expected one NotAnnounced frame, got {others}");
    for reason in UNSEEN {
        let seen = count(reason)?;
        ensure!(
            seen == 0,
            "the socket filter passed {seen} irrelevant frames: {reason}"
        );
    }
    Ok(())
}
