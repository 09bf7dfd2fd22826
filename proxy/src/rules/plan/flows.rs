//! The chains that fill and follow the flow tables, which say on which peer a flow is.
//!
//! The entry node records where it sends a new flow. The other nodes learn that from notices. An element is added with
//! its set's timeout and then shortened, because `nft` cannot restore one that expires later than its own timeout.

use std::net::IpAddr;
use std::time::Duration;

use super::terms::{
    ACCEPT, DROP, ESTABLISHED_PERMIT, FROM_PEER, IS_LIVE, NEW_PERMIT, RETURN, SEND, TCP, UDP, goto, jump,
    phase,
};
use crate::rules::Phase::{Direct, Final, Notice};
use crate::rules::Set::{Audiences, Connections, Dns, Holders, Recent, Senders, Sessions, Throttled};
use crate::rules::Statement::{
    self, Add, Copy, Deselect, Dispatch, Enter, In, MidStream, NotHeard, NotIn, NoteFull, Refresh,
    RefreshFor, Remove, Select, Tcp,
};
use crate::rules::{Chain, Rule, Set, TcpFlags};
use crate::steering::Host;

/// How long a flow is remembered after its first packet. Conntrack does the same for UDP.
const UNCONFIRMED: Duration = Duration::from_secs(30);

/// How long an idle TCP connection is remembered; its hash or a search finds it later. The entry node does not see the
/// server's reset, so a connection that ends that way takes up room for as long.
const IDLE: Duration = Duration::from_secs(300);

/// How long [`Recent`] has a TCP connection.
const BRIEFLY: Duration = Duration::from_secs(10);

/// How long a new UDP flow counts as a session. An outage can begin just before its first renewal, and last for the
/// default grace period.
const NEW_SESSION: Duration = Duration::from_secs(6);

pub(super) const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const THROTTLE: Statement = RefreshFor(Throttled, NOTICE_INTERVAL);

pub(super) fn chains(host: &Host) -> [(Chain, Vec<Rule>); 6] {
    let first_hop = vec![
        vec![NotHeard(host.address), jump(Chain::Delegate)],
        vec![Enter(Direct), SEND],
    ];
    [
        (Chain::Follow, follow()),
        (Chain::FirstHop, first_hop),
        (Chain::Assign, assign()),
        (Chain::Keep, keep()),
        (Chain::Announce, announce()),
        (Chain::Learn, learn()),
    ]
}

/// Sends a notice to each of these peers.
pub(super) fn notify(audience: &[IpAddr]) -> Vec<Rule> {
    let copies = audience.iter().map(|peer| vec![Enter(Notice), Copy(*peer)]);
    copies.chain([vec![Enter(Final)]]).collect()
}

/// Forwards a known flow on its entry node. This precedes conntrack, so the flow needs no room there.
fn follow() -> Vec<Rule> {
    let send = || goto(Chain::FirstHop);
    vec![
        vec![phase(Notice), goto(Chain::Learn)],
        vec![NotIn(ESTABLISHED_PERMIT), NotIn(ESTABLISHED_PERMIT), ACCEPT],
        vec![Tcp(TcpFlags::Syn), Remove(Connections), Remove(Recent), ACCEPT],
        vec![
            Tcp(TcpFlags::FinOrReset),
            Select(Connections),
            Remove(Connections),
            RefreshFor(Recent, BRIEFLY),
        ],
        vec![
            TCP,
            Select(Connections),
            IS_LIVE,
            RefreshFor(Connections, IDLE),
            send(),
        ],
        vec![TCP, Select(Recent), IS_LIVE, RefreshFor(Recent, BRIEFLY), send()],
        vec![TCP, Deselect, ACCEPT],
        vec![Select(Recent)],
        // Unlike a TCP connection, a UDP flow ends with its endpoint.
        vec![NotIn(Holders), Deselect, ACCEPT],
        vec![NotIn(Set::Live), Deselect, ACCEPT],
        vec![NotIn(NEW_PERMIT), Deselect, ACCEPT],
        vec![In(Dns), RefreshFor(Recent, UNCONFIRMED), send()],
        vec![NotIn(Throttled), Refresh(Recent), Refresh(Sessions), THROTTLE],
        vec![send()],
    ]
}

/// Forwards a flow to the selected node if that is a live peer, and otherwise keeps it.
fn assign() -> Vec<Rule> {
    let send = || vec![goto(Chain::FirstHop)];
    vec![
        vec![NotIn(Set::Live), goto(Chain::Keep)],
        vec![FROM_PEER, Enter(Final), SEND],
        [vec![TCP], replace(Connections, UNCONFIRMED), send()].concat(),
        vec![TCP, NoteFull(Connections), goto(Chain::FirstHop)],
        [vec![In(Dns)], replace(Recent, UNCONFIRMED), send()].concat(),
        [replace(Recent, UNCONFIRMED), begin_session(), vec![THROTTLE]].concat(),
        vec![Select(Recent), goto(Chain::FirstHop)],
        vec![NoteFull(Recent), goto(Chain::FirstHop)],
    ]
}

/// Takes a new flow on this node. If another node has sent it directly, that node's table has it, and the first notice
/// can wait for the flow to last.
fn keep() -> Vec<Rule> {
    vec![
        vec![Deselect, Remove(Recent)],
        vec![TCP, Remove(Connections), ACCEPT],
        vec![In(Dns), ACCEPT],
        vec![Remove(Sessions), phase(Direct), THROTTLE],
        vec![NotIn(Set::Hosted), ACCEPT],
        vec![Remove(Set::Diverted), goto(Chain::Announce)],
    ]
}

/// Tells the audience that a flow is on this node.
fn announce() -> Vec<Rule> {
    vec![
        vec![In(Throttled), RETURN],
        vec![Remove(Connections), Remove(Recent), UDP, Remove(Sessions)],
        vec![THROTTLE, Dispatch(Audiences)],
        vec![NotIn(Throttled), NoteFull(Throttled)],
    ]
}

/// Records a notice. A UDP flow that was known before becomes a session.
fn learn() -> Vec<Rule> {
    let from_sender = |map, timeout| [vec![Select(Senders)], replace(map, timeout)].concat();
    vec![
        vec![NotIn(ESTABLISHED_PERMIT), DROP],
        vec![Dispatch(Set::Firewalls)],
        [vec![MidStream], from_sender(Connections, UNCONFIRMED)].concat(),
        [vec![MidStream], from_sender(Recent, BRIEFLY)].concat(),
        vec![MidStream, DROP],
        vec![Dispatch(Set::Affinities)],
        vec![TCP, DROP],
        vec![In(Dns), DROP],
        vec![In(Sessions), Refresh(Sessions)],
        vec![Select(Recent), Refresh(Sessions)],
        begin_session(),
        vec![NotIn(Sessions), NoteFull(Sessions)],
        vec![Select(Recent), Select(Senders), Remove(Recent), Add(Recent), DROP],
        [from_sender(Recent, UNCONFIRMED), vec![DROP]].concat(),
        vec![Select(Senders), NoteFull(Recent)],
        vec![DROP],
    ]
}

/// Records the selected node for the flow.
fn replace(map: Set, timeout: Duration) -> Rule {
    vec![Remove(map), Add(map), RefreshFor(map, timeout)]
}

fn begin_session() -> Rule {
    vec![NotIn(Sessions), Add(Sessions), RefreshFor(Sessions, NEW_SESSION)]
}
