//! The interfaces of this node as the kernel reports them, kept up to date.
//!
//! A dump fills a cache, and link and address events update it, so pod churn costs no dump. Lost events and changes to
//! default routes start over with a new subscription and dump. `reduce` decides which links are usable.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::net::interface::{IfIndex, Interface};
use futures::StreamExt as _;
use ipnet::IpNet;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{AsyncSocket as _, SocketAddr};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use message::Message;

mod cache;
mod dump;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod message;
pub(crate) mod neighbors;
mod reduce;
#[cfg(any(test, feature = "fuzz"))]
mod samples;

/// Debounce delay, so that a link that comes up with its addresses and routes causes one update. Changes must take
/// effect within 100 ms.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// A dump takes milliseconds, so a timeout means that a reply was lost.
const DUMP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after a default route's expiry the routes are dumped again. A route that is dumped just as it expires
/// looks permanent.
const EXPIRY_MARGIN: Duration = Duration::from_millis(100);
/// Delay before reconnecting. The last published list stays in effect meanwhile.
const RETRY: Duration = Duration::from_secs(1);

/// The netlink groups that affect the interface list.
const GROUPS: [MulticastGroup; 5] = [
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
];

/// The usable interfaces of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Interfaces {
    /// Up, with carrier, not dormant, Ethernet with ARP, not enslaved; ordered by index.
    pub usable: Vec<Interface>,
    /// Each interface's carrier-up count. An increase reveals a link flap that left no other trace.
    pub carrier_ups: BTreeMap<IfIndex, u32>,
    /// Subnets of links that would be usable if they were up and had a carrier; ordered.
    pub away: Vec<IpNet>,
}

/// The published interface list; `None` until the first dump is complete.
pub type InterfacesWatch = watch::Receiver<Option<Arc<Interfaces>>>;

/// Why a netlink connection ended. The last published list stays in effect.
#[derive(Debug, thiserror::Error)]
enum NetlinkError {
    #[error("opening a netlink socket: {0}")]
    Open(#[from] std::io::Error),
    #[error("reading from the kernel: {0}")]
    Dump(#[from] rtnetlink::Error),
    #[error("a dump was not complete after {} s", DUMP_TIMEOUT.as_secs())]
    Timeout,
    #[error("concurrent changes kept interrupting a dump")]
    Interrupted,
    #[error("the connection closed")]
    Closed,
}

impl Interfaces {
    /// Looks up a usable interface.
    pub fn get(&self, index: IfIndex) -> Option<&Interface> {
        self.usable.iter().find(|interface| interface.index == index)
    }

    /// `usable` and `away` if the `failed` interfaces count as down.
    pub(crate) fn without(&self, failed: &BTreeSet<IfIndex>) -> (Vec<Interface>, Vec<IpNet>) {
        let usable = self.usable.iter().cloned();
        let (failed, working): (Vec<_>, Vec<_>) = usable.partition(|link| failed.contains(&link.index));
        let subnets = failed.into_iter().flat_map(|link| link.addresses);
        (working, self.away.iter().copied().chain(subnets).collect())
    }
}

/// Publishes the interfaces of this network namespace, at once and after each change, for as long
/// as it is polled. Dropping it is safe at any time.
pub async fn run(interfaces: watch::Sender<Option<Arc<Interfaces>>>) -> Infallible {
    loop {
        if let Err(error) = follow(&interfaces).await {
            tracing::warn!(event = "netlink_disconnected", %error, "Lost the connection to netlink");
            sleep(RETRY).await;
        }
    }
}

/// Subscribes, dumps, and applies events until another dump is needed. Events from before a loss are dropped with the
/// socket, so they cannot overwrite a newer dump.
async fn follow(interfaces: &watch::Sender<Option<Arc<Interfaces>>>) -> Result<(), NetlinkError> {
    let (mut connection, _handle, mut events) = rtnetlink::proto::new_connection::<Message>(NETLINK_ROUTE)?;
    // Group N is bit N - 1 of the subscription mask.
    let groups = GROUPS
        .iter()
        .fold(0, |mask, group| mask | 1 << (*group as u32 - 1));
    connection
        .socket_mut()
        .socket_mut()
        .bind(&SocketAddr::new(0, groups))?;
    // Aborts the connection on return.
    let mut task = JoinSet::new();
    task.spawn(connection);
    let mut cache = timeout(DUMP_TIMEOUT, dump::dump())
        .await
        .map_err(|_| NetlinkError::Timeout)??;
    publish(interfaces, cache.interfaces());
    let expiry = cache
        .first_expiry()
        .map(|left| Instant::now() + left + EXPIRY_MARGIN);
    loop {
        let left = expiry.map_or(Duration::MAX, |at| at.duration_since(Instant::now()));
        let Ok(first) = timeout(left, events.next()).await else {
            // A default route has expired, unless it was renewed. Only a dump can tell.
            return Ok(());
        };
        let (first, _sender) = first.ok_or(NetlinkError::Closed)?;
        let is_irrelevant = matches!(first.payload, NetlinkPayload::InnerMessage(Message(None)));
        if is_irrelevant {
            continue;
        }
        sleep(DEBOUNCE).await;
        let queued = std::iter::successors(Some(first), |_| {
            events.try_recv().ok().map(|(event, _sender)| event)
        });
        for event in queued {
            match event.payload {
                NetlinkPayload::InnerMessage(Message(Some(event))) if cache.needs_dump(&event) => {
                    return Ok(());
                }
                NetlinkPayload::InnerMessage(Message(Some(event))) => cache.apply(event),
                NetlinkPayload::Overrun(_) => {
                    tracing::info!(
                        event = "netlink_overrun",
                        "Netlink receive buffer overflowed; reloading all interfaces"
                    );
                    return Ok(());
                }
                _ => {}
            }
        }
        publish(interfaces, cache.interfaces());
    }
}

fn publish(interfaces: &watch::Sender<Option<Arc<Interfaces>>>, current: Interfaces) {
    interfaces.send_if_modified(|published| {
        let is_new = published.as_deref() != Some(&current);
        if is_new {
            tracing::debug!(interfaces = ?current.usable, "Interfaces changed");
            *published = Some(Arc::new(current));
        }
        is_new
    });
}
