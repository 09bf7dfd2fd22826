//! Every failover decision of the control plane VIP, as one state machine without I/O.
//!
//! Its inputs are the checks of the local API server, the links, the election's results and time. Its outputs are each
//! VIP's [`Handling`], which becomes nftables rules, and the [`ElectionInput`].
//!
//! | Module | Decides |
//! |---|---|
//! | `health` | When an owner with a failing API server hands over |
//! | `previous` | How long the previous owner's connections are kept, and when the VIP returns to it |
//! | `vip` | The handling and candidacy of one VIP |
//! | `cluster` | The nodes and addresses that the election sees |
//!
//! For example, the owner's API server exits. [`Policy::update`] returns a handling that drops new connections,
//! while the VIP's [`Stance`] stays `Keep`, so that the election leaves it here. After 300 ms the stance becomes
//! `Yield`, and the election hands the VIP to a healthy peer.

mod cluster;
mod health;
mod previous;
#[cfg(test)]
mod simulation;
mod vip;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::stance::{Stance, Stances};
use ferrolb_core::time::Time;

use self::cluster::Cluster;
pub(super) use self::health::{Check, Phase};
use self::health::{Health, Situation};
use self::vip::Vip;
pub(super) use self::vip::{Handling, Local, Relay};
use super::Args;
use crate::source::Members;

#[derive(Debug)]
pub(super) struct Policy {
    node: NodeName,
    health: Health,
    vips: BTreeMap<IpAddr, Vip>,
    cluster: Cluster,
}

/// This node's input to the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ElectionInput {
    pub(super) cluster: ClusterState,
    /// For each VIP, whether this node would keep it, yield it to a healthier peer, or is no candidate.
    pub(super) stances: Stances,
}

impl Policy {
    pub(super) fn new(node: NodeName, args: &Args, now: Time) -> Self {
        Self {
            cluster: Cluster::new(node.clone(), args, now),
            node,
            health: Health::default(),
            vips: BTreeMap::new(),
        }
    }

    /// Records the result of a check of the local API server.
    pub(super) fn record(&mut self, now: Time, check: Check) {
        self.health.record(now, check);
    }

    pub(super) fn add_peers(&mut self, peers: impl IntoIterator<Item = NodeName>) {
        self.cluster.add_peers(peers);
    }

    /// Begins the shutdown, which holds new connections back until the process exits.
    pub(super) const fn stop(&mut self) {
        self.health.stop();
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.health.is_stopping()
    }

    pub(super) const fn is_healthy(&self) -> bool {
        self.health.is_healthy()
    }

    /// Returns how to treat the packets of each VIP, given what this node observes about it in `locals`. Call it
    /// after every input, and at [`Self::poll_timeout`].
    pub(super) fn update(
        &mut self,
        now: Time,
        members: &Members,
        locals: BTreeMap<IpAddr, Local>,
    ) -> BTreeMap<IpAddr, Handling> {
        let is_successor = |(node, is_healthy): (&NodeName, &bool)| {
            *is_healthy && *node != self.node && !members.unresponsive.contains(node)
        };
        let situation = Situation {
            is_owner: locals.values().any(|local| local.announcement.is_some()),
            has_successor: members.speakers.iter().any(is_successor),
        };
        self.health.update(now, situation);
        let mut handlings = BTreeMap::new();
        for (address, local) in locals {
            let vip = self
                .vips
                .entry(address)
                .or_insert_with(|| Vip::new(self.node.clone(), address));
            handlings.insert(address, vip.update(now, local, members, self.health.phase()));
        }
        handlings
    }

    /// Returns the election's input. Call it after installing the result of [`Self::update`]. `has_rules` is false
    /// if the kernel rejected those rules, and the node then hands over at once.
    pub(super) fn election_input(&mut self, now: Time, has_rules: bool) -> ElectionInput {
        let mut stances = Stances::new();
        let mut candidacies = BTreeMap::new();
        for (address, vip) in &self.vips {
            let stance = if !vip.can_deliver() {
                Stance::Abstain
            } else if has_rules && self.health.keeps_vips() {
                Stance::Keep
            } else {
                Stance::Yield
            };
            stances.insert(*address, stance);
            // The facts from which the election's view is built, such as this node's address on the VIP's link.
            candidacies.insert(*address, vip.candidacy());
        }
        let is_healthy = has_rules && self.health.is_healthy();
        ElectionInput {
            cluster: self.cluster.update(now, &candidacies, is_healthy),
            stances,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let vips = self.vips.values().map(Vip::poll_timeout);
        vips.chain([self.health.poll_timeout(), self.cluster.poll_timeout()])
            .flatten()
            .min()
    }
}
