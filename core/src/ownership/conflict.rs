//! Detects other hosts that answer for a VIP, from ARP and NDP packets rather than gossip, and decides how its owner
//! reacts.
//!
//! | The other host | Module |
//! |---|---|
//! | Answers before the VIP is first announced | `probe` |
//! | Is a node | `split_brain` |
//! | Is outside the cluster | `defense` |
//! | Is seen only by a peer | `checks` |
//!
//! For example, a printer has the address of a new VIP. It replies to the owner's probe, so the VIP is not announced. If
//! the printer appears only later, the owner keeps the VIP and *defends* it with a gratuitous ARP, at most every 10 s.
//!
//! A *split brain* is two owners that receive no gossip from each other. One of them yields the link, and keeps probing
//! the winner.
//!
//! [Glossary](crate::glossary): round, yield.

pub(crate) mod checks;
mod defense;
pub(crate) mod host;
mod probe;
mod split_brain;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use self::defense::Defense;
use self::host::ConflictingHost;
use self::probe::Probe;
use self::split_brain::{Competitor, SplitBrain};
use super::peers::Peers;
use super::sparse::Sparse;
use super::timers::Timers;
use super::wire::message::Checked;
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::placement::cluster_state::{ClaimInfo, ClusterState};
use crate::reason::MoveReason;
use crate::time::Time;
use crate::util::small::SmallSet;

/// The conflict state of one owned VIP. `Sparse::get` returns `None` while a component is in its default, idle state.
#[derive(Clone, Debug)]
pub(crate) struct Conflicts {
    probe: Option<Box<Probe>>,
    split_brain: Sparse<SplitBrain>,
    defense: Sparse<Defense>,
}

/// What [`Conflicts`] needs from the rest of the speaker.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: Time,
    pub(crate) vip: IpAddr,
    /// The number of VIPs. With more of them, each is checked less often, so a conflicting host is remembered longer.
    pub(crate) known_vips: usize,
    pub(crate) cluster: &'a ClusterState,
    pub(crate) peers: &'a Peers,
    pub(crate) timers: &'a mut Timers,
}

/// The owner's next step.
#[derive(Debug)]
pub(crate) enum Reaction {
    /// Ask the peers for a digest (a summary of their state), to test whether gossip from the competing node still
    /// arrives.
    RequestDigests,
    /// Announce again, to win back clients and make a competitor yield.
    Announce,
    /// Send one gratuitous ARP or unsolicited NA.
    Defend,
    /// Report that this node has stopped answering on a link, in favor of the given node.
    YieldTo(NodeName),
    /// Announce again on a link that was yielded to the given node, and report that.
    ResumeFrom(NodeName, MoveReason),
}

impl Conflicts {
    /// Starts with a probe if the VIP is new. `was_used` is whether gossip has shown it announced under this claim.
    pub(crate) fn new(claim: &ClaimInfo, was_used: bool) -> Self {
        Self {
            probe: Probe::is_needed(claim, was_used).then(Box::default),
            split_brain: Sparse::default(),
            defense: Sparse::default(),
        }
    }

    /// Whether the initial probe is running. The VIP is not announced meanwhile.
    pub(crate) const fn is_probing(&self) -> bool {
        self.probe.is_some()
    }

    /// Whether a probe has found the VIP unused on all of these interfaces.
    pub(crate) fn is_probe_clear(&self, interfaces: &SmallSet<IfIndex>) -> bool {
        self.probe
            .as_ref()
            .is_some_and(|probe| probe.is_clear(interfaces))
    }

    /// The host that the probe found or, once the VIP is announced, the one that it is defended against.
    pub(crate) fn host(&self) -> Option<MacAddress> {
        match &self.probe {
            Some(probe) => probe.host(),
            None => self.defense.get().and_then(Defense::host),
        }
    }

    /// The links yielded in a split brain, if any.
    pub(crate) fn yielded(&self) -> Option<&BTreeMap<IfIndex, NodeName>> {
        self.split_brain
            .get()
            .map(SplitBrain::yielded)
            .filter(|links| !links.is_empty())
    }

    /// Whether a split brain or a defense is in progress, so that [`Self::review`] must be called.
    pub(crate) fn is_contested(&self) -> bool {
        self.split_brain.get().is_some() || self.defense.get().is_some()
    }

