//! Decides whether a live owner gives up a VIP because of a fault. Start reading at [`weigh_move`].
//!
//! A move can break the VIP's open connections, so it needs a *gain*: a destination that could serve new clients.
//!
//! For example, the kubelet of n1 stops, and n1 has a VIP and its only pod. Kubernetes marks the pod unready, so every
//! node refuses new connections, while the open ones keep working through n1. The VIP stays there until another node
//! has a ready pod.

use std::net::IpAddr;

use super::waits::Waits;
use crate::k8s::node::NodeName;
use crate::ownership::candidates::{Candidates, Disqualification, Shortfall};
use crate::ownership::vip::damping::HoldDown;
use crate::ownership::vip::owned::Owned;
use crate::placement::pods::Pod;
use crate::reason::Withheld;
use crate::time::Time;

/// What an owner that is no longer a candidate does with its VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision<'a> {
    /// Hand the VIP over, or release it if no peer accepts.
    Move,
    /// Keep the VIP. `destination` is the best other candidate, if there is one.
    Stay { destination: Option<&'a NodeName> },
    /// Keep the VIP until a [preflight](super::preflights) shows that the destination reaches a pod.
    AwaitPod { destination: &'a NodeName },
    /// Keep the VIP until Kubernetes would evict this node's pod. A preflight would only reach that pod.
    AwaitEviction { destination: &'a NodeName },
}

/// Decides whether this node gives up an owned VIP, for which `cause` has ended its candidacy.
pub(crate) fn weigh_move<'a>(
    now: Time,
    vip: IpAddr,
    cause: Disqualification,
    owned: &Owned,
    waits: &Waits,
    candidates: Candidates<'a>,
) -> Decision<'a> {
    let owner = Owner {
        vip,
        owned,
        waits,
        candidates,
    };
    let Some(fault) = owner.fault(cause) else {
        return Decision::Move;
    };
    if !owner.may_have_connections(now, fault) {
        return Decision::Move;
    }
    let others = candidates.others(vip).into_iter();
    let Some(destination) = others.max_by_key(|node| candidates.priority(vip, node)) else {
        return Decision::Stay { destination: None };
    };
    if owner.has_new_request_for(destination) || owner.has_gain(fault, destination) {
        return Decision::Move;
    }
    // No known pod justifies a move. That is final, unless an unknown pod could.
    if fault == Fault::StoppedProxy || !owner.knows_fewer_pods_than(destination) {
        return Decision::Stay {
            destination: Some(destination),
        };
    }
    if fault == Fault::NodeCondition && candidates.kept_ready_pod_while_not_ready(vip) {
        return Decision::AwaitEviction { destination };
    }
    Decision::AwaitPod { destination }
}

/// The faults that end an owner's candidacy, but let it keep answering for the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The Node is NotReady or NetworkUnavailable. That puts its pods in as much doubt as its forwarding.
    NodeCondition,
    /// The address check has failed, or the node is unhealthy and has no rules that forward the VIP.
    Unhealthy,
    /// A proxy has stopped, but its rules [still forward](crate::placement::stopped_proxies) the VIP.
    StoppedProxy,
    /// The node has a link for the VIP, but lacks its network or a default route.
    Network,
    /// The traffic policy is Local, and only other nodes have a ready endpoint.
    NoLocalEndpoint,
}

/// What this node knows about one VIP that it owns.
#[derive(Clone, Copy)]
struct Owner<'a> {
    vip: IpAddr,
    owned: &'a Owned,
    waits: &'a Waits,
    candidates: Candidates<'a>,
}

impl<'a> Owner<'a> {
    /// `None` if the owner has no choice: its speaker exits, it has no interface, or the user has ruled it out.
    fn fault(self, cause: Disqualification) -> Option<Fault> {
        match cause {
            Disqualification::LessFit(shortfall) => {
                Some(self.fault_for(shortfall).unwrap_or(Fault::StoppedProxy))
            }
            Disqualification::Ineligible(Withheld::NetworkUnavailable) => {
                // The node may also have a fault that stops clients, which counts for more than the condition.
                let shortfall = self.candidates.local_shortfall(self.vip);
                let other_fault = shortfall.and_then(|shortfall| self.fault_for(shortfall));
                Some(other_fault.unwrap_or(Fault::NodeCondition))
            }
            Disqualification::Ineligible(Withheld::NoLocalEndpoint) => Some(Fault::NoLocalEndpoint),
            Disqualification::Ineligible(_) => None,
        }
    }

