//! Why a session is down: the reason code, the message and the fix.

use std::fmt;
use std::time::Duration;

use ipnet::IpNet;

use crate::bgp::routes::MAX_COMMUNITIES;
use crate::bgp::wire::Code;
use crate::net::address::Family;
use crate::reason::Reason;
use crate::util::quote::quote;

/// Why a session failed, or cannot carry some routes. `Display` gives the message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The router answered the OPEN with Bad Peer AS.
    WrongLocalAsn {
        /// The AS number that the node sent.
        local_asn: u32,
    },
    /// The router's OPEN has another AS number than the peer.
    WrongPeerAsn {
        /// The peer's AS number.
        expected: u32,
        /// The router's AS number.
        actual: u32,
    },
    /// The router refused the connection, or closed or rejected it before the session was established.
    ConnectionRefused,
    /// The connection timed out although the router is up.
    WrongPassword,
    /// The connection timed out or could not be attempted, with this error.
    Unreachable(String),
    /// The passwords Secret has no usable password under this key.
    PasswordMissing(String),
    /// The router sent nothing for this long.
    HoldTimerExpired(Duration),
    /// BFD declared the router down.
    BfdDown,
    /// The router sent a NOTIFICATION that has no variant of its own.
    Notification {
        /// The error code.
        code: u8,
        /// The error subcode.
        subcode: u8,
        /// The shutdown communication (RFC 9003), unescaped.
        text: Option<String>,
    },
    /// The router violated the protocol by sending this, such as "a malformed OPEN".
    ProtocolError(String),
    /// The connection of an established session ended without a NOTIFICATION, with this error.
    ConnectionLost(String),
    /// The router accepts none of the peer's families.
    NoCommonFamily,
    /// The node has no address to use as the next hop of this family's routes.
    NoNextHop(Family),
    /// This route fits no UPDATE once the communities of this advertisement are added.
    TooManyCommunities(IpNet, String),
    /// A `BGPPeer` or `BGPAdvertisement` is invalid. The message names the object, the field and the value.
    InvalidConfig(String),
    /// The router read nothing for this long (RFC 9687).
    SendStalled(Duration),
}

impl Failure {
    /// The stable reason code, for status, metrics and logs.
    pub const fn reason(&self) -> &'static str {
        let (code, _) = self.texts();
        code
    }

    /// The reason code and the fix. The `const` blocks look both up at compile time, so that the texts of all other
    /// reasons are not linked into the speaker.
    const fn texts(&self) -> (&'static str, &'static str) {
        const fn of(reason: Reason) -> (&'static str, &'static str) {
            (reason.as_str(), reason.fix())
        }
        match self {
            Self::WrongLocalAsn { .. } => const { of(Reason::WrongLocalASN) },
            Self::WrongPeerAsn { .. } => const { of(Reason::WrongPeerASN) },
            Self::ConnectionRefused => const { of(Reason::ConnectionRefused) },
            Self::WrongPassword => const { of(Reason::WrongPassword) },
            Self::Unreachable(_) => const { of(Reason::Unreachable) },
            Self::PasswordMissing(_) => const { of(Reason::PasswordMissing) },
            Self::HoldTimerExpired(_) => const { of(Reason::HoldTimerExpired) },
            Self::BfdDown => const { of(Reason::BfdDown) },
            Self::Notification { .. } => const { of(Reason::Notification) },
            Self::ProtocolError(_) => const { of(Reason::ProtocolError) },
            Self::ConnectionLost(_) => const { of(Reason::ConnectionLost) },
            Self::NoCommonFamily => const { of(Reason::NoCommonFamily) },
            Self::NoNextHop(_) => const { of(Reason::NoNextHop) },
            Self::TooManyCommunities(..) => const { of(Reason::TooManyCommunities) },
            Self::InvalidConfig(_) => const { of(Reason::InvalidConfig) },
            Self::SendStalled(_) => const { of(Reason::SendStalled) },
        }
    }

    /// Whether a session can stay established despite the failure with this reason code. The speaker stops reporting
    /// such a failure once its cause is gone.
    pub fn is_survivable(reason: &str) -> bool {
        let survivable = [
            Reason::PasswordMissing,
            Reason::NoNextHop,
            Reason::TooManyCommunities,
        ];
        survivable.map(Reason::as_str).contains(&reason)
    }

    /// What the user can do about it.
    pub const fn fix(&self) -> &'static str {
        match self {
            Self::Notification { code, subcode, .. } => notification_fix(Code(*code, *subcode)),
            _ => {
                let (_, fix) = self.texts();
                fix
            }
        }
    }
}

