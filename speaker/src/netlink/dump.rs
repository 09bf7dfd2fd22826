//! Reads all links, addresses and default routes from the kernel.

use std::net::{Ipv4Addr, Ipv6Addr};

use futures::StreamExt as _;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::sys::SocketAddr;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use tokio::task::JoinSet;

use super::NetlinkError;
use super::cache::Cache;
use super::message::Message;

/// How often an interrupted dump is attempted before backing off.
const ATTEMPTS: usize = 10;

/// Fills a new cache. The dump has its own socket, because the library would take an event with the same sequence
/// number for the end of a dump.
pub(super) async fn dump() -> Result<Cache, NetlinkError> {
    tracing::debug!(event = "netlink_dump", "Reading all links, addresses and routes");
    let (mut connection, handle, _) = rtnetlink::proto::new_connection(NETLINK_ROUTE)?;
    // Have the library pass on the final `Done` message, which `read_table` needs to see that a dump is complete.
    connection.set_forward_done(true);
    // The connection does the socket's I/O. Dropping the `JoinSet` aborts it, however this function ends.
    let mut task = JoinSet::new();
    task.spawn(connection);
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let mut cache = Cache::default();
    for table in [
        RouteNetlinkMessage::GetLink(Default::default()),
        RouteNetlinkMessage::GetAddress(Default::default()),
        RouteNetlinkMessage::GetRoute(RouteMessageBuilder::<Ipv4Addr>::new().build()),
        RouteNetlinkMessage::GetRoute(RouteMessageBuilder::<Ipv6Addr>::new().build()),
    ] {
        let request = || {
            let payload = NetlinkPayload::InnerMessage(Message(Some(table.clone())));
            let replies = handle.request(NetlinkMessage::new(header, payload), SocketAddr::new(0, 0));
            replies.map_err(|_| NetlinkError::Closed)
        };
        for entry in read_table(request).await? {
            cache.apply(entry);
        }
    }
    Ok(cache)
}

/// Repeats a request until no concurrent change interrupts it, since an interrupted dump may omit unrelated entries.
async fn read_table<S>(
    mut request: impl FnMut() -> Result<S, NetlinkError>,
) -> Result<Vec<RouteNetlinkMessage>, NetlinkError>
where
    S: futures::Stream<Item = NetlinkMessage<Message>> + Unpin,
{
    for _ in 0..ATTEMPTS {
        let mut replies = request()?;
        let mut entries = Vec::new();
        let mut is_interrupted = false;
        loop {
            let reply = replies.next().await.ok_or(NetlinkError::Closed)?;
            is_interrupted |= reply.header.flags & NLM_F_DUMP_INTR != 0;
            match reply.payload {
                NetlinkPayload::InnerMessage(Message(entry)) => entries.extend(entry),
                NetlinkPayload::Error(error) => return Err(rtnetlink::Error::NetlinkError(error).into()),
                NetlinkPayload::Done(_) if is_interrupted => break,
                NetlinkPayload::Done(_) => return Ok(entries),
                _ => {}
            }
        }
    }
    Err(NetlinkError::Interrupted)
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;
    use crate::netlink::samples::{mk_link, up};

    #[tokio::test]
    async fn incomplete_dumps_are_never_used() {
        let link = |index| RouteNetlinkMessage::NewLink(mk_link(index, "eth0", up()));
        let replies = |index, flags| {
            let mut header = NetlinkHeader::default();
            header.flags = flags;
            stream::iter([
                NetlinkMessage::new(header, NetlinkPayload::InnerMessage(Message(Some(link(index))))),
                NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::Done(Default::default())),
            ])
        };
        let mut attempts = [replies(1, NLM_F_DUMP_INTR), replies(2, 0)].into_iter();
        let repeated = read_table(|| Ok(attempts.next().unwrap())).await;
        assert_eq!(repeated.unwrap(), [link(2)]);
        let interrupted = read_table(|| Ok(replies(1, NLM_F_DUMP_INTR))).await;
        assert!(matches!(interrupted, Err(NetlinkError::Interrupted)));
        let truncated = read_table(|| Ok(replies(1, 0).take(1))).await;
        assert!(matches!(truncated, Err(NetlinkError::Closed)));
    }
}
