//! Read-only queries: the plan, each VIP's owner, why this node does not announce it, and the desired claim status.
//!
//! The claim's status only reports the election's result. For example, n2 takes a VIP from the failed n1, and its
//! [`DesiredStatus`] becomes `Own`. If no node can take the VIP, one speaker's becomes `Clear`, which removes n1's
//! name.
//!
//! [Glossary](crate::glossary): announcement plan, epoch, node profile, ownership record, stance.

mod check;
pub(super) mod diagnosis;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::Serialize;

use super::candidates::Candidates;
use super::peers::Peer;
use super::vip::history::History;
use super::vip::owned::Owned;
use super::wire::message::Stage;
use super::{Ownership, Preflight, Wait};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, Interface, MacAddress};
use crate::placement::cluster_state::ClusterState;
use crate::placement::eligibility::out_of_service;
use crate::placement::record::Record;
use crate::reason::{MoveReason, Withheld};
use crate::responder::plan::Plan;
use crate::time::Time;
use crate::util::small::SmallSet;

/// This node's view of one VIP, for `/debug/state`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct VipView {
    /// The VIP.
    pub vip: IpAddr,
    /// The live owner.
    pub owner: Option<NodeName>,
    /// The owner's epoch; 0 without an owner.
    pub epoch: u64,
    /// The highest known epoch.
    pub floor: u64,
    /// Why this node does not announce the VIP; `None` if it does, or if there is no claim.
    pub withheld: Option<Withheld>,
}

/// The claim status that this node should write. The writer compares it with the actual status whenever
/// [`Ownership::revision`] or the claim changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum DesiredStatus {
    /// Write this node as the owner.
    Own {
        /// The epoch.
        epoch: u64,
        /// Why the VIP moved here.
        reason: MoveReason,
        /// The previous owner.
        from: Option<NodeName>,
        /// The announcing interfaces.
        interfaces: SmallSet<IfIndex>,
        /// A conflicting host outside the cluster.
        stranger: Option<MacAddress>,
    },
    /// Write the result of the conflict probe. This node owns the VIP but does not announce it.
    Try {
        /// The conflicting host; `None` if the address is free.
        host: Option<MacAddress>,
    },
    /// Clear the owner. A node clears its own name. The lowest-named live speaker clears a dead owner once the VIP
    /// has been unowned for 1 s.
    Clear {
        /// The highest known epoch, including the named owner's epoch. A status above it belongs to a newer owner.
        epoch: u64,
        /// Why the last owner stopped announcing.
        reason: MoveReason,
    },
}

/// The owner in a claim's status.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct NamedOwner {
    /// The node.
    pub node: NodeName,
    /// The epoch in the status.
    pub epoch: u64,
}

impl Ownership {
    /// The VIPs that this node should announce and probe.
    pub const fn plan(&self) -> &Arc<Plan> {
        self.planner.plan()
    }

    /// Changes whenever the plan does.
    pub const fn plan_revision(&self) -> u64 {
        self.planner.revision()
    }

    /// Changes whenever an owner or [`Self::desired_status`] may have changed.
    pub const fn revision(&self) -> u64 {
        self.vips.revision() + self.planner.revision()
    }

    /// Whether some VIPs still wait to be reconciled, because one call handles only a limited number. The caller
    /// should delay new cluster state until this is false, because each change can restart the work.
    pub const fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Whether startup has finished, so that this node takes and announces VIPs.
    pub const fn is_synced(&self) -> bool {
        self.lifecycle.is_synced()
    }

    /// Whether this node is recovering from a stall. The plan announces nothing meanwhile.
    pub const fn is_resuming(&self) -> bool {
        self.lifecycle.is_resuming()
    }

    /// Whether the drain is complete: this node owns nothing and has notified its peers.
    pub fn is_drained(&self) -> bool {
        self.lifecycle.is_drained()
    }

