//! The interface between the protocol thread and its source of cluster state.
//!
//! A [`Source`] supplies the VIPs and nodes, and is told the results of the election. [`crate::api`] implements it with
//! the API server, and [`crate::control_plane`] with flags. No other part of the speaker needs API credentials.
//!
//! The protocol thread runs gossip and the election. For example, the source puts a snapshot with a new claim into
//! [`SourcePorts::cluster`]. If this node becomes the owner, the source gets the claim's new status from
//! [`SourcePorts::reports`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::bgp::plan::Speakers;
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::interface::{Interface, MacAddress};
use ferrolb_core::ownership::{NamedOwner, Ownership, Timing};
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::pods::Pods;
use ferrolb_core::placement::protection::Protection;
use ferrolb_core::placement::stance::Stances;
use ferrolb_core::reason::MoveReason;
use ferrolb_core::responder::plan::Plan;
use ferrolb_core::speaker::{Gateways, Routing, Speaker};
use ferrolb_core::time::Time;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::shutdown::Shutdown;
use futures::future::BoxFuture;
use ipnet::IpNet;
use k8s_openapi::jiff::Timestamp;
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};

use crate::announcer::answering::Answering;
use crate::mailbox::Mailbox;
use crate::netlink::InterfacesWatch;
use crate::observations::{Observations, SilentPeers};
use crate::proxy_health::ProxyHealth;
use crate::socket::SocketPool;

/// A source of cluster state.
pub(crate) trait Source {
    /// The group that the speaker joins.
    const ROLE: Role = Role::Services;

    /// Registers the source's readiness guards and metrics, and returns its task. The task runs on a thread of its
    /// own, and must not end before [`SourcePorts::finish`] is requested.
    fn start(
        self,
        ports: SourcePorts,
        readiness: &Readiness,
        registry: &mut Registry,
    ) -> BoxFuture<'static, ()>;
}

/// The kind of VIPs that a speaker announces. Each kind has its own gossip group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Services,
    ControlPlane,
}

impl Role {
    /// How long an owner keeps a VIP before a planned move, for the requests in flight.
    pub(crate) const fn handover_delay(self) -> Duration {
        match self {
            Self::Services => Duration::ZERO,
            Self::ControlPlane => Duration::from_millis(300),
        }
    }

    /// The intervals of the group's election.
    pub(crate) fn timing(self) -> Timing {
        match self {
            Self::Services => Timing::default(),
            // A host that also used the VIP is forgotten after 30 `check` intervals of silence. This shortens that wait
            // from 30 minutes to one, and costs little with at most two VIPs.
            Self::ControlPlane => Timing {
                check: Duration::from_secs(2),
                ..Timing::default()
            },
        }
    }
}

/// The channels between a [`Source`] and the protocol thread.
#[derive(Debug)]
pub(crate) struct SourcePorts {
    /// The snapshots of cluster state. Each replaces the previous one.
    pub(crate) cluster: Mailbox<ApiState>,
    /// Whether this node would keep, yield or refuse each VIP. Takes effect with the next snapshot.
    pub(crate) stances: watch::Sender<Stances>,
    /// The pods behind each VIP. Takes effect with the next snapshot.
    pub(crate) pods: watch::Sender<Arc<Pods>>,
    /// The gateways of each pool. Takes effect with the next snapshot.
    pub(crate) gateways: watch::Sender<Gateways>,
    /// The addresses of all pools, for detecting overlap with a DHCP range.
    pub(crate) pool_addresses: watch::Sender<Arc<AddressSet>>,
    /// The desired status of claims. A source that stores no status can leave it unread.
    pub(crate) reports: Mailbox<Reports>,
    /// What the protocol thread has seen of this node's peers, links and faults.
    pub(crate) observations: Mailbox<Observations>,
    /// Requests for the source's part of `/debug/state`.
    pub(crate) state_requests: mpsc::Receiver<Ask>,
    pub(crate) interfaces: InterfacesWatch,
    /// One idle socket for router discovery.
    pub(crate) router_socket: SocketPool,
    /// The VIPs that the election wants this node to announce.
    pub(crate) plan: watch::Receiver<Arc<Plan>>,
    /// The VIPs for which this node actually answers ARP or NDP.
    pub(crate) answering: watch::Receiver<Answering>,
    /// The gossip group. The protocol thread updates it only while it has a receiver.
    pub(crate) members: watch::Sender<Members>,
    /// The peers that timed out. The protocol thread updates them only while the channel has a receiver.
    pub(crate) silent_peers: watch::Sender<SilentPeers>,
    /// The time from `stopping` to the handover of this node's VIPs.
    pub(crate) handover_delay: watch::Sender<Duration>,
    /// The result of polling `--proxy-health-url`.
    pub(crate) proxy_health: watch::Sender<ProxyHealth>,
    /// The Services that the datapath steers.
    pub(crate) steered_services: watch::Sender<Arc<Protection>>,
    /// The state of the BGP sessions, if there are any.
    pub(crate) routing: watch::Sender<Option<Routing>>,
    /// When this node last paused, as a frozen VM does. The protocol thread sets it when peers report a pause. The
    /// source stores it, and restores it after a restart.
    pub(crate) last_pause: watch::Sender<Option<Timestamp>>,
    /// The MED (multi-exit discriminator) of this node's BGP routes; `None` until it is first lowered. The protocol
    /// thread lowers it when a peer fails, so that routers prefer this node. The source stores it, and restores it
    /// after a restart.
    pub(crate) route_metric: watch::Sender<Option<u32>>,
    /// Requested when a signal tells the process to stop.
    pub(crate) stopping: Shutdown,
    /// Tells the source to end. Requested after the protocol thread's last report.
    pub(crate) finish: Shutdown,
}

