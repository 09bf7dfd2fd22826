//! The chains that fill and follow the flow tables, which say on which peer a flow is.
//!
//! A hash chooses the node of a new flow, and only that node has the flow's NAT state. The hash gives other results
//! when pods come and go, so the choice must be remembered. A flow's node can also *announce* the flow to its peers,
//! which then remember it too. UDP depends on that, because a datagram does not show whether its flow is new.
//!
//! | Table | Contents |
//! |---|---|
//! | `Connections` | The node of each open TCP connection |
//! | `Recent` | The node of each UDP flow, and briefly of a TCP connection that is closing or was announced |
//! | `Sessions` | The UDP flows that wait for a silent node instead of moving to another pod |
//! | `Throttled` | The flows that were announced or refreshed within the last second |
//!
//! For example, a client's first datagram enters on n1, which records n3 and forwards it there ([`assign`]). n3 takes
//! the flow ([`keep`]), and n1 forwards further datagrams by its record ([`follow`]). Once a second, n3 sends its peers
//! a notice ([`announce`]). n2 records the sender ([`learn`]), so it can replace n1.
//!
//! Each rule runs from left to right until a statement does not match or finds a table full. `Select` looks a node up,
//! and later statements test, record or forward to that selected node. `ACCEPT` passes the packet on within this node.
//!
//! `Enter` writes a *phase* into the TTL, and `phase` matches it: `Direct` on the hop from the entry node, and `Final`
//! if the packet must not be forwarded again. `NoteFull` reports a full table to the proxy.
//!
//! [Glossary](ferrolb_core::glossary): entry node, flow table, notice, permit, proxy heartbeat.

use std::net::IpAddr;
use std::time::Duration;

use super::terms::{
    ACCEPT, DROP, ESTABLISHED_PERMIT, FROM_PEER, IS_LIVE, NEW_PERMIT, RETURN, SEND, TCP, UDP, accept_without,
    goto, jump, phase,
};
use crate::rules::Phase::{Direct, Final, Notice};
use crate::rules::Set::{Audiences, Connections, Dns, Recent, Senders, Sessions, Throttled, TrackingNodes};
use crate::rules::Statement::{
    self, Add, Copy, Deselect, Dispatch, Enter, In, MidStream, NotHeard, NotIn, NoteFull, Refresh,
    RefreshFor, Remove, Select, Tcp,
};
use crate::rules::{Chain, Rule, Set, TcpFlags};
use crate::steering::Host;

/// How long a flow is remembered after its first packet. Conntrack does the same for UDP.
const NEW_FLOW_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an idle TCP connection is remembered. Afterwards, its node is found again by hashing or by asking the peers.
/// A connection that the server resets also stays this long, because replies bypass the entry node.
const IDLE_TCP_TIMEOUT: Duration = Duration::from_secs(300);

/// How long [`Recent`] has a TCP connection.
const RECENT_TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new UDP flow stays in `Sessions`: 1 s until its first refresh, plus the default grace period of 5 s. If
/// its node goes silent just before that refresh, the flow thus still waits for the whole period.
const NEW_SESSION_TIMEOUT: Duration = Duration::from_secs(6);

/// The shortest time between two notices about one flow or client.
pub(super) const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// Suppresses the flow's notices and refreshes for one interval.
pub(super) const THROTTLE: Statement = RefreshFor(Throttled, NOTICE_INTERVAL);

/// Forwards a packet from its entry node to the selected node.
const TO_SELECTED: Statement = goto(Chain::FirstHop);

pub(super) fn chains(host: &Host) -> [(Chain, Vec<Rule>); 6] {
    [
        (Chain::Follow, follow()),
        (Chain::FirstHop, first_hop(host)),
        (Chain::Assign, assign()),
        (Chain::Keep, keep()),
        (Chain::Announce, announce()),
        (Chain::Learn, learn()),
    ]
}

