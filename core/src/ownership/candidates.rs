//! Computes which nodes are candidates for a VIP.
//!
//! [`crate::placement::candidate`] decides whether one node is eligible. This module compares the eligible nodes and keeps the
//! best: those on the VIP's subnet, then those that reach it, then those that pass the address check, then those with a
//! healthy proxy, then those with a default route, then those whose Node is Ready.
//!
//! A node that loses this comparison of *fitness* is no candidate, and hands over its VIPs if clients gain. The other
//! candidates are ordered by their [priority](Candidates::priority). A "ready peer" is a speaker that has finished its
//! startup, whereas "Ready" is the condition of a Kubernetes Node.
//!
//! For example, n1, n2 and n3 are eligible, and n3's kube-proxy is unhealthy. The candidates are n1 and n2. If their
//! proxies fail too, all three are equally fit, and are all candidates.
//!
//! Each speaker gossips its interfaces, proxy health and startup stage. That message is its *profile*, which is
//! unrelated to the failover profile.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::cluster::pod_view::PodView;
use super::cluster::view::ClusterView;
use super::lifecycle::Lifecycle;
use super::peers::Peers;
use super::wire::message::Stage;
use crate::k8s::node::NodeName;
use crate::k8s::service::TrafficPolicy;
use crate::net::address::Family;
use crate::net::interface::{IfIndex, Interface, Links};
use crate::placement::candidate::{EligibilityRules, network_link};
use crate::placement::cluster_state::{ClaimInfo, ClusterState};
use crate::placement::default_route;
use crate::placement::interfaces::allowed_on_node;
use crate::placement::pods::{PodState, Pods};
use crate::placement::rank::{Load, Preference, Rank};
use crate::placement::stance::Stance;
use crate::placement::stopped_proxies::StoppedProxies;
use crate::reason::Withheld;
use crate::time::Time;
use crate::util::small::SmallSet;

/// The smallest difference in load that rebalancing acts on. At a difference of one, a move would only swap the loads.
pub(crate) const MIN_IMBALANCE: usize = 2;

/// Read-only queries about candidates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidates<'a> {
    view: &'a ClusterView,
    peers: &'a Peers,
    lifecycle: &'a Lifecycle,
    /// The queries concern VIPs that this node owns, for which it stays a candidate longer. See [`Self::for_owner`].
    is_owner: bool,
}

/// How well a node can serve a VIP. Field order is priority: a healthy proxy is useless where no client resolves the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fitness {
    /// The node has the VIP's subnet, or its interfaces are configured explicitly.
    is_on_link: bool,
    /// The node has not found that it is cut off from the VIP's network.
    is_connected: bool,
    /// The address check, in which a peer resolves the VIP and connects to it, has not failed through the node.
    passes_check: bool,
    is_proxy_healthy: bool,
    /// False if the node lacks a default route that its peers have. It then still serves the LAN.
    is_routed: bool,
}

/// Why this node is not a candidate for a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disqualification {
    /// It may not announce the VIP.
    Ineligible(Withheld),
    /// It is eligible, but a peer is fitter.
    LessFit(Shortfall),
}

/// The first criterion in which a peer is fitter than this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortfall {
    /// This node lacks the VIP's subnet, or is cut off from that network.
    Network,
    /// The address check has failed through this node.
    Check,
    /// This node fails its health check.
    Proxy,
    DefaultRoute,
    NotReady,
}

impl Disqualification {
    /// The reason to publish. [`Withheld`] is a released enum that cannot gain variants, so several shortfalls share
    /// one. The election therefore never decides by the result.
    pub(crate) const fn reason(self) -> Withheld {
        match self {
            Self::Ineligible(reason) => reason,
            Self::LessFit(Shortfall::Network | Shortfall::DefaultRoute) => Withheld::NoInterface,
            Self::LessFit(Shortfall::Check | Shortfall::Proxy) => Withheld::ProxyUnhealthy,
            Self::LessFit(Shortfall::NotReady) => Withheld::NodeNotReady,
        }
    }
}

const BEST: Fitness = Fitness {
    is_on_link: true,
    is_connected: true,
    passes_check: true,
    is_proxy_healthy: true,
    is_routed: true,
};

impl<'a> Candidates<'a> {
    pub(crate) const fn new(view: &'a ClusterView, peers: &'a Peers, lifecycle: &'a Lifecycle) -> Self {
        Self {
            view,
            peers,
            lifecycle,
            is_owner: false,
        }
    }

