//! Decodes only the parts of rtnetlink messages that the speaker uses.
//!
//! The library drops a whole link if one attribute fails to parse, which happens when a kernel extends a structure, and
//! reports that only through `log`. Parsing every route of a large table would also delay heartbeats.

use std::sync::atomic::{AtomicU64, Ordering};

use rtnetlink::packet_core::{
    DecodeError, NetlinkDeserializable, NetlinkHeader, NetlinkSerializable, NlasIterator, Parseable as _,
    ParseableParametrized as _,
};
use rtnetlink::packet_route::link::{InfoPortKind, LinkAttribute, LinkInfo};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

/// The size of `struct ifinfomsg`.
const LINK_HEADER: usize = 16;

/// An rtnetlink message, or `None` for an irrelevant one.
#[derive(Debug)]
pub(super) struct Message(pub(super) Option<RouteNetlinkMessage>);

impl NetlinkDeserializable for Message {
    type Error = DecodeError;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        static FAILURES: AtomicU64 = AtomicU64::new(0);
        let decoded = match (header.message_type, payload) {
            // The second byte is the prefix length: only default routes are used.
            (libc::RTM_NEWROUTE | libc::RTM_DELROUTE, [_, 1..=u8::MAX, ..]) => Ok(None),
            (libc::RTM_NEWLINK | libc::RTM_DELLINK, _) => decode_link(header, payload),
            _ => RouteNetlinkMessage::deserialize(header, payload).map(Some),
        };
        decoded.map(Self).inspect_err(|error| {
            let failures = FAILURES.fetch_add(1, Ordering::Relaxed) + 1;
            if failures.is_power_of_two() {
                tracing::warn!(
                    event = "netlink_decode_failed",
                    message_type = header.message_type,
                    failures,
                    %error,
                    "Skipped an undecodable netlink message; an interface, address or route may be missing"
                );
            }
        })
    }
}

impl NetlinkSerializable for Message {
    fn message_type(&self) -> u16 {
        self.0.as_ref().map_or(0, NetlinkSerializable::message_type)
    }

    fn buffer_len(&self) -> usize {
        self.0.as_ref().map_or(0, NetlinkSerializable::buffer_len)
    }

    fn serialize(&self, buffer: &mut [u8]) {
        if let Some(message) = &self.0 {
            message.serialize(buffer);
        }
    }
}

/// Decodes only a link's MAC address, name, master, carrier count and port kind.
fn decode_link(header: &NetlinkHeader, payload: &[u8]) -> Result<Option<RouteNetlinkMessage>, DecodeError> {
    let (fixed, attributes) = payload
        .split_at_checked(LINK_HEADER)
        .ok_or("truncated link header")?;
    let mut message = RouteNetlinkMessage::deserialize(header, fixed)?;
    let (RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link)) = &mut message else {
        return Ok(None);
    };
    for attribute in NlasIterator::new(attributes) {
        let attribute = attribute?;
        match attribute.kind() {
            libc::IFLA_ADDRESS | libc::IFLA_IFNAME | libc::IFLA_MASTER | libc::IFLA_CARRIER_UP_COUNT => {
                link.attributes.push(LinkAttribute::parse_with_param(
                    &attribute,
                    AddressFamily::Unspec,
                )?);
            }
            libc::IFLA_LINKINFO => {
                for info in NlasIterator::new(attribute.value()) {
                    let info = info?;
                    if info.kind() == libc::IFLA_INFO_SLAVE_KIND {
                        let kind = LinkInfo::PortKind(InfoPortKind::parse(&info)?);
                        link.attributes.push(LinkAttribute::LinkInfo(vec![kind]));
                    }
                }
            }
            _ => {}
        }
    }
    // Bridge port events (another family) and Wi-Fi events (no MAC) use the same message types but are not link states.
    let has_mac = link
        .attributes
        .iter()
        .any(|attribute| matches!(attribute, LinkAttribute::Address(_)));
    let is_link_state = has_mac && link.header.interface_family == AddressFamily::Unspec;
    Ok(is_link_state.then_some(message))
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_core::DefaultNla;

    use super::*;
    use crate::netlink::samples::{mk_default_route, mk_link, up};

    fn decode<T: NetlinkDeserializable>(message: &RouteNetlinkMessage) -> Result<T, T::Error> {
        let mut header = NetlinkHeader::default();
        header.message_type = message.message_type();
        let mut payload = vec![0; message.buffer_len()];
        message.serialize(&mut payload);
        T::deserialize(&header, &payload)
    }

    #[test]
    fn link_survives_an_undecodable_unused_attribute() {
        let mut link = mk_link(2, "eth0", up());
        link.attributes.extend([
            LinkAttribute::Controller(9),
            LinkAttribute::LinkInfo(vec![LinkInfo::PortKind(InfoPortKind::Vrf)]),
        ]);
        let expected = RouteNetlinkMessage::NewLink(link.clone());
        link.attributes
            .push(LinkAttribute::Other(DefaultNla::new(libc::IFLA_MTU, vec![1])));
        let message = RouteNetlinkMessage::NewLink(link);
        assert!(decode::<RouteNetlinkMessage>(&message).is_err());
        assert_eq!(decode::<Message>(&message).unwrap().0, Some(expected));
    }

    #[test]
    fn skips_bridge_port_events_wifi_events_and_pod_routes() {
        let mut port = mk_link(2, "eth0", up());
        port.header.interface_family = AddressFamily::Bridge;
        let mut scan = mk_link(3, "wlan0", up());
        scan.attributes.truncate(1);
        let mut route = mk_default_route(Vec::new());
        route.header.destination_prefix_length = 32;
        for message in [
            RouteNetlinkMessage::DelLink(port),
            RouteNetlinkMessage::NewLink(scan),
            RouteNetlinkMessage::NewRoute(route),
        ] {
            assert_eq!(decode::<Message>(&message).unwrap().0, None);
        }
    }
}
