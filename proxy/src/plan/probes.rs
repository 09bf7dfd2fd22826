//! The table that returns other nodes' path probes and records the way of this node's.
//!
//! It is separate from the steering table, so that a new process can probe while the previous one's rules steer.

use super::buckets::node_id;
use crate::probe::Checkpoint::{AckReturned, Answered, Delivered, Replied, Returned};
use crate::probe::ProbeKind::{self, Ack, Direct, Masqueraded, Syn};
use crate::ruleset::Statement::{
    self, DnatToTarget, Enter, Forward, LeavesBy, NoTrack, Pass, PathProbe, ProbeFrom, ProbeReply, Proto,
    SetMark, TogglePort, Ttl, Untracked,
};
use crate::ruleset::{Chain, Phase, Rule, Ruleset, Verdict};
use crate::steering::{Host, Protocol};

const DROP: Statement = Statement::Verdict(Verdict::Drop);

pub(crate) fn ruleset(host: &Host) -> Ruleset {
    let outbound = || Ttl(Phase::Probe.only());
    let returned = || Ttl(Phase::Returned.only());
    let bounce = host
        .nodes
        .iter()
        .map(|node| vec![ProbeFrom(node_id(*node)), Enter(Phase::Returned), Forward(*node)]);
    let either = || Ttl(Phase::Returned as u8..=Phase::Probe as u8);
    let hide_from_ipvs = || vec![vec![Untracked, either(), kinds(Syn, Masqueraded), TogglePort]];
    let chains = [
        // Untracked, like every packet that a node forwards to another.
        (
            Chain::RawOutput,
            vec![vec![outbound(), kinds(Syn, Masqueraded), NoTrack]],
        ),
        (Chain::BeforeIpvs, hide_from_ipvs()),
        (Chain::AfterIpvs, hide_from_ipvs()),
        (
            Chain::RawPrerouting,
            vec![
                vec![
                    outbound(),
                    kinds(Syn, Masqueraded),
                    Statement::Verdict(Verdict::Goto(Chain::Bounce)),
                ],
                vec![returned(), kinds(Ack, Ack), Pass(AckReturned), DROP],
                vec![returned(), kinds(Syn, Masqueraded), Pass(Returned)],
                vec![returned(), kinds(Syn, Ack), DROP],
            ],
        ),
        // This table outlasts a rollback, after which the steering table would let these through.
        (
            Chain::AfterSteering,
            vec![vec![Ttl(Phase::Mirror.only()), Proto(Protocol::Udp), DROP]],
        ),
        (Chain::Bounce, bounce.chain([vec![DROP]]).collect()),
        (
            Chain::Translate,
            vec![
                vec![
                    returned(),
                    kinds(Masqueraded, Masqueraded),
                    SetMark(host.masquerade_mark),
                ],
                vec![returned(), kinds(Direct, Masqueraded), DnatToTarget],
                vec![returned(), kinds(Direct, Masqueraded), DROP],
            ],
        ),
        (Chain::AfterInput, delivered(Phase::Returned as u8)),
        // Only routed probes. Those that this node returns to a peer pass here too.
        (Chain::AfterForward, delivered(Phase::Returned as u8 - 1)),
        (Chain::Postrouting, replied(host)),
    ];
    Ruleset {
        chains: chains.into(),
        ..Ruleset::EMPTY
    }
}

/// An application sees neither a datagram nor a finished handshake.
fn delivered(ttl: u8) -> Vec<Rule> {
    vec![
        vec![Ttl(ttl..=ttl), kinds(Direct, Masqueraded), Pass(Delivered)],
        vec![
            Ttl(ttl..=ttl),
            Proto(Protocol::Udp),
            kinds(Direct, Masqueraded),
            DROP,
        ],
    ]
}

/// The client does not see the reply.
fn replied(host: &Host) -> Vec<Rule> {
    let answered = host
        .exits
        .iter()
        .map(|index| vec![ProbeReply, LeavesBy(*index), Pass(Answered)]);
    answered
        .chain([vec![ProbeReply, Pass(Replied)], vec![ProbeReply, DROP]])
        .collect()
}

const fn kinds(first: ProbeKind, last: ProbeKind) -> Statement {
    PathProbe(first, last)
}
