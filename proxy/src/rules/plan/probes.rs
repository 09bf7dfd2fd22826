//! The table that returns other nodes' path probes and records the way of this node's.
//!
//! It is separate from the steering table, so that a new process can probe while the previous one's rules steer.
//!
//! Any client can copy a probe's headers, and have a peer return the copy. A packet with this node's ID is therefore
//! dropped, unless it has a source that no client has, or is the first to return of a flow that this node has just sent.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ferrolb_core::net::address::Family;

use super::terms::{ACCEPT, DROP, RETURN, goto, phase};
use crate::backend::probe::Checkpoint::{AckReturned, Answered, Delivered, Refused, Replied, Returned};
use crate::backend::probe::ProbeKind::{self, Ack, Direct, Masqueraded, Routed, Syn};
use crate::rules::Statement::{
    self, Add, Dnat, Enter, Forward, FromLoopback, HasPassed, HeartbeatTo, In, LeavesBy, NoTrack, NotTtl,
    Pass, PathProbe, ProbeFrom, ProbeReply, ProbeTo, Proto, Refresh, RepliesToFlowIn, SetMark, SourceIn,
    SourcePort, Tcp, TogglePort, Ttl, Untracked,
};
use crate::rules::{Chain, NOTICE_TAG, Phase, Rule, Ruleset, Set, TcpFlags};
use crate::steering::ids::node_id;
use crate::steering::{Heartbeat, Host, Protocol, foreign_address};

const TRIAL: Statement = kinds(Direct, Masqueraded);

/// Matches a trial's probe after this table has admitted it.
pub(super) fn is_own_trial(host: &Host) -> Rule {
    vec![phase(Phase::Returned), from(host), TRIAL]
}

/// `targets` are the endpoints of recent trials, with the numbers that their probes carry. Further trials of these need
/// no transaction, each of which makes other programs start their reading of the rules again.
///
/// Every hooked chain costs every packet some time, so those for trials exist only while there are targets.
pub(crate) fn ruleset(host: &Host, targets: &BTreeMap<SocketAddr, u16>) -> Ruleset {
    let has_trials = !targets.is_empty();
    // One less than a returned probe's TTL is what it has after routing.
    let either = || Ttl(Phase::Returned as u8 - 1..=Phase::Probe as u8);
    let mut chains = vec![
        (Chain::RawOutput, sent(host)),
        (
            Chain::RawPrerouting,
            vec![vec![either(), kinds(Syn, Routed), goto(Chain::Probed)]],
        ),
        (Chain::Probed, probed(host)),
        (Chain::Returned, returned(host, has_trials)),
    ];
    if host.has_ipvs {
        let hide = || vec![vec![either(), Untracked, kinds(Syn, Masqueraded), TogglePort]];
        chains.extend([(Chain::BeforeIpvs, hide()), (Chain::AfterIpvs, hide())]);
    }
    if has_trials {
        chains.extend([
            (Chain::Translate, translate(host, targets)),
            (Chain::AfterInput, delivered(host, Phase::Returned as u8)),
            // Only routed probes. Those that this node returns to a peer pass here too.
            (Chain::AfterForward, delivered(host, Phase::Returned as u8 - 1)),
            (Chain::Postrouting, replied(host)),
        ]);
    }
    Ruleset {
        chains: chains.into_iter().collect(),
        ..Ruleset::EMPTY
    }
}

fn sent(host: &Host) -> Vec<Rule> {
    let own = SocketAddr::new(host.address, host.probe_port);
    vec![
        // Untracked, like every packet that a node forwards to another.
        vec![
            phase(Phase::Probe),
            from(host),
            kinds(Syn, Routed),
            NoTrack,
            TRIAL,
            Add(Set::Trials),
        ],
        vec![phase(Phase::Notice), ProbeFrom(NOTICE_TAG), NoTrack],
        // It gets no reply, so a full conntrack table would evict its entry.
        vec![HeartbeatTo(own, Heartbeat::Serving), NoTrack],
    ]
}

