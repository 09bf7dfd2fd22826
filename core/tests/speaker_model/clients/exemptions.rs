//! When a move may break connections, and an outage may outlast a failover. The times are those of `docs/failover.md`,
//! and the conditions use only the script and what clients saw.

pub(super) mod moves;
pub(super) mod outages;

use std::collections::BTreeMap;

use super::Millis;
use super::script::{Kind, VIPS};
use super::world::World;

/// How long a speaker may take to sync after a start, a stall or the return of its link.
const SYNC: Millis = 4_500;
/// How soon addresses leave a node without a default route, or reach a last resort.
const DEMOTION: Millis = 5_000;
/// How soon the address check notices a fault or a repair.
pub(super) const CHECK: Millis = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Exemption {
    // A move broke connections.
    /// The user drained the owner or pinned the address.
    Requested,
    /// The owner did not answer, for longer than peers promise to wait.
    OwnerFailed,
    /// The owner was alive but could take no new connections, and the destination could.
    Gain,
    /// The owner could take none, and had no means to know that the destination could not either.
    HiddenFault,
    /// The owner's Node was NotReady, and another node had a ready pod.
    NotReady,
    /// The address followed a change of its pods to a node with one, and all connections were younger than 2 s.
    FirstUse,
    /// The older ones went to pods that had lost their label, which the owner had no means to know.
    UnlistedPod,
    /// Another node returned, and could not tell that it had been away: it had only one peer, or two outages overlapped.
    /// Otherwise only connections break that were opened through it before it heard the owner.
    Isolation,

    // An outage outlasted a failover.
    /// Peers waited for a speaker whose node was alive.
    SlowSpeaker,
    /// They waited for the speaker of the node with all the pods.
    PodsNode,
    /// They waited for a node that had paused before.
    PausedBefore,
    /// They lost the API server together with the pods' node or after it, and missed the new pod. Or they never had
    /// that server, and knew no pods.
    UnseenPod,
    /// The owner announced behind a blocked port, and had no peer from which to learn that the port had opened, or
    /// met one that had restarted.
    MissedAnnouncement,
    /// The owner lacked a default route.
    NoRoute,
    /// The nodes that could have served were syncing, or were NotReady and left the address to one that was.
    Syncing,
    /// They were drained.
    LastResort,
    /// The owner let no client through, and the address check had not had an undisturbed minute.
    Unchecked,
}

impl Exemption {
    /// The most cases per 100 histories in a long run.
    const fn cap(self) -> u64 {
        match self {
            Self::FirstUse => 120,
            // About 45 of these come from the histories with rolling restarts, NotReady nodes or late inputs.
            Self::PodsNode => 130,
            Self::OwnerFailed => 80,
            Self::Requested | Self::NoRoute => 40,
            Self::SlowSpeaker => 35,
            Self::Gain | Self::NotReady => 20,
            Self::Syncing | Self::Unchecked => 30,
            Self::Isolation | Self::LastResort | Self::PausedBefore | Self::UnseenPod => 2,
            Self::HiddenFault | Self::MissedAnnouncement | Self::UnlistedPod => 1,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) ticks: u64,
    /// The ticks at which a Service had a connection to lose.
    pub(super) connected_ticks: u64,
    pub(super) harmless_moves: u64,
    pub(super) exemptions: BTreeMap<Exemption, u64>,
}

impl Tally {
    pub(super) fn count(&mut self, exemption: Exemption) {
        *self.exemptions.entry(exemption).or_default() += 1;
    }

    pub(super) fn check(&self, histories: u64) {
        assert!(
            2 * self.connected_ticks > self.ticks,
            "the clients were mostly idle"
        );
        for (exemption, count) in &self.exemptions {
            // One fault affects up to four Services, which doubles the standard deviation.
            let mean = (exemption.cap() * histories).div_ceil(100);
            let cap = mean + 3 * 2 * mean.isqrt();
            assert!(
                *count <= cap,
                "{exemption:?} applied {count} times; the cap is {cap}"
            );
        }
    }
}

pub(super) fn lacks_route(service: usize) -> impl Fn(Kind) -> bool {
    move |kind| kind == [Kind::NoIpv4Route, Kind::NoIpv6Route][usize::from(VIPS[service].is_ipv6())]
}

/// The faults of a live node that let no new client through.
pub(super) fn blocks_clients(service: usize, world: &World<'_>) -> impl Fn(Kind) -> bool + use<> {
    let uses_kube_proxy = service >= world.script.steered;
    move |kind| kind == Kind::RequestsFiltered || kind == Kind::ProxyStuck && uses_kube_proxy
}

/// The past of one node, with regard to one Service. Each time is the last at which the statement held.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeHistory {
    /// Clients got the node's replies.
    pub(super) answered_at: Millis,
    /// The node announced the address, and clients could not hear it.
    pub(super) unheard_at: Millis,
    /// A new connection through the node would have reached a pod.
    pub(super) could_serve_at: Millis,
    /// The EndpointSlices listed a pod on the node.
    pub(super) pod_at: Millis,
    /// They listed a ready pod on another node.
    pub(super) ready_elsewhere_at: Millis,
    /// The Node was NotReady.
    pub(super) not_ready_at: Millis,
    /// It became NotReady.
    pub(super) not_ready_since: Millis,
    /// The Service had a reachable pod on any node.
    pub(super) reachable_pod_at: Millis,
    /// The node had a pod, and no other node had one that serves.
    pub(super) sole_at: Millis,
    /// Since when the node has had the only pods, if it still does.
    pub(super) sole_since: Option<Millis>,
}
