//! The nftables table that sends other nodes' probes back, and records how far this node's probes get.
//!
//! Firewalls and routes can block steered packets. To find out, the proxy sends probes that resemble such packets,
//! and has a peer return them. A probe carries its [`ProbeKind`] and its sender's node ID. At each *checkpoint* on
//! its way, a `Pass` statement records it for the proxy to read.
//!
//! This table is separate from the steering table, so that a new process can probe while the previous one's rules
//! steer.
//!
//! | Probe | Kinds | Way |
//! |---|---|---|
//! | Path probe | `Syn`, `Ack` | To a peer, whose rules send it back |
//! | Trial, which imitates a client | `Direct`, `Masqueraded` | The same, and then on to a local pod |
//! | Firewall control | `Routed` | To a peer, whose kernel routes it back |
//!
//! A path probe tests the network between two nodes, and a trial tests the way to a pod. A firewall control is for
//! comparison: it shows whether a peer forwards packets that this node's firewall drops.
//!
//! For example, n1 sends a trial with the TTL of [`Phase::Probe`] ([`sent`]). n2 sends it back with the TTL of
//! [`Phase::Returned`] ([`probed`]). n1 admits it ([`returned`]), translates it to a pod ([`translate`]), sees it
//! pass the firewall ([`delivered`]), and records and drops the pod's reply ([`replied`]).
//!
//! Any client can copy a probe's headers, and have a peer return the copy. A packet with this node's ID therefore
//! counts in only two cases, and is otherwise just dropped:
//!
//! - Its source is the *dummy address* (192.0.0.8 or 100::1), which is reserved, so no client has it.
//! - It belongs to a trial that this node has just sent, and is the first such packet to return.
//!
//! Each rule runs from left to right until a statement does not match. `phase` matches a TTL, and `Enter` sets it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ferrolb_core::net::address::Family;

use super::terms::{ACCEPT, DROP, RETURN, goto, phase};
use crate::backend::probe::Checkpoint::{self, AckReturned, Answered, Delivered, Refused, Replied, Returned};
use crate::backend::probe::ProbeKind::{self, Ack, Direct, Masqueraded, Routed, Syn};
use crate::rules::Statement::{
    self, Add, Dnat, Enter, Forward, FromLoopback, HasMark, HasPassed, HeartbeatTo, In, LeavesBy, Masquerade,
    NoTrack, NotTtl, Pass, PathProbe, ProbeFrom, ProbeReply, ProbeTo, Proto, Refresh, RepliesToFlowIn,
    SetMark, SourceIn, SourcePort, Tcp, TogglePort, Ttl, Untracked,
};
use crate::rules::{Chain, NOTICE_TAG, Phase, Rule, Ruleset, Set, TcpFlags};
use crate::steering::ids::node_id;
use crate::steering::{Heartbeat, Host, Protocol, dummy_address};

// `PathProbe` matches an inclusive range of kinds.
const TRIAL: Statement = PathProbe(Direct, Masqueraded);
const PATH_PROBE_OR_TRIAL: Statement = PathProbe(Syn, Masqueraded);
const ANY_PROBE: Statement = PathProbe(Syn, Routed);

/// The TTL of a returned probe after this node has routed it toward a pod.
const TTL_AFTER_ROUTING: u8 = Phase::Returned as u8 - 1;
const HAS_PROBE_TTL: Statement = Ttl(TTL_AFTER_ROUTING..=Phase::Probe as u8);

/// The packet mark by which Cilium recognizes the node's own traffic, which it admits to every local pod.
const CILIUM_HOST_MARK: u32 = 0x0c00;

/// Matches a trial's probe after this table has admitted it.
pub(super) fn is_own_trial(host: &Host) -> Rule {
    vec![phase(Phase::Returned), sent_by(host), TRIAL]
}

