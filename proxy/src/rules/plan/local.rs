//! The nftables chains for flows whose pod is on this node. They translate each flow to a pod, and record how it fares.
//!
//! The kernel forwards the packets, so the proxy does not see whether clients get replies. The rules therefore note
//! some flows in sets, called *samples*. The proxy reads those to find blocked clients and exited pods.
//!
//! | Sample | Contents |
//! |---|---|
//! | `Attempts` | Flows to local pods. A reply removes its flow, so those that remain are unanswered |
//! | `Retries` | Connections whose SYN came again |
//! | `Refusals` | Connections that the pod has reset at once |
//! | `Served` | Clients that have had a reply |
//!
//! Each rule runs from left to right until a statement does not match. `Sample` is a rate limit, and `In(Set::Hosted)`
//! matches the Service ports that have a usable pod on this node.
//!
//! For example, [`translate`] adds a SYN to `Attempts` and picks a pod. [`reply`] sees the SYN-ACK, removes the
//! attempt, and adds the client to `Served`. If a firewall drops the SYN, the attempt remains, and the proxy
//! investigates.
//!
//! A datagram does not show whether its flow is new, so a peer might give an existing UDP flow another pod. To prevent
//! that, the rules *announce* the flow: they tell the peers that it is on this node. `THROTTLE` then puts the flow in
//! the set `Throttled` for a second, which limits the announcements.
//!
//! The *checkers* are the node addresses from which speakers test the VIPs.
//!
//! [Glossary](ferrolb_core::glossary): permit.

use ferrolb_crds::datapath::Step;

use super::flows::THROTTLE;
use super::terms::{
    ACCEPT, ESTABLISHED_PERMIT, NEW_PERMIT, RETURN, SKIP_CHECK, TCP, UDP, accept_without, goto, jump,
};
use crate::rules::Statement::{
    Add, AddRefusal, AddServed, Dispatch, FromVip, HasMark, IcmpError, In, LeavesWith, Masquerade, NotIn,
    NotToChecker, OriginallyToUdpPort, OriginallyToVip, Refresh, RemoveAttempt, RepliesToFlowIn, Sample,
    SetMark, Tcp, Tracked, Translated, Unreplied,
};
use crate::rules::{Chain, Rule, Set, TcpFlags};
use crate::steering::{Host, Permit, ServicePort};

pub(super) fn chains(host: &Host, ports: &[ServicePort]) -> Vec<(Chain, Vec<Rule>)> {
    let masquerades = ports.iter().any(masquerades_any_client);
    let mut chains = vec![
        (Chain::Known, known(host, masquerades)),
        (Chain::Translate, translate(host)),
        (Chain::Postrouting, postrouting()),
        (Chain::Reply, reply()),
    ];
    if masquerades {
        // kube-proxy masquerades marked flows before this chain, unless it is configured with another mark.
        let rule = vec![HasMark(host.masquerade_mark), OriginallyToVip, Masquerade];
        chains.push((Chain::Masquerade, vec![rule]));
    }
    chains
}

fn masquerades_any_client(port: &ServicePort) -> bool {
    port.step == Step::Masquerade || port.client_steps.values().any(|step| *step == Step::Masquerade)
}

/// Handles a repeated SYN, a datagram or an ICMP error of a flow that this node tracks.
fn known(host: &Host, masquerades: bool) -> Vec<Rule> {
    let mut rules = vec![
        // An error about one of this node's liveness probes.
        vec![
            IcmpError,
            OriginallyToUdpPort(host.probe_port),
            goto(Chain::Refusal),
        ],
        vec![NotIn(Set::Frontends), ACCEPT],
        vec![NotIn(ESTABLISHED_PERMIT), ACCEPT],
        // A repeated SYN, unless it comes from a node, as a speaker's address check does.
        vec![
            Tcp(TcpFlags::Syn),
            In(Set::Hosted),
            NotIn(Set::Checkers),
            Sample,
            Add(Set::Retries),
        ],
    ];
    if masquerades {
        // A firewall may forward only established flows and packets with kube-proxy's mark. The NAT hook marks only a
        // flow's first packet, so mark the others here until the pod replies.
        rules.push(vec![
            Unreplied,
            In(Set::Masqueraded),
            SetMark(host.masquerade_mark),
        ]);
    }
    rules.extend(known_datagram());
    rules
}

/// Samples a UDP flow, because a firewall can appear in the middle of it, and tells the peers that it is on this node.
fn known_datagram() -> Vec<Rule> {
    vec![
        // Handle each flow only once a second. Otherwise every request and reply would add and delete an element of
        // `Attempts`, and the kernel is slow to free those.
        vec![UDP, In(Set::Throttled), ACCEPT],
        // Sample the flow. The last rule throttles the flows that it announces, but it skips DNS. DNS flows are
        // therefore throttled here.
        vec![
            UDP,
            In(Set::Hosted),
            Sample,
            Add(Set::Attempts),
            In(Set::Dns),
            THROTTLE,
        ],
        // `Diverted` has the flows that kube-proxy took while no live node had an endpoint. Do not announce them, or
        // the peers would keep sending them here.
        vec![UDP, In(Set::Diverted), Refresh(Set::Diverted), ACCEPT],
        vec![
            UDP,
            NotIn(Set::Dns),
            NotIn(Set::Fallbacks),
            Translated,
            goto(Chain::Announce),
        ],
    ]
}

/// The NAT hook, just before kube-proxy's. It picks a local pod for the first packet of a flow.
fn translate(host: &Host) -> Vec<Rule> {
    vec![
        accept_without(NEW_PERMIT),
        // Leave a speaker's address check to kube-proxy, which masquerades it. Otherwise a pod on that speaker's node
        // could not answer.
        SKIP_CHECK.into(),
        vec![In(Set::Hosted), Sample, Add(Set::Attempts)],
        vec![In(Set::Masqueraded), SetMark(host.masquerade_mark)],
        // Continue in the chain that picks one of this Service port's local pods.
        vec![Dispatch(Set::Pickers)],
    ]
}

/// Passes SYN-ACKs, resets and datagrams from a VIP to [`reply`]. `Tracked` excludes the resets that a firewall sends.
fn postrouting() -> Vec<Rule> {
    vec![
        vec![Tcp(TcpFlags::SynOrReset), Tracked, FromVip, jump(Chain::Reply)],
        vec![UDP, FromVip, jump(Chain::Reply)],
    ]
}

/// Updates the samples for a pod's reply.
fn reply() -> Vec<Rule> {
    // Builds a rule that adds the client to `Served`, with its own rate limit. The reply must leave by an interface
    // that has a permit. That excludes clients that are pods.
    let record_served_if =
        |condition: &[_]| [condition, &[Sample, LeavesWith(Permit::New), AddServed]].concat();
    vec![
        vec![Tcp(TcpFlags::Reset), RepliesToFlowIn(Set::Attempts), AddRefusal],
        // `Exits` has the interfaces that lead to clients. A reply that leaves by another, such as a tunnel, may be
        // lost. Its flow therefore stays in `Attempts`.
        vec![NotIn(Set::Exits), RETURN],
        // A datagram must answer a recent request, because a pod may keep sending to a client that has vanished.
        record_served_if(&[UDP, RepliesToFlowIn(Set::Attempts)]),
        vec![RemoveAttempt],
        vec![Tcp(TcpFlags::Reset), RETURN],
        record_served_if(&[TCP, NotToChecker]),
    ]
}
