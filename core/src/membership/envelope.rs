//! Authenticated encryption and replay protection for every datagram.
//!
//! ```text
//!  0        1        2        10       18       26                 n-16        n
//!  +--------+--------+--------+--------+--------+-------------------+----------+
//!  | version| key id | sender | boot   | counter| sealed payload    | tag      |
//!  +--------+--------+--------+--------+--------+-------------------+----------+
//!                    |<---------- nonce ------->|
//!  |<-------------- associated data ----------->|  plus the receiver, if bound to one
//! ```
//!
//! The XChaCha20-Poly1305 nonce consists of sender, boot ID and counter. It also identifies replays, and is unique
//! as long as a node never reuses a boot ID (invariant G4 in `docs/contributing/invariants.md`). Datagrams are
//! decrypted in place, and nothing is stored or allocated before authentication (G1, G3).
//!
//! A receiver that has just started cannot tell a replay from a new datagram. It therefore trusts a sender's counters
//! only after a handshake, in which the sender echoes the receiver's own boot ID (see `receive.rs`).
//!
//! [Glossary](crate::glossary): boot.

use std::collections::BTreeMap;

use chacha20poly1305::{AeadInOut, Tag, XNonce};
use smallvec::SmallVec;

use super::Rejected;
use super::identity::SenderId;
use super::keys::{Key, Keys};
use super::packet::{LastSeen, Packet};
use super::replay::Window;
use crate::k8s::node::Boot;
use crate::time::Time;

/// The layout above. A receiver that finds another version drops the datagram.
const VERSION: u8 = 1;

const SENDER_AT: usize = 2;
const BOOT_AT: usize = 10;
const COUNTER_AT: usize = 18;
const HEADER_LENGTH: usize = 26;
const TAG_LENGTH: usize = 16;

/// The longest datagram sent: the IPv6 minimum MTU of 1280 less the IPv6 and UDP headers, so that
/// no path needs to fragment it.
pub const MAX_DATAGRAM: usize = 1232;

/// What the envelope adds to a packet.
pub(super) const OVERHEAD: usize = HEADER_LENGTH + TAG_LENGTH;

/// Maximum authenticated senders tracked. Beyond it, the least recently heard is evicted and later gets a new
/// replay window.
const MAX_SENDERS: usize = 4096;

/// Encrypts outgoing packets.
#[derive(Debug)]
pub(super) struct Sealer {
    sender: SenderId,
    boot: Boot,
    /// The counter of the last sealed datagram. At a million a second it lasts half a million
    /// years.
    counter: u64,
}

/// Authenticates and decrypts incoming datagrams.
#[derive(Debug)]
pub(super) struct Opener {
    own: SenderId,
    senders: BTreeMap<SenderId, KnownSender>,
}

/// The state of a sender that completed the handshake.
#[derive(Debug)]
struct KnownSender {
    /// Its latest boot ID.
    boot: Boot,
    /// The counters accepted from that boot.
    window: Window,
    /// When the highest counter arrived.
    heard: Time,
}

/// An authentic datagram that is not a known replay.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Opened<'a> {
    pub(super) sender: SenderId,
    pub(super) boot: Boot,
    pub(super) counter: u64,
    pub(super) freshness: Freshness,
    pub(super) packet: Packet<'a>,
}

/// How recent an authentic datagram is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    /// The sender's newest datagram, which proves that it is alive.
    Latest,
    /// It arrived after a newer one.
    Reordered,
    /// The sender's boot has not completed the handshake, so this may be a replay.
    Unproven,
}

impl Sealer {
    pub(super) const fn new(sender: SenderId, boot: Boot) -> Self {
        Self {
            sender,
            boot,
            counter: 0,
        }
    }

    /// Encrypts a packet, bound to one receiver if `to` is set. Returns `None` if it does not fit in a datagram.
    pub(super) fn seal(&mut self, keys: &Keys, packet: &Packet<'_>, to: Option<SenderId>) -> Option<Vec<u8>> {
        let Key { id, cipher } = &keys.sealing;
        // Advance the counter first, so that no nonce is reused even if sealing fails below.
        self.counter = self.counter.checked_add(1)?;
        let mut datagram = Vec::with_capacity(256);
        datagram.extend([VERSION, *id]);
        datagram.extend(self.sender.0.to_be_bytes());
        datagram.extend(self.boot.0.to_be_bytes());
        datagram.extend(self.counter.to_be_bytes());
        let mut datagram = packet.append_to(datagram);
        if datagram.len() + TAG_LENGTH > MAX_DATAGRAM {
            return None;
        }
        let (header, payload) = datagram.split_at_mut_checked(HEADER_LENGTH)?;
        let nonce = nonce(header)?;
        let tag = cipher
            .encrypt_inout_detached(&nonce, &associated(header, to), payload.into())
            .ok()?;
        datagram.extend(tag);
        Some(datagram)
    }
}

impl Opener {
    pub(super) const fn new(own: SenderId) -> Self {
        Self {
            own,
            senders: BTreeMap::new(),
        }
    }

