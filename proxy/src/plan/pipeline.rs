//! The chains that all Services share.
//!
//! A packet cannot loop, whatever the nodes believe about each other: each hop either advances its phase or,
//! during a search, leads to a node with a higher address.
//!
//! A search visits all nodes, not only those with endpoints. Nodes can disagree about endpoints, and a connection that
//! kube-proxy set up is on a former owner. A stale ESTABLISHED entry ends a search without a reset, and stays because
//! it looks like that of an idle connection.
//!
//! Rules that hear no heartbeat from their own proxy may be outdated, and the node's pods may have stopped. They leave
//! every decision to a peer whose heartbeats they do hear.
//!
//! The nodes remember a UDP flow's first datagram for 3 s. If more datagrams follow, the flow's node copies at most
//! one per second to each peer, and the peers remember the session for 60 s. Copies can be lost, so the client's own
//! datagrams also renew the owner's entry. Only remembered flows wait for a silent node. New ones, such as DNS queries,
//! avoid it at once.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Step;
use ipnet::IpNet;

use crate::peers::{self, PeerState, Peers};
use crate::ruleset::Phase::{
    self, Delegated, Final, Hashed, Mirror, QuietSearch, Return, Search, Unassigned,
};
use crate::ruleset::Statement::{
    self, Add, AddFor, AddRefusal, AddServed, Copy, Enter, Forward, ForwardToDestination, FromVip, HasMark,
    Hear, Heard, HeartbeatTo, IcmpError, In, LeavesBy, LeavesWith, Masquerade, MidStream, NotHeard, NotIn,
    NoteFull, OriginallyToVip, OutOfWindow, Probe, Proto, Reflect, Refresh, Remove, RemoveAttempt,
    RepliesToAttempt, Reset, Sample, SetMark, SourceIn, Tcp, TogglePort, Tracked, Ttl, Unreplied, Untracked,
    VerdictMap,
};
use crate::ruleset::{Chain, Forwarding, Rule, Set, TcpFlags, Verdict};
use crate::steering::{
    Heartbeat, Host, Protocol, RuleLease, ServicePort, Standing, Steering, foreign_address,
};

const ACCEPT: Statement = Statement::Verdict(Verdict::Accept);
const DROP: Statement = Statement::Verdict(Verdict::Drop);
const RETURN: Statement = Statement::Verdict(Verdict::Return);
const UDP: Statement = Proto(Protocol::Udp);
const NEW_LEASE: Set = Set::RuleLease(RuleLease::New);
const ESTABLISHED_LEASE: Set = Set::RuleLease(RuleLease::Established);

const NEW_FLOW_TIMEOUT: Duration = Duration::from_secs(3);

/// A lost copy is repeated within [`NEW_FLOW_TIMEOUT`].
const MIRROR_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn chains(steering: Steering<'_>, forwarding: Forwarding) -> Vec<(Chain, Vec<Rule>)> {
    let Steering {
        host,
        peers,
        mirrors,
        delegates,
        ports,
        ..
    } = steering;
    let masquerades = |port: &ServicePort| {
        let mut steps = port.lowered_clients.values().chain([&port.step]);
        steps.any(|step| *step == Step::Masquerade)
    };
    let mark = ports.iter().any(masquerades).then_some(host.masquerade_mark);
    let mut chains = vec![
        (Chain::Prerouting, prerouting(forwarding)),
        (Chain::FromProxy, from_proxy(host)),
        (Chain::Answer, answer(host, forwarding)),
        (Chain::Heartbeat, heartbeat(host)),
        (Chain::Known, known(mark)),
        (Chain::Mirror, mirror(mirrors)),
        (Chain::Steer, steer(host)),
        (Chain::PreferLocal, prefer_local(steering)),
        (Chain::Delegate, delegate(delegates)),
        (Chain::Reassign, to_first_heard(delegates, Unassigned).collect()),
        (Chain::Expired, expired(host, delegates)),
        (Chain::Segment, segment(host, peers)),
        (Chain::Datagram, datagram(peers)),
        (Chain::Locate, locate(peers)),
        (Chain::Remember, remember()),
        (Chain::Assign, assign(host)),
        (Chain::AssignHere, assign_here()),
        (Chain::Search, search()),
        (Chain::SearchQuietly, search_quietly()),
        (Chain::Return, return_to_owner()),
        (Chain::FirstNode, to_first_searched(steering, |_| true)),
        (
            Chain::NextNode,
            to_first_searched(steering, |node| node > host.address),
        ),
        (Chain::Translate, translate(host)),
        (Chain::Postrouting, postrouting()),
        (Chain::Reply, reply(host)),
        (Chain::Answered, answered()),
    ];
    if host.has_ipvs {
        chains.extend([Chain::BeforeIpvs, Chain::AfterIpvs].map(|chain| (chain, hide_from_ipvs())));
    }
    if let Some(mark) = mark {
        // kube-proxy has done it by now, unless it uses another mark.
        let rule = vec![HasMark(mark), OriginallyToVip, Masquerade];
        chains.push((Chain::Masquerade, vec![rule]));
    }
    chains
}

