//! Resolves a split brain: two owners that see each other's ARP or NDP packets but receive no gossip.
//!
//! For example, a firewall drops all gossip, and both n1 and n2 take a VIP:
//!
//! 1. Each sees the other's gratuitous ARP. It *probes* the VIP with an ARP request, and gets the other's reply.
//! 2. They cannot run the election, but both can compute a hash of the VIP and each node's name. n1's hash is lower,
//!    and wins.
//! 3. n2 yields the link: it is silent there until n1 stops answering or gossip returns. n2 still tells its own peers
//!    that it is the owner, so that they do not take over.
//!
//! If gossip works, the election settles the conflict instead. So if n2 has heard from n1 recently, it first requests a
//! digest by gossip. It yields only if none arrives in time.
//!
//! A node must reply to probes in order to win. One that only announces cannot hear clients either, as on a
//! unidirectional fiber.
//!
//! The winner need not run a speaker. A Node on which another program answers for the VIP looks the same on the wire.
//!
//! [Glossary](crate::glossary): digest, yield.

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

/// How long to ignore a peer's ARP and NDP packets after its speaker has exited, because they may still be in flight.
/// Later packets come from its next speaker.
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
    /// Whether the node has replied to a probe.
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

    /// Handles a packet in which another node uses the VIP. If that node replies to probes and sends no gossip, the split
    /// brain is resolved at once. Otherwise the node becomes a suspect until [`Self::review`].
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
        let key = (seen.link, seen.node.clone());
        let answers = seen.answers;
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
        // Gossip worked recently. Ask for a new digest, so that `review` can tell whether it still does.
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
            let reaction = match peers.get(&node) {
                // The packet was one of the last from a speaker that has since exited.
                Some(peer) if peer.left_at().is_some_and(|at| at >= since) => None,
                // Gossip works, so the speakers have agreed on one owner. If the peer's node replied anyway, that was
                // its kernel or another program. Defend the VIP with one gratuitous ARP or unsolicited NA.
                Some(peer) if peer.sent_digest_after(since) => answers.then_some(Reaction::Defend),
                _ => self.resolve(vip, Competitor { link, node, answers }, peers.local()),
            };
            reactions.extend(reaction);
        }
        // Gossip is back only if a digest has arrived within `timeout`. An older digest may precede the silence that
        // made this node yield, and would undo that decision at once.
        let has_gossip = |node: &NodeName| peers.get(node).is_some_and(|peer| peer.is_current(now, timeout));
        let healed: Vec<_> = self.yielded.extract_if(.., |_, node| has_gossip(node)).collect();
        // `ResumeFrom` announces the VIP on all links, so one is enough even if several links have healed.
        if let Some((_, node)) = healed.into_iter().next() {
            reactions.push(Reaction::ResumeFrom(node, MoveReason::Healed));
        }
        reactions
    }

    /// Stops yielding a link to a node that no longer answers there.
    pub(crate) fn resume(&mut self, link: IfIndex, silent: &NodeName) -> Option<Reaction> {
        if self.yielded.get(&link) != Some(silent) {
            return None;
        }
        let node = self.yielded.remove(&link)?;
        Some(Reaction::ResumeFrom(node, MoveReason::NodeDown))
    }

    /// Yields the link to a competitor that replies to probes and has the lower hash, and otherwise announces again.
    /// There is no reaction if the link was yielded already.
    fn resolve(&mut self, vip: IpAddr, other: Competitor, local: &NodeName) -> Option<Reaction> {
        let was_answering = !self.yielded.contains_key(&other.link);
        let ours = (rank::hash(vip, local), local);
        let theirs = (rank::hash(vip, &other.node), &other.node);
        if other.answers && theirs < ours {
            self.yielded.insert(other.link, other.node.clone());
            was_answering.then_some(Reaction::YieldTo(other.node))
        } else {
            was_answering.then_some(Reaction::Announce)
        }
    }
}