/// Sends a notice to each of these peers, by marking the packet as a notice and copying it. The last rule takes that
/// mark off the original packet.
pub(super) fn notify(audience: &[IpAddr]) -> Vec<Rule> {
    let copies = audience.iter().map(|peer| vec![Enter(Notice), Copy(*peer)]);
    copies.chain([vec![Enter(Final)]]).collect()
}

/// Forwards a packet from its entry node to the selected node.
///
/// Rules stay in the kernel when their proxy stops, and then become outdated. To let them notice that, each proxy
/// sends proxy heartbeats to its own rules and to its peers'. Rules that hear none from their own proxy first try to
/// *delegate*: they pass the packet to a peer whose proxy they do hear.
fn first_hop(host: &Host) -> Vec<Rule> {
    vec![
        vec![NotHeard(host.address), jump(Chain::Delegate)],
        vec![Enter(Direct), SEND],
    ]
}

/// Forwards a recorded flow on its entry node. This precedes conntrack, so the flow needs no room there.
fn follow() -> Vec<Rule> {
    let mut rules = vec![
        vec![phase(Notice), goto(Chain::Learn)],
        accept_without(ESTABLISHED_PERMIT),
    ];
    rules.extend(follow_tcp());
    rules.extend(follow_udp());
    rules
}

fn follow_tcp() -> Vec<Rule> {
    vec![
        // A SYN starts over, so that a retry can go to another node.
        vec![Tcp(TcpFlags::Syn), Remove(Connections), Remove(Recent), ACCEPT],
        // A closing connection moves to `Recent`, where it expires soon.
        vec![
            Tcp(TcpFlags::FinOrReset),
            Select(Connections),
            Remove(Connections),
            RefreshFor(Recent, RECENT_TCP_TIMEOUT),
        ],
        vec![
            TCP,
            Select(Connections),
            IS_LIVE,
            RefreshFor(Connections, IDLE_TCP_TIMEOUT),
            TO_SELECTED,
        ],
        vec![
            TCP,
            Select(Recent),
            IS_LIVE,
            RefreshFor(Recent, RECENT_TCP_TIMEOUT),
            TO_SELECTED,
        ],
        // No record names a live peer. Clear the selection, and leave the packet to the later chains.
        vec![TCP, Deselect, ACCEPT],
    ]
}

fn follow_udp() -> Vec<Rule> {
    vec![
        vec![Select(Recent)],
        // Unlike a TCP connection, a UDP flow ends with its endpoint. The record is ignored in three cases.
        // The recorded node no longer has flows of this Service port.
        vec![NotIn(TrackingNodes), Deselect, ACCEPT],
        // The recorded node is down.
        vec![NotIn(Set::Live), Deselect, ACCEPT],
        // The proxy has stopped keeping these rules current.
        vec![NotIn(NEW_PERMIT), Deselect, ACCEPT],
        // A DNS lookup never waits for a silent node, so it stays out of `Sessions`.
        vec![In(Dns), RefreshFor(Recent, NEW_FLOW_TIMEOUT), TO_SELECTED],
        // Renew the flow's records at most once a second.
        vec![NotIn(Throttled), Refresh(Recent), Refresh(Sessions), THROTTLE],
        vec![TO_SELECTED],
    ]
}

/// Forwards a flow to the selected node if that is a live peer, and otherwise keeps it.
fn assign() -> Vec<Rule> {
    let record_in = |map| record_selected(map, NEW_FLOW_TIMEOUT);
    vec![
        vec![NotIn(Set::Live), goto(Chain::Keep)],
        // Only the entry node records its choice.
        vec![FROM_PEER, Enter(Final), SEND],
        // TCP. The second rule is reached only if the table is full.
        [vec![TCP], record_in(Connections), vec![TO_SELECTED]].concat(),
        vec![TCP, NoteFull(Connections), TO_SELECTED],
        // UDP. The last rule is reached only if the table is full.
        [vec![In(Dns)], record_in(Recent), vec![TO_SELECTED]].concat(),
        [record_in(Recent), begin_session(), vec![THROTTLE]].concat(),
        vec![Select(Recent), TO_SELECTED],
        vec![NoteFull(Recent), TO_SELECTED],
    ]
}