fn prerouting(forwarding: Forwarding) -> Vec<Rule> {
    let mut rules = vec![
        // Most packets end here, and every rule before this one would slow them down.
        vec![Tracked, MidStream, ACCEPT],
        vec![UDP, jump(Chain::FromProxy)],
        // This includes connections that kube-proxy set up.
        vec![Tracked, goto(Chain::Known)],
        vec![In(Set::Frontends), goto(Chain::Steer)],
        // Path MTU discovery needs these on the node that has the flow.
        vec![
            IcmpError,
            In(Set::Vips),
            In(ESTABLISHED_LEASE),
            goto(Chain::SearchQuietly),
        ],
    ];
    if forwarding == Forwarding::Dup {
        // On a bridge with br_netfilter, a peer sends its reset to the previous hop instead of routing it.
        rules.push(vec![
            Tcp(TcpFlags::Reset),
            FromVip,
            In(ESTABLISHED_LEASE),
            ForwardToDestination,
        ]);
    }
    rules
}

/// Takes the datagrams that the proxies send each other.
fn from_proxy(host: &Host) -> Vec<Rule> {
    let probed = SocketAddr::new(host.address, host.probe_port);
    let answer = |lease| {
        vec![
            Probe(probed, lease),
            In(Set::RuleLease(lease)),
            goto(Chain::Answer),
        ]
    };
    vec![
        answer(RuleLease::Established),
        answer(RuleLease::New),
        vec![HeartbeatTo(probed, Heartbeat::Standby), goto(Chain::Heartbeat)],
        vec![phase(Mirror), Refresh(Set::Flows), DROP],
        vec![phase(Mirror), NoteFull(Set::Flows)],
        vec![phase(Mirror), DROP],
    ]
}

/// Returns a liveness probe to its sender.
fn answer(host: &Host, forwarding: Forwarding) -> Vec<Rule> {
    let reflect = || Reflect(SocketAddr::new(host.address, host.probe_port));
    match forwarding {
        Forwarding::Dup => vec![vec![reflect(), ForwardToDestination]],
        Forwarding::Tee => {
            let to = |node: &IpAddr| vec![SourceIn(IpNet::from(*node)), reflect(), Forward(*node)];
            host.nodes.iter().map(to).chain([vec![DROP]]).collect()
        }
    }
}

/// Records a heartbeat, and answers it if this node is on standby.
fn heartbeat(host: &Host) -> Vec<Rule> {
    let says = |least| HeartbeatTo(SocketAddr::new(host.address, host.probe_port), least);
    let hear = |node| Hear(node, host.heartbeat_timeout);
    let serving = |node: &IpAddr| {
        vec![
            SourceIn(IpNet::from(*node)),
            says(Heartbeat::Serving),
            hear(*node),
        ]
    };
    let others = [
        vec![
            says(Heartbeat::Current),
            hear(foreign_address(Family::of(host.address))),
        ],
        vec![NotHeard(host.address), goto(Chain::Answer)],
        vec![DROP],
    ];
    host.nodes.iter().map(serving).chain(others).collect()
}

/// A further SYN or datagram of a flow that this node tracks. An obstacle can appear in the middle of a UDP session.
fn known(mark: Option<u32>) -> Vec<Rule> {
    let mut rules = vec![
        vec![NotIn(Set::Hosted), ACCEPT],
        vec![NotIn(ESTABLISHED_LEASE), ACCEPT],
        vec![UDP, Sample, Add(Set::Attempts)],
        vec![Tcp(TcpFlags::Syn), Sample, Add(Set::Retries)],
    ];
    // Until a reply makes the flow established, a forward policy admits only its marked packets.
    rules.extend(mark.map(|mark| vec![Unreplied, In(Set::Masqueraded), SetMark(mark)]));
    rules.extend([
        vec![Proto(Protocol::Tcp), ACCEPT],
        vec![In(Set::Mirrored), ACCEPT],
        vec![AddFor(Set::Mirrored, MIRROR_INTERVAL), goto(Chain::Mirror)],
        vec![NoteFull(Set::Mirrored)],
    ]);
    rules
}

