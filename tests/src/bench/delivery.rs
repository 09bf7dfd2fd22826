//! Moves packet delivery to kernel threads, so that it is not charged to the sender.
//!
//! A NIC delivers in interrupt context. A veth delivers in the sender's context, through the bridge to the
//! receiving socket, which would make up 25% of a speaker's measured CPU time.

use anyhow::Result;

use crate::lab::Lab;
use crate::lab::netns::Netns;

/// Enables threaded NAPI on both ends of every node's link.
pub(super) fn in_threads(lab: &Lab) -> Result<()> {
    for node in lab.nodes() {
        in_thread(&node.netns()?, "eth0")?;
        in_thread(lab.bridge()?, &node.name())?;
    }
    Ok(())
}

fn in_thread(netns: &Netns, link: &str) -> Result<()> {
    // A veth uses NAPI only if it has GRO on and its peer has TSO off.
    netns.exec("ethtool", &["-K", link, "gro", "on", "tso", "off"])?;
    // `ip netns exec` mounts the namespace's own `/sys`.
    let script = format!("echo 1 > /sys/class/net/{link}/threaded");
    netns.exec("ip", &["netns", "exec", netns.name(), "sh", "-c", &script])?;
    Ok(())
}