const fn notification_fix(code: Code) -> &'static str {
    match code {
        Code::BAD_IDENTIFIER => "Set the BGPPeer's spec.routerID to one that the router does not use.",
        Code::UNACCEPTABLE_HOLD_TIME => "Raise the BGPPeer's spec.holdTimeSeconds to the router's minimum.",
        Code::UNSUPPORTED_CAPABILITY => {
            "Activate one of the BGPPeer's spec.families for this neighbor on the router, and require no other \
             capability."
        }
        Code::MAXIMUM_PREFIXES => {
            "Raise the router's prefix limit for this neighbor, or set the BGPAdvertisement's \
             spec.aggregationLength."
        }
        // FRR 9.1 and later send this if IPv6 is negotiated on an interface without an IPv6 address.
        Code(6, 0) => {
            "Read the router's log. If its interface has no IPv6 address, set the BGPPeer's spec.families to [IPv4]."
        }
        _ => const { Reason::Notification.fix() },
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongLocalAsn { local_asn } => {
                write!(f, "The router rejected this node's AS number {local_asn}.")
            }
            Self::WrongPeerAsn { expected, actual } => {
                write!(f, "The router's AS number is {actual}, not {expected}.")
            }
            Self::ConnectionRefused => {
                f.write_str("The router refused the connection: BGP is off, or this node is not its neighbor.")
            }
            Self::WrongPassword => f.write_str(
                "The router is up but ignores the connection: the passwords differ, only one side has a password, \
                 or a firewall drops BGP.",
            ),
            Self::Unreachable(error) => write!(f, "The router is unreachable: {error}."),
            Self::PasswordMissing(key) => {
                let key = quote(key);
                write!(f, "The Secret ferrolb-bgp has no usable password under the key {key}.")
            }
            Self::HoldTimerExpired(time) => write!(f, "The router sent nothing for {} s.", time.as_secs()),
            Self::BfdDown => f.write_str("BFD declared the router down."),
            Self::Notification { code, subcode, text } => {
                write!(f, "The router ended the session with NOTIFICATION {code}/{subcode}")?;
                if let Some(name) = Code(*code, *subcode).name() {
                    write!(f, " ({name})")?;
                }
                if let Some(text) = text {
                    write!(f, ": {text:?}")?;
                }
                f.write_str(".")
            }
            Self::ProtocolError(what) => write!(f, "The router sent {what}."),
            Self::ConnectionLost(error) => write!(f, "The connection to the router was lost: {error}."),
            Self::NoCommonFamily => f.write_str("The router accepts none of the peer's IP families."),
            Self::NoNextHop(family) => write!(
                f,
                "{0} routes are not advertised: the node has no {0} address to use as their next hop.",
                family.as_str()
            ),
            Self::TooManyCommunities(prefix, advertisement) => write!(
                f,
                "The route {prefix} is not advertised: spec.communities of BGPAdvertisement {advertisement} and of \
                 the route's other advertisements have more than {MAX_COMMUNITIES} entries together."
            ),
            Self::InvalidConfig(message) => f.write_str(message),
            Self::SendStalled(time) => write!(f, "The router read nothing for {} s.", time.as_secs()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notification(code: u8, subcode: u8, text: Option<&str>) -> Failure {
        let text = text.map(str::to_owned);
        Failure::Notification { code, subcode, text }
    }

    #[test]
    fn names_a_notification_and_escapes_its_text() {
        assert_eq!(
            notification(6, 2, Some("back\n\u{1b}[2J \"soon\"")).to_string(),
            r#"The router ended the session with NOTIFICATION 6/2 (Administrative Shutdown): "back\n\u{1b}[2J \"soon\""."#
        );
    }

    #[test]
    fn falls_back_to_the_code_and_then_to_numbers() {
        let message = |code, subcode| notification(code, subcode, None).to_string();
        assert!(message(6, 99).ends_with("NOTIFICATION 6/99 (Cease)."));
        assert!(message(99, 1).ends_with("NOTIFICATION 99/1."));
    }

    #[test]
    fn names_the_field_that_fixes_a_notification() {
        for (code, subcode, field) in [
            (2, 3, "spec.routerID"),
            (2, 6, "spec.holdTimeSeconds"),
            (2, 7, "spec.families"),
            (6, 1, "spec.aggregationLength"),
        ] {
            assert!(notification(code, subcode, None).fix().contains(field), "{field}");
        }
    }
}
