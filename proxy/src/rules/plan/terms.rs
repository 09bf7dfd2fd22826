//! Short names for the statements that many rules use.
//!
//! A rule is a list of statements, which run from left to right until one does not match or decides about the packet.
//! Statements share one variable, the selected node, which keeps its value from rule to rule. A packet's TTL carries
//! its [`Phase`], which tells the next node why it got the packet.
//!
//! For example, `[Select(Recent), IS_LIVE, Enter(Final), SEND]` looks the flow up in the map `Recent`, and selects the
//! node that it finds. If that node is a live peer, the rule sets the TTL of the phase `Final`, and forwards the
//! packet.
//!
//! [Glossary](ferrolb_core::glossary): selected node.

use std::net::{IpAddr, Ipv4Addr};

use crate::rules::Statement::{self, Add, Deselect, Dispatch, In, NotIn, NotTtl, Proto, Select, Ttl};
use crate::rules::{Action, Chain, Phase, Rule, Set};
use crate::steering::{Permit, Protocol};

pub(super) const ACCEPT: Statement = Statement::Action(Action::Accept);
pub(super) const DROP: Statement = Statement::Action(Action::Drop);
pub(super) const RETURN: Statement = Statement::Action(Action::Return);
pub(super) const TCP: Statement = Proto(Protocol::Tcp);
pub(super) const UDP: Statement = Proto(Protocol::Udp);
/// The interfaces on which new flows are steered. The elements expire unless the proxy renews them.
pub(super) const NEW_PERMIT: Set = Set::Permit(Permit::New);
/// The interfaces on which established flows are steered. These elements last longer.
pub(super) const ESTABLISHED_PERMIT: Set = Set::Permit(Permit::Established);

/// This node is the packet's entry node: the packet comes from a client, or was delegated by a node on standby.
pub(super) const ENTERS_HERE: Statement = NotTtl(Phase::Direct.onward());
/// A peer has steered the packet to this node.
pub(super) const FROM_PEER: Statement = Ttl(Phase::Direct.onward());
/// The packet is going from node to node in search of its flow's conntrack entry.
pub(super) const IN_SEARCH: Statement = Ttl(Phase::QuietSearch as u8..=Phase::Search as u8);

/// A placeholder that a chain selects instead of a node, to ask its caller for a search.
pub(super) const NEEDS_SEARCH: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The selected node is a live peer.
pub(super) const IS_LIVE: Statement = In(Set::Live);

/// Records a peer's MAC address from a packet that has the peer's own source address. Forwarded packets have a client's
/// source address, so only the MAC address shows which peer sent them.
pub(super) const LEARN_SENDER: [Statement; 3] = [Select(Set::Ids), Add(Set::Senders), Deselect];

/// Leaves a speaker's address check to kube-proxy. Without masquerading, a pod on the speaker's node could not answer.
pub(super) const SKIP_CHECK: [Statement; 3] = [Statement::AddressCheck, In(Set::Checkers), ACCEPT];

/// Leaves the packet to kube-proxy if a permit has expired. It looks twice, because a single lookup can miss while the
/// permit is being renewed.
pub(super) fn accept_without(permit: Set) -> Rule {
    vec![NotIn(permit), NotIn(permit), ACCEPT]
}

/// Forwards the packet to the selected node.
pub(super) const SEND: Statement = Dispatch(Set::Nodes);

/// Matches a packet in exactly this phase.
pub(super) const fn phase(only: Phase) -> Statement {
    Ttl(only.only())
}

pub(super) const fn goto(chain: Chain) -> Statement {
    Statement::Action(Action::Goto(chain))
}

pub(super) const fn jump(chain: Chain) -> Statement {
    Statement::Action(Action::Jump(chain))
}
