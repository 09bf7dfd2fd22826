//! Fuzz target `routers`: whatever other hosts send, a router that answers solicitations keeps its prefix, the report
//! stays bounded, and solicitations keep their interval.

use std::time::Duration;

use ferrolb_core::time::Time;

use super::RouterDiscovery;
use super::routers::{LinkPrefixes, MAX_REPORTED, SOLICITATION_INTERVAL};
use super::samples::{ETH0, eth0, message, prefix, sent_by};
use super::wire::Advertisement;

/// Panics if `bytes` violate an invariant. They are read as one frame, and as records of a delay in seconds, a sender, a
/// length and an ICMPv6 message, which gets valid headers.
pub(crate) fn check(mut bytes: &[u8]) {
    Advertisement::parse(bytes);
    let link = eth0();
    let followed = [Some(prefix(0xa))];
    let answer = sent_by(0x100, message(1800, &[(0xa, u32::MAX)]));
    let mut discovery = RouterDiscovery::default();
    let mut now = Time::ZERO;
    let mut solicited_at = Time::ZERO;
    discovery.poll(now, &[&link], &followed);
    discovery.receive(now, ETH0, &answer);
    while let Some((&[delay, sender, length], rest)) = bytes.split_first_chunk() {
        let (message, rest) = rest.split_at(rest.len().min(length.into()));
        bytes = rest;
        now = now + Duration::from_secs(delay.into());
        discovery.receive(now, ETH0, &sent_by(sender.into(), message.to_vec()));
        let is_soliciting = !discovery.poll(now, &[&link], &followed).is_empty();
        let LinkPrefixes { current, former } = discovery.prefixes(now).remove(&ETH0).unwrap_or_default();
        assert!(current.contains(&prefix(0xa)), "the router was displaced");
        assert!(
            current.len().max(former.len()) <= MAX_REPORTED,
            "too many prefixes"
        );
        assert!(
            !former.iter().any(|prefix| current.contains(prefix)),
            "a prefix is in both lists"
        );
        if is_soliciting {
            assert!(solicited_at + SOLICITATION_INTERVAL <= now, "solicited too soon");
            solicited_at = now;
            discovery.receive(now, ETH0, &answer);
        }
    }
}

/// The seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let record = |sender, message: Vec<u8>| [vec![1, sender, message.len() as u8], message].concat();
    let flood = (0..20).flat_map(|sender| {
        let prefixes = [0, 1, 2, 3].map(|offset| (4 * u16::from(sender) + offset, 600));
        record(sender, message(1800, &prefixes))
    });
    let change = [
        message(1800, &[(0xb, 600)]),
        message(0, &[(0xb, 0)]),
        message(1800, &[(0xa, 0), (0xc, u32::MAX)]),
    ];
    vec![
        sent_by(1, message(1800, &[(0xb, 600)])),
        change.map(|message| record(1, message)).concat(),
        flood.collect(),
    ]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    #[test]
    fn seed_corpus_passes() {
        for seed in seeds() {
            check(&seed);
        }
    }

    proptest! {
        #[test]
        fn mutated_seeds_pass(mut bytes in select(seeds()), edits in prop::collection::vec(any::<(Index, u8)>(), 1..8)) {
            for (at, byte) in edits {
                *at.get_mut(&mut bytes) = byte;
            }
            check(&bytes);
        }
    }
}