    /// Answers queries about VIPs that this node owns. To avoid needless moves, an owner ignores recent changes of Node
    /// readiness, and may keep a control plane VIP although a peer is healthier.
    pub(crate) const fn for_owner(self) -> Self {
        Self {
            is_owner: true,
            ..self
        }
    }

    /// [`Self::for_owner`] if this node owns the VIP in question.
    pub(crate) const fn for_owner_if(self, is_owner: bool) -> Self {
        Self { is_owner, ..self }
    }

    pub(crate) fn cluster_state(self) -> &'a ClusterState {
        self.view.state()
    }

    pub(crate) const fn peers(self) -> &'a Peers {
        self.peers
    }

    pub(crate) const fn local(self) -> &'a NodeName {
        self.peers.local()
    }

    /// Whether this speaker is recovering from a stall: it was frozen or starved of CPU, so its peers may have taken
    /// its VIPs. It has yet to learn which.
    pub(crate) const fn is_resuming(self) -> bool {
        self.lifecycle.is_resuming()
    }

    /// Whether this speaker is exiting. This is unrelated to a drained Node.
    pub(crate) const fn is_exiting(self) -> bool {
        self.lifecycle.is_exiting()
    }

    /// The rules for whether one node is eligible. A Node that is excluded or drained is a last resort: it is eligible
    /// only if no other node can own the VIP. The nodes that count for this are the *substitutes*, whose speakers are
    /// ready or were a moment ago.
    pub(crate) fn rules(self) -> EligibilityRules<'a, impl Fn(&NodeName) -> bool> {
        EligibilityRules::new(self.cluster_state(), move |node| self.peers.is_live(node))
            .with_substitutes(self.view.substitutes.speakers())
    }

    /// How much the user prefers a node, by a requested move or by `preferredNodes`.
    pub(crate) fn preference(self, vip: IpAddr, node: &NodeName) -> Preference {
        self.rules().preference(vip, node)
    }

    /// The Nodes that the user prefers to this one, whether they are candidates or not.
    pub(crate) fn chosen_over_local(self, vip: IpAddr) -> BTreeSet<NodeName> {
        if !self.rules().has_preferences(vip) {
            return BTreeSet::new();
        }
        let own = self.preference(vip, self.local());
        let nodes = self.cluster_state().nodes.keys();
        let chosen = nodes.filter(|node| self.preference(vip, node) > own);
        chosen.cloned().collect()
    }

    pub(crate) fn pods(self) -> &'a Pods {
        self.view.pods.pods()
    }

    /// Orders candidates by the user's preference, and then by their pods.
    pub(crate) fn priority(self, vip: IpAddr, node: &NodeName) -> (Preference, Option<PodState>) {
        (self.preference(vip, node), self.pods().on(vip, node))
    }

    /// Whether a VIP can move without breaking connections, because the datapath steers it.
    pub(crate) fn is_steered(self, vip: IpAddr) -> bool {
        let claim = self.cluster_state().claims.get(&vip);
        claim.is_some_and(|claim| self.view.steering.steers_vip(vip, claim))
    }

    pub(crate) const fn stopped_proxies(self) -> StoppedProxies {
        self.view.stopped_proxies
    }

    /// Whether the datapath steers every Service.
    pub(crate) fn is_fully_steered(self) -> bool {
        self.view.steering.steers_all()
    }

    /// Whether this speaker is waiting for the list of pods while its other watches work, as just after its start. It
    /// cannot yet tell which candidates have a pod, so decisions that are not urgent wait.
    pub(crate) fn is_listing_pods(self) -> bool {
        self.pods().is_outdated() && !self.cluster_state().is_outdated
    }

    /// Whether one of this speaker's own lists or watches has failed, as opposed to being slow.
    pub(crate) fn has_failing_watch(self) -> bool {
        self.view.local().is_outdated
    }

    /// Whether this speaker's watches, before they failed, showed its Node as NotReady and a local pod as ready. That
    /// happens if the kubelet itself reports the condition, as when the container runtime has stopped.
    pub(crate) fn kept_ready_pod_while_not_ready(self, vip: IpAddr) -> bool {
        self.has_failing_watch()
            && !self.view.local().is_ready(self.local())
            && self.pods().on(vip, self.local()) == Some(PodState::Ready)
    }

    /// Whether this speaker knows the current owners: it is neither starting nor recovering from a stall.
    pub(crate) const fn knows_owners(self) -> bool {
        self.lifecycle.is_current()
    }

    /// Whether a node has all the VIP's serving pods, is allowed to own the VIP, and the user prefers no other
    /// candidate. A move would then gain nothing, so the VIP may wait for that node while its speaker is down.
    pub(crate) fn is_preferred_with_all_pods(self, vip: IpAddr, node: &NodeName) -> bool {
        let has_all_serving_pods = self.pods().depends_on(vip, node);
        if !has_all_serving_pods || !self.rules().is_allowed(vip, node) {
            return false;
        }
        let user_prefers_another = self
            .fittest(vip, &[Stage::Ready])
            .into_iter()
            .any(|other| self.preference(vip, other) > self.preference(vip, node));
        !user_prefers_another
    }

    /// Whether a ready peer will not take a VIP back, so that waiting for it is pointless. Fitness is ignored here,
    /// because it may be about to recover.
    pub(crate) fn is_ruled_out(self, vip: IpAddr, node: &NodeName) -> bool {
        let profile = self
            .peers
            .get(node)
            .and_then(|peer| peer.profile_in(Stage::Ready));
        profile.is_some_and(|profile| {
            self.rules().interfaces_of(vip, node, profile.links()).is_err()
                || self.replaces_not_ready(vip, node)
        })
    }

    /// Whether a peer is NotReady, this Node is Ready, and a ready pod runs elsewhere than on that peer.
    fn replaces_not_ready(self, vip: IpAddr, peer: &NodeName) -> bool {
        let cluster = self.cluster_state();
        if cluster.is_ready(peer) || !cluster.is_ready(self.local()) || self.pods().is_outdated() {
            return false;
        }
        self.pods()
            .of(vip)
            .any(|pod| pod.is_ready() && pod.node() != Some(peer))
    }

    pub(crate) const fn pod_view(self) -> &'a PodView {
        &self.view.pods
    }

    /// The interfaces on which this node would announce a VIP, or why it is not a candidate.
    pub(crate) fn local_interfaces(self, vip: IpAddr) -> Result<SmallSet<IfIndex>, Disqualification> {
        let interfaces = self
            .local_eligibility(vip)
            .map_err(Disqualification::Ineligible)?;
        match self.local_shortfall(vip) {
            Some(shortfall) => Err(Disqualification::LessFit(shortfall)),
            None => Ok(interfaces),
        }
    }

    /// Why this node loses the comparison with its peers, whether it is eligible or not.
    pub(crate) fn local_shortfall(self, vip: IpAddr) -> Option<Shortfall> {
        self.shortfall(vip, self.local_fitness(vip))
    }

    /// What [`Self::local_shortfall`] would be if this node's proxy were healthy.
    pub(crate) fn local_shortfall_besides_proxy(self, vip: IpAddr) -> Option<Shortfall> {
        let own = Fitness {
            is_proxy_healthy: true,
            ..self.local_fitness(vip)
        };
        self.shortfall(vip, own)
    }

    fn shortfall(self, vip: IpAddr, own: Fitness) -> Option<Shortfall> {
        let Some(best) = self.best_fitness_above(vip, own) else {
            // No peer is fitter, so only Node readiness can still count against this node.
            return self.defers_to_ready_peer(vip).then_some(Shortfall::NotReady);
        };
        // The peer is better in the first field that differs.
        if best.is_on_link != own.is_on_link || best.is_connected != own.is_connected {
            return Some(Shortfall::Network);
        }
        if best.passes_check != own.passes_check {
            return Some(Shortfall::Check);
        }
        // The peer is better only in proxy health or its default route. The owner of a control plane VIP ignores that
        // while its policy is to keep the VIP.
        if self.is_owner && self.stance(vip) == Some(Stance::Keep) {
            return None;
        }
        if best.is_proxy_healthy != own.is_proxy_healthy {
            return Some(Shortfall::Proxy);
        }
        Some(Shortfall::DefaultRoute)
    }

    /// The fitness of the fittest ready and eligible peer, if it exceeds `own`.
    fn best_fitness_above(self, vip: IpAddr, own: Fitness) -> Option<Fitness> {
        if own == BEST {
            return None;
        }
        let fitter = self.eligible_peers(vip, &[Stage::Ready], Some(own));
        fitter.map(|(_, fitness)| fitness).max()
    }

    /// Whether this node has a weakness: it is NotReady or ineligible, or its fitness is not perfect. Only then can a
    /// peer that finishes its startup displace it as the owner.
    pub(crate) fn can_be_displaced(self, vip: IpAddr) -> bool {
        !self.cluster_state().is_ready(self.local())
            || self.local_fitness(vip) < BEST
            || !self.rules().is_allowed(vip, self.local())
    }

    /// The candidates other than this node, to which it could hand the VIP over.
    pub(crate) fn others(self, vip: IpAddr) -> Vec<&'a NodeName> {
        let mut nodes = self.fittest(vip, &[Stage::Ready]);
        nodes.retain(|node| *node != self.local());
        nodes
    }

    /// The candidates with a higher [priority](Self::priority) than this node.
    pub(crate) fn preferred(self, vip: IpAddr) -> Vec<&'a NodeName> {
        if !self.may_prefer_peer(vip) {
            return Vec::new();
        }
        let own = self.priority(vip, self.local());
        let mut nodes = self.others(vip);
        nodes.retain(|node| self.priority(vip, node) > own);
        nodes
    }

    /// A cheap test: if it is false, as for most VIPs, [`Self::preferred`] is empty.
    pub(crate) fn may_prefer_peer(self, vip: IpAddr) -> bool {
        self.rules().has_preferences(vip) || self.pods().is_better_elsewhere(vip, self.local())
    }

    /// The targets for rebalancing: the candidates that own at least two VIPs fewer than this node, and have at least
    /// its priority.
    pub(crate) fn less_loaded(self, now: Time, vip: IpAddr, load: &Load) -> Vec<&'a NodeName> {
        let own = self.priority(vip, self.local());
        let mut nodes = self.others(vip);
        nodes.retain(|node| {
            self.peers
                .get(node)
                .is_some_and(|peer| peer.accepts_rebalancing(now))
                && load.of(node) + MIN_IMBALANCE <= load.of(self.local())
                && self.priority(vip, node) >= own
        });
        nodes
    }

    /// This node's policy for a control plane VIP: `Keep` it even if a peer is healthier, `Yield` it to such a peer, or
    /// `Abstain` from owning it. `None` for a Service's VIP.
    fn stance(self, vip: IpAddr) -> Option<Stance> {
        self.view.stances.get(&vip).copied()
    }

    /// The interfaces on which this node may announce a VIP, without any comparison to its peers.
    pub(crate) fn local_eligibility(self, vip: IpAddr) -> Result<SmallSet<IfIndex>, Withheld> {
        if self.is_exiting() {
            return Err(Withheld::Draining);
        }
        if self.stance(vip) == Some(Stance::Abstain) {
            return Err(Withheld::NodeNotSelected);
        }
        self.rules()
            .interfaces_of(vip, self.local(), self.cluster_state().links())
    }

    fn local_fitness(self, vip: IpAddr) -> Fitness {
        Fitness {
            is_on_link: self
                .rules()
                .is_near(vip, self.local(), self.cluster_state().links()),
            is_connected: self.is_connected(vip, self.local(), self.cluster_state().links()),
            passes_check: self.passes_check(vip, self.local()),
            is_proxy_healthy: !self.cluster_state().is_proxy_unhealthy,
            is_routed: self.is_routed(vip, self.local()),
        }
    }

    fn passes_check(self, vip: IpAddr, node: &NodeName) -> bool {
        self.view
            .failed_checks
            .get(&vip)
            .is_none_or(|nodes| !nodes.contains(node))
    }

    /// Whether the node can reply to clients beyond the LAN as well as its peers can. False if they have a default
    /// route of the VIP's family and the node has none.
    fn is_routed(self, vip: IpAddr, node: &NodeName) -> bool {
        let lacks_route = self
            .view
            .missing_routes
            .iter()
            .any(|(name, family)| name == node && *family == Family::of(vip));
        // The control plane VIP needs no default route, because its main clients are the nodes.
        !lacks_route || self.is_control_plane_vip(vip)
    }

    fn is_control_plane_vip(self, vip: IpAddr) -> bool {
        self.stance(vip).is_some()
    }

    /// Whether the node reaches the VIP's network, as far as is known. A link can be up and still be cut off, as on the
    /// wrong VLAN. Each speaker probes its own links for that.
    fn is_connected(self, vip: IpAddr, node: &NodeName, links: Links<'_>) -> bool {
        let is_vip_link =
            |index| network_link(self.cluster_state(), vip, links).is_some_and(|link| link.index == index);
        !self
            .view
            .cut_off
            .iter()
            .any(|(name, index)| name == node && is_vip_link(*index))
    }

    /// The candidates among this node and the peers in the given stages.
    fn fittest(self, vip: IpAddr, stages: &'static [Stage]) -> Vec<&'a NodeName> {
        let own = match self.local_eligibility(vip) {
            Ok(_) => Some((self.local(), self.local_fitness(vip))),
            Err(_) => None,
        };
        let eligible: Vec<_> = self.eligible_peers(vip, stages, None).chain(own).collect();
        let best = eligible.iter().map(|(_, fitness)| *fitness).max();
        let fittest = eligible.into_iter().filter(|(_, fitness)| Some(*fitness) == best);
        let mut nodes: Vec<_> = fittest.map(|(node, _)| node).collect();
        // NotReady Nodes are candidates only if no equally fit Node is Ready.
        if nodes.iter().any(|node| self.cluster_state().is_ready(node)) {
            nodes.retain(|node| {
                if *node == self.local() {
                    !self.defers_to_ready_peer(vip)
                } else {
                    self.cluster_state().is_ready(node)
                }
            });
        }
        nodes
    }

    /// Whether this Node is NotReady and a Ready peer can serve the VIP at least as well.
    ///
    /// The peer must have working API watches. With stale views, n1 and n2 could each see only the other as Ready, and
    /// both would leave the VIP to the other.
    fn defers_to_ready_peer(self, vip: IpAddr) -> bool {
        // An owner acts on a Node's readiness only once that has lasted a while, to avoid needless moves.
        let is_stable = |node| !self.is_owner || self.view.is_readiness_stable(node);
        if self.cluster_state().is_ready(self.local()) || !is_stable(self.local()) {
            return false;
        }
        if !self.is_owner && self.resumes_with_all_pods(vip) {
            return false;
        }
        let own = self.local_fitness(vip);
        self.eligible_peers(vip, &[Stage::Ready], None)
            .any(|(node, fitness)| {
                let profile = self.peers.get(node).and_then(|peer| peer.profile());
                fitness >= own
                    && self.cluster_state().is_ready(node)
                    && is_stable(node)
                    && profile.is_some_and(|profile| {
                        profile.follows_api && !self.lacks_local_route(vip, &profile.interfaces)
                    })
            })
    }

    /// Whether a peer's interfaces list no default route for a VIP, although this node's do. Speakers can disagree for
    /// minutes on whether the router is to blame, so the peer may rank itself below this node while it seems fit here.
    fn lacks_local_route(self, vip: IpAddr, interfaces: &[Interface]) -> bool {
        !self.is_control_plane_vip(vip)
            && default_route::is_missing(Family::of(vip), interfaces, &self.cluster_state().interfaces)
    }

    /// Whether the claim's status names no other node, and this one has all the VIP's pods. After a restart of its
    /// speaker or a loss of its link, the peers then wait for it even if it is NotReady.
    fn resumes_with_all_pods(self, vip: IpAddr) -> bool {
        let claim = self.cluster_state().claims.get(&vip);
        let has_all_pods = self.pods().depends_on(vip, self.local());
        match claim.and_then(|claim| claim.status_owner.as_ref()) {
            Some(owner) => owner == self.local() && (has_all_pods || self.pod_view().is_unknown(vip)),
            None => has_all_pods,
        }
    }

    /// The eligible peers in the given startup stages, with their fitness. If `fitter_than` is set, only the peers with
    /// a higher fitness are returned.
    fn eligible_peers(
        self,
        vip: IpAddr,
        stages: &'static [Stage],
        fitter_than: Option<Fitness>,
    ) -> impl Iterator<Item = (&'a NodeName, Fitness)> {
        let rules = self.rules();
        // A VIP may be a Node's own address. Finding that Node scans them all, so do it once for all peers.
        let node_with_vip = self.cluster_state().node_with_address(vip);
        let profiles = self
            .peers
            .profiles()
            .filter(|(_, profile)| stages.contains(&profile.stage));
        profiles.filter_map(move |(node, profile)| {
            let links = profile.links();
            let fitness = Fitness {
                is_on_link: rules.is_near(vip, node, links),
                is_connected: self.is_connected(vip, node, links),
                passes_check: self.passes_check(vip, node),
                is_proxy_healthy: !profile.is_proxy_unhealthy,
                is_routed: self.is_routed(vip, node),
            };
            let is_eligible = || match rules.interfaces_given(node_with_vip, vip, node, links) {
                // For the control plane VIP, the rules have only this node's interface patterns, and the peer's may
                // differ. Try again with no patterns, which selects the default interfaces.
                Err(Withheld::NoInterface) if self.is_control_plane_vip(vip) => {
                    !allowed_on_node(&[], vip, links, None).is_empty()
                }
                result => result.is_ok(),
            };
            // The cheap test comes first, because most nodes are equally fit.
            if fitter_than.is_some_and(|threshold| fitness <= threshold) {
                return None;
            }
            is_eligible().then_some((node, fitness))
        })
    }
}