    /// The nodes whose speakers startup is waiting for, for `/readyz`.
    pub fn awaited(&self) -> Vec<NodeName> {
        if self.is_synced() {
            return Vec::new();
        }
        let is_known = |node: &NodeName| {
            let Some(peer) = self.peers.get(node) else {
                return false;
            };
            let has_sent_epochs = self.epoch_sync.has_all_from(node);
            // A starting peer lacks the cluster state, so it cannot be ranked as a candidate yet.
            let has_started = peer
                .profile()
                .is_some_and(|profile| profile.stage != Stage::Starting);
            has_sent_epochs && peer.is_synced() && has_started
        };
        let ready = self.cluster_state().nodes.iter().filter(|(_, node)| node.ready);
        let awaited: BTreeSet<_> = ready
            .map(|(name, _)| name)
            .chain(self.peers.live_names())
            .filter(|node| *node != self.peers.local())
            .filter(|node| !is_known(node))
            .collect();
        awaited.into_iter().cloned().collect()
    }

    /// The cluster state in use.
    pub fn cluster_state(&self) -> &ClusterState {
        self.cluster.state()
    }

    /// The cluster state in use, if it is complete, for [`decode_checkpoint`](super::decode_checkpoint).
    pub fn checkpoint(&self) -> Option<Vec<u8>> {
        let cluster = self.cluster.adopted();
        cluster.complete.then(|| super::wire::checkpoint::encode(cluster))
    }

    /// Whether this node's own watches work, including EndpointSlices if it needs them.
    pub fn follows_api(&self) -> bool {
        // `transfer` fetches a peer's cluster state, and is idle while this node's own watches work.
        self.transfer.is_idle() && self.cluster_state().are_endpoints_listed
    }

    /// The peer whose cluster state this node uses instead of its own.
    pub fn state_peer(&self) -> Option<&NodeName> {
        self.transfer.snapshot_peer()
    }

    /// The links on which any VIP may be announced. Without VIPs, this is the link of the node's address or, while that
    /// is unknown, all links except those of containers.
    ///
    /// Gossip over Ethernet uses only these: a peer that is reachable elsewhere may be unreachable for clients.
    pub fn segments(&self) -> &BTreeSet<IfIndex> {
        self.cluster.segments()
    }

    /// The interfaces in this node's profile, with all their addresses.
    pub(crate) fn announcing_links(&self) -> impl Iterator<Item = &Interface> {
        let published = &self.replicator.profile().interfaces;
        let links = self.cluster_state().interfaces.iter();
        links.filter(|link| published.iter().any(|known| known.index == link.index))
    }

    /// This node's links as its peers know them.
    pub(crate) fn published_links(&self) -> &[Interface] {
        &self.replicator.profile().interfaces
    }

    /// Whether the datapath steers every Service.
    pub(crate) fn is_fully_steered(&self) -> bool {
        self.cluster.steering.steers_all()
    }

    /// Whether a VIP is a control plane VIP. Only those have a stance.
    pub(crate) fn has_stance(&self, vip: IpAddr) -> bool {
        self.cluster.stances.contains_key(&vip)
    }

    pub(crate) const fn node(&self) -> &NodeName {
        self.peers.local()
    }

    /// Whether a peer publishes a record for any VIP.
    pub fn is_owner(&self, peer: &NodeName) -> bool {
        self.peers.get(peer).is_some_and(Peer::is_owner)
    }

    /// Each live peer with each claimed VIP for which it publishes a record, even one that loses.
    pub fn peer_vips(&self) -> impl Iterator<Item = (&NodeName, IpAddr)> {
        self.peers.live_names().flat_map(move |node| {
            let vips = self.cluster_state().claims.keys();
            vips.filter(move |vip| self.peers.record(node, **vip).is_some())
                .map(move |vip| (node, *vip))
        })
    }

    /// Whether a node is this one or a live peer.
    pub fn is_live(&self, node: &NodeName) -> bool {
        self.peers.is_live(node)
    }

    /// The live speakers, including this one.
    pub fn live_members(&self) -> BTreeSet<NodeName> {
        self.peers
            .live_names()
            .chain([self.peers.local()])
            .cloned()
            .collect()
    }

    /// This speaker and the live ones that are neither starting nor exiting, and whether each node's service proxy is
    /// healthy. They are in no particular order.
    pub fn speakers(&self) -> impl Iterator<Item = (&NodeName, bool)> {
        let peers = self.peers.ready();
        peers
            .map(|(node, profile)| (node, !profile.is_proxy_unhealthy))
            .chain([(self.peers.local(), !self.cluster_state().is_proxy_unhealthy)])
    }

