//! The interface between the datapath's state machine and the node's nftables, conntrack and sockets.
//!
//! The proxy forwards no client packet itself. It installs nftables rules that do, and learns about the traffic from
//! the sets that those rules fill.
//!
//! The `kernel` module implements this interface for Linux, and the tests implement it with a model. Terms:
//!
//! - A *frontend* is a VIP with a protocol and a port, and a *flow* is one client's connection to it.
//! - A *permit* is an expiring set element without which the rules do not steer. The proxy keeps renewing it, so the
//!   rules survive a restart of the proxy, but stop after an uninstall.
//! - A *notice* is a packet that tells a peer that a flow is on this node. The peer then forwards that flow here,
//!   instead of treating it as new.
//! - A *probe* is a packet with which the proxy tests whether a client's packet would get through.

mod notices;
pub(crate) mod probe;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use ferrolb_crds::datapath::Cause;

pub(crate) use self::notices::{Replay, Replays};
use self::probe::{Probe, Results};
use crate::steering::{Flow, Frontend, Host, Interface, Permit, Protocol, Steering, Subject};

/// How long a local pod may take to answer a SYN. It needs under a millisecond, unless ARP or NDP comes first.
pub(crate) const PROMPT_REPLY: Duration = Duration::from_millis(100);

/// The interface that Cilium creates on every node.
pub(crate) const CILIUM_INTERFACE: &str = "cilium_host";

/// One IP family of one node.
pub(crate) trait Backend {
    /// Reads the node's interfaces and network settings.
    fn discover(&mut self) -> io::Result<Network>;

    /// Whether a previous process left rules for any Service.
    fn was_steering(&mut self) -> bool;

    /// Whether steering rules are in force, even if they leave every Service to kube-proxy.
    fn has_permit(&self) -> bool;

    /// Installs the rules that return other nodes' probes and record this node's own probes. They affect no other
    /// traffic.
    fn install_probe_rules(&mut self, host: &Host) -> Result<()>;