/// A snapshot of cluster state for the protocol thread.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ApiState {
    /// The state, without local interfaces.
    pub facts: ClusterState,
    /// The owner in each claim's status, including the claims that no Service uses any more.
    pub named_owners: BTreeMap<IpAddr, NamedOwner>,
}

/// The group as the election sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The running speakers, and whether each node is healthy. Empty until this speaker has synced.
    pub(crate) speakers: Speakers,
    /// `speakers`, plus those that have only just gone. An excluded or drained node advertises a VIP only if none
    /// of these can, so a peer's brief restart does not put it back in service.
    pub(crate) substitutes: Speakers,
    /// The interfaces of all live peers, including those that are starting.
    pub(crate) interfaces: BTreeMap<NodeName, Vec<Interface>>,
    /// The VIPs that live peers own. Empty unless the role is [`Role::ControlPlane`].
    pub(crate) owners: BTreeSet<(NodeName, IpAddr)>,
    /// The live peers that have stopped sending. Empty unless the role is [`Role::ControlPlane`].
    pub(crate) unresponsive: Vec<NodeName>,
    /// This is the one speaker that writes to the claims why their VIPs have no owner.
    pub(crate) is_reporter: bool,
    /// The MED for BGP routes.
    pub(crate) metric: Option<u32>,
    /// The nodes whose BGP sessions are all down.
    pub(crate) without_session: Vec<NodeName>,
}

impl Members {
    /// The speakers whose routes can reach a router.
    pub(crate) fn connected(&self) -> Speakers {
        let mut speakers = self.speakers.clone();
        speakers.retain(|node, _| !self.without_session.contains(node));
        speakers
    }

    /// Copies the speaker's view of the group, and returns whether anything changed. This runs at every turn of the
    /// event loop, so it compares first and allocates only after a change.
    pub(crate) fn follow(&mut self, now: Time, role: Role, speaker: &Speaker) -> bool {
        let ownership = speaker.ownership();
        let is_known = |(node, is_healthy): (&NodeName, bool)| self.speakers.get(node) == Some(&is_healthy);
        let interfaces = self.interfaces.iter().map(|(node, own)| (node, own.as_slice()));
        // Only the control plane VIP needs `owners` and `unresponsive`. For Services, both iterators are empty.
        let control_plane_election = match role {
            Role::ControlPlane => Some(ownership),
            Role::Services => None,
        };
        let owners = || control_plane_election.into_iter().flat_map(Ownership::peer_vips);
        let unresponsive = || {
            control_plane_election
                .into_iter()
                .flat_map(|election| election.unresponsive_peers(now))
        };
        let is_current = self.is_reporter == ownership.is_reporter()
            && self.substitutes == *ownership.substitutes()
            && self.metric == speaker.route_metric()
            && speaker.without_session().eq(&self.without_session)
            && owners().eq(self.owners.iter().map(|(node, vip)| (node, *vip)))
            && unresponsive().eq(&self.unresponsive)
            && ownership.peer_interfaces().eq(interfaces)
            && ownership.speakers().count() == self.speakers.len()
            && ownership.speakers().all(is_known);
        if is_current {
            return false;
        }

        let speakers = ownership.speakers();
        self.speakers = speakers
            .map(|(node, is_healthy)| (node.clone(), is_healthy))
            .collect();
        let interfaces = ownership.peer_interfaces();
        self.interfaces = interfaces
            .map(|(node, own)| (node.clone(), own.to_vec()))
            .collect();
        self.owners = owners().map(|(node, vip)| (node.clone(), vip)).collect();
        self.unresponsive = unresponsive().cloned().collect();
        self.substitutes.clone_from(ownership.substitutes());
        self.is_reporter = ownership.is_reporter();
        self.metric = speaker.route_metric();
        self.without_session = speaker.without_session().cloned().collect();
        true
    }
}

/// A request for a thread's part of `/debug/state`.
pub type Ask = oneshot::Sender<Value>;

/// The desired status per claim; `None` when this node no longer reports on it.
pub(crate) type Reports = BTreeMap<IpAddr, Option<Arc<Desired>>>;

/// The status that this node wants to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Desired {
    /// A counter that rises with each change of owner. A stored status with a higher one is never overwritten.
    pub(crate) epoch: u64,
    /// This node, or `None` to clear the owner.
    pub(crate) owner: Option<Arc<Owner>>,
    /// When the owner last changed.
    pub(crate) since: Timestamp,
    /// Why the owner changed or was cleared.
    pub(crate) last_move: LastMove,
    /// A host outside the cluster uses the address. Boxed because it is rare.
    pub(crate) conflict: Option<Box<Condition>>,
    /// The host that `conflict` names.
    pub(crate) conflicting_host: Option<MacAddress>,
    /// Why no node can announce the address. If set, nothing else is written.
    pub(crate) diagnosis: Option<Arc<Condition>>,
}

/// The announcing node and its interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    /// The node.
    pub(crate) node: NodeName,
    /// Names of the interfaces.
    pub(crate) interfaces: Vec<String>,
    /// The MAC address of the first interface.
    pub(crate) mac: Option<MacAddress>,
    /// The subnet of these interfaces that has the address.
    pub(crate) subnet: Option<IpNet>,
}

/// The last change of owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LastMove {
    /// The previous owner.
    pub(crate) from: Option<NodeName>,
    /// Why it changed.
    pub(crate) reason: MoveReason,
}
