//! The OPEN message (RFC 4271, section 4.2) and its capabilities (RFC 5492).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::capabilities::{
    BgpCapability, FourOctetAsCapability, GracefulRestartAddressFamily, GracefulRestartCapability,
    MultiProtocolExtensionsCapability,
};
use netgauze_bgp_pkt::iana::BgpCapabilityCode;
use netgauze_bgp_pkt::open::{BGP_VERSION, BgpOpenMessage, BgpOpenMessageParameter};
use netgauze_parse_utils::error::ParseError;
use netgauze_parse_utils::reader::SliceReader;
use netgauze_parse_utils::traits::ParseFrom;

use super::{AS_TRANS, Code, Notification, Violation, address_type, family_of, write};
use crate::bgp::RESTART_SECONDS;
use crate::net::address::Family;

/// The optional parameter that holds capabilities.
const CAPABILITIES: u8 = 2;
/// In place of the first optional parameter, announces two-octet lengths (RFC 9072, section 2).
const EXTENDED_LENGTH: u8 = 255;

/// The parts of an OPEN that a session negotiates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Open {
    pub(crate) asn: u32,
    pub(crate) hold_seconds: u16,
    pub(crate) router_id: Ipv4Addr,
    pub(crate) families: BTreeSet<Family>,
    pub(crate) has_four_octet_as: bool,
    /// Whether to offer graceful restart. Always false in a parsed OPEN: the speaker keeps none of the router's
    /// routes, so the router's capability does not matter.
    pub(crate) has_graceful_restart: bool,
}

impl Open {
    /// Parses a body (RFC 4271, section 6.2).
    ///
    /// `netgauze-bgp-pkt` parses only the capabilities in use. Its parser of the whole message would reject valid
    /// OPENs: those with an unknown address family, extended lengths, or a multicast identifier (RFC 6286).
    pub(super) fn parse(body: &[u8]) -> Result<Self, Violation> {
        let mut reader = SliceReader::new(body);
        let version = reader.read_u8()?;
        if version != BGP_VERSION {
            let what = format!("an OPEN for BGP version {version}");
            return Err(Violation::new(
                Code::UNSUPPORTED_VERSION,
                &[0, BGP_VERSION],
                &what,
            ));
        }
        let mut open = Self {
            asn: u32::from(reader.read_u16_be()?),
            hold_seconds: reader.read_u16_be()?,
            router_id: Ipv4Addr::from(reader.read_u32_be()?),
            families: BTreeSet::new(),
            has_four_octet_as: false,
            has_graceful_restart: false,
        };
        if matches!(open.hold_seconds, 1 | 2) {
            let what = format!("an OPEN with a hold time of {} s", open.hold_seconds);
            return Err(Violation::new(Code::UNACCEPTABLE_HOLD_TIME, &[], &what));
        }
        let mut is_multiprotocol = false;
        for (code, mut capability) in capabilities(reader)? {
            match BgpCapabilityCode::try_from(code) {
                Ok(BgpCapabilityCode::MultiProtocolExtensions) => {
                    is_multiprotocol = true;
                    let offer = MultiProtocolExtensionsCapability::parse(&mut capability).ok();
                    open.families
                        .extend(offer.and_then(|offer| family_of(offer.address_type())));
                }
                Ok(BgpCapabilityCode::FourOctetAs) => {
                    let offer = FourOctetAsCapability::parse(&mut capability).map_err(|_| malformed())?;
                    open.asn = offer.asn4();
                    open.has_four_octet_as = true;
                }
                _ => {}
            }
        }
        if !is_multiprotocol {
            open.families.insert(Family::V4);
        }
        Ok(open)
    }

    /// Appends the message. It also offers route refresh.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        // Forwarding does not depend on the speaker, so it is always preserved. The Restart State bit stays clear:
        // the speaker never waits for the router's routes, and a restarting router should wait for the speaker's.
        let preserved: Vec<_> = self
            .families
            .iter()
            .map(|family| GracefulRestartAddressFamily::new(true, address_type(*family)))
            .collect();
        let restart = GracefulRestartCapability::new(false, false, RESTART_SECONDS, preserved);
        let mut capabilities: Vec<_> = self.families.iter().copied().map(multiprotocol).collect();
        capabilities.push(BgpCapability::RouteRefresh);
        if self.has_graceful_restart {
            capabilities.push(BgpCapability::GracefulRestartCapability(restart));
        }
        if self.has_four_octet_as {
            capabilities.push(BgpCapability::FourOctetAs(FourOctetAsCapability::new(self.asn)));
        }
        let parameters = vec![BgpOpenMessageParameter::new_capabilities(capabilities)];
        let asn = u16::try_from(self.asn).unwrap_or(AS_TRANS);
        let message = BgpOpenMessage::new(asn, self.hold_seconds, self.router_id, parameters);
        write(&BgpMessage::Open(message), out);
    }

    /// The answer to a router that offers none of this OPEN's families (RFC 5492, section 5).
    pub(crate) fn unsupported_families(&self) -> Notification {
        let mut data = Vec::new();
        for family in &self.families {
            write(&multiprotocol(*family), &mut data);
        }
        Notification::new(Code::UNSUPPORTED_CAPABILITY, &data)
    }
}

/// Splits the optional parameters into capabilities: each one's code, and a reader of its length and value.
fn capabilities(mut reader: SliceReader<'_>) -> Result<Vec<(u8, SliceReader<'_>)>, Violation> {
    let mut length = u16::from(reader.read_u8()?);
    let is_extended = length > 0 && reader.peek_u8()? == EXTENDED_LENGTH;
    if is_extended {
        reader.read_u8()?;
        length = reader.read_u16_be()?;
    }
    if reader.remaining() != usize::from(length) {
        return Err(malformed());
    }
    let mut found = Vec::new();
    while !reader.is_empty() {
        let kind = reader.read_u8()?;
        if kind != CAPABILITIES {
            let what = format!("an OPEN with the unknown parameter {kind}");
            return Err(Violation::new(Code::UNSUPPORTED_PARAMETER, &[], &what));
        }
        let length = if is_extended {
            reader.read_u16_be()?
        } else {
            u16::from(reader.read_u8()?)
        };
        let mut parameter = reader.take_slice(usize::from(length))?;
        while !parameter.is_empty() {
            let code = parameter.read_u8()?;
            let length = usize::from(parameter.peek_u8()?);
            found.push((code, parameter.take_slice(1 + length)?));
        }
    }
    Ok(found)
}

fn multiprotocol(family: Family) -> BgpCapability {
    BgpCapability::MultiProtocolExtensions(MultiProtocolExtensionsCapability::new(address_type(family)))
}

fn malformed() -> Violation {
    Violation::new(Code::MALFORMED_OPEN, &[], "a malformed OPEN")
}

impl From<ParseError> for Violation {
    fn from(_: ParseError) -> Self {
        malformed()
    }
}