/// Tells the peers that a UDP session exists, so that each can tell it from a new flow.
fn mirror(peers: &[IpAddr]) -> Vec<Rule> {
    let copies = peers.iter().map(|peer| vec![Enter(Mirror), Copy(*peer)]);
    copies.chain([vec![Enter(Final)]]).collect()
}

/// A packet for a frontend, of a flow that this node does not track.
fn steer(host: &Host) -> Vec<Rule> {
    let is_standby = || NotHeard(host.address);
    vec![
        // A single lookup can miss while the lease is renewed, and kube-proxy would then break the connection.
        vec![NotIn(ESTABLISHED_LEASE), NotIn(ESTABLISHED_LEASE), ACCEPT],
        vec![is_standby(), jump(Chain::Delegate)],
        vec![MidStream, goto(Chain::Segment)],
        vec![NotIn(NEW_LEASE), NotIn(NEW_LEASE), goto(Chain::Expired)],
        vec![VerdictMap(Set::Firewalls)],
        vec![phase(Unassigned), goto(Chain::AssignHere)],
        vec![UDP, is_standby(), jump(Chain::PreferLocal)],
        vec![UDP, goto(Chain::Datagram)],
        vec![Ttl(QuietSearch.onward()), ACCEPT],
        vec![VerdictMap(Set::Affinities)],
        vec![phase(Hashed), In(Set::Hosted), ACCEPT],
        // The sender's endpoints differ from ours.
        vec![phases(Hashed, Search), goto(Chain::Assign)],
        vec![is_standby(), jump(Chain::PreferLocal)],
        vec![Enter(Hashed), VerdictMap(Set::Groups)],
    ]
}

/// Keeps a client's new flow on this node while no proxy is heard at all, because any peer may have died meanwhile.
fn prefer_local(steering: Steering<'_>) -> Vec<Rule> {
    if steering.standing != Standing::Serving {
        return Vec::new();
    }
    let mut rules = vec![vec![Proto(Protocol::Tcp), In(Set::Hosted), ACCEPT]];
    // A datagram is known to be new only if every peer reports its sessions.
    let mut searched = steering.peers.iter().filter(|(_, state)| state.is_searched());
    if searched.all(|(node, _)| steering.mirrors.contains(node)) {
        rules.extend([
            vec![Ttl(Phase::FORWARDED), RETURN],
            vec![In(Set::Flows), RETURN],
            vec![VerdictMap(Set::Affinities)],
            vec![In(Set::Hosted), ACCEPT],
        ]);
    }
    rules
}

/// Passes a client's packet to a peer whose proxy serves, if there is one.
fn delegate(peers: &[IpAddr]) -> Vec<Rule> {
    let conditions = [Ttl(Phase::FORWARDED), In(Set::Fallbacks)];
    let exceptions = conditions.map(|condition| vec![condition, RETURN]);
    exceptions
        .into_iter()
        .chain(to_first_heard(peers, Delegated))
        .collect()
}

/// A new flow on a node whose proxy is gone. A peer's search must pass, and kube-proxy takes the rest.
fn expired(host: &Host, peers: &[IpAddr]) -> Vec<Rule> {
    let later = Vec::from_iter(peers.iter().copied().filter(|peer| *peer > host.address));
    let onward = to_first_heard(&later, Search).map(|rule| [vec![phase(Search)], rule].concat());
    let others = [
        vec![phase(QuietSearch), UDP, goto(Chain::SearchQuietly)],
        vec![phase(Search), UDP, In(Set::Fallbacks), goto(Chain::Return)],
        vec![phase(Return), UDP, In(Set::Fallbacks), goto(Chain::Return)],
        vec![phases(Hashed, Search), jump(Chain::Reassign)],
        vec![ACCEPT],
    ];
    onward.chain(others).collect()
}

fn to_first_heard(peers: &[IpAddr], phase: Phase) -> impl Iterator<Item = Rule> {
    peers
        .iter()
        .map(move |peer| vec![Heard(*peer), Enter(phase), Forward(*peer)])
}

