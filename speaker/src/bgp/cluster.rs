//! BGP's part of the API thread: adapts the election's cluster state, feeds the BGP thread and reports its sessions.
//!
//! ```text
//!  BGPPeers (, BGPAdvertisements, the Secret) --+--> floating next hops in, BGP-only VIPs out --> election
//!  Cluster state -------------------------------+--> Snapshot --> BGP thread --> Statuses --> NodeState
//! ```
//!
//! A *BGP-only* VIP has no layer 2 advertisement, and thus no election and no owner. One speaker, the *reporter*,
//! writes the diagnoses of all claims.
//!
//! For example, 192.0.2.10 is BGP-only, and a BGPPeer has the floating next hop 10.0.0.200. [`Bgp::apply`] gives
//! the BGP thread both addresses, and leaves only 10.0.0.200 to the election.
//!
//! [Glossary](ferrolb_core::glossary): diagnosis, floating next hop.

mod objects;
mod pools;
mod sessions;
mod startup;
#[cfg(test)]
mod tests;
mod unowned;
mod unrouted;
mod watched;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::bgp::next_hops;
use ferrolb_core::bgp::plan::{Config, Planner};
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::ownership::Timing;
use ferrolb_core::placement::cluster_state::{ClaimInfo, ClusterState};
use ferrolb_core::placement::fresh_endpoints::FreshEndpoints;
use ferrolb_core::resources::selection::lists_layer2;
use ferrolb_crds::node_state::BgpSession;
use ferrolb_runtime::readiness::Guard;
use tokio::time::Instant;

pub(crate) use self::objects::Objects;
use self::pools::Pools;
#[cfg(test)]
pub(crate) use self::sessions::HANDOVER_DELAY;
pub(crate) use self::sessions::Sessions;
use self::startup::Startup;
use self::unowned::Unowned;
use self::unrouted::Unrouted;
use super::Snapshot;
use crate::source::Reports;
use crate::wait::until;

/// A pool's name and labels, and whether it has `layer2` entries.
type Pool<'a> = (&'a str, &'a Labels, bool);

pub(crate) struct Bgp {
    node: NodeName,
    objects: Objects,
    pools: Pools,
    /// The endpoints that are so new that their node's service proxy may not have rules for them yet.
    fresh: FreshEndpoints<Instant>,
    sessions: Sessions,
    config: Config,
    /// Whether any VIP is BGP-only.
    has_bgp_only: bool,
    /// The diagnoses of layer 2 VIPs that have no owner.
    unowned: Unowned,
    /// The diagnoses of BGP-only VIPs that no speaker advertises.
    unrouted: Unrouted,
    /// The floating next hops in the election.
    next_hops: BTreeSet<IpAddr>,
    /// The task that keeps this speaker's pod unready until its BGP sessions are up, which paces a rolling upgrade. It
    /// is spawned with the first complete cluster state.
    startup: Option<Startup>,
}

impl Bgp {
    pub(crate) fn new(node: NodeName, objects: Objects, sessions: Sessions, guard: Guard) -> Self {
        let startup = Some(sessions.startup(objects.client(), guard));
        Self {
            node,
            objects,
            pools: Pools::default(),
            fresh: FreshEndpoints::default(),
            sessions,
            config: Config::default(),
            has_bgp_only: false,
            unowned: Unowned::default(),
            unrouted: Unrouted::default(),
            next_hops: BTreeSet::new(),
            startup,
        }
    }

