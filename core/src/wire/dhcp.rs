//! Parses the DHCPREQUEST that a client broadcasts to accept an offer (RFC 2131).
//!
//! Such a request for a VIP shows that a DHCP server's range overlaps a pool.

use std::net::Ipv4Addr;

use crate::wire::DropReason;

/// The bytes before the DHCP options: an IPv4 header without options, UDP, the fixed fields and the magic cookie.
const HEADERS_LENGTH: usize = 20 + 8 + 236 + 4;
/// The DHCP server port.
const PORT: u16 = 67;
const COOKIE: [u8; 4] = [99, 130, 83, 99];

const OPTION_PAD: u8 = 0;
const OPTION_REQUESTED_ADDRESS: u8 = 50;
const OPTION_MESSAGE_TYPE: u8 = 53;
const OPTION_SERVER: u8 = 54;
const OPTION_END: u8 = 255;
const REQUEST: u8 = 3;

/// An offer that a client has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Lease {
    /// The requested address.
    pub address: Ipv4Addr,
    /// The server identifier.
    pub server: Ipv4Addr,
}

impl Lease {
    /// Parses an Ethernet payload.
    ///
    /// # Errors
    ///
    /// If the payload is not a DHCPREQUEST that accepts an offer.
    pub fn parse(payload: &[u8]) -> Result<Self, DropReason> {
        let (headers, options) = payload
            .split_first_chunk::<HEADERS_LENGTH>()
            .ok_or(DropReason::Truncated)?;
        // IPv4 with a header of 20 bytes, and protocol 17 (UDP).
        let [0x45, _, _, _, _, _, _, _, _, 17, ..] = *headers else {
            return Err(DropReason::NotDhcp);
        };
        let destination_port = headers.get(22..24);
        if destination_port != Some(&PORT.to_be_bytes()) || headers.last_chunk() != Some(&COOKIE) {
            return Err(DropReason::NotDhcp);
        }
        let option = |kind| find(options, kind);
        let address = |kind| {
            let octets = option(kind)?.first_chunk::<4>()?;
            Some(Ipv4Addr::from(*octets))
        };
        match (
            option(OPTION_MESSAGE_TYPE),
            address(OPTION_REQUESTED_ADDRESS),
            address(OPTION_SERVER),
        ) {
            (Some([REQUEST]), Some(address), Some(server)) => Ok(Self { address, server }),
            _ => Err(DropReason::NotDhcp),
        }
    }
}

/// The value of the first option of a kind.
fn find(mut options: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        match *options {
            [OPTION_PAD, ref rest @ ..] => options = rest,
            [OPTION_END, ..] => return None,
            [kind, length, ref rest @ ..] => {
                let (value, rest) = rest.split_at_checked(usize::from(length))?;
                if kind == wanted {
                    return Some(value);
                }
                options = rest;
            }
            [] | [_] => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::testing::dhcp_request;

    #[test]
    fn parses_requested_address_and_server() {
        let expected = Lease {
            address: Ipv4Addr::new(192, 0, 2, 200),
            server: Ipv4Addr::new(192, 0, 2, 1),
        };
        assert_eq!(Lease::parse(&dhcp_request()), Ok(expected));
    }

    #[test]
    fn rejects_other_messages() {
        for (at, value) in [
            (9, 6),
            (23, 68),
            (HEADERS_LENGTH - 1, 0),
            (HEADERS_LENGTH + 2, 1),
            (HEADERS_LENGTH + 4, 51),
        ] {
            let mut payload = dhcp_request();
            payload[at] = value;
            assert_eq!(Lease::parse(&payload), Err(DropReason::NotDhcp), "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn never_panics_on_arbitrary_options(options in prop::collection::vec(any::<u8>(), 0..64)) {
            let mut payload = dhcp_request();
            payload.truncate(HEADERS_LENGTH);
            payload.extend(options);
            let _ = Lease::parse(&payload);
        }
    }
}
