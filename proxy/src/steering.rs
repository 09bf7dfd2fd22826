//! Describes what one node should do with the traffic of one IP family, independently of nftables.
//!
//! To *steer* a flow is to forward its packets unchanged to the node of its pod. The `datapath` module decides on a
//! [`Steering`], and `rules` turns it into nftables rules. All components share the types in this file.
//!
//! A [`Step`] is the way that new flows take: direct, masquerade, or kube-proxy. A firewall or route that blocks a step
//! is an *obstacle*.
//!
//! Only the pod's node has a flow's conntrack entry, so the other nodes must find that node. There are two ways. With a
//! *notice*, a node tells its peers that it has a flow, or a client with session affinity. In a *search*, a packet of
//! an unknown flow is passed from node to node until one has the entry.
//!
//! The rules stay in the kernel when the proxy hangs or stops, and then miss changes of pods. Each proxy therefore
//! sends *proxy heartbeats* to its own rules and to those of its peers. Rules that no longer hear their own proxy put
//! the node on *standby*, where its pods are only a last resort.

pub(crate) mod gateways;
pub(crate) mod ids;
pub(crate) mod peers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, Step};
use ipnet::IpNet;

use self::peers::{Peers, Priority};

/// The source port of the notices in which the proxy announces a client with session affinity.
pub(crate) const BINDING_PORT: u16 = 1;

/// Everything that the steering rules are computed from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Steering<'a> {
    pub(crate) host: &'a Host,
    pub(crate) peers: &'a Peers,
    /// The peers to which the rules may pass clients' packets on standby. A peer whose proxy runs has a current view of
    /// the pods, and chooses one in this node's place.
    pub(crate) delegation_targets: &'a [IpAddr],
    /// Whether this node may have missed notices. An unknown UDP flow or client may then already have a pod on a peer,
    /// so the rules search for it before they treat it as new.
    pub(crate) may_have_missed_notices: bool,
    pub(crate) standing: Standing,
    pub(crate) ports: &'a [ServicePort],
    pub(crate) routed: &'a Routed,
}

/// Whether this node should get new flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Serving,
    /// The node gets new flows only if no other node can serve them.
    Standby,
    /// The proxy has missed changes in the cluster for so long that kube-proxy is the better last resort.
    Stale,
}

/// A proxy heartbeat: a UDP packet to the probe port, which tells the receiver's rules that the sender's proxy runs.
///
/// It also asks whether the receiver is on standby. A stopped proxy cannot say so itself, so its rules do: they answer
/// only on standby. The discriminant is the payload, and must stay the same across versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heartbeat {
    /// The sender does not serve, and only asks whether the receiver is on standby.
    Standby = 3,
    /// The sender serves, but its watches fail.
    Serving = 4,
    /// The sender serves, and its watches work.
    Current = 5,
}

/// The VIPs that only BGP advertises, and that are outside the node's subnets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Routed {
    pub(crate) vips: BTreeSet<IpAddr>,
    /// The shorter prefixes that the router may send to this node.
    pub(crate) aggregates: BTreeSet<IpNet>,
    /// The router through which clients on the LAN reach these VIPs, or any address that is routed through it.
    pub(crate) router: Option<IpAddr>,
}

/// The node that steers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) address: IpAddr,
    /// The interface that has the node's address, and carries the packets between nodes.
    pub(crate) primary: Interface,
    /// Further interfaces whose traffic is steered.
    pub(crate) secondary: Vec<Interface>,
    /// The indexes of former secondary interfaces that have lost all addresses, as some do with their carrier.
    pub(crate) away: Vec<u32>,
    /// The indexes of the interfaces that replies can leave by. A tunnel is not among them.
    pub(crate) exits: Vec<u32>,
    /// An interface that is not known to reach the clients. Flows whose replies leave by it are sampled as
    /// unanswered, so that the proxy checks whether their handshakes finish.
    pub(crate) unproven_exit: Option<u32>,
    /// The nodes that may probe this one, itself included.
    pub(crate) nodes: Vec<IpAddr>,
    /// The nodes' addresses on the steered networks, from which their speakers check the VIPs.
    pub(crate) checkers: BTreeSet<IpAddr>,
    pub(crate) probe_port: u16,
    /// How long the rules remember a [`Heartbeat`].
    pub(crate) heartbeat_timeout: Duration,
    /// The packet mark that makes kube-proxy accept and masquerade a flow.
    pub(crate) masquerade_mark: u32,
    /// `nf_conntrack_tcp_loose`: conntrack classifies a segment of an unknown connection as new, not invalid.
    pub(crate) is_tracking_loose: bool,
    pub(crate) has_ipvs: bool,
    /// Whether Cilium is the network plugin, with or without kube-proxy.
    pub(crate) has_cilium: bool,
    /// The flag `--cilium`: there is no kube-proxy, and steered packets skip Cilium's replacement for it.
    pub(crate) bypasses_cilium: bool,
}

