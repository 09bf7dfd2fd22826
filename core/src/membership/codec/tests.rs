//! Tests of the packet wire format against golden bytes.

use foca::{Codec, Header, Member, Message, PostcardCodec, State};

use crate::codec::golden::assert_golden;
use crate::codec::{Wire, coverage};
use crate::k8s::node::Boot;
use crate::membership::envelope::{Opener, Sealer};
use crate::membership::identity::Identity;
use crate::membership::packet::{LastSeen, Packet};
use crate::membership::swim::Swim;
use crate::membership::{FailoverProfile, Keys, SenderId};
use crate::time::Time;

fn identities() -> [Identity; 3] {
    [
        ("n1", "192.0.2.1:7979"),
        ("n2", "[2001:db8::2]:7980"),
        ("n3", "192.0.2.3:7981"),
    ]
    .map(|(name, address)| Identity {
        name: name.into(),
        boot: Boot(1 << 60),
        renewal: 70_000,
        address: address.parse().unwrap(),
    })
}

#[rustfmt::skip]
fn packets() -> [(&'static str, Packet<'static>); 11] {
    let [n1, n2, _] = identities();
    let last_seen = LastSeen { of: SenderId::of(&n1.name), boot: n1.boot, counter: 1 << 40 };
    [
        ("swim", Packet::Swim(b"x")),
        ("ownership", Packet::Ownership(b"hello")),
        ("hello", Packet::Hello(n1)),
        ("welcome", Packet::Welcome { identity: n2, echo: Boot(300) }),
        ("leave", Packet::Leave),
        ("superseded", Packet::Superseded { target: last_seen.of, known: Boot(301), echo: Boot(300) }),
        ("beat", Packet::Heartbeat { next: 1000 }),
        ("ask", Packet::Ask(last_seen)),
        ("heard", Packet::Heard { last_seen, ago: 400 }),
        ("silent", Packet::Silent(last_seen)),
        ("reached", Packet::Reached),
    ]
}

#[test]
fn golden_samples_cover_every_case() {
    coverage::assert_complete(packets().map(|(_, packet)| super::Packet::from_internal(&packet)));
}

#[test]
fn packets_match_golden_bytes() {
    let encoded = packets().map(|(name, packet)| {
        let bytes = packet.append_to(Vec::new());
        assert_eq!(Packet::decode(&bytes), Some(packet));
        (name, bytes)
    });
    assert_golden("packet", encoded);
}

#[test]
fn trailing_bytes_and_unknown_kinds_are_malformed() {
    for bytes in [b"".as_slice(), b"\x04\x00", b"\x0b", b"\xff", b"\x00\x05x"] {
        assert_eq!(Packet::decode(bytes), None, "{bytes:?}");
    }
}

#[test]
fn envelopes_match_golden_bytes() {
    let keys = Keys::parse(&[b'k'; 32]).unwrap();
    let [n1, n2, _] = identities().map(|identity| SenderId::of(&identity.name));
    let mut sealer = Sealer::new(n1, Boot(1 << 60));
    let encoded = [("any-receiver", None), ("one-receiver", Some(n2))].map(|(name, to)| {
        let datagram = sealer.seal(&keys, &Packet::Leave, to).unwrap();
        let mut copy = datagram.clone();
        let opened = Opener::new(n2).open(&keys, &mut copy, Time::ZERO).unwrap();
        assert_eq!(
            (opened.sender, opened.boot, opened.packet),
            (n1, Boot(1 << 60), Packet::Leave)
        );
        (name, datagram)
    });
    assert_golden("envelope", encoded);
}

/// Names one sample per variant of a foca enum. Does not compile if a variant has none.
macro_rules! every_variant {
    ($enum:ident: $($variant:ident $(($item:expr))? $({ $($fields:tt)* })?),*) => {
        [$($enum::$variant $(($item))? $({ $($fields)* })?),*].map(|sample| match sample {
            $($enum::$variant { .. } => (stringify!($variant), sample)),*
        })
    };
}

#[test]
fn foca_headers_match_golden_bytes() {
    let [n1, n2, n3] = identities();
    let messages = every_variant! { Message:
        Ping(200),
        Ack(201),
        PingReq { target: n3.clone(), probe_number: 202 },
        IndirectPing { origin: n3.clone(), probe_number: 203 },
        IndirectAck { target: n3.clone(), probe_number: 204 },
        ForwardedAck { origin: n3, probe_number: 205 },
        Announce, Feed, Gossip, Broadcast, TurnUndead
    };
    let encoded = messages.map(|(name, message)| {
        let header = Header {
            src: n1.clone(),
            src_incarnation: 300,
            dst: n2.clone(),
            message,
        };
        let mut bytes = Vec::new();
        PostcardCodec.encode_header(&header, &mut bytes).unwrap();
        assert_eq!(PostcardCodec.decode_header(&*bytes), Ok(header));
        (name, bytes)
    });
    assert_golden("foca-header", encoded);
}

#[test]
fn foca_members_match_golden_bytes() {
    let [n1, ..] = identities();
    let encoded = every_variant!(State: Alive, Suspect, Down).map(|(name, state)| {
        let member = Member::new(n1.clone(), 300, state);
        let mut bytes = Vec::new();
        PostcardCodec.encode_member(&member, &mut bytes).unwrap();
        assert_eq!(PostcardCodec.decode_member(&*bytes), Ok(member));
        (name, bytes)
    });
    assert_golden("foca-member", encoded);
}

/// Pins the codec that `Swim` uses, and foca's framing of the member list.
#[test]
fn foca_join_matches_golden_bytes() {
    let [mut seed, n2, n3] = identities().map(|identity| Swim::new(identity, FailoverProfile::Fast, 0));
    let mut encoded = Vec::new();
    for (mut joiner, names) in [(n2, ["announce-n2", "feed-n2"]), (n3, ["announce-n3", "feed-n3"])] {
        joiner.join(seed.identity().clone(), Time::ZERO).unwrap();
        let (_, announce) = joiner.poll_send().unwrap();
        seed.handle_data(&announce, Time::ZERO).unwrap();
        let (_, feed) = seed.poll_send().unwrap();
        joiner.handle_data(&feed, Time::ZERO).unwrap();
        assert_eq!(joiner.members().count(), seed.members().count());
        encoded.extend(names.into_iter().zip([announce, feed]));
    }
    assert_golden("foca-join", encoded);
}