/// A datagram does not show whether its flow is new, so it is searched for. Only a session that the nodes remember
/// has a pod to wait for or to stay with.
fn datagram(peers: &Peers) -> Vec<Rule> {
    let mut rules = vec![
        vec![phase(Return), In(Set::Fallbacks), goto(Chain::Return)],
        vec![Ttl(Final.onward()), ACCEPT],
        vec![phase(QuietSearch), goto(Chain::SearchQuietly)],
    ];
    if awaits_peer(peers) {
        rules.push(vec![
            In(Set::Flows),
            Refresh(Set::Flows),
            goto(Chain::SearchQuietly),
        ]);
    }
    rules.extend([
        vec![phases(Hashed, Search), goto(Chain::Locate)],
        vec![In(Set::Fallbacks), NotIn(Set::Flows), ACCEPT],
        vec![In(Set::Fallbacks), Refresh(Set::Entries)],
        // Without its entry, a datagram that no node knows could not find its way back.
        vec![In(Set::Fallbacks), NotIn(Set::Entries), NoteFull(Set::Entries)],
        vec![
            In(Set::Fallbacks),
            NotIn(Set::Entries),
            goto(Chain::SearchQuietly),
        ],
        // Only the owner runs this rule, before it adds the flow, so a first datagram does not match.
        vec![In(Set::Flows), Refresh(Set::Flows)],
        vec![goto(Chain::Locate)],
    ]);
    rules
}

/// Searches for a UDP flow, and treats it as new if no node has it.
fn locate(peers: &Peers) -> Vec<Rule> {
    let mut rules = Vec::new();
    if !awaits_peer(peers) {
        // Every node sees a flow's first datagram. That covers the time until its second one is mirrored.
        rules.push(vec![NotIn(Set::Fallbacks), jump(Chain::Remember)]);
    }
    rules.extend([
        vec![VerdictMap(Set::Affinities)],
        vec![jump(Chain::Search)],
        vec![In(Set::Fallbacks), goto(Chain::Return)],
        vec![goto(Chain::Assign)],
    ]);
    rules
}

fn remember() -> Vec<Rule> {
    vec![
        vec![AddFor(Set::Flows, NEW_FLOW_TIMEOUT), RETURN],
        vec![NoteFull(Set::Flows)],
    ]
}

/// Visits the nodes until it reaches the owner, whose kube-proxy takes the flow. The owner then
/// forgets the flow, because a reverse path filter may drop what comes back from a peer.
fn return_to_owner() -> Vec<Rule> {
    vec![
        vec![In(Set::Entries), Remove(Set::Flows), ACCEPT],
        vec![phase(Return), Enter(Return), goto(Chain::NextNode)],
        vec![Enter(Return), goto(Chain::FirstNode)],
    ]
}

/// Sends a new flow to its final node.
fn assign(host: &Host) -> Vec<Rule> {
    vec![
        vec![NotHeard(host.address), jump(Chain::Reassign)],
        vec![goto(Chain::AssignHere)],
    ]
}

fn assign_here() -> Vec<Rule> {
    vec![vec![Enter(Final), VerdictMap(Set::Groups)], vec![ACCEPT]]
}

/// A segment of a TCP connection that is on another node, or was on a dead one.
fn segment(host: &Host, peers: &Peers) -> Vec<Rule> {
    let mut rules = Vec::from_iter(is_alone(peers).then(|| vec![Refresh(Set::Strays)]));
    rules.push(vec![Ttl(QuietSearch.onward()), goto(Chain::SearchQuietly)]);
    if host.is_tracking_loose {
        // Either our entry is left from an earlier connection, or the connection is ours and must not be reset.
        rules.push(vec![OutOfWindow, goto(Chain::SearchQuietly)]);
    }
    if peers::is_settled(peers) {
        rules.extend([vec![jump(Chain::Search)], vec![Reset]]);
    } else {
        // The last node of the search may not know that this one skips a peer.
        rules.extend([
            vec![phases(Hashed, Search), goto(Chain::SearchQuietly)],
            vec![Enter(Hashed), VerdictMap(Set::Groups)],
            vec![goto(Chain::SearchQuietly)],
        ]);
    }
    rules
}

