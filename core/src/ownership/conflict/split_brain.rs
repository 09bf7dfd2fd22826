//! Resolves a split brain: two owners that see each other's ARP or NDP packets but receive no gossip.
//!
//! They cannot compare records, so the node with the lower rank hash keeps answering. The other yields that link until
//! the winner stops answering, and keeps its record so that its own peers do not take over. A node that announces a VIP
//! but ignores probes is never yielded to: it cannot hear clients either, as on a unidirectional fiber.
//!
//! A Node without a speaker that announces the VIP looks like such an owner, and may be yielded to.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::{Context, Reaction};
use crate::k8s::node::NodeName;
use crate::net::interface::IfIndex;
use crate::ownership::peers::Peer;
use crate::placement::rank;
use crate::reason::MoveReason;
use crate::time::Time;

/// How long packets from a peer that left can be in flight. Later ones come from its next instance.
const LEAVE_GRACE: Duration = Duration::from_secs(1);

/// The split brain state of one owned VIP.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SplitBrain {
    yielded: BTreeMap<IfIndex, NodeName>,
    /// Competitors that still have time to send a digest or answer a probe.
    suspects: BTreeMap<(IfIndex, NodeName), Suspect>,
}

#[derive(Clone, Debug, PartialEq)]
struct Suspect {
    since: Time,
    answers: bool,
}

/// Another node that was seen using the VIP.
#[derive(Debug)]
pub(crate) struct Competitor {
    pub(crate) link: IfIndex,
    pub(crate) node: NodeName,
    /// Whether it replied to a probe.
    pub(crate) answers: bool,
}

impl SplitBrain {
    /// The links on which this node is silent, and the node that answers there.
    pub(crate) const fn yielded(&self) -> &BTreeMap<IfIndex, NodeName> {
        &self.yielded
    }

    pub(crate) fn observe(&mut self, context: &mut Context<'_>, seen: Competitor) -> Option<Reaction> {
        let Context { now, vip, peers, .. } = *context;
        let peer = peers.get(&seen.node);
        let has_just_left = peer
            .and_then(Peer::left_at)
            .is_some_and(|at| now < at + LEAVE_GRACE);
        if seen.node == *peers.local() || has_just_left {
            return None;
        }
        let has_gossip = peer.is_some_and(|peer| peer.is_current(now, peers.digest_lifetime()));
        let (key, answers) = ((seen.link, seen.node.clone()), seen.answers);
        if answers && !has_gossip {
            self.suspects.remove(&key);
            return self.resolve(vip, seen, peers.local());
        }
        let suspect = self
            .suspects
            .entry(key)
            .or_insert(Suspect { since: now, answers });
        suspect.answers |= answers;
        let timeout = context.timers.timing().digest_timeout();
        context.timers.requeue_at(now + timeout, vip);
        has_gossip.then_some(Reaction::RequestDigests)
    }

    /// Resolves the suspects whose digest is overdue, and stops yielding to nodes whose gossip is back.
    pub(crate) fn review(&mut self, context: &Context<'_>) -> Vec<Reaction> {
        let Context { now, vip, peers, .. } = *context;
        let timeout = context.timers.timing().digest_timeout();
        let mut reactions = Vec::new();
        let due = self
            .suspects
            .extract_if(.., |_, suspect| suspect.since + timeout <= now);
        for ((link, node), Suspect { since, answers }) in due.collect::<Vec<_>>() {
            reactions.extend(match peers.get(&node) {
                Some(peer) if peer.left_at().is_some_and(|at| at >= since) => None,
                // Its speaker would have yielded by now, so its kernel or another program is answering.
                Some(peer) if peer.sent_digest_after(since) => answers.then_some(Reaction::Defend),
                _ => self.resolve(vip, Competitor { link, node, answers }, peers.local()),
            });
        }
        // A node is yielded to after `timeout` of silence, so only a more recent digest counts.
        let has_gossip = |node: &NodeName| peers.get(node).is_some_and(|peer| peer.is_current(now, timeout));
        let healed = self.yielded.extract_if(.., |_, node| has_gossip(node)).min();
        reactions.extend(healed.map(|(_, node)| Reaction::ResumeFrom(node, MoveReason::Healed)));
        reactions
    }

    /// Stops yielding a link to a node that no longer answers there.
    pub(crate) fn resume(&mut self, link: IfIndex, silent: &NodeName) -> Option<Reaction> {
        let (_, node) = self
            .yielded
            .extract_if(link..=link, |_, node| node == silent)
            .next()?;
        Some(Reaction::ResumeFrom(node, MoveReason::NodeDown))
    }

    fn resolve(&mut self, vip: IpAddr, other: Competitor, local: &NodeName) -> Option<Reaction> {
        let was_answering = !self.yielded.contains_key(&other.link);
        let [ours, theirs] = [local, &other.node].map(|node| (rank::hash(vip, node), node));
        if other.answers && theirs < ours {
            self.yielded.insert(other.link, other.node.clone());
            was_answering.then_some(Reaction::YieldTo(other.node))
        } else {
            was_answering.then_some(Reaction::Announce)
        }
    }
}