    /// The peers that still count as live, but have missed their last two digests (periodic gossip messages). This
    /// shows a failure early: for a peer without VIPs, the failure detector needs several seconds.
    pub fn unresponsive_peers(&self, now: Time) -> impl Iterator<Item = &NodeName> {
        let since = Time::from_origin(now.since_origin().saturating_sub(self.peers.digest_lifetime()));
        let peers = self.peers.live();
        peers.filter_map(move |(node, peer)| (!peer.sent_digest_after(since)).then_some(node))
    }

    /// The speakers that could own a VIP in place of an excluded or drained node, and whether each one's service
    /// proxy is healthy. These are [`Self::speakers`], plus the speakers that have gone within the last 3 s.
    pub const fn substitutes(&self) -> &BTreeMap<NodeName, bool> {
        self.cluster.substitutes.speakers()
    }

    /// Whether this is the speaker that writes [`Diagnoses`](super::Diagnoses) to the claims.
    pub fn is_reporter(&self) -> bool {
        diagnosis::is_reporter(self)
    }

    /// The interfaces that each live peer has published, with their subnets and, as host prefixes, their addresses.
    pub fn peer_interfaces(&self) -> impl Iterator<Item = (&NodeName, &[Interface])> {
        let profiles = self.peers.profiles();
        profiles.map(|(node, profile)| (node, profile.interfaces.as_slice()))
    }

    /// The MAC addresses that a peer has published.
    pub fn macs_of(&self, node: &NodeName) -> Option<&BTreeSet<MacAddress>> {
        self.peers.get(node).map(Peer::macs)
    }

    /// Why this Node is out of service, if it still owns a VIP that no other Node can serve.
    pub fn last_resort(&self) -> Option<Withheld> {
        let node = self.cluster_state().nodes.get(self.peers.local())?;
        let withheld = out_of_service(node)?;
        let is_candidate = |vip: &IpAddr| self.is_local_candidate_for(*vip);
        self.vips.all_owned().iter().any(is_candidate).then_some(withheld)
    }

    /// The unowned VIPs that wait for their former owner, and the owned ones that wait before moving to a better node.
    pub const fn waits(&self) -> &BTreeMap<IpAddr, Wait> {
        self.waits.current()
    }

    /// The owned VIPs that wait until the address check has tried them through their destination.
    pub(crate) fn running_preflights(&self, now: Time) -> impl Iterator<Item = (IpAddr, &Preflight)> {
        self.preflights.running(now)
    }

    /// When the grace period of a failed peer ends. Until then, this node leaves the peer's BGP routes preferred.
    pub(crate) fn routes_until(&self, node: &NodeName) -> Option<Time> {
        self.waits.routes_until(node)
    }

    /// Every known VIP, in address order.
    pub fn views(&self) -> impl Iterator<Item = VipView> {
        let mut vips: Vec<_> = self.vips.histories(None).map(|(vip, _)| vip).collect();
        vips.extend(
            self.cluster_state()
                .claims
                .keys()
                .filter(|vip| !self.vips.contains(**vip)),
        );
        vips.sort_unstable();
        vips.into_iter().map(|vip| self.view(vip))
    }

    /// This node's view of one VIP.
    pub fn view(&self, vip: IpAddr) -> VipView {
        let history = self.vips.history(vip);
        let owner = history.and_then(History::owner);
        VipView {
            vip,
            owner: owner.map(|owner| owner.node.clone()),
            epoch: owner.map_or(0, |owner| owner.epoch.0),
            floor: history.map_or(0, |history| history.highest_epoch().0),
            withheld: self
                .planner
                .withheld(vip, &self.vips, &self.isolation, self.candidates(vip)),
        }
    }

    /// The status that this node should write to a claim whose status has the `named` owner.
    ///
    /// Call it for claims without holders too: clearing their owner completes a withdrawal.
    pub fn desired_status(&self, vip: IpAddr, named: Option<&NamedOwner>) -> Option<DesiredStatus> {
        if let Some(owned) = self.vips.owned(vip) {
            return self.owner_status(vip, owned);
        }
        let named = named?;
        let history = self.vips.history(vip);
        if !self.is_synced() || history.and_then(History::owner).is_some() {
            return None;
        }
        let must_clear = if named.node == *self.peers.local() {
            self.must_clear_own_name(vip)
        } else {
            self.must_clear_dead_owner(vip, &named.node)
        };
        if !must_clear {
            return None;
        }
        let reason = match history.and_then(History::last_loss) {
            Some(loss) if loss.epoch.0 >= named.epoch => loss.reason,
            // An owner that this node has never heard counts as down.
            _ => MoveReason::NodeDown,
        };
        let epoch = named.epoch.max(self.vips.highest_epoch(vip).0);
        Some(DesiredStatus::Clear { epoch, reason })
    }