/// Builds the probe table. A trial's probe carries a number that selects a pod, and `targets` has each endpoint's
/// number. It includes the endpoints of recent trials, so that repeating a trial needs no nftables transaction. Every
/// transaction interrupts other programs that are reading the rules.
///
/// Every hooked chain costs every packet some time, so the chains for trials exist only while there are targets.
pub(crate) fn ruleset(host: &Host, targets: &BTreeMap<SocketAddr, u16>) -> Ruleset {
    let has_trials = !targets.is_empty();
    let mut chains = vec![
        (Chain::RawOutput, sent(host)),
        (
            Chain::RawPrerouting,
            vec![vec![HAS_PROBE_TTL, ANY_PROBE, goto(Chain::Probed)]],
        ),
        (Chain::Probed, probed(host)),
        (Chain::Returned, returned(host, has_trials)),
    ];
    if host.has_ipvs {
        // Scramble the destination port while the probe passes kube-proxy's IPVS service, which would capture it.
        // The same rule restores the port afterwards.
        let hide = || vec![vec![HAS_PROBE_TTL, Untracked, PATH_PROBE_OR_TRIAL, TogglePort]];
        chains.extend([(Chain::BeforeIpvs, hide()), (Chain::AfterIpvs, hide())]);
    }
    if host.bypasses_cilium {
        chains.push((Chain::BeforeConntrack, record_untracked(host)));
    }
    if has_trials && host.bypasses_cilium {
        // There is no kube-proxy to masquerade the marked probes.
        let rule = vec![
            sent_by(host),
            is_kind(Masqueraded),
            HasMark(host.masquerade_mark),
            Masquerade,
        ];
        chains.push((Chain::Masquerade, vec![rule]));
    }
    if has_trials {
        chains.extend([
            (Chain::Translate, translate(host, targets)),
            // A pod on the host network gets the probe without routing.
            (Chain::AfterInput, delivered(host, Phase::Returned as u8)),
            // The TTL excludes the probes that this node returns to a peer, which pass this hook too.
            (Chain::AfterForward, delivered(host, TTL_AFTER_ROUTING)),
            (Chain::Postrouting, replied(host)),
        ]);
    }
    Ruleset {
        chains: chains.into_iter().collect(),
        ..Ruleset::EMPTY
    }
}

/// Keeps the proxy's own packets out of conntrack, and lists its trials so that only they are admitted back.
fn sent(host: &Host) -> Vec<Rule> {
    let own = SocketAddr::new(host.address, host.probe_port);
    vec![
        // Every probe is untracked, like a packet that a node forwards. The rule continues only for trials.
        vec![
            phase(Phase::Probe),
            sent_by(host),
            ANY_PROBE,
            NoTrack,
            TRIAL,
            Add(Set::Trials),
        ],
        // A notice is a packet that tells the peers which node serves a flow.
        vec![phase(Phase::Notice), ProbeFrom(NOTICE_TAG), NoTrack],
        // The proxy shows its own rules that it runs by sending them proxy heartbeats. These get no reply, so a full
        // conntrack table would evict their entry.
        vec![HeartbeatTo(own, Heartbeat::Serving), NoTrack],
    ]
}

/// Handles an arriving packet that looks like a probe, and sends the peers' probes back.
fn probed(host: &Host) -> Vec<Rule> {
    let mut rules = vec![
        // This node's own firewall control has come back.
        vec![
            is_kind(Routed),
            sent_by(host),
            has_dummy_source(host),
            Pass(Returned),
            DROP,
        ],
        // A peer's firewall control must take the kernel's normal forward path.
        vec![is_kind(Routed), RETURN],
        vec![sent_by(host), goto(Chain::Returned)],
    ];
    for &node in host.nodes.iter().filter(|node| **node != host.address) {
        rules.push(vec![
            phase(Phase::Probe),
            ProbeFrom(node_id(node)),
            Enter(Phase::Returned),
            Forward(node),
        ]);
    }
    // Drop the path probes of unknown nodes. Anything else may be a real client's packet, and goes on.
    rules.push(vec![has_dummy_source(host), DROP]);
    rules
}