    /// Installs the steering rules atomically, and returns whether they changed. After an error, the previous rules
    /// stay in force until their permits expire.
    fn apply(&mut self, steering: Steering<'_>) -> Result<bool>;

    /// Renews the permits. After an error, the next [`Self::apply`] installs everything again.
    fn renew(&mut self) -> Result<()>;

    /// Keeps the previous process's rules in force while this process cannot build its own. Does nothing once all
    /// their permits have expired.
    fn renew_inherited(&mut self, permit: Permit) -> Result<()>;

    /// Keeps the bypass program in force, and returns why it cannot take packets from Cilium, if so. Unless this is
    /// called at every tick, the program takes the proxy to be away.
    fn renew_bypass(&mut self) -> Option<Cause>;

    /// Returns false if another program has changed the rules. They are installed again by the next
    /// [`Self::install_probe_rules`] and [`Self::apply`].
    fn verify(&mut self) -> bool;

    /// Deletes the steering and probe rules.
    fn remove(&mut self) -> Result<()>;

    /// Stops maintaining the rules. They stay in force until their permits expire.
    fn abandon(&mut self);

    fn send(&mut self, probe: &Probe) -> Result<(), SendError>;

    /// How far the recent probes got. `None` if results may be missing, because their set was full.
    fn results(&mut self) -> Option<Results>;

    /// Whether the node has a route to `address` that is neither a blackhole nor unreachable.
    fn has_route(&self, address: IpAddr) -> bool;

    /// The rules add flows and clients to sets of limited size. Returns each such set's name, and whether it was full
    /// within the last minute.
    fn overflows(&mut self) -> Vec<(String, bool)>;

    /// Samples the traffic of the last seconds.
    fn traffic(&mut self) -> Traffic;

    /// Connections to this node's endpoints that were lately refused, or whose SYN has had no prompt reply.
    fn failed_connections(&mut self) -> BTreeSet<Flow>;

    /// The external clients' UDP flows that the rules left to kube-proxy because their port had no live endpoint.
    /// Once an endpoint is back, the proxy deletes their conntrack entries, so that they are steered again.
    fn diverted(&mut self) -> BTreeSet<Flow>;

    /// Whether a recent proxy heartbeat says that its sender's API watches work. If this proxy's watches fail, that
    /// tells a local fault from an outage of the API server.
    fn hears_current_proxy(&mut self) -> bool;

    /// Whether *strays* have arrived lately: segments of unknown connections, at a time when no peer answers. Either
    /// the peers are dead, or this node is cut off. Strays show that the peers' clients reach this node, so its own
    /// link works.
    fn has_strays(&mut self) -> bool;

    /// Looks a flow up in conntrack.
    fn flow_state(&mut self, flow: Flow) -> FlowState;

    /// Deletes conntrack entries in the background, so that the next packet of each flow is steered as if it began a
    /// new flow.
    fn forget(&mut self, flows: Vec<Stale>);

    /// Starts to search conntrack for open flows of these frontends, in the background. Flows can outlast a
    /// frontend's last local endpoint, and the peers must keep forwarding them here until they end.
    fn scan(&mut self, frontends: BTreeSet<Frontend>);

    /// The result of [`Self::scan`]: the frontends that may have open flows. `None` until the scan has ended.
    fn scanned(&mut self) -> Option<BTreeSet<Frontend>>;

    /// Sends notices for idle flows, in the background. The rules cannot, because they act only when a packet
    /// arrives. If an earlier batch is still running, these notices wait for a later call.
    fn replay(&mut self, replays: Replays);
}

/// The node's network configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Network {
    /// The Ethernet interfaces that have an address of this IP family.
    pub(crate) interfaces: Vec<Interface>,
    /// The node's address on its default route.
    pub(crate) default_source: Option<IpAddr>,
    /// The indexes of the interfaces on which IP forwarding is off.
    pub(crate) not_forwarding: Vec<u32>,
    /// The SLAAC addresses, except temporary and tentative ones.
    pub(crate) slaac: Vec<SlaacAddress>,
    /// Whether `nf_conntrack_tcp_loose` is on.
    pub(crate) is_tracking_loose: bool,
    pub(crate) has_ipvs: bool,
    /// An interface of a network plugin that may take packets before netfilter.
    pub(crate) ebpf_interface: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SlaacAddress {
    pub(crate) address: IpAddr,
    /// False once the address is deprecated (RFC 4862).
    pub(crate) is_preferred: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendError {
    /// The process may not send probes.
    Forbidden,
    /// The node's firewall or queueing discipline drops forwarded packets.
    Filtered,
    Other,
}

/// A sample of the flows to this node's endpoints. Each is listed for two seconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    /// The flows for which no reply has left by an Ethernet interface within a second.
    pub(crate) unanswered: BTreeSet<Flow>,
    /// The connections whose client repeated its SYN over a second ago.
    pub(crate) retried: BTreeSet<Flow>,
    /// The clients to which this node has sent a SYN-ACK or a UDP reply. A client that has individually fallen back
    /// to kube-proxy is also listed while it has traffic.
    pub(crate) served: BTreeSet<Subject>,
    /// The clients that have repeated a SYN or sent a datagram, and whose reply waits for ARP or NDP.
    pub(crate) unresolved: BTreeSet<Subject>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlowState {
    /// The node has dropped the flow's packets, or has seen no reply.
    Unanswered,
    /// The endpoint has sent a SYN-ACK, and the client no ACK.
    HalfOpen,
    Answered,
}

/// Selects the flows whose conntrack entries to delete. An entry fixes a flow's translation at its first packet, so
/// changed rules apply to that flow only once the entry is gone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stale {
    /// UDP sessions and unanswered SYNs of a removed endpoint. An established TCP connection ends by itself.
    Endpoint(Frontend, SocketAddr),
    /// UDP sessions and unanswered SYNs of every endpoint except the listed ones.
    OtherEndpoints(Frontend, BTreeSet<SocketAddr>),
    /// The unanswered SYNs to a failing endpoint, whose retransmissions would go there too.
    Connecting(SocketAddr),
    /// Unanswered SYNs.
    Unanswered(Frontend),
    /// Flows without a translation or a reply, whose packets arrived while the rules were missing. Their entries make
    /// them look local, although they may be on another node.
    Untranslated(Frontend),
    /// All flows without a reply. An old copy of the rules may have translated them to a pod that is gone.
    Unreplied(Frontend),
    /// A client's UDP sessions and unfinished handshakes.
    Client(Frontend, IpAddr),
    /// A client's flows that have never had a reply.
    UnansweredClient(Frontend, IpAddr),
    /// A UDP session or an unfinished handshake, unless it is masqueraded.
    Direct(Flow),
    /// A flow, if it is masqueraded.
    Masqueraded(Flow),
    /// Closed TCP connections to a VIP. The client may have reused the port for a connection on another node. This node
    /// would match that connection's packets to the closed entry, and neither forward nor reset them.
    Closed(IpAddr),
}

/// A flow's conntrack entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TrackedFlow {
    pub(crate) flow: Flow,
    /// The destination after translation.
    pub(crate) endpoint: SocketAddr,
    pub(crate) state: FlowState,
    pub(crate) is_masqueraded: bool,
    pub(crate) is_closed: bool,
    /// Conntrack's `ASSURED` flag: the flow has had more than one request and its reply.
    pub(crate) is_assured: bool,
}