/// Returns the peers' probes. A packet without a node's ID goes on, unless it is the path probe of an unknown node.
fn probed(host: &Host) -> Vec<Rule> {
    let mut rules = vec![
        vec![
            kinds(Routed, Routed),
            from(host),
            is_foreign(host),
            Pass(Returned),
            DROP,
        ],
        vec![kinds(Routed, Routed), RETURN],
        vec![from(host), goto(Chain::Returned)],
    ];
    for &node in host.nodes.iter().filter(|node| **node != host.address) {
        rules.push(vec![
            phase(Phase::Probe),
            ProbeFrom(node_id(node)),
            Enter(Phase::Returned),
            Forward(node),
        ]);
    }
    rules.push(vec![is_foreign(host), DROP]);
    rules
}

/// Records this node's probes. Only genuine trials go on, so the later chains can trust the node's ID.
fn returned(host: &Host, has_trials: bool) -> Vec<Rule> {
    let mut rules = vec![vec![NotTtl(Phase::Returned.only()), DROP]];
    // The node's own address would prove nothing, because kube-proxy masquerades clients with it.
    let record = |(kind, at)| vec![is_foreign(host), kinds(kind, kind), Pass(at)];
    rules.extend([(Syn, Returned), (Ack, AckReturned)].map(record));
    if has_trials {
        rules.extend([
            vec![HasPassed(Returned), DROP],
            // A trial without a peer skips the output hook.
            vec![TRIAL, FromLoopback, Add(Set::Trials)],
            vec![
                TRIAL,
                In(Set::Trials),
                Refresh(Set::Trials),
                Pass(Returned),
                ACCEPT,
            ],
        ]);
    }
    rules.push(vec![DROP]);
    rules
}

fn translate(host: &Host, targets: &BTreeMap<SocketAddr, u16>) -> Vec<Rule> {
    let mut rules = vec![
        vec![NotTtl(Phase::Returned.only()), RETURN],
        vec![
            from(host),
            kinds(Masqueraded, Masqueraded),
            SetMark(host.masquerade_mark),
        ],
    ];
    for (endpoint, number) in targets {
        let to = |protocol| vec![ProbeTo(*number), from(host), TRIAL, Dnat(protocol, *endpoint)];
        rules.extend([Protocol::Tcp, Protocol::Udp].map(to));
    }
    rules.push(vec![from(host), TRIAL, DROP]);
    rules
}

/// An application sees neither a datagram nor a finished handshake.
fn delivered(host: &Host, ttl: u8) -> Vec<Rule> {
    vec![
        vec![Ttl(ttl..=ttl), from(host), TRIAL, Pass(Delivered)],
        vec![Ttl(ttl..=ttl), Proto(Protocol::Udp), from(host), TRIAL, DROP],
    ]
}

/// The client sees neither the reply nor its retransmissions.
fn replied(host: &Host) -> Vec<Rule> {
    let is_reply = [SourcePort(host.probe_port), ProbeReply];
    let answered = host
        .exits
        .iter()
        .map(|index| vec![LeavesBy(*index), Pass(Answered)]);
    let records = answered.chain([vec![Tcp(TcpFlags::Reset), Pass(Refused)], vec![Pass(Replied)]]);
    let records = records.map(|record| [&is_reply[..], &[RepliesToFlowIn(Set::Trials)], &record].concat());
    records.chain([[&is_reply[..], &[DROP]].concat()]).collect()
}

fn is_foreign(host: &Host) -> Statement {
    SourceIn(foreign_address(Family::of(host.address)).into())
}

fn from(host: &Host) -> Statement {
    ProbeFrom(node_id(host.address))
}

const fn kinds(first: ProbeKind, last: ProbeKind) -> Statement {
    PathProbe(first, last)
}
