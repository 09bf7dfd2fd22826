//! Short names for the statements that many rules use.

use std::net::{IpAddr, Ipv4Addr};

use crate::rules::Statement::{self, Add, Deselect, Dispatch, In, NotTtl, Proto, Select, Ttl};
use crate::rules::{Action, Chain, Phase, Set};
use crate::steering::{Permit, Protocol};

pub(super) const ACCEPT: Statement = Statement::Action(Action::Accept);
pub(super) const DROP: Statement = Statement::Action(Action::Drop);
pub(super) const RETURN: Statement = Statement::Action(Action::Return);
pub(super) const TCP: Statement = Proto(Protocol::Tcp);
pub(super) const UDP: Statement = Proto(Protocol::Udp);
pub(super) const NEW_PERMIT: Set = Set::Permit(Permit::New);
pub(super) const ESTABLISHED_PERMIT: Set = Set::Permit(Permit::Established);

/// This is the packet's entry node, or it is not.
pub(super) const ENTERS_HERE: Statement = NotTtl(Phase::Direct.onward());
pub(super) const FROM_PEER: Statement = Ttl(Phase::Direct.onward());
pub(super) const IN_SEARCH: Statement = Ttl(Phase::QuietSearch as u8..=Phase::Search as u8);

/// Selected instead of a node, to ask for a search.
pub(super) const ANY_HOLDER: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The selected node is a live peer.
pub(super) const IS_LIVE: Statement = In(Set::Live);

/// Records the MAC address of a packet from a peer's own address.
pub(super) const LEARN_SENDER: [Statement; 3] = [Select(Set::Ids), Add(Set::Senders), Deselect];

/// Leaves a speaker's address check to kube-proxy. Without masquerading, a pod on the speaker's node could not answer.
pub(super) const SKIP_CHECK: [Statement; 3] = [Statement::AddressCheck, In(Set::Checkers), ACCEPT];

/// Forwards to the selected node.
pub(super) const SEND: Statement = Dispatch(Set::Nodes);

pub(super) const fn phase(only: Phase) -> Statement {
    Ttl(only.only())
}

pub(super) const fn goto(chain: Chain) -> Statement {
    Statement::Action(Action::Goto(chain))
}

pub(super) const fn jump(chain: Chain) -> Statement {
    Statement::Action(Action::Jump(chain))
}
