//! The nftables sets and maps, with their limits and their names in the kernel.
//!
//! The rules handle each packet in the kernel, so all that they know is in these sets. The proxy writes the cluster's
//! state into some. The rules fill the others, to remember flows or to show the proxy what they have seen. For
//! example, the proxy lists n3 in `Live`. The rules then forward a SYN to n3, and record that in `Connections`.
//!
//! Only the node of a flow's pod has the flow's NAT state, so the other nodes must find that node. They search the
//! frontend's tracking nodes for it, or learn it from a notice.
//!
//! [Glossary](ferrolb_core::glossary): frontend, notice, search, tracking node, trial.

use std::fmt;
use std::time::Duration;

use crate::steering::Permit;

/// A set or a map. The proxy fills the variants up to `Endpoints`, and the rules fill the others from the traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Set {
    /// The indexes of the interfaces on which the rules may steer. The proxy keeps renewing the elements. If it stops,
    /// they expire, and the rules stop steering.
    Permit(Permit),
    /// The indexes of the interfaces that lead to clients. A reply that leaves by another, such as a tunnel, may be
    /// lost.
    Exits,
    /// Maps a peer's address to its ID. The rules also use it to test whether a packet's source is a peer.
    Ids,
    /// The addresses from which speakers open test connections to VIPs. The rules leave those connections to
    /// kube-proxy.
    Checkers,
    /// Maps a peer's ID to the chain that forwards to it.
    Nodes,
    /// The peers that packets are sent to.
    Live,
    /// The peers that have gone silent, but may only be paused. Their flows wait for them during a grace period.
    Awaited,
    Vips,
    /// The VIPs that arrive through a router.
    Routed,
    Frontends,
    /// Frontends of DNS over UDP, whose flows are never added to [`Self::Sessions`].
    Dns,
    /// Frontends whose new flows can go to an endpoint on this node.
    Hosted,
    /// The frontends in [`Self::Hosted`] whose flows are masqueraded.
    Masqueraded,
    /// Frontends whose new flows are left to kube-proxy.
    Fallbacks,
    /// Single clients of a frontend whose flows are masqueraded.
    MasqueradedClients,
    /// Single clients of a frontend whose new flows are left to kube-proxy.
    FallbackClients,
    /// Pairs of a frontend and one of its tracking nodes, for UDP frontends and for VIPs in `Routed`. The rules ignore
    /// a UDP flow's recorded node once that node is no longer listed here.
    TrackingNodes,
    /// Pairs of a frontend with session affinity and a node with a usable pod of it. A client returns to its recorded
    /// node only while that node is listed here.
    Bindable,
    /// Maps a frontend to the node of its only endpoint, or to a silent node that has all its endpoints. If a search
    /// fails, the segment goes to that node, because a reset would leave the client no other pod to reconnect to.
    OnlyPods,
    /// Maps a frontend to the chain that checks its source ranges.
    Firewalls,
    /// Maps a frontend to the chain that finds a client's node.
    Affinities,
    /// Maps a frontend to the chain that selects the node of a new flow.
    Groups,
    /// Maps a frontend to the chain that selects the next node of a search.
    Searches,
    /// Like [`Self::Searches`], but by VIP, for ICMP errors.
    VipSearches,
    /// Maps a VIP to the chain that marks its connections, so that their replies are routed to the pool's gateway.
    Gateways,
    /// Maps a frontend to the chain that sends notices.
    Audiences,
    /// Maps a frontend to the chain that picks a local endpoint.
    Pickers,
    /// Maps a frontend and a slot number to a local endpoint.
    Endpoints,
    /// Flow table: maps an open TCP connection to its node.
    Connections,
    /// Flow table: maps a UDP flow, or a TCP connection that is closing or had a notice, to its node.
    Recent,
    /// Flow table: maps a client and the ID of a Service with session affinity to their node.
    Clients,
    /// Maps a peer's MAC address to that peer, which identifies the sender of a notice.
    Senders,
    /// Pairs of a client with session affinity and the ID of its local pod.
    Bindings,
    /// The UDP flows on other nodes that wait while their node is silent, instead of moving to another pod.
    Sessions,
    /// The flows that had a notice or a refresh of their records in the last second. This limits both to one a second.
    Throttled,
    /// The UDP flows from outside that this node has left to kube-proxy for lack of an endpoint.
    Diverted,
    /// Flows to local endpoints that have had no reply yet.
    Attempts,
    /// Connections to local endpoints whose SYN came again.
    Retries,
    /// Connections to local endpoints whose SYN got a reset.
    Refusals,
    /// Clients of a frontend that have lately had a reply, or were left to kube-proxy as one of
    /// [`Self::FallbackClients`].
    Served,
    /// The positions in [`Self::BOUNDED`] of the sets that have lately lacked room.
    Overflows,
    /// The IDs of the nodes from which a proxy heartbeat has just arrived. Rules outlive their proxy, and this is how
    /// they know which proxies still run. One extra ID stands for any peer whose API watches work. It is derived from
    /// [`crate::steering::dummy_address`].
    Heartbeats,
    /// The interfaces on which segments of unknown connections arrive while no peer answers. Such a segment shows the
    /// proxy that this node's own link still works.
    Strays,
    /// The flows of the trials that this node has just sent.
    Trials,
    /// Pairs of a probe's ID and a checkpoint that the probe has passed. A checkpoint is a place in the rules, so the
    /// last one shows how far the probe got.
    Results,
}

impl Set {
    /// The sets that can run out of room under heavy traffic. The rules add to the other sets at a limited rate.
    pub(crate) const BOUNDED: [Self; 6] = [
        Self::Bindings,
        Self::Sessions,
        Self::Throttled,
        Self::Connections,
        Self::Recent,
        Self::Clients,
    ];