    /// Runs the watches and timers until [`Self::apply`] is due. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        tokio::select! {
            () = self.objects.changed() => {}
            () = until(self.pools.next_expiry()) => self.pools.expire(Instant::now()),
            () = until(self.fresh.next_expiry()) => self.fresh.expire(Instant::now()),
        }
    }

    /// Passes the cluster state to the sessions, and adapts it for the election: adds the floating next hops, and
    /// removes the BGP-only VIPs.
    pub(crate) fn apply<'a>(&mut self, cluster: &mut ClusterState, pools: impl Iterator<Item = Pool<'a>>) {
        if !cluster.complete {
            return;
        }
        if let Some(startup) = self.startup.take() {
            tokio::spawn(startup.run());
        }
        // The BGPPeers that select this node, and thus need a session.
        let targets = self.objects.targets(cluster.nodes.get(&self.node));
        let Some(config) = self.config(pools) else {
            return;
        };
        self.config.clone_from(&config);
        self.has_bgp_only =
            !config.advertisements.is_empty() && cluster.claims.values().any(|claim| self.is_bgp_only(claim));
        self.next_hops = next_hops::add_claims(&config, cluster);
        // The BGP thread gets a copy of the state if the cluster uses BGP at all. A speaker without sessions needs the
        // copy too, because it may be the reporter.
        let uses_bgp = !config.peers.is_empty() || !targets.is_empty();
        let mut routed = if uses_bgp {
            cluster.clone()
        } else {
            ClusterState::default()
        };
        // Mark new endpoints as fresh for a while, so that the routes prefer nodes whose proxy has had time to
        // install its rules. A Service that has only fresh endpoints does not wait.
        self.fresh
            .observe(&routed, Instant::now() + Timing::default().proxy);
        self.fresh.expire_without_alternative();
        self.fresh.mark(&mut routed);
        self.sessions.update(Snapshot {
            config,
            cluster: routed,
            targets,
        });
        if self.has_bgp_only {
            // A claim whose status still names an owner stays in the election, so that the owner withdraws the VIP
            // and clears the status.
            cluster
                .claims
                .retain(|_, claim| claim.status_owner.is_some() || !self.is_bgp_only(claim));
        }
    }

    /// The BGP configuration with the pools' labels; `None` until the objects are listed.
    fn config<'a>(&mut self, pools: impl Iterator<Item = Pool<'a>>) -> Option<Config> {
        let mut config = self.objects.config()?;
        if config.peers.is_empty() {
            self.pools = Pools::default();
        } else {
            self.pools.update(Instant::now(), pools);
            config.pools = self.pools.labels();
        }
        Some(config)
    }

    /// Whether only BGP advertises a VIP, so that it needs no owner. The claim's `holders` are its Services.
    pub(crate) fn is_bgp_only(&self, claim: &ClaimInfo) -> bool {
        let has_layer2 = self.pools.has_layer2(&claim.pool)
            && claim
                .holders
                .iter()
                .any(|holder| lists_layer2(&holder.advertisements));
        !claim.holders.is_empty() && !has_layer2 && self.config.covers(claim)
    }

    /// The condition that each BGP-only claim should have, or `None` to remove one that a speaker wrote.
    ///
    /// Only the reporter writes or removes these conditions, so the result is empty on other speakers. Suppose that
    /// the reporter n1 still runs an older release, which writes layer 2 diagnoses for BGP-only claims. If n2 removed
    /// one, n1 would write it again.
    ///
    /// `with_speaker_conditions` takes a filter, and lists the matching claims that have no owner and a condition
    /// that a speaker wrote.
    pub(crate) fn conditions(
        &mut self,
        with_speaker_conditions: impl FnOnce(&dyn Fn(&ClaimInfo) -> bool) -> BTreeSet<IpAddr>,
    ) -> BTreeMap<IpAddr, Option<Arc<Condition>>> {
        // Take the pending diagnoses out of `self`, so that the early returns below discard them.
        let mut unrouted = std::mem::take(&mut self.unrouted);
        if !self.has_bgp_only {
            return BTreeMap::new();
        }
        let Some(speakers) = self.sessions.speakers_if_reporter() else {
            return BTreeMap::new();
        };
        // Start with a removal for every stored condition. `amend` overrides it where the VIP still has no route.
        let outdated = with_speaker_conditions(&|claim| self.is_bgp_only(claim));
        let mut conditions = outdated.into_iter().map(|vip| (vip, None)).collect();
        let snapshot = Arc::clone(&self.sessions.snapshots().borrow());
        unrouted.update(&snapshot, &speakers, |claim| self.is_bgp_only(claim));
        unrouted.amend(&mut conditions);
        self.unrouted = unrouted;
        conditions
    }

    /// Adapts `reports`, the claim statuses that the election wants written. A floating next hop has no AddressClaim,
    /// so its status is dropped; the announcer logs its conflicts. A VIP that uses both layer 2 and BGP gets a
    /// diagnosis that covers both.
    pub(crate) fn filter_reports(&mut self, reports: &mut Reports) {
        for address in &self.next_hops {
            let desired = reports.get_mut(address).and_then(Option::take);
            if let Some(diagnosis) = desired.as_ref().and_then(|desired| desired.diagnosis.as_ref()) {
                tracing::warn!(
                    event = "bgp_next_hop_unowned",
                    %address,
                    reason = diagnosis.reason,
                    fix = "list only addresses in the subnet of the nodes that the BGPPeer selects in spec.nextHops",
                    "No node can answer for a floating next hop"
                );
            }
        }
        // The election's diagnoses consider only layer 2. Remember them, and override them with diagnoses that also
        // consider BGP.
        let has_diagnosis = self.unowned.record(reports);
        if has_diagnosis {
            reports.extend(self.revised_diagnoses());
        }
    }

    /// The claim statuses to write again, because a change in BGP has altered the diagnosis of an unowned layer 2 VIP.
    /// Call it periodically.
    pub(crate) fn revised_diagnoses(&mut self) -> Reports {
        if self.unowned.is_empty() {
            return Reports::new();
        }
        let speakers = self.sessions.speakers_if_reporter().unwrap_or_default();
        let snapshot = Arc::clone(&self.sessions.snapshots().borrow());
        self.unowned
            .revise(&Planner::new(&snapshot.config, &snapshot.cluster, &speakers))
    }

    /// The sessions, for the NodeState and `/debug/state`.
    pub(crate) fn report(&self) -> Vec<BgpSession> {
        let mut sessions = self.sessions.report();
        self.objects.report_invalid(&mut sessions);
        sessions
    }

    /// Call it periodically, to retry a thread that failed to start.
    pub(crate) fn tick(&mut self) {
        self.sessions.start_if_needed();
    }

    /// Waits until the sessions are closed after a shutdown request.
    pub(crate) async fn stopped(self) {
        self.sessions.stopped().await;
    }
}