/// Tries the node in the flow's bucket, then all nodes. Returns on the last node.
fn search() -> Vec<Rule> {
    vec![
        vec![phase(Search), Enter(Search), goto(Chain::NextNode)],
        vec![phase(Hashed), Enter(Search), goto(Chain::FirstNode)],
        vec![Enter(Hashed), VerdictMap(Set::Groups)],
        vec![Enter(Search), goto(Chain::FirstNode)],
    ]
}

/// Tries all nodes. The last one drops the packet.
fn search_quietly() -> Vec<Rule> {
    vec![
        vec![
            phases(Search, QuietSearch),
            Enter(QuietSearch),
            jump(Chain::NextNode),
        ],
        vec![Ttl(Search.onward()), DROP],
        vec![Enter(QuietSearch), jump(Chain::FirstNode)],
        vec![DROP],
    ]
}

/// Forwards to the first of these peers that takes part in the packet's search.
fn to_first_searched(steering: Steering<'_>, among: impl Fn(IpAddr) -> bool) -> Vec<Rule> {
    let searched = steering.peers.iter().filter(|(_, state)| state.is_searched());
    let mut searched = searched.map(|(node, _)| *node).filter(|node| among(*node));
    let is_blocked = |node: &IpAddr| steering.blocked.contains(node);
    let blocked = searched.clone().next().filter(is_blocked);
    let blocked = blocked.map(|node| vec![In(Set::SearchedEverywhere), Forward(node)]);
    let open = searched.find(|node| !is_blocked(node));
    blocked
        .into_iter()
        .chain(open.map(|node| vec![Forward(node)]))
        .collect()
}

/// The first packet of a flow that stays on this node.
fn translate(host: &Host) -> Vec<Rule> {
    vec![
        vec![In(Set::Hosted), In(NEW_LEASE), Sample, Add(Set::Attempts)],
        vec![In(Set::Masqueraded), In(NEW_LEASE), SetMark(host.masquerade_mark)],
        vec![In(NEW_LEASE), VerdictMap(Set::Pickers)],
    ]
}

/// Selects first replies. A firewall's reset belongs to no tracked flow, unlike a pod's.
fn postrouting() -> Vec<Rule> {
    vec![
        vec![Tcp(TcpFlags::SynOrReset), Tracked, FromVip, jump(Chain::Reply)],
        vec![UDP, FromVip, jump(Chain::Reply)],
    ]
}

/// A reply counts only if it leaves by an Ethernet interface.
fn reply(host: &Host) -> Vec<Rule> {
    let refused = vec![Tcp(TcpFlags::Reset), RepliesToAttempt, AddRefusal];
    let answered = host
        .exits
        .iter()
        .map(|index| vec![LeavesBy(*index), goto(Chain::Answered)]);
    [refused].into_iter().chain(answered).collect()
}

/// Only steered interfaces count, because pods are clients too. Each protocol has a sampling limit of its own.
fn answered() -> Vec<Rule> {
    let served = |protocol| vec![Proto(protocol), Sample, LeavesWith(RuleLease::New), AddServed];
    vec![
        vec![RemoveAttempt],
        vec![Tcp(TcpFlags::Reset), RETURN],
        served(Protocol::Tcp),
        served(Protocol::Udp),
    ]
}

/// A forwarded packet passes the output hook, where kube-proxy's IPVS service would capture it.
fn hide_from_ipvs() -> Vec<Rule> {
    let toggle = |ttls| vec![Untracked, Ttl(ttls), In(Set::Vips), TogglePort];
    vec![
        toggle(Phase::FORWARDED),
        toggle(Mirror.only()),
        toggle(Phase::ToRouter.only()),
    ]
}

/// Whether searches skip a peer that may still have sessions. A peer that was only suspect is answering again while
/// its path is probed.
fn awaits_peer(peers: &Peers) -> bool {
    peers
        .values()
        .any(|state| matches!(state, PeerState::Suspect | PeerState::Answering))
}

fn is_alone(peers: &Peers) -> bool {
    !peers.values().any(|state| state.is_searched())
}

const fn phase(only: Phase) -> Statement {
    Ttl(only.only())
}

const fn phases(first: Phase, last: Phase) -> Statement {
    Ttl(last as u8..=first as u8)
}

const fn goto(chain: Chain) -> Statement {
    Statement::Verdict(Verdict::Goto(chain))
}

const fn jump(chain: Chain) -> Statement {
    Statement::Verdict(Verdict::Jump(chain))
}
