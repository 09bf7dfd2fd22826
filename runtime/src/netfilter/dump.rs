//! Reads the set elements and rules of nftables.
//!
//! For each item of a list that it parses, the netlink library eagerly formats an error message that contains the
//! whole list, which takes quadratic time. This module therefore splits lists itself.

use std::io;
use std::time::Duration;

use netlink_packet_core::{NLM_F_DUMP, NetlinkBuffer, NlaBuffer, NlasIterator, Parseable as _};
use netlink_packet_netfilter::NetfilterMessageInner::NfTables;
use netlink_packet_netfilter::nftables::{
    DataAttribute, NfTablesMessage as Message, RuleMessage, SetElementAttribute, SetElementMessage,
};

use super::{Socket, decode};

const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_RULE_USERDATA: u16 = 7;

/// The size of `struct nfgenmsg`, which precedes the attributes.
const HEADER_BYTES: usize = 4;

impl Socket {
    /// Passes each element of a set to `visit`.
    pub fn elements(
        &self,
        set: SetElementMessage,
        mut visit: impl FnMut(Vec<SetElementAttribute>),
    ) -> io::Result<()> {
        self.dump(Message::GetSetElement(set), NFTA_SET_ELEM_LIST_ELEMENTS, |list| {
            for element in attributes(list) {
                let parsed = attributes(element.value()).flat_map(|field| SetElementAttribute::parse(&field));
                visit(parsed.collect());
            }
        })
    }

    /// The keys of a set, except those that expire later than `within` from now. Errors are ignored, so keys may be
    /// missing.
    pub fn keys(&self, set: SetElementMessage, within: Duration) -> Vec<Vec<u8>> {
        let expires_later = |attribute: &SetElementAttribute| match attribute {
            SetElementAttribute::Expiration(millis) => Duration::from_millis(*millis) > within,
            _ => false,
        };
        let mut keys = Vec::new();
        let _ = self.elements(set, |element| {
            if !element.iter().any(expires_later) {
                keys.extend(element.into_iter().find_map(|attribute| match attribute {
                    SetElementAttribute::Key(DataAttribute::Value(key)) => Some(key),
                    _ => None,
                }));
            }
        });
        keys
    }

    /// Passes the user data of each rule to `visit`, also if it is empty.
    pub fn user_data(&self, rules: RuleMessage, visit: impl FnMut(&[u8])) -> io::Result<()> {
        self.dump(Message::GetRule(rules), NFTA_RULE_USERDATA, visit)
    }

    /// Passes the value of one attribute of each reply to `visit`.
    fn dump(&self, request: Message, kind: u16, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        self.exchange(NfTables(request), NLM_F_DUMP, |bytes| {
            let frame = NetlinkBuffer::new(bytes);
            // Control messages report an error or the end of the dump.
            if i32::from(frame.message_type()) < libc::NLMSG_MIN_TYPE {
                return decode(bytes, drop);
            }
            let body = frame.payload().get(HEADER_BYTES..).unwrap_or_default();
            let found = attributes(body).find(|attribute| attribute.kind() == kind);
            visit(found.as_ref().map(NlaBuffer::value).unwrap_or_default());
            Ok(())
        })
    }
}

fn attributes(bytes: &[u8]) -> impl Iterator<Item = NlaBuffer<&[u8]>> {
    NlasIterator::new(bytes).map_while(Result::ok)
}