/// Ranks the candidates of many VIPs, and reuses the candidate list between consecutive VIPs that are equivalent.
#[derive(Debug)]
pub(crate) struct Ranker<'a> {
    candidates: Candidates<'a>,
    stages: &'static [Stage],
    /// The subnets of all live speakers.
    subnets: Vec<IpNet>,
    /// The VIP that was ranked last.
    previous: Option<IpAddr>,
    /// The candidates for `previous`.
    nodes: Vec<&'a NodeName>,
    /// Whether the user prefers any node for `previous`.
    has_preferences: bool,
}

impl<'a> Ranker<'a> {
    pub(crate) fn new(now: Time, candidates: Candidates<'a>) -> Self {
        let cluster = candidates.cluster_state();
        let interfaces = candidates
            .peers
            .profiles()
            .flat_map(|(_, profile)| &profile.interfaces);
        let subnets = interfaces
            .chain(&cluster.interfaces)
            .flat_map(|link| &link.addresses);
        // `away` has the subnets of this node's links that are down.
        let mut subnets: Vec<_> = subnets.chain(&cluster.away).map(IpNet::trunc).collect();
        subnets.sort_unstable();
        subnets.dedup();
        // Speakers that start together finish syncing at slightly different times, and all should get their share.
        let stages: &[_] = if candidates.lifecycle.has_just_synced(now) {
            &[Stage::Ready, Stage::Syncing]
        } else {
            &[Stage::Ready]
        };
        Self {
            candidates,
            stages,
            subnets,
            previous: None,
            nodes: Vec::new(),
            has_preferences: false,
        }
    }

