//! Maps MAC addresses to IP addresses with the kernel's neighbor table. Sending gossip makes the kernel resolve
//! every peer, even if the datagrams are then dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::interface::MacAddress;
use futures::TryStreamExt as _;
use rtnetlink::packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage};
use tokio::time::{Instant, timeout};

use super::NetlinkError;

/// How long a dump is cached, so that forged frames cannot each trigger one.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// A dump normally takes under 1 ms, and the protocol loop waits for it.
const TIMEOUT: Duration = Duration::from_millis(10);

/// The IP addresses of other hosts, by their MAC addresses.
#[derive(Debug, Default)]
pub(crate) struct Neighbors {
    hosts: BTreeMap<MacAddress, BTreeSet<IpAddr>>,
    dumped_at: Option<Instant>,
}

impl Neighbors {
    /// The known IP addresses of a host. Uses the previous dump if a new one fails or times out.
    pub(crate) async fn addresses_of(&mut self, mac: MacAddress) -> BTreeSet<IpAddr> {
        if self
            .dumped_at
            .is_none_or(|dumped_at| dumped_at.elapsed() >= CACHE_TTL)
        {
            match timeout(TIMEOUT, dump()).await {
                Ok(Ok(hosts)) => self.hosts = hosts,
                Ok(Err(error)) => tracing::debug!(%error, "Failed to read the neighbor table"),
                Err(_) => tracing::debug!("Timed out reading the neighbor table"),
            }
            self.dumped_at = Some(Instant::now());
        }
        self.hosts.get(&mac).cloned().unwrap_or_default()
    }
}

async fn dump() -> Result<BTreeMap<MacAddress, BTreeSet<IpAddr>>, NetlinkError> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    // Ends when the handle is dropped, with this function.
    tokio::spawn(connection);
    let mut hosts: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    let mut entries = handle.neighbours().get().execute();
    while let Some(entry) = entries.try_next().await? {
        if let Some((mac, ip)) = host(&entry) {
            hosts.entry(mac).or_default().insert(ip);
        }
    }
    Ok(hosts)
}

/// The addresses of a complete Ethernet entry.
fn host(entry: &NeighbourMessage) -> Option<(MacAddress, IpAddr)> {
    let mut mac = None;
    let mut ip = None;
    for attribute in &entry.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => {
                mac = bytes.as_slice().try_into().ok().map(MacAddress);
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => ip = Some((*address).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => ip = Some((*address).into()),
            _ => {}
        }
    }
    Some((mac?, ip?))
}