/// An Ethernet interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) has_carrier: bool,
    pub(crate) addresses: Vec<IpNet>,
}

/// One port of a Service on one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServicePort {
    pub(crate) frontend: Frontend,
    /// The Service's UID.
    pub(crate) service: String,
    /// The path that new flows take while nothing lowers the Service: direct, or masquerade under `--masquerade`.
    pub(crate) best_step: Step,
    /// The path of new flows. Established ones are steered on every step.
    pub(crate) step: Step,
    /// The single clients that an obstacle blocks, each with the step that serves it.
    pub(crate) client_steps: BTreeMap<IpAddr, Step>,
    /// Whether searches also visit the nodes to which a firewall blocks this node's probes. Established connections may
    /// still pass that firewall. If true, `tracking_nodes` includes those nodes.
    pub(crate) also_searches_firewalled_nodes: bool,
    /// The nodes that may have conntrack entries of the port's flows, sorted by address. A search visits them in this
    /// order.
    pub(crate) tracking_nodes: Vec<IpAddr>,
    /// The peers that get this node's notices.
    pub(crate) audience: Vec<IpAddr>,
    /// The node that answers ARP or NDP for the VIP, as far as its claim says.
    pub(crate) owner: Option<IpAddr>,
    /// Whether the port serves DNS over UDP. A long-lived UDP flow normally waits for its node if that falls silent, to
    /// keep its pod. DNS flows never wait: they look long-lived only because resolvers reuse source ports.
    pub(crate) is_dns: bool,
    /// The timeout of ClientIP affinity.
    pub(crate) affinity: Option<Duration>,
    /// Whether a BGP router spreads the flows over the nodes that have endpoints.
    pub(crate) arrives_at_endpoints: bool,
    /// The allowed clients; all if empty.
    pub(crate) sources: Vec<IpNet>,
    /// If empty, new flows are left to kube-proxy.
    pub(crate) endpoints: Vec<Endpoint>,
}

/// The step that a Service takes because of its annotation or an obstacle, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lowered {
    pub(crate) step: Step,
    pub(crate) cause: Cause,
    /// The node that has the obstacle, or the far end of a blocked path. `None` if the Service itself is the cause.
    pub(crate) node: Option<String>,
}

/// An endpoint that is ready, or terminating and still serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    pub(crate) node: IpAddr,
    pub(crate) is_ready: bool,
    /// Whether the proxy on the endpoint's node has found that the pod has exited.
    pub(crate) is_failing: bool,
    /// Whether the endpoint's node has only just joined `tracking_nodes`. New flows avoid it for now, so that the
    /// peers' notices about existing flows reach it first.
    pub(crate) is_new: bool,
}

/// One port of a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Frontend {
    pub(crate) vip: IpAddr,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
}

/// The discriminant is the IP protocol number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    Tcp = 6,
    Udp = 17,
}

/// A TCP connection or a UDP session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) frontend: Frontend,
    pub(crate) client: SocketAddr,
}

/// A client address at one frontend. The proxy looks for obstacles separately for each such pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subject {
    pub(crate) frontend: Frontend,
    pub(crate) client: IpAddr,
}

/// A permission to steer that expires unless the proxy renews it. Steering therefore survives a restart, but not
/// an uninstall. The discriminant is the payload of the liveness probe for this permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permit {
    /// Enables steering of new flows.
    New = 1,
    /// Enables steering of established TCP connections.
    Established = 2,
}

/// An address that no host has: the dummy address of RFC 7600, or one of the discard prefix of RFC 6666.
pub(crate) const fn dummy_address(family: Family) -> IpAddr {
    match family {
        Family::V4 => IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)),
        Family::V6 => IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1)),
    }
}

impl Permit {
    pub(crate) const ALL: [Self; 2] = [Self::New, Self::Established];

