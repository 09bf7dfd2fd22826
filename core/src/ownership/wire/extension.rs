//! Optional messages that add data to gossip without breaking older speakers. See `docs/contributing/gossip.md`.

use crate::codec::append;

/// The message kind reserved for extensions. Release 0.1.0 drops messages of an unknown kind.
const KIND: u8 = 0x7f;

/// An optional message, sent like a [`Message`](super::message::Message). A receiver skips IDs that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Extension<'a> {
    /// Identifies the format of `data`. IDs are listed in `docs/contributing/gossip.md` and never reused.
    pub id: u32,
    /// The rest of the message.
    pub data: &'a [u8],
}

impl<'a> Extension<'a> {
    /// Encodes the extension for [`Membership::send`](crate::membership::Membership::send).
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = append(vec![KIND], &self.id);
        bytes.extend(self.data);
        bytes
    }

    /// Decodes an extension with any ID; `None` if the bytes are something else.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let body = bytes.strip_prefix(&[KIND])?;
        let (id, data) = postcard::take_from_bytes(body).ok()?;
        Some(Self { id, data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_golden_bytes() {
        let extension = Extension {
            id: 300,
            data: b"new",
        };
        assert_eq!(extension.encode(), b"\x7f\xac\x02new");
        assert_eq!(Extension::decode(b"\x7f\xac\x02new"), Some(extension));
    }

    #[test]
    fn rejects_other_kinds_and_truncated_ids() {
        for bytes in [b"".as_slice(), b"\x09\x04", b"\x0f\x01", b"\x7f", b"\x7f\xac"] {
            assert_eq!(Extension::decode(bytes), None, "{bytes:?}");
        }
    }
}