    /// Decrypts a datagram in place. An error changes no state, but may modify the buffer.
    pub(super) fn open<'a>(
        &mut self,
        keys: &Keys,
        datagram: &'a mut [u8],
        now: Time,
    ) -> Result<Opened<'a>, Rejected> {
        let (header, sealed) = datagram
            .split_at_mut_checked(HEADER_LENGTH)
            .ok_or(Rejected::Truncated)?;
        let length = sealed.len().checked_sub(TAG_LENGTH).ok_or(Rejected::Truncated)?;
        let (payload, tag) = sealed.split_at_mut_checked(length).ok_or(Rejected::Truncated)?;
        let &[version, key_id, ..] = &*header else {
            return Err(Rejected::Truncated);
        };
        if version != VERSION {
            return Err(Rejected::Version(version));
        }
        unseal(keys, key_id, header, self.own, payload, tag)?;

        let number = |at| number(header, at).ok_or(Rejected::Truncated);
        let sender = SenderId(number(SENDER_AT)?);
        let boot = Boot(number(BOOT_AT)?);
        let counter = number(COUNTER_AT)?;
        // Decode before advancing the window, so that an error changes no state.
        let packet = Packet::decode(payload).ok_or(Rejected::Malformed)?;
        if sender == self.own {
            return Err(Rejected::FromOurselves { boot });
        }
        let freshness = self.admit(sender, boot, counter, now)?;
        Ok(Opened {
            sender,
            boot,
            counter,
            freshness,
            packet,
        })
    }

    /// Records a completed handshake, and starts the sender's replay window at `counter`.
    pub(super) fn prove(&mut self, sender: SenderId, boot: Boot, counter: u64, now: Time) {
        if !self.senders.contains_key(&sender) && self.senders.len() >= MAX_SENDERS {
            self.evict_oldest();
        }
        let known = KnownSender {
            boot,
            window: Window::starting_at(counter),
            heard: now,
        };
        self.senders.insert(sender, known);
    }

    /// A sender's latest datagram and its arrival time.
    pub(super) fn latest(&self, of: SenderId) -> Option<(LastSeen, Time)> {
        let KnownSender { boot, window, heard } = self.senders.get(&of)?;
        let last_seen = LastSeen {
            of,
            boot: *boot,
            counter: window.highest(),
        };
        Some((last_seen, *heard))
    }

    /// When a sender's latest datagram arrived.
    pub(super) fn last_heard(&self, sender: SenderId) -> Option<Time> {
        self.senders.get(&sender).map(|known| known.heard)
    }

    /// Checks the boot ID and the replay window. Stores nothing for an unknown boot.
    fn admit(
        &mut self,
        sender: SenderId,
        boot: Boot,
        counter: u64,
        now: Time,
    ) -> Result<Freshness, Rejected> {
        // An unknown sender, or a known one with a newer boot, has yet to complete the handshake.
        let Some(known) = self.senders.get_mut(&sender).filter(|known| boot <= known.boot) else {
            return Ok(Freshness::Unproven);
        };
        if boot < known.boot {
            return Err(Rejected::StaleBoot {
                sender,
                boot,
                known: known.boot,
            });
        }
        known.window.accept(counter)?;
        if known.window.highest() == counter {
            known.heard = now;
            return Ok(Freshness::Latest);
        }
        Ok(Freshness::Reordered)
    }

    fn evict_oldest(&mut self) {
        let silent = self.senders.iter().min_by_key(|(_, known)| known.heard);
        if let Some(sender) = silent.map(|(sender, _)| *sender) {
            self.senders.remove(&sender);
        }
    }
}

/// Decrypts a payload in place, unless it is bound to a receiver other than `own`.
fn unseal(
    keys: &Keys,
    id: u8,
    header: &[u8],
    own: SenderId,
    payload: &mut [u8],
    tag: &[u8],
) -> Result<(), Rejected> {
    let nonce = nonce(header).ok_or(Rejected::Truncated)?;
    let tag = Tag::try_from(tag).map_err(|_| Rejected::Truncated)?;
    let mut known = false;
    for key in keys.by_id(id) {
        known = true;
        // The header does not say whether the datagram is bound to a receiver, so try both forms. The tag is checked
        // before a byte is decrypted, so the second try finds the payload intact.
        for receiver in [Some(own), None] {
            let associated = associated(header, receiver);
            let payload = (&mut *payload).into();
            if key
                .cipher
                .decrypt_inout_detached(&nonce, &associated, payload, &tag)
                .is_ok()
            {
                return Ok(());
            }
        }
    }
    Err(if known {
        Rejected::Unauthentic
    } else {
        Rejected::UnknownKey(id)
    })
}

/// The associated data: the header plus the receiver, if any, so that the datagram cannot be replayed to another
/// member.
fn associated(header: &[u8], receiver: Option<SenderId>) -> SmallVec<[u8; 36]> {
    let mut associated = SmallVec::from_slice(header);
    associated.extend(receiver.into_iter().flat_map(|receiver| receiver.0.to_be_bytes()));
    associated
}

/// The sender in the cleartext header.
pub(super) fn sender(datagram: &[u8]) -> Option<SenderId> {
    number(datagram, SENDER_AT).map(SenderId)
}

/// The sender, boot ID and counter from the header.
fn nonce(header: &[u8]) -> Option<XNonce> {
    XNonce::try_from(header.get(SENDER_AT..HEADER_LENGTH)?).ok()
}

/// Reads the big-endian `u64` at an offset in the header.
fn number(header: &[u8], at: usize) -> Option<u64> {
    let bytes = header.get(at..at + 8)?;
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

#[cfg(test)]
mod tests;