    pub(crate) const fn duration(self) -> Duration {
        match self {
            Self::New => Duration::from_secs(30),
            Self::Established => Duration::from_secs(630),
        }
    }
}

impl Frontend {
    /// The frontend as a Lease lists it: its VIP and port, and whether it uses UDP.
    pub(crate) fn published(self) -> (SocketAddr, bool) {
        (
            SocketAddr::new(self.vip, self.port),
            self.protocol == Protocol::Udp,
        )
    }
}

impl From<Flow> for Subject {
    fn from(flow: Flow) -> Self {
        Self {
            frontend: flow.frontend,
            client: flow.client.ip(),
        }
    }
}

impl Lowered {
    pub(crate) fn new(step: Step, cause: Cause, node: Option<&str>) -> Self {
        let node = node.map(str::to_owned);
        Self { step, cause, node }
    }
}

impl ServicePort {
    /// Whether all the port's new flows are left to kube-proxy.
    pub(crate) fn is_fallback(&self) -> bool {
        self.endpoints.is_empty() || self.step == Step::KubeProxy
    }

    /// Whether the new flows of any client are left to kube-proxy.
    pub(crate) fn uses_kube_proxy(&self) -> bool {
        self.is_fallback() || self.client_steps.values().any(|step| *step == Step::KubeProxy)
    }

    pub(crate) fn has_endpoint_on(&self, node: IpAddr) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.node == node)
    }
}

impl Host {
    pub(crate) fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        [&self.primary].into_iter().chain(&self.secondary)
    }

    /// The address of an endpoint on this node, unless its pod is on the host network.
    pub(crate) fn routed_pod(&self, endpoint: &Endpoint) -> Option<IpAddr> {
        let pod = endpoint.address.ip();
        (endpoint.node == self.address && !self.checkers.contains(&pod)).then_some(pod)
    }

    /// The subnet of a secondary interface that contains an address, unless the primary interface has one too.
    pub(crate) fn secondary_subnet(&self, address: IpAddr) -> Option<IpNet> {
        if self.primary.subnet(address).is_some() {
            return None;
        }
        self.secondary.iter().find_map(|link| link.subnet(address))
    }
}

impl Interface {
    /// The interface's own address and prefix length in the subnet that contains `address`.
    pub(crate) fn subnet(&self, address: IpAddr) -> Option<IpNet> {
        self.addresses.iter().copied().find(|own| own.contains(&address))
    }
}

impl Steering<'_> {
    /// Whether packets are sent to a peer.
    pub(crate) fn is_live(&self, node: IpAddr) -> bool {
        self.peers.get(&node).is_some_and(|state| state.is_live())
    }

    /// The priority of a node for new flows; `None` if it cannot take any.
    pub(crate) fn priority(&self, node: IpAddr) -> Option<Priority> {
        if node != self.host.address {
            return self.peers.get(&node).and_then(|state| state.priority());
        }
        match self.standing {
            Standing::Serving => Some(Priority::Up),
            Standing::Standby | Standing::Stale => Some(Priority::Standby),
        }
    }

    /// Whether a node can get new flows, and its rules rather than its kube-proxy would handle them.
    pub(crate) fn steers_new_flows(&self, node: IpAddr) -> bool {
        // `None` sorts lowest. `Expired` is a node whose rules leave new flows to kube-proxy.
        self.priority(node) > Some(Priority::Expired)
    }

    /// The endpoints for new flows. Terminating ones, and then failing ones, are used only if no live node has better.
    ///
    /// A hash of the flow selects among the endpoints' nodes. Equally good endpoints on dead nodes stay in the list, so
    /// that a node's death does not shift the other nodes' hash ranges.
    pub(crate) fn usable<'p>(&self, port: &'p ServicePort) -> Vec<&'p Endpoint> {
        // Tuples compare from the left, and `true` wins. So the best endpoint is first of all on a steering node,
        // then not failing, and then ready.
        let quality = |endpoint: &Endpoint| (!endpoint.is_failing, endpoint.is_ready);
        let best = port
            .endpoints
            .iter()
            .max_by_key(|endpoint| (self.steers_new_flows(endpoint.node), quality(endpoint)));
        let Some(best) = best else {
            return Vec::new();
        };
        port.endpoints
            .iter()
            .filter(|endpoint| quality(endpoint) == quality(best))
            .collect()
    }
}
