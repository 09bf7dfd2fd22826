//! Short names for the statements that many rules use.

use std::net::{IpAddr, Ipv4Addr};

use crate::ruleset::Statement::{self, In, NotTtl, Proto, Ttl, VerdictMap};
use crate::ruleset::{Chain, Phase, Set, Verdict};
use crate::steering::{Protocol, RuleLease};

pub(super) const ACCEPT: Statement = Statement::Verdict(Verdict::Accept);
pub(super) const DROP: Statement = Statement::Verdict(Verdict::Drop);
pub(super) const RETURN: Statement = Statement::Verdict(Verdict::Return);
pub(super) const TCP: Statement = Proto(Protocol::Tcp);
pub(super) const UDP: Statement = Proto(Protocol::Udp);
pub(super) const NEW_LEASE: Set = Set::RuleLease(RuleLease::New);
pub(super) const ESTABLISHED_LEASE: Set = Set::RuleLease(RuleLease::Established);

/// This is the packet's entry node, or it is not.
pub(super) const ENTERS_HERE: Statement = NotTtl(Phase::Direct.onward());
pub(super) const FROM_PEER: Statement = Ttl(Phase::Direct.onward());
pub(super) const IN_SEARCH: Statement = Ttl(Phase::QuietSearch as u8..=Phase::Search as u8);

/// Selected instead of a node, to ask for a search.
pub(super) const ANY_HOLDER: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The selected node is a live peer.
pub(super) const IS_LIVE: Statement = In(Set::Live);

/// Forwards to the selected node.
pub(super) const SEND: Statement = VerdictMap(Set::Nodes);

pub(super) const fn phase(only: Phase) -> Statement {
    Ttl(only.only())
}

pub(super) const fn goto(chain: Chain) -> Statement {
    Statement::Verdict(Verdict::Goto(chain))
}

pub(super) const fn jump(chain: Chain) -> Statement {
    Statement::Verdict(Verdict::Jump(chain))
}