    /// `None` if nothing is wrong but a stopped proxy whose rules still forward the VIP.
    fn fault_for(self, mut shortfall: Shortfall) -> Option<Fault> {
        if shortfall == Shortfall::Proxy && self.rules_still_forward() {
            shortfall = self.candidates.local_shortfall_besides_proxy(self.vip)?;
        }
        let fault = match shortfall {
            Shortfall::Check | Shortfall::Proxy => Fault::Unhealthy,
            Shortfall::Network | Shortfall::DefaultRoute => Fault::Network,
            Shortfall::NotReady => Fault::NodeCondition,
        };
        Some(fault)
    }

    fn rules_still_forward(self) -> bool {
        let is_steered = self.candidates.is_steered(self.vip);
        let stopped = self.candidates.stopped_proxies();
        stopped.still_forward(is_steered, self.owned.usage.pods_replaced_at())
    }

    fn may_have_connections(self, now: Time, fault: Fault) -> bool {
        if self.owned.answering().is_empty() {
            return false;
        }
        // Under policy Local, the pods of other nodes have no connections through this one.
        if fault == Fault::NoLocalEndpoint && !self.pods().any(|pod| self.is_local(pod)) {
            return false;
        }
        // A restarted speaker may have yet to list the pods. The other faults stop clients, and cannot wait for that.
        if fault == Fault::NodeCondition && self.candidates.pod_view().is_unknown(self.vip) {
            return true;
        }
        self.owned.usage.may_have_connections(now)
    }

    /// Whether the user has requested the destination since this node took the VIP.
    fn has_new_request_for(self, destination: &NodeName) -> bool {
        let is_new = self.owned.hold_down.get().is_some_and(HoldDown::is_request_new);
        is_new && self.candidates.preference(self.vip, destination).is_requested
    }

    /// Whether the destination could serve new clients that this node may fail.
    fn has_gain(self, fault: Fault, destination: &NodeName) -> bool {
        let candidates = self.candidates;
        let may_miss_pods = self.knows_fewer_pods_than(destination);
        let is_node_ready = candidates.cluster_state().is_ready(candidates.local());
        match fault {
            // Clients are served here.
            Fault::StoppedProxy => false,
            Fault::NodeCondition => self.has_ready_pod_elsewhere(),
            // The outdated list does not show that Kubernetes has marked this node's pods unready.
            Fault::Unhealthy if may_miss_pods && !is_node_ready => self.has_ready_pod_elsewhere(),
            // These faults stop clients, so the VIP stays only if it is certain that no pod serves.
            Fault::Unhealthy | Fault::Network => may_miss_pods || self.has_serving_pod(),
            // The destination is a candidate, so it has an endpoint. But its speaker refuses the VIP until it has listed
            // the endpoints, and a terminating pod on this node can serve meanwhile.
            Fault::NoLocalEndpoint => {
                let serves_here = self.live_pods().any(|pod| pod.is_used && self.is_local(pod));
                !serves_here || self.has_working_watches(destination) || candidates.pods().is_outdated()
            }
        }
    }

    fn has_ready_pod_elsewhere(self) -> bool {
        self.live_pods().any(|pod| pod.is_ready() && !self.is_local(pod))
    }

    fn has_serving_pod(self) -> bool {
        // kube-proxy uses no terminating pod while a ready one is listed, even on a silent node.
        let skips_terminating = !self.candidates.is_steered(self.vip) && self.pods().any(Pod::is_ready);
        let gets_clients = |pod: &Pod| pod.is_used && !(pod.is_terminating && skips_terminating);
        self.live_pods().any(gets_clients)
    }

    /// Whether a peer may know of pods that this node does not. If both lack the API server, neither learns of new pods.
    fn knows_fewer_pods_than(self, node: &NodeName) -> bool {
        let peer = self.candidates.peers().get(node);
        self.candidates.pods().is_outdated() && peer.is_some_and(|peer| !peer.lacked_api)
    }

    fn has_working_watches(self, node: &NodeName) -> bool {
        let profile = self.candidates.peers().get(node).and_then(|peer| peer.profile());
        profile.is_some_and(|profile| profile.follows_api)
    }

    fn pods(self) -> impl Iterator<Item = &'a Pod> {
        self.candidates.pods().of(self.vip)
    }

    /// The VIP's pods, except those whose node has stopped answering.
    fn live_pods(self) -> impl Iterator<Item = &'a Pod> {
        self.pods().filter(move |pod| !self.waits.is_on_silent_node(pod))
    }

    fn is_local(self, pod: &Pod) -> bool {
        pod.node() == Some(self.candidates.local())
    }
}