impl TrackedFlow {
    pub(crate) fn is_translated(&self) -> bool {
        self.endpoint != SocketAddr::new(self.flow.frontend.vip, self.flow.frontend.port)
    }

    /// Whether any of the `stale` selectors matches this flow.
    pub(crate) fn is_among(&self, stale: &BTreeSet<Stale>) -> bool {
        let Flow { frontend, client } = self.flow;
        let is_udp = frontend.protocol == Protocol::Udp;
        let is_unreplied = self.state == FlowState::Unanswered;
        let is_connecting = !is_udp && is_unreplied;
        let is_unfinished = is_udp || self.state != FlowState::Answered;
        if (is_udp || is_connecting) && self.has_other_endpoint(stale) {
            return true;
        }
        // Each selector that could name this flow, after the condition under which it does.
        let selectors = [
            (is_udp || is_connecting, Stale::Endpoint(frontend, self.endpoint)),
            (is_connecting, Stale::Connecting(self.endpoint)),
            (is_connecting, Stale::Unanswered(frontend)),
            (
                is_unreplied && !self.is_translated(),
                Stale::Untranslated(frontend),
            ),
            (is_unreplied, Stale::Unreplied(frontend)),
            (is_unfinished, Stale::Client(frontend, client.ip())),
            (is_unreplied, Stale::UnansweredClient(frontend, client.ip())),
            (is_unfinished && !self.is_masqueraded, Stale::Direct(self.flow)),
            (self.is_masqueraded, Stale::Masqueraded(self.flow)),
            (self.is_closed, Stale::Closed(frontend.vip)),
        ];
        selectors
            .iter()
            .any(|(applies, selector)| *applies && stale.contains(selector))
    }

    /// Whether `stale` has a [`Stale::OtherEndpoints`] for this flow's frontend that does not list its endpoint.
    fn has_other_endpoint(&self, stale: &BTreeSet<Stale>) -> bool {
        // The empty set sorts first, so the frontend's selector is the next entry, if there is one.
        let lower_bound = Stale::OtherEndpoints(self.flow.frontend, BTreeSet::new());
        let Some(Stale::OtherEndpoints(frontend, listed)) = stale.range(lower_bound..).next() else {
            return false;
        };
        *frontend == self.flow.frontend && self.is_translated() && !listed.contains(&self.endpoint)
    }
}
