//! Finds a VIP's owner by ARP or NDP, which works for any program that announces it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use super::{HaLab, HaNode};
use crate::lab::frames::FramePort;
use crate::lab::host::Host;
use crate::lab::{clock, eventually};
use crate::timeouts::RECONCILE;

/// How long the first reply may take.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The polling interval, and how long to listen for other hosts after the first reply.
const PAUSE: Duration = Duration::from_millis(30);

impl HaLab {
    /// The MAC addresses that answer one request for an address. The router asks, so that the replies do not
    /// refresh the client's neighbor cache.
    pub async fn responders(&self, address: IpAddr) -> Result<BTreeSet<String>> {
        let router = Host::new(&self.lan.router);
        let port = FramePort::open(router.netns(), "eth0")?;
        router.forget_neighbor(address)?;
        router.ask_for(address)?;
        let (asked, mut responders) = (clock::now(), BTreeSet::new());
        loop {
            let is_last = !responders.is_empty() || asked.elapsed() >= TIMEOUT;
            sleep(PAUSE).await;
            while let Some(frame) = port.next_queued()? {
                responders.extend(responder(&frame.bytes, address));
            }
            if is_last {
                return Ok(responders);
            }
        }
    }

    /// The node that answers for a VIP. Fails unless exactly one host does.
    pub async fn answering(&self, vip: IpAddr) -> Result<&HaNode> {
        let responders = self.responders(vip).await?;
        ensure!(
            responders.len() == 1,
            "{} hosts answer for {vip}: {responders:?}",
            responders.len()
        );
        let node = self
            .nodes
            .iter()
            .find(|node| responders.contains(&node.lan().mac()));
        node.with_context(|| format!("{responders:?} answers for {vip} and is not a node"))
    }

    /// Like [`HaLab::answering`], but all started programs must also be ready and agree.
    pub async fn owner(&self, vip: IpAddr) -> Result<&HaNode> {
        let programs = Vec::from_iter(self.nodes.iter().filter(|node| node.program().is_started()));
        for node in &programs {
            node.program().process()?.check_running()?;
        }
        let owner = self.answering(vip).await?;
        for node in programs {
            node.check_follows(owner, vip).await?;
        }
        Ok(owner)
    }

    /// Waits until a VIP has an [owner](HaLab::owner) other than `previous`.
    pub async fn wait_owner(&self, vip: IpAddr, previous: Option<&HaNode>) -> Result<&HaNode> {
        eventually(RECONCILE, &format!("{vip} has one owner"), async || {
            let owner = self.owner(vip).await?;
            ensure!(Some(owner) != previous, "{} is still the owner", owner.name());
            Ok(owner)
        })
        .await
    }
}

/// The source of an ARP reply (RFC 826) or a Neighbor Advertisement (RFC 4861 section 4.4) for this address.
fn responder(frame: &[u8], address: IpAddr) -> Option<String> {
    let has = |offset: usize, bytes: &[u8]| frame.get(offset..).is_some_and(|rest| rest.starts_with(bytes));
    let is_answer = match address {
        // EtherType, operation and sender address.
        IpAddr::V4(address) => has(12, &[0x08, 0x06]) && has(20, &[0, 2]) && has(28, &address.octets()),
        // EtherType, next header, ICMPv6 type and target address.
        IpAddr::V6(address) => {
            has(12, &[0x86, 0xdd]) && has(20, &[58]) && has(54, &[136]) && has(62, &address.octets())
        }
    };
    let source = frame.get(6..12)?.iter().map(|byte| format!("{byte:02x}"));
    is_answer.then(|| Vec::from_iter(source).join(":"))
}
