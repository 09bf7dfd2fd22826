//! The NOTIFICATION message (RFC 4271, section 4.5).
//!
//! Codes stay numbers, because `netgauze-bgp-pkt` rejects a message whose code it does not know.

use netgauze_bgp_pkt::iana::BgpMessageType;

use super::{HEADER, MARKER};

/// An error code and its subcode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Code(pub(crate) u8, pub(crate) u8);

/// The error that ends a session.
#[derive(Debug)]
pub(crate) struct Notification {
    pub(crate) code: Code,
    data: Vec<u8>,
}

impl Code {
    pub(crate) const NOT_SYNCHRONIZED: Self = Self(1, 1);
    pub(crate) const BAD_MESSAGE_LENGTH: Self = Self(1, 2);
    pub(crate) const BAD_MESSAGE_TYPE: Self = Self(1, 3);
    pub(crate) const MALFORMED_OPEN: Self = Self(2, 0);
    pub(crate) const UNSUPPORTED_VERSION: Self = Self(2, 1);
    pub(crate) const BAD_PEER_AS: Self = Self(2, 2);
    pub(crate) const BAD_IDENTIFIER: Self = Self(2, 3);
    pub(crate) const UNSUPPORTED_PARAMETER: Self = Self(2, 4);
    pub(crate) const UNACCEPTABLE_HOLD_TIME: Self = Self(2, 6);
    pub(crate) const UNSUPPORTED_CAPABILITY: Self = Self(2, 7);
    pub(crate) const HOLD_TIMER_EXPIRED: Self = Self(4, 0);
    pub(crate) const UNEXPECTED_IN_OPEN_SENT: Self = Self(5, 1);
    pub(crate) const UNEXPECTED_IN_OPEN_CONFIRM: Self = Self(5, 2);
    pub(crate) const UNEXPECTED_IN_ESTABLISHED: Self = Self(5, 3);
    pub(crate) const MAXIMUM_PREFIXES: Self = Self(6, 1);
    pub(crate) const ADMINISTRATIVE_SHUTDOWN: Self = Self(6, 2);
    pub(crate) const PEER_DECONFIGURED: Self = Self(6, 3);
    pub(crate) const ADMINISTRATIVE_RESET: Self = Self(6, 4);
    pub(crate) const CONNECTION_REJECTED: Self = Self(6, 5);
    pub(crate) const CONFIGURATION_CHANGE: Self = Self(6, 6);
    pub(crate) const BFD_DOWN: Self = Self(6, 10);

    /// IANA's name of the subcode, or else of the code.
    pub(crate) const fn name(self) -> Option<&'static str> {
        Some(match self {
            Self(1, _) => "Message Header Error",
            Self::UNSUPPORTED_VERSION => "Unsupported Version Number",
            Self::BAD_IDENTIFIER => "Bad BGP Identifier",
            Self::UNSUPPORTED_PARAMETER => "Unsupported Optional Parameter",
            Self::UNACCEPTABLE_HOLD_TIME => "Unacceptable Hold Time",
            Self::UNSUPPORTED_CAPABILITY => "Unsupported Capability",
            Self(2, 11) => "Role Mismatch",
            Self(2, _) => "OPEN Message Error",
            Self(3, 8) => "Invalid NEXT_HOP Attribute",
            Self(3, 11) => "Malformed AS_PATH",
            Self(3, _) => "UPDATE Message Error",
            Self(4, _) => "Hold Timer Expired",
            Self(5, _) => "Finite State Machine Error",
            Self::MAXIMUM_PREFIXES => "Maximum Number of Prefixes Reached",
            Self::ADMINISTRATIVE_SHUTDOWN => "Administrative Shutdown",
            Self::PEER_DECONFIGURED => "Peer De-configured",
            Self::ADMINISTRATIVE_RESET => "Administrative Reset",
            Self::CONNECTION_REJECTED => "Connection Rejected",
            Self::CONFIGURATION_CHANGE => "Other Configuration Change",
            Self(6, 7) => "Connection Collision Resolution",
            Self(6, 8) => "Out of Resources",
            Self(6, 9) => "Hard Reset",
            Self::BFD_DOWN => "BFD Down",
            Self(6, _) => "Cease",
            Self(7, _) => "ROUTE-REFRESH Message Error",
            Self(8, _) => "Send Hold Timer Expired",
            _ => return None,
        })
    }
}

impl Notification {
    pub(crate) fn new(code: Code, data: &[u8]) -> Self {
        let data = data.to_vec();
        Self { code, data }
    }

    /// Parses a body, whose minimum length the header check has ensured.
    pub(super) fn parse(body: &[u8]) -> Self {
        match body {
            [code, subcode, data @ ..] => Self::new(Code(*code, *subcode), data),
            _ => Self::new(Code(0, 0), &[]),
        }
    }

    /// The shutdown communication (RFC 9003, section 2), if there is a well-formed one.
    pub(crate) fn text(&self) -> Option<String> {
        if !matches!(
            self.code,
            Code::ADMINISTRATIVE_SHUTDOWN | Code::ADMINISTRATIVE_RESET
        ) {
            return None;
        }
        let (length, rest) = self.data.split_first()?;
        let text = str::from_utf8(rest.get(..usize::from(*length))?).ok()?;
        (!text.is_empty()).then(|| text.to_owned())
    }

    /// Appends the message.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let Code(code, subcode) = self.code;
        let length = u16::try_from(HEADER + 2 + self.data.len()).unwrap_or(u16::MAX);
        out.extend(MARKER);
        out.extend(length.to_be_bytes());
        out.extend([u8::from(BgpMessageType::Notification), code, subcode]);
        out.extend_from_slice(&self.data);
    }
}
