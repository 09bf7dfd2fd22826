//! Describes what one node should do with the traffic of one IP family, in terms of no particular back end.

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

/// The source port of a notice that the proxy sends about a bound client.
pub(crate) const BINDING_PORT: u16 = 1;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Steering<'a> {
    pub(crate) host: &'a Host,
    pub(crate) peers: &'a Peers,
    /// The peers that may steer for this node while it sends no heartbeats.
    pub(crate) delegates: &'a [IpAddr],
    /// Whether this node may have missed notices. A UDP flow or a client that it does not know may then be an old one.
    pub(crate) lacks_notices: bool,
    pub(crate) standing: Standing,
    pub(crate) ports: &'a [ServicePort],
    pub(crate) routed: &'a Routed,
}

/// Whether this node should get new flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Serving,
    /// Only if no other node can serve them.
    Standby,
    /// The proxy has missed changes in the cluster for so long that kube-proxy is the better last resort.
    Stale,
}

/// A packet to the probe port that tells a node's rules that the sender's proxy runs. The rules answer it only while
/// their own node is on standby. The discriminant is the payload, so it is frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Heartbeat {
    /// Only asks for the answer.
    Standby = 3,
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
    /// The router through which clients on the LAN reach them, or an address behind it.
    pub(crate) router: Option<IpAddr>,
}

/// The node that steers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) address: IpAddr,
    /// Has the address, and carries the packets between nodes.
    pub(crate) primary: Interface,
    /// Further interfaces whose traffic is steered.
    pub(crate) secondary: Vec<Interface>,
    /// The indexes of former secondary interfaces that have lost all addresses, as some do with their carrier.
    pub(crate) away: Vec<u32>,
    /// The indexes of the interfaces that replies can leave by. A tunnel is not among them.
    pub(crate) exits: Vec<u32>,
    /// One of them whose clients stay in the samples until it is known whether their replies arrive.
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
    /// The path of new flows. Established ones are steered on every step.
    pub(crate) step: Step,
    /// The clients that need a step of their own.
    pub(crate) lowered_clients: BTreeMap<IpAddr, Step>,
    /// Whether the nodes behind a blocked path count as holders.
    pub(crate) searches_blocked: bool,
    /// The nodes that may track its flows, in order of address.
    pub(crate) holders: Vec<IpAddr>,
    /// The peers that get this node's notices.
    pub(crate) audience: Vec<IpAddr>,
    /// The node that answers ARP or NDP for the VIP, as far as its claim says.
    pub(crate) owner: Option<IpAddr>,
    /// It serves DNS over UDP. A resolver that reuses its source ports would look like a client with sessions.
    pub(crate) is_dns: bool,
    /// The timeout of ClientIP affinity.
    pub(crate) affinity: Option<Duration>,
    /// A router spreads the flows over the nodes that have endpoints.
    pub(crate) arrives_at_endpoints: bool,
    /// The allowed clients; all if empty.
    pub(crate) sources: Vec<IpNet>,
    /// If empty, new flows are left to kube-proxy.
    pub(crate) endpoints: Vec<Endpoint>,
}

/// A step that a pin or an obstacle decides.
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
    /// Its node has found that its pod has exited.
    pub(crate) is_failing: bool,
    /// Its node has only just become a holder, which the other nodes may not know yet.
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

/// A client of a frontend.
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
pub(crate) const fn foreign_address(family: Family) -> IpAddr {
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
    /// Whether its new flows are left to kube-proxy.
    pub(crate) fn is_fallback(&self) -> bool {
        self.endpoints.is_empty() || self.step == Step::KubeProxy
    }

    /// Whether any client's are.
    pub(crate) fn uses_kube_proxy(&self) -> bool {
        self.is_fallback() || self.lowered_clients.values().any(|step| *step == Step::KubeProxy)
    }

    pub(crate) fn has_endpoint_on(&self, node: IpAddr) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.node == node)
    }
}

impl Host {
    pub(crate) fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        [&self.primary].into_iter().chain(&self.secondary)
    }

    /// The subnet of a secondary interface that contains an address.
    pub(crate) fn segment(&self, address: IpAddr) -> Option<IpNet> {
        let mut subnets = self.secondary.iter().filter_map(|link| link.subnet(address));
        subnets.next().filter(|_| self.primary.subnet(address).is_none())
    }
}

impl Interface {
    pub(crate) fn subnet(&self, address: IpAddr) -> Option<IpNet> {
        self.addresses.iter().copied().find(|own| own.contains(&address))
    }
}

impl Steering<'_> {
    /// Whether packets are sent to a peer.
    pub(crate) fn is_live(&self, node: IpAddr) -> bool {
        self.peers.get(&node).is_some_and(|state| state.is_searched())
    }

    /// The priority of a node for new flows; `None` if it cannot take any.
    pub(crate) fn priority(&self, node: IpAddr) -> Option<Priority> {
        match self.standing {
            _ if node != self.host.address => self.peers.get(&node)?.priority(),
            Standing::Serving => Some(Priority::Up),
            Standing::Standby | Standing::Stale => Some(Priority::Standby),
        }
    }

    /// The endpoints for new flows. Terminating ones, and then failing ones, are used only if no live node has better.
    pub(crate) fn usable<'p>(&self, port: &'p ServicePort) -> Vec<&'p Endpoint> {
        let class = |endpoint: &Endpoint| (!endpoint.is_failing, endpoint.is_ready);
        let endpoints = port.endpoints.iter();
        let best = endpoints.clone().map(|endpoint| {
            (
                self.priority(endpoint.node) > Some(Priority::Expired),
                class(endpoint),
            )
        });
        let best = best.max().map(|(_, class)| class);
        endpoints
            .filter(|endpoint| Some(class(endpoint)) == best)
            .collect()
    }
}
