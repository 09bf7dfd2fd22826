//! The seed corpus for the gossip fuzzer: a join and the rarer packet kinds.

#![allow(clippy::indexing_slicing, reason = "only tests and fuzzers have this")]

use std::time::Duration;

use super::{GREETINGS, KEYS, START, Step, identity, mk_member, name, says};
use crate::k8s::node::Boot;
use crate::membership::envelope::{Opened, Opener};
use crate::membership::identity::SenderId;
use crate::membership::packet::{LastSeen, Packet};
use crate::membership::{Output, Peer};
use crate::util::fuzz_input;

const TICK: Duration = Duration::from_millis(5);

/// The seed corpus.
pub fn seeds() -> Vec<Vec<u8>> {
    let last_seen = |of, counter| LastSeen {
        of: SenderId::of(&name(of)),
        boot: Boot(1),
        counter,
    };
    let packets = [
        Packet::Ownership(b"message"),
        Packet::Ask(last_seen(0, 1)),
        Packet::Ask(last_seen(2, 1)),
        Packet::Heard {
            last_seen: last_seen(2, 1),
            ago: 1,
        },
        Packet::Silent(last_seen(2, 1)),
        Packet::Reached,
        Packet::Superseded {
            target: SenderId::of(&name(0)),
            known: Boot(2),
            echo: Boot(1),
        },
        Packet::Leave,
    ];
    let events = packets.into_iter().flat_map(|packet| {
        let in_frame = Step::Sealed {
            from: 1,
            boot: 1,
            is_in_frame: true,
            packet: packet.clone(),
        };
        [
            says(1, 1, packet.clone()),
            in_frame,
            Step::Pass(60),
            says(2, 2, packet),
        ]
    });
    let steps: Vec<_> = events
        .chain([Step::Pass(200), Step::Unsealed(&[1; 50])])
        .collect();
    let parts = steps.chunks(8).map(fuzz_input::write);
    parts
        .chain([fuzz_input::write(&steps), GREETINGS.clone()])
        .collect()
}

/// Joins two real members, and records what one of them receives.
pub(super) fn listen() -> Vec<u8> {
    let mut members = [0, 1].map(mk_member);
    let mut opener = Opener::new(SenderId::of(&name(0)));
    let mut heard = Vec::new();
    let seeds = |number| [identity(number, 1).address].into();
    members[0].set_seeds(seeds(1), START);
    members[1].set_seeds(seeds(0), START);
    for tick in 0..20 {
        let now = START + TICK * tick;
        for from in [0, 1] {
            members[from].handle_timeout(now);
            while let Some(output) = members[from].poll_output() {
                let Output::Send { mut datagram, .. } = output else {
                    continue;
                };
                let peer = Peer::Socket(identity(from as u8, 1).address);
                let _may_be_refused = members[1 - from].handle_datagram(peer, &mut datagram.clone(), now);
                if let Ok(Opened { packet, .. }) = opener.open(&KEYS, &mut datagram, now) {
                    heard.extend(fuzz_input::write(&[says(1, 1, packet)]));
                }
            }
        }
        heard.extend(fuzz_input::write(&[Step::Pass(TICK.as_millis() as u8)]));
    }
    heard
}