    /// The sets of the steering table.
    pub(super) const STEERING: [Self; 43] = [
        Self::Permit(Permit::New),
        Self::Permit(Permit::Established),
        Self::Exits,
        Self::Ids,
        Self::Checkers,
        Self::Nodes,
        Self::Live,
        Self::Awaited,
        Self::Vips,
        Self::Routed,
        Self::Frontends,
        Self::Dns,
        Self::Hosted,
        Self::Masqueraded,
        Self::Fallbacks,
        Self::MasqueradedClients,
        Self::FallbackClients,
        Self::TrackingNodes,
        Self::Bindable,
        Self::OnlyPods,
        Self::Firewalls,
        Self::Affinities,
        Self::Groups,
        Self::Searches,
        Self::VipSearches,
        Self::Audiences,
        Self::Pickers,
        Self::Endpoints,
        Self::Connections,
        Self::Recent,
        Self::Clients,
        Self::Senders,
        Self::Bindings,
        Self::Sessions,
        Self::Throttled,
        Self::Diverted,
        Self::Attempts,
        Self::Retries,
        Self::Refusals,
        Self::Served,
        Self::Overflows,
        Self::Heartbeats,
        Self::Strays,
    ];

    /// Whether the proxy decides all the set's elements. The other sets follow the traffic, and a ruleset has at most
    /// their initial elements.
    pub(crate) const fn is_planned(self) -> bool {
        self.capacity().is_none()
    }

    /// Whether it is a map whose values are nodes.
    pub(crate) const fn has_nodes(self) -> bool {
        matches!(
            self,
            Self::Ids | Self::OnlyPods | Self::Connections | Self::Recent | Self::Clients | Self::Senders
        )
    }

    /// The size limit of a set that the rules fill. `None` for a set that the proxy fills.
    pub(crate) const fn capacity(self) -> Option<u32> {
        Some(match self {
            // Flows that do not fit are found by their hash or by a search. Clients that do not fit keep their session
            // affinity only while the endpoints stay the same.
            Self::Connections | Self::Recent | Self::Clients | Self::Bindings => 262_144,
            // Further UDP sessions can move to another pod while their node is silent.
            Self::Sessions | Self::Throttled => 65_536,
            // Further diverted flows stay with kube-proxy.
            Self::Diverted => 65_536,
            // Several times what the proxy's own probes leave there.
            Self::Trials | Self::Results => 32_768,
            Self::Senders
            | Self::Attempts
            | Self::Retries
            | Self::Refusals
            | Self::Served
            | Self::Overflows
            | Self::Heartbeats
            | Self::Strays => 4096,
            _ => return None,
        })
    }

    /// How long an element lasts, unless the rule that adds it says otherwise.
    pub(crate) const fn timeout(self) -> Option<Duration> {
        Some(Duration::from_secs(match self {
            Self::Permit(permit) => return Some(permit.duration()),
            // As long as conntrack keeps a UDP stream.
            Self::Recent | Self::Diverted => 120,
            // Longer than the usual intervals between keepalives, and between scrapes.
            Self::Sessions | Self::Overflows | Self::Senders => 60,
            // The rules use shorter timeouts. The defaults stay as released, so that an upgrade keeps the table.
            Self::Connections => 3600,
            Self::Throttled => 10,
            // Long enough for a busy proxy to read a sample, or the result of a probe.
            Self::Attempts
            | Self::Retries
            | Self::Refusals
            | Self::Heartbeats
            | Self::Strays
            | Self::Trials
            | Self::Results => 3,
            // The proxy reads this set periodically. Each element lasts just long enough to be read once.
            Self::Served => 2,
            _ => return None,
        }))
    }
}

/// The names are as released, so that an upgrade keeps the sets' elements.
impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Permit(Permit::New) => "lease-new",
            Self::Permit(Permit::Established) => "lease-established",
            Self::Exits => "exits",
            Self::Ids => "node-ids",
            Self::Checkers => "checkers",
            Self::Nodes => "nodes",
            Self::Live => "live",
            Self::Awaited => "awaited",
            Self::Vips => "vips",
            Self::Routed => "routed",
            Self::Frontends => "frontends",
            Self::Dns => "dns",
            Self::Hosted => "hosted",
            Self::Masqueraded => "masqueraded",
            Self::Fallbacks => "fallbacks",
            Self::MasqueradedClients => "masqueraded-clients",
            Self::FallbackClients => "fallback-clients",
            Self::TrackingNodes => "holders",
            Self::Bindable => "pinnable",
            Self::OnlyPods => "only-pods",
            Self::Firewalls => "firewalls",
            Self::Affinities => "affinities",
            Self::Groups => "groups",
            Self::Searches => "searches",
            Self::VipSearches => "vip-searches",
            Self::Gateways => "gateways",
            Self::Audiences => "audiences",
            Self::Pickers => "pickers",
            Self::Endpoints => "endpoints",
            Self::Connections => "connections",
            Self::Recent => "recent",
            Self::Clients => "client-nodes",
            Self::Senders => "senders",
            Self::Bindings => "pins",
            Self::Sessions => "flows",
            Self::Throttled => "mirrored",
            Self::Attempts => "attempts",
            Self::Retries => "retries",
            Self::Refusals => "refusals",
            Self::Served => "served",
            Self::Overflows => "overflows",
            Self::Heartbeats => "heartbeats",
            Self::Strays => "strays",
            Self::Diverted => "diverted",
            Self::Trials => "trials",
            Self::Results => "results",
        })
    }
}