    /// Whether this node should remove its own name from the status of an unowned VIP.
    fn must_clear_own_name(&self, vip: IpAddr) -> bool {
        let expects_vip_back = if self.lifecycle.is_exiting() {
            // The VIP may be left to the next speaker on this node. The name then stays in the status, where a peer
            // that starts in the meantime reads which node to wait for.
            self.waits.keeps_across_restart(vip, self.candidates(vip))
        } else {
            let awaits_takeover = self.vips.orphan(vip).is_some();
            awaits_takeover && self.is_local_candidate_for(vip)
        };
        if expects_vip_back {
            return false;
        }
        // If this node has gossiped that it gave the VIP up without a successor, it clears its name at once.
        let own_record = self.replicator.table().get(vip);
        let has_released = own_record.is_some_and(|record| record.standing.is_released());
        self.is_status_stale(vip) || has_released
    }

    /// Whether this node should remove a peer's name from the status. Only the live speaker with the lowest name does.
    fn must_clear_dead_owner(&self, vip: IpAddr, named: &NodeName) -> bool {
        let has_lowest_name = || self.peers.live_names().all(|peer| self.peers.local() < peer);
        self.is_status_stale(vip) && !self.is_live(named) && has_lowest_name()
    }

    /// Whether this node is eligible for a VIP, and has an interface to announce it on.
    fn is_local_candidate_for(&self, vip: IpAddr) -> bool {
        self.candidates(vip).local_interfaces(vip).is_ok()
    }

    /// Whether a VIP has been unowned for long enough to clear its status, and does not wait for its former owner.
    fn is_status_stale(&self, vip: IpAddr) -> bool {
        self.vips.history(vip).is_none_or(History::is_status_stale) && !self.waits.is_waiting(vip)
    }

    /// The status for a VIP that this node owns, or `None` to leave the stored status alone.
    fn owner_status(&self, vip: IpAddr, owned: &Owned) -> Option<DesiredStatus> {
        // Before its first announcement, an owner probes whether another host uses the VIP. `host` is the MAC
        // address of such a host. The probe is clear if it has ended without a reply.
        let host = owned.conflicts.host();
        if owned.conflicts.is_probing() {
            let has_result = host.is_some() || owned.conflicts.is_probe_clear(&owned.interfaces);
            return has_result.then_some(DesiredStatus::Try { host });
        }
        // In a gossip partition, a VIP can have two owners. The losing one writes nothing, or the two would keep
        // overwriting each other. This node has lost if it has stopped answering in favor of the other owner.
        if owned.has_yielded_all_links() {
            return None;
        }
        // It has also lost if the status has a higher epoch, or names an unreachable node at the same epoch.
        let claim = self.cluster_state().claims.get(&vip);
        let status_names_rival = claim.is_some_and(|claim| owned.is_outbid(claim, &self.peers));
        if status_names_rival {
            return None;
        }
        Some(DesiredStatus::Own {
            epoch: owned.term.epoch.0,
            reason: owned.term.reason,
            from: owned.term.from.clone(),
            interfaces: owned.answering(),
            // Omit the conflicting host if its MAC address has since turned out to belong to a peer.
            stranger: host.filter(|mac| self.peers.with_mac(*mac).is_none()),
        })
    }

    /// The record that wins among the records of all live speakers.
    pub(super) fn winner(&self, vip: IpAddr) -> Option<Record> {
        // If this node took the VIP while it may have been isolated, its record competes with a lower epoch.
        let own_demotion = self.isolation.demoted(vip);
        self.vips.winner(vip, &self.peers, own_demotion)
    }

    /// Answers which nodes may own a VIP. If this node is the owner, more lenient rules apply to avoid needless
    /// moves: for example, recent changes of a Node's readiness are ignored.
    pub(super) fn candidates(&self, vip: IpAddr) -> Candidates<'_> {
        Candidates::new(&self.cluster, &self.peers, &self.lifecycle).for_owner_if(self.vips.is_owned(vip))
    }
}
