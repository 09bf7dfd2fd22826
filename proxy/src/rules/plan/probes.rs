//! The table that returns other nodes' path probes and records the way of this node's.
//!
//! It is separate from the steering table, so that a new process can probe while the previous one's rules steer.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::terms::{DROP, RETURN, goto, phase};
use crate::backend::probe::Checkpoint::{AckReturned, Answered, Delivered, Refused, Replied, Returned};
use crate::backend::probe::ProbeKind::{self, Ack, Direct, Masqueraded, Syn};
use crate::rules::Statement::{
    self, Dnat, Enter, Forward, HeartbeatTo, LeavesBy, NoTrack, NotTtl, Pass, PathProbe, ProbeFrom,
    ProbeReply, ProbeTo, Proto, SetMark, Tcp, TogglePort, Ttl, Untracked,
};
use crate::rules::{Chain, Phase, Rule, Ruleset, TcpFlags};
use crate::steering::ids::node_id;
use crate::steering::{Heartbeat, Host, Protocol};

/// `targets` are the endpoints of recent trials, with the numbers that their probes carry. Further trials of these need
/// no transaction, each of which makes other programs start their reading of the rules again.
///
/// Every hooked chain costs every packet some time, so those for trials exist only while there are targets.
pub(crate) fn ruleset(host: &Host, targets: &BTreeMap<SocketAddr, u16>) -> Ruleset {
    let has_trials = !targets.is_empty();
    let outbound = || Ttl(Phase::Probe.only());
    let either = || Ttl(Phase::Returned as u8..=Phase::Probe as u8);
    let bounce = host.nodes.iter().map(|node| {
        vec![
            outbound(),
            ProbeFrom(node_id(*node)),
            Enter(Phase::Returned),
            Forward(*node),
        ]
    });
    let record = [
        vec![outbound(), DROP],
        vec![returned(), kinds(Ack, Ack), Pass(AckReturned), DROP],
        vec![returned(), Pass(Returned)],
        vec![kinds(Syn, if has_trials { Ack } else { Masqueraded }), DROP],
    ];
    let own = SocketAddr::new(host.address, host.probe_port);
    let mut chains = vec![
        (
            Chain::RawOutput,
            vec![
                // Untracked, like every packet that a node forwards to another.
                vec![outbound(), kinds(Syn, Masqueraded), NoTrack],
                vec![phase(Phase::Notice), NoTrack],
                // It gets no reply, so a full conntrack table would evict its entry.
                vec![HeartbeatTo(own, Heartbeat::Serving), NoTrack],
            ],
        ),
        (
            Chain::RawPrerouting,
            vec![vec![either(), kinds(Syn, Masqueraded), goto(Chain::Probed)]],
        ),
        (Chain::Probed, bounce.chain(record).collect()),
    ];
    if host.has_ipvs {
        let hide = || vec![vec![either(), Untracked, kinds(Syn, Masqueraded), TogglePort]];
        chains.extend([(Chain::BeforeIpvs, hide()), (Chain::AfterIpvs, hide())]);
    }
    if has_trials {
        chains.extend([
            (Chain::Translate, translate(host, targets)),
            (Chain::AfterInput, delivered(Phase::Returned as u8)),
            // Only routed probes. Those that this node returns to a peer pass here too.
            (Chain::AfterForward, delivered(Phase::Returned as u8 - 1)),
            (Chain::Postrouting, replied(host)),
        ]);
    }
    Ruleset {
        chains: chains.into_iter().collect(),
        ..Ruleset::EMPTY
    }
}

fn translate(host: &Host, targets: &BTreeMap<SocketAddr, u16>) -> Vec<Rule> {
    let mut rules = vec![
        vec![NotTtl(Phase::Returned.only()), RETURN],
        vec![kinds(Masqueraded, Masqueraded), SetMark(host.masquerade_mark)],
    ];
    for (endpoint, number) in targets {
        let to = |protocol| {
            vec![
                ProbeTo(*number),
                kinds(Direct, Masqueraded),
                Dnat(protocol, *endpoint),
            ]
        };
        rules.extend([Protocol::Tcp, Protocol::Udp].map(to));
    }
    rules.push(vec![kinds(Direct, Masqueraded), DROP]);
    rules
}

const fn returned() -> Statement {
    Ttl(Phase::Returned.only())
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
        .chain([
            vec![ProbeReply, Tcp(TcpFlags::Reset), Pass(Refused)],
            vec![ProbeReply, Pass(Replied)],
            vec![ProbeReply, DROP],
        ])
        .collect()
}

const fn kinds(first: ProbeKind, last: ProbeKind) -> Statement {
    PathProbe(first, last)
}
