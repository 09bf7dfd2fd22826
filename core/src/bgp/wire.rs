//! BGP messages (RFC 4271, section 4), on top of `netgauze-bgp-pkt`.
//!
//! The router's UPDATEs are only framed, so its routes and attributes never reach a parser.

use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::iana::BgpMessageType;
use netgauze_bgp_pkt::route_refresh::BgpRouteRefreshMessage;
use netgauze_iana::address_family::AddressType;
use netgauze_parse_utils::WritablePdu;
use netgauze_parse_utils::reader::SliceReader;
use netgauze_parse_utils::traits::ParseFrom;

use crate::net::address::Family;

mod notification;
mod open;
mod update;

pub(crate) use notification::{Code, Notification};
pub(crate) use open::Open;
pub(crate) use update::{Action, Encoder};

/// The largest message. Extended messages (RFC 8654) are not offered.
pub(crate) const MAX_MESSAGE: usize = 4096;
const HEADER: usize = 19;
const MARKER: [u8; 16] = [0xff; 16];
/// Stands for a four-octet AS number in a two-octet field (RFC 6793, section 9).
const AS_TRANS: u16 = 23456;

/// A message from the router.
#[derive(Debug)]
pub(crate) enum Message {
    Open(Open),
    Update,
    Notification(Notification),
    Keepalive,
    /// A request to send a family's routes again (RFC 2918). `None` if the family is not IPv4 or IPv6 unicast.
    RouteRefresh(Option<Family>),
}

/// A protocol violation by the router.
#[derive(Debug)]
pub(crate) struct Violation {
    /// The answer.
    pub(crate) notification: Notification,
    /// What the router sent, as a noun phrase.
    pub(crate) what: String,
}

/// Splits a TCP stream into messages. It holds at most one.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    buffer: Vec<u8>,
}

impl Reader {
    /// Takes bytes from the front of `bytes` until a message is complete. After an error, the stream is unusable.
    pub(crate) fn read(&mut self, bytes: &mut &[u8]) -> Result<Option<Message>, Violation> {
        self.fill(HEADER, bytes);
        let Some(header) = self.buffer.first_chunk::<HEADER>() else {
            return Ok(None);
        };
        let (kind, length) = parse_header(*header)?;
        self.fill(length, bytes);
        let Some(body) = self.buffer.get(HEADER..length) else {
            return Ok(None);
        };
        let message = Message::parse(kind, body)?;
        self.buffer.clear();
        Ok(Some(message))
    }

    /// Moves bytes from the front of `bytes` to the buffer, until it holds `length` bytes or the input ends.
    fn fill(&mut self, length: usize, bytes: &mut &[u8]) {
        let missing = length.saturating_sub(self.buffer.len());
        let (head, rest) = bytes.split_at(missing.min(bytes.len()));
        self.buffer.extend_from_slice(head);
        *bytes = rest;
    }
}

/// Returns a message's type and length (RFC 4271, section 6.1).
fn parse_header(header: [u8; HEADER]) -> Result<(BgpMessageType, usize), Violation> {
    let [marker @ .., high, low, number] = header;
    if marker != MARKER {
        let what = "data that is not a BGP message";
        return Err(Violation::new(Code::NOT_SYNCHRONIZED, &[], what));
    }
    let Ok(kind) = BgpMessageType::try_from(number) else {
        let what = format!("a message of the unknown type {number}");
        return Err(Violation::new(Code::BAD_MESSAGE_TYPE, &[number], &what));
    };
    let lengths = match kind {
        BgpMessageType::Open => 29..=MAX_MESSAGE,
        BgpMessageType::Update | BgpMessageType::RouteRefresh => 23..=MAX_MESSAGE,
        BgpMessageType::Notification => 21..=MAX_MESSAGE,
        BgpMessageType::KeepAlive => HEADER..=HEADER,
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if !lengths.contains(&length) {
        let what = format!("a message of type {number} with the invalid length {length}");
        return Err(Violation::new(Code::BAD_MESSAGE_LENGTH, &[high, low], &what));
    }
    Ok((kind, length))
}

impl Message {
    fn parse(kind: BgpMessageType, body: &[u8]) -> Result<Self, Violation> {
        Ok(match kind {
            BgpMessageType::Open => Self::Open(Open::parse(body)?),
            BgpMessageType::Update => Self::Update,
            BgpMessageType::Notification => Self::Notification(Notification::parse(body)),
            BgpMessageType::KeepAlive => Self::Keepalive,
            BgpMessageType::RouteRefresh => {
                let request = BgpRouteRefreshMessage::parse(&mut SliceReader::new(body)).ok();
                Self::RouteRefresh(request.and_then(|request| family_of(request.address_type())))
            }
        })
    }

    /// The violation of sending this message in the wrong state (RFC 6608, section 4).
    pub(crate) fn unexpected(&self, code: Code) -> Violation {
        let (kind, name) = match self {
            Self::Open(_) => (BgpMessageType::Open, "OPEN"),
            Self::Update => (BgpMessageType::Update, "UPDATE"),
            Self::Notification(_) => (BgpMessageType::Notification, "NOTIFICATION"),
            Self::Keepalive => (BgpMessageType::KeepAlive, "KEEPALIVE"),
            Self::RouteRefresh(_) => (BgpMessageType::RouteRefresh, "ROUTE-REFRESH"),
        };
        Violation::new(code, &[u8::from(kind)], &format!("an unexpected {name}"))
    }
}

impl Violation {
    pub(crate) fn new(code: Code, data: &[u8], what: &str) -> Self {
        Self {
            notification: Notification::new(code, data),
            what: what.to_owned(),
        }
    }
}

/// Appends a KEEPALIVE.
pub(crate) fn write_keepalive(out: &mut Vec<u8>) {
    write(&BgpMessage::KeepAlive, out);
}

fn write<Error>(value: &impl WritablePdu<Error>, out: &mut Vec<u8>) {
    let is_written = value.write(out).is_ok();
    debug_assert!(is_written, "only I/O and an oversized OPEN can fail");
}

const fn address_type(family: Family) -> AddressType {
    match family {
        Family::V4 => AddressType::Ipv4Unicast,
        Family::V6 => AddressType::Ipv6Unicast,
    }
}

fn family_of(kind: AddressType) -> Option<Family> {
    Family::ALL
        .into_iter()
        .find(|family| address_type(*family) == kind)
}