/// Takes a new flow on this node, and removes the records that name a peer. Only UDP flows other than DNS are
/// announced.
fn keep() -> Vec<Rule> {
    vec![
        vec![Deselect, Remove(Recent)],
        vec![TCP, Remove(Connections), ACCEPT],
        vec![In(Dns), ACCEPT],
        vec![Remove(Sessions)],
        // Without a local endpoint, kube-proxy takes the flow.
        vec![NotIn(Set::Hosted), ACCEPT],
        // A local endpoint serves the flow, so remove it from `Diverted`, the flows left to kube-proxy.
        vec![Remove(Set::Diverted), goto(Chain::Announce)],
    ]
}

/// Tells the port's audience, the peers that may get its packets, that a flow is on this node.
fn announce() -> Vec<Rule> {
    vec![
        vec![In(Throttled), RETURN],
        // The flow is on this node, so forget the records that name a peer.
        vec![Remove(Connections), Remove(Recent), UDP, Remove(Sessions)],
        // `Dispatch` looks the packet up in a verdict map. Here that runs the port's `notify` rules.
        vec![THROTTLE, Dispatch(Audiences)],
        // The previous rule has added the flow, unless the set is full.
        vec![NotIn(Throttled), NoteFull(Throttled)],
    ]
}

/// Records that a notice's flow is on its sender, and drops the notice. `Senders` knows a peer by its MAC address.
fn learn() -> Vec<Rule> {
    let record_sender = |map, timeout| [vec![Select(Senders)], record_selected(map, timeout)].concat();
    vec![
        vec![NotIn(ESTABLISHED_PERMIT), DROP],
        // A client can forge a notice, so the Service's source ranges apply.
        vec![Dispatch(Set::Firewalls)],
        // A notice that is a TCP segment other than a SYN is the result of a search. The segment went from node to
        // node, and the sender found its conntrack entry. Record the sender, so that the next segment takes one hop.
        [vec![MidStream], record_sender(Connections, NEW_FLOW_TIMEOUT)].concat(),
        [vec![MidStream], record_sender(Recent, RECENT_TCP_TIMEOUT)].concat(),
        vec![MidStream, DROP],
        // If the port has session affinity, record the client's node. That is the only purpose of a notice that is a
        // SYN or a DNS query, so those end here.
        vec![Dispatch(Set::Affinities)],
        vec![TCP, DROP],
        vec![In(Dns), DROP],
        // The rest handles UDP. A flow that either table already has gets the full timeout of `Sessions`. An unknown
        // flow gets a short one, so that brief flows do not fill the set. The entry node throttles the flows that it has
        // just recorded, so that it does not take a flow's first notice for a second datagram.
        vec![NotIn(Throttled), In(Sessions), Refresh(Sessions)],
        vec![NotIn(Throttled), Select(Recent), Refresh(Sessions)],
        begin_session(),
        vec![NotIn(Sessions), NoteFull(Sessions)],
        // Record the sender in `Recent`: with the full timeout if the flow was there before, and otherwise briefly.
        vec![Select(Recent), Select(Senders), Remove(Recent), Add(Recent), DROP],
        [record_sender(Recent, NEW_FLOW_TIMEOUT), vec![DROP]].concat(),
        vec![Select(Senders), NoteFull(Recent)],
        vec![DROP],
    ]
}

/// Records the selected node for the flow, in place of any other.
///
/// An element keeps the timeout that it was added with, and a refresh changes only its remaining time. `nft` cannot
/// restore a saved element whose remaining time exceeds its timeout. So the element is added with the map's long
/// default, and then shortened.
fn record_selected(map: Set, timeout: Duration) -> Rule {
    vec![Remove(map), Add(map), RefreshFor(map, timeout)]
}

/// Adds a UDP flow to `Sessions` with a short lifetime, unless it is already there.
fn begin_session() -> Rule {
    vec![
        NotIn(Sessions),
        Add(Sessions),
        RefreshFor(Sessions, NEW_SESSION_TIMEOUT),
    ]
}