    /// Handles a packet in which another host uses the VIP.
    pub(crate) fn observe(
        &mut self,
        context: &mut Context<'_>,
        link: IfIndex,
        host: ConflictingHost,
    ) -> Option<Reaction> {
        let ConflictingHost { mac, answers, .. } = host;
        if let Some(probe) = &mut self.probe {
            if probe::is_conflict(context.vip, &host, context.cluster, context.peers) {
                probe.note_reply(link, mac);
            }
            None
        } else if let Some(node) = context.peers.with_mac(mac).cloned().or(host.node) {
            // The other host is a node of this cluster.
            let seen = Competitor { link, node, answers };
            self.split_brain
                .update(|split_brain| split_brain.observe(context, seen))
        } else {
            self.defend_against(context, mac)
        }
    }

    /// Handles a peer that sent an ARP or NDP request for the VIP as a test, and did not get this node's reply.
    /// Defends the VIP if a host outside the cluster replied, and otherwise announces it again.
    pub(crate) fn note_failed_check(
        &mut self,
        context: &mut Context<'_>,
        checked: &Checked,
    ) -> Option<Reaction> {
        match checks::foreign_host(checked, context.peers) {
            Some(mac) => self.defend_against(context, mac),
            None => Some(Reaction::Announce),
        }
    }

    /// Handles the end of a round of ARP or NDP probes for the VIP on one link. There are two cases:
    ///
    /// - The VIP is new. The round's result counts toward the initial probe.
    /// - The link was yielded. The round ends only when the winner has stopped replying. Returns that node, so that
    ///   this one can `resume`.
    pub(crate) fn end_round(
        &mut self,
        vip: IpAddr,
        link: IfIndex,
        cluster: &ClusterState,
        peers: &Peers,
    ) -> Option<NodeName> {
        if let Some(probe) = &mut self.probe {
            // A node that has the VIP configured on an interface also conflicts, but probes cannot find it.
            probe.end_round(link, probe::configured_on(vip, cluster, peers));
        }
        let yielded = self.yielded()?;
        yielded.get(&link).cloned()
    }

    /// Returns true, once, when the probe allows the VIP to be announced.
    pub(crate) fn try_finish_probe(&mut self, claim: &ClaimInfo, interfaces: &SmallSet<IfIndex>) -> bool {
        let Some(probe) = &mut self.probe else {
            return false;
        };
        let is_finished = probe.try_finish(claim, interfaces);
        if is_finished {
            self.probe = None;
        }
        is_finished
    }

    /// Stops yielding a link to a node that no longer answers there.
    pub(crate) fn resume(&mut self, link: IfIndex, silent: &NodeName) -> Option<Reaction> {
        self.split_brain
            .update(|split_brain| split_brain.resume(link, silent))
    }

    /// Acts on the deadlines that have passed. Also notices when a competing node's gossip arrives again, which ends
    /// the split brain, because the election can then choose one owner.
    pub(crate) fn review(&mut self, context: &mut Context<'_>) -> Vec<Reaction> {
        let mut reactions = Vec::new();
        for reaction in self.split_brain.update(|split_brain| split_brain.review(context)) {
            match reaction {
                // All defenses share one rate limit.
                Reaction::Defend => reactions.extend(self.defend(context)),
                other => reactions.push(other),
            }
        }
        let lifetime = context.host_lifetime();
        self.defense
            .update(|defense| defense.expire_host(context.now, context.vip, lifetime, context.timers));
        reactions.extend(self.poll_defense(context));
        reactions
    }

    fn defend_against(&mut self, context: &mut Context<'_>, mac: MacAddress) -> Option<Reaction> {
        self.defense
            .update(|defense| defense.note_host(context.now, mac, context.host_lifetime()));
        self.defend(context)
    }

    /// Defends the VIP as soon as the rate limit allows.
    fn defend(&mut self, context: &mut Context<'_>) -> Option<Reaction> {
        self.defense.update(Defense::request);
        self.poll_defense(context)
    }

    fn poll_defense(&mut self, context: &mut Context<'_>) -> Option<Reaction> {
        self.defense
            .update(|defense| defense.poll(context.now, context.vip, context.timers))
            .then_some(Reaction::Defend)
    }
}

impl Context<'_> {
    /// How long a conflicting host is remembered after its last packet.
    fn host_lifetime(&self) -> Duration {
        checks::host_lifetime(self.known_vips, self.timers.timing())
    }
}