/// Records this node's probes. Only genuine trials go on, so the later chains can trust the node's ID.
fn returned(host: &Host, has_trials: bool) -> Vec<Rule> {
    let mut rules = vec![vec![NotTtl(Phase::Returned.only()), DROP]];
    // A path probe counts only if it has the dummy source address. This node's address would prove nothing, because
    // kube-proxy gives that source to the clients' packets that it masquerades.
    rules.push(vec![has_dummy_source(host), is_kind(Syn), Pass(Returned)]);
    rules.push(vec![has_dummy_source(host), is_kind(Ack), Pass(AckReturned)]);
    if host.bypasses_cilium {
        // The probe goes on to `record_untracked`, past Cilium's own raw table.
        rules.push(vec![has_dummy_source(host), is_kind(Syn), ACCEPT]);
    }
    if has_trials {
        rules.extend([
            // Only the first packet with a probe's ID may go on.
            vec![HasPassed(Returned), DROP],
            // Without a peer, a trial arrives by loopback and skips the rules of `sent`. List it here instead.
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

/// Records whether a rule has exempted a returned path probe from conntrack, and drops the probe.
fn record_untracked(host: &Host) -> Vec<Rule> {
    let on_probe = |statements: &[Statement]| {
        let is_probe = [phase(Phase::Returned), has_dummy_source(host), is_kind(Syn)];
        [&is_probe[..], statements].concat()
    };
    vec![
        on_probe(&[Untracked, Pass(Checkpoint::Untracked)]),
        on_probe(&[DROP]),
    ]
}

/// Translates a trial to the endpoint that it names, and drops one that names none.
fn translate(host: &Host, targets: &BTreeMap<SocketAddr, u16>) -> Vec<Rule> {
    let mut rules = vec![
        vec![NotTtl(Phase::Returned.only()), RETURN],
        vec![sent_by(host), is_kind(Masqueraded), SetMark(host.masquerade_mark)],
    ];
    for (endpoint, number) in targets {
        // A probe to a pod's closed port asks only whether the pod exists, which no network policy may hide.
        if host.has_cilium && endpoint.port() == host.probe_port {
            rules.push(vec![
                ProbeTo(*number),
                sent_by(host),
                TRIAL,
                SetMark(CILIUM_HOST_MARK),
            ]);
        }
        let to = |protocol| vec![ProbeTo(*number), sent_by(host), TRIAL, Dnat(protocol, *endpoint)];
        rules.extend([Protocol::Tcp, Protocol::Udp].map(to));
    }
    rules.push(vec![sent_by(host), TRIAL, DROP]);
    rules
}

/// Records that a trial has passed the node's filters. A datagram ends here, so that no application sees it.
fn delivered(host: &Host, ttl: u8) -> Vec<Rule> {
    vec![
        vec![Ttl(ttl..=ttl), sent_by(host), TRIAL, Pass(Delivered)],
        vec![Ttl(ttl..=ttl), Proto(Protocol::Udp), sent_by(host), TRIAL, DROP],
    ]
}

/// Records the pod's reply to a trial. The imitated client must see neither that reply nor its retransmissions.
fn replied(host: &Host) -> Vec<Rule> {
    let is_reply = [
        SourcePort(host.probe_port),
        ProbeReply,
        RepliesToFlowIn(Set::Trials),
    ];
    let on_reply = |statements: &[Statement]| [&is_reply[..], statements].concat();
    let mut rules = Vec::new();
    // The checkpoints: `Replied` for any reply that has passed the node's filters, `Answered` if it is also leaving
    // by an Ethernet interface rather than a tunnel, and `Refused` if it is a reset.
    for &index in &host.exits {
        rules.push(on_reply(&[LeavesBy(index), Pass(Answered)]));
    }
    rules.extend([
        on_reply(&[Tcp(TcpFlags::Reset), Pass(Refused)]),
        on_reply(&[Pass(Replied)]),
        // The pod may retransmit its reply after the trial has expired from `Trials`, so drop without that lookup.
        vec![SourcePort(host.probe_port), ProbeReply, DROP],
    ]);
    rules
}

/// Matches the source address of path probes, which no host has.
fn has_dummy_source(host: &Host) -> Statement {
    SourceIn(dummy_address(Family::of(host.address)).into())
}

fn sent_by(host: &Host) -> Statement {
    ProbeFrom(node_id(host.address))
}

const fn is_kind(kind: ProbeKind) -> Statement {
    PathProbe(kind, kind)
}
