//! The chains for flows on this node: their translation, and the samples that the detectors read.

use ferrolb_crds::datapath::Step;

use super::flows::THROTTLE;
use super::terms::{ACCEPT, ESTABLISHED_PERMIT, NEW_PERMIT, RETURN, SKIP_CHECK, TCP, UDP, goto, jump};
use crate::rules::Statement::{
    Add, AddRefusal, AddServed, Dispatch, FromVip, HasMark, IcmpError, In, LeavesWith, Masquerade, NotIn,
    NotToChecker, OriginallyToUdpPort, OriginallyToVip, Refresh, RemoveAttempt, RepliesToFlowIn, Sample,
    SetMark, Tcp, Tracked, Translated, Unreplied,
};
use crate::rules::{Chain, Rule, Set, TcpFlags};
use crate::steering::{Host, Permit, ServicePort};

pub(super) fn chains(host: &Host, ports: &[ServicePort]) -> Vec<(Chain, Vec<Rule>)> {
    let masquerades = |port: &ServicePort| {
        let mut steps = port.lowered_clients.values().chain([&port.step]);
        steps.any(|step| *step == Step::Masquerade)
    };
    let mark = ports.iter().any(masquerades).then_some(host.masquerade_mark);
    let mut chains = vec![
        (Chain::Known, known(host, mark)),
        (Chain::Translate, translate(host)),
        (Chain::Postrouting, postrouting()),
        (Chain::Reply, reply()),
    ];
    if let Some(mark) = mark {
        // kube-proxy has done it by now, unless it uses another mark.
        let rule = vec![HasMark(mark), OriginallyToVip, Masquerade];
        chains.push((Chain::Masquerade, vec![rule]));
    }
    chains
}

/// A further SYN or datagram of a flow that this node tracks. An obstacle can appear in the middle of a UDP session.
fn known(host: &Host, mark: Option<u32>) -> Vec<Rule> {
    let mut rules = vec![
        vec![
            IcmpError,
            OriginallyToUdpPort(host.probe_port),
            goto(Chain::Refusal),
        ],
        vec![NotIn(Set::Frontends), ACCEPT],
        vec![NotIn(ESTABLISHED_PERMIT), ACCEPT],
        vec![
            Tcp(TcpFlags::Syn),
            In(Set::Hosted),
            NotIn(Set::Checkers),
            Sample,
            Add(Set::Retries),
        ],
    ];
    // Until a reply makes the flow established, a forward policy admits only its marked packets.
    rules.extend(mark.map(|mark| vec![Unreplied, In(Set::Masqueraded), SetMark(mark)]));
    rules.extend([
        // Each flow is sampled once a second, because the kernel is slow to collect many deleted copies of one element.
        vec![UDP, In(Set::Throttled), ACCEPT],
        vec![
            UDP,
            In(Set::Hosted),
            Sample,
            Add(Set::Attempts),
            In(Set::Dns),
            THROTTLE,
        ],
        // After a notice, the peers would keep sending it back here.
        vec![UDP, In(Set::Diverted), Refresh(Set::Diverted), ACCEPT],
    ]);
    rules.push(vec![
        UDP,
        NotIn(Set::Dns),
        NotIn(Set::Fallbacks),
        Translated,
        goto(Chain::Announce),
    ]);
    rules
}

/// The first packet of a flow that stays on this node.
fn translate(host: &Host) -> Vec<Rule> {
    vec![
        // A single lookup can miss while the permit is renewed.
        vec![NotIn(NEW_PERMIT), NotIn(NEW_PERMIT), ACCEPT],
        SKIP_CHECK.into(),
        vec![In(Set::Hosted), Sample, Add(Set::Attempts)],
        vec![In(Set::Masqueraded), SetMark(host.masquerade_mark)],
        vec![Dispatch(Set::Pickers)],
    ]
}

/// Selects first replies. A firewall's reset belongs to no tracked flow, unlike a pod's.
fn postrouting() -> Vec<Rule> {
    vec![
        vec![Tcp(TcpFlags::SynOrReset), Tracked, FromVip, jump(Chain::Reply)],
        vec![UDP, FromVip, jump(Chain::Reply)],
    ]
}

/// A reply counts only if it leaves by an Ethernet interface, and a client only on a steered one, because pods are
/// clients too. Each protocol has a sampling limit of its own.
fn reply() -> Vec<Rule> {
    let served = |replies: &[_]| [replies, &[Sample, LeavesWith(Permit::New), AddServed]].concat();
    vec![
        vec![Tcp(TcpFlags::Reset), RepliesToFlowIn(Set::Attempts), AddRefusal],
        vec![NotIn(Set::Exits), RETURN],
        // A pod may keep sending to a client that has vanished.
        served(&[UDP, RepliesToFlowIn(Set::Attempts)]),
        vec![RemoveAttempt],
        vec![Tcp(TcpFlags::Reset), RETURN],
        served(&[TCP, NotToChecker]),
    ]
}