    /// Orders a VIP's candidates for a takeover. Returns the first, and this node's position, which decides how long it
    /// waits before taking the VIP.
    pub(crate) fn rank(&mut self, vip: IpAddr, load: &Load) -> Option<Rank> {
        let previous = self.previous.replace(vip);
        if !previous.is_some_and(|previous| self.are_equivalent(previous, vip)) {
            self.nodes = self.candidates.fittest(vip, self.stages);
            self.has_preferences = self.candidates.rules().has_preferences(vip);
        }
        let priority = |node: &NodeName| {
            if self.has_preferences {
                self.candidates.priority(vip, node)
            } else {
                (Preference::default(), self.candidates.pods().on(vip, node))
            }
        };
        load.rank_by(vip, &self.nodes, self.candidates.local(), priority)
    }

    /// Whether two VIPs must have the same candidates, so that one list serves both.
    fn are_equivalent(&self, a: IpAddr, b: IpAddr) -> bool {
        let cluster = self.candidates.cluster_state();
        let (Some(claim_a), Some(claim_b)) = (cluster.claims.get(&a), cluster.claims.get(&b)) else {
            return false;
        };
        // The candidacy of a NotReady node depends on each VIP's pods.
        if !cluster.is_ready(self.candidates.local()) {
            return false;
        }
        let failed = &self.candidates.view.failed_checks;
        Family::of(a) == Family::of(b)
            && failed.get(&a) == failed.get(&b)
            && have_same_requirements(claim_a, claim_b)
            && cluster.node_with_address(a) == cluster.node_with_address(b)
            && self
                .subnets
                .iter()
                .all(|net| net.contains(&a) == net.contains(&b))
    }
}

/// Whether two claims allow and prefer the same nodes. A requested node or policy Local makes a claim unique.
fn have_same_requirements(a: &ClaimInfo, b: &ClaimInfo) -> bool {
    if a.move_to.is_some() || b.move_to.is_some() {
        return false;
    }
    if a.pool != b.pool || a.holders.len() != b.holders.len() {
        return false;
    }
    a.holders.iter().zip(&b.holders).all(|(a, b)| {
        a.traffic_policy == TrafficPolicy::Cluster
            && b.traffic_policy == TrafficPolicy::Cluster
            && a.advertisements == b.advertisements
    })
}
