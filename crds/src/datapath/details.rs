//! The details that a proxy publishes in its Lease, for the controller and the other proxies.
//!
//! Each proxy's Lease has two JSON annotations. The first is the [`Report`](super::Report), which has a closed list
//! of reasons for a fallback: an older controller rejects the whole annotation if it meets an unknown one. Newer
//! information therefore goes into the second annotation, the details.
//!
//! A [`Step`] is a way to serve traffic. From highest to lowest, the steps are the direct path, masquerading and
//! kube-proxy. An *obstacle* is a firewall or route on a pod's node that blocks a client, and so forces a lower step.
//!
//! For example, a VPN route on n2 diverts the replies to one client. The proxy on n2 lists that client in
//! [`FamilyDetails::clients`] with the step masquerade, and the other proxies read the entry from n2's Lease.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};

use ferrolb_core::net::address::Family;
use ipnet::IpNet;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Cause, Step, StepDown};

const ANNOTATION: &str = "ferrolb.io/datapath-details";

/// The most bytes of JSON in `services`, and in `obstacles`. With two families that makes four maps, which must fit
/// into the Lease beside the `Report` annotation.
const MAX_BYTES_PER_MAP: usize = 11_000;

/// The most bytes of JSON for each family's `clients`. They get less if the other annotations leave less room.
const MAX_BYTES_FOR_CLIENTS: usize = 60_000;
/// The most bytes in all annotations of a Lease: Kubernetes' limit of 256 KiB, less room for the annotations' names.
const MAX_BYTES_IN_ALL: usize = 255 * 1024;

/// The most entries in [`FamilyDetails::failing`].
const MAX_FAILING: usize = 32;
/// The most entries in [`FamilyDetails::unused_gateways`].
const MAX_GATEWAYS: usize = 4;
/// The most entries in [`FamilyDetails::retained`]. A longer list is omitted entirely.
const MAX_RETAINED: usize = 64;

/// What a proxy publishes beside its [`Report`](super::Report).
///
/// Their presence also shows the proxy's age. Proxies test the path between their nodes with probes, and a proxy
/// without details is too old to answer those.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    ipv4: FamilyDetails,
    ipv6: FamilyDetails,
    truncated: bool,
}

/// The details of one IP family.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FamilyDetails {
    /// The interfaces whose traffic is steered.
    pub interfaces: Vec<String>,
    /// The node's addresses on those interfaces.
    pub addresses: Vec<IpNet>,
    /// The node's current address, if the Node object still lists one from a former IPv6 prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_address: Option<IpAddr>,
    /// Whether the node has a default route. `None` if that is unknown, or if the route does not leave by the
    /// interface that has the node's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_default_route: Option<bool>,
    /// Whether clients get the replies that take the node's default route. It is known only for a route that leaves
    /// by another network than a peer's route. The node's next proxy inherits it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_route_works: Option<bool>,
    /// Set while the node's firewall, unlike a peer's, forwards no clients. The node's next proxy inherits that
    /// verdict, and keeps testing it with this VIP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firewalled_vip: Option<IpAddr>,
    /// Whether the proxy masquerades the Services that have policy Cluster and no pinned step, without listing them in
    /// `services`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub masquerades: bool,
    /// Whether Cilium takes kube-proxy's place, as the proxy's flag `--cilium` says.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bypasses_cilium: bool,
    /// Whether the proxy has found that Cilium sends the replies of the node's pods through netfilter. The node's next
    /// proxy inherits it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub translates_replies: bool,
    /// Set if the whole node has fallen back from the direct path. It does not apply to a *pinned* Service, whose
    /// step the user has fixed with an annotation.
    pub all: Option<StepDown>,
    /// The exceptions to `all`, by the Service's `namespace/name`. While `all` is set, even a Service that is pinned
    /// to the direct path needs an entry.
    pub services: BTreeMap<String, StepDown>,
    /// The obstacles that block all clients from this node's pods, by the Service's `namespace/name`. The other
    /// proxies lower the Service's step accordingly.
    pub obstacles: BTreeMap<String, Obstacle>,
    /// What this node knows about individual clients, by the Service's `namespace/name`. Only Services with an
    /// obstacle are listed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub clients: BTreeMap<String, Clients>,
    /// Whether the proxy keeps flow tables, which map each connection to the node that serves it, and acts on its
    /// peers' [`Self::clients`]. False for older proxies.
    pub has_flow_tables: bool,
    /// Whether the proxy's nftables rules leave the speakers' test connections to kube-proxy. False for older
    /// proxies.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_checks: bool,
    /// The VIPs and ports that have flows on this node but no endpoint, as after a pod turned unready. A peer passes
    /// a packet of an unknown flow along the nodes that have endpoints, until one recognizes it. This list makes the
    /// peer try this node too.
    ///
    /// The flag is true for UDP. `None` means that any port may have such flows: the list was too long, or the proxy
    /// is too old to publish it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retained: Option<BTreeSet<(SocketAddr, bool)>>,
    /// Up to 32 endpoints on this node whose pods have exited. The other proxies avoid them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failing: BTreeSet<SocketAddr>,
    /// Up to four gateways of pools that this node cannot use, each described for the user.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unused_gateways: Vec<String>,
}

/// An obstacle between a client and the pods on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Obstacle {
    /// The highest step that works.
    pub step: Step,
    /// What is wrong with the direct path.
    pub cause: Cause,
    /// The client that failed.
    pub client: IpAddr,
    /// The VIP and port that the client used.
    pub server: SocketAddr,
    /// Whether the client used UDP.
    pub udp: bool,
}

/// What one node knows about the clients of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Clients {
    /// The Service's UID. This node's findings do not apply to a recreated Service with the same name.
    pub uid: String,
    /// The worst obstacle, which is the one that forces the lowest step.
    pub obstacle: Option<Obstacle>,
    /// The clients that meet an obstacle on the way to this node's pods, with the highest step that works.
    pub steps: BTreeMap<IpAddr, Step>,
    /// Whether the obstacle may affect every client, because none is known to reach these pods directly.
    pub spares_none: bool,
    /// A client that this node serves successfully. Nodes with an obstacle test whether they could serve it too.
    pub served: Option<ServedClient>,
}

/// A client that has had a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServedClient {
    /// The client's address.
    pub client: IpAddr,
    /// The VIP and port that the client used.
    pub server: SocketAddr,
    /// Whether the client used UDP.
    pub udp: bool,
}

impl Clients {
    /// Creates an empty entry for the Service with this UID.
    pub fn new(uid: &str) -> Self {
        Self {
            uid: uid.to_owned(),
            ..Self::default()
        }
    }
}

impl ServedClient {
    /// Describes a client that got a reply from `server`.
    pub const fn new(client: IpAddr, server: SocketAddr, udp: bool) -> Self {
        Self { client, server, udp }
    }
}

impl Obstacle {
    /// Describes the obstacle that `client` met on its way to `server`.
    pub const fn new(step: Step, cause: Cause, client: IpAddr, server: SocketAddr, udp: bool) -> Self {
        Self {
            step,
            cause,
            client,
            server,
            udp,
        }
    }
}

impl FamilyDetails {
    /// The step of the Service `namespace/name`, with its cause. `None` means the direct path, or
    /// masquerading as in [`Self::masquerades`].
    pub fn step_down(&self, service: &str) -> Option<&StepDown> {
        self.services.get(service).or(self.all.as_ref())
    }
}

impl Details {
    /// Combines the details of both families.
    pub const fn new(ipv4: FamilyDetails, ipv6: FamilyDetails) -> Self {
        Self {
            ipv4,
            ipv6,
            truncated: false,
        }
    }

    /// The details of one family.
    pub const fn family(&self, family: Family) -> &FamilyDetails {
        match family {
            Family::V4 => &self.ipv4,
            Family::V6 => &self.ipv6,
        }
    }

    /// Whether Services were omitted to fit the Lease.
    pub const fn is_truncated(&self) -> bool {
        self.truncated
    }

    /// Stores the details in a proxy's Lease, and omits entries that do not fit.
    pub fn add_to(mut self, lease: &mut Lease) {
        for family in [&mut self.ipv4, &mut self.ipv6] {
            self.truncated |= truncate(&mut family.services, MAX_BYTES_PER_MAP);
            self.truncated |= truncate(&mut family.obstacles, MAX_BYTES_PER_MAP);
            family.failing = family.failing.iter().copied().take(MAX_FAILING).collect();
            family.unused_gateways.truncate(MAX_GATEWAYS);
            if family
                .retained
                .as_ref()
                .is_some_and(|ports| ports.len() > MAX_RETAINED)
            {
                family.retained = None;
            }
        }

        // The clients get the remaining room, so everything else is measured without them.
        let ipv4_clients = mem::take(&mut self.ipv4.clients);
        let ipv6_clients = mem::take(&mut self.ipv6.clients);
        let other_annotations: usize = lease.annotations().values().map(String::len).sum();
        let used = other_annotations + json!(self).to_string().len();
        self.ipv4.clients = ipv4_clients;
        self.ipv6.clients = ipv6_clients;
        let room_per_family = MAX_BYTES_FOR_CLIENTS.min(MAX_BYTES_IN_ALL.saturating_sub(used) / 2);
        self.truncated |= truncate(&mut self.ipv4.clients, room_per_family);
        self.truncated |= truncate(&mut self.ipv6.clients, room_per_family);

        lease
            .annotations_mut()
            .insert(ANNOTATION.into(), json!(self).to_string());
    }

    /// Reads the details in a Lease.
    pub fn from_lease(lease: &Lease) -> Option<Self> {
        serde_json::from_str(lease.annotations().get(ANNOTATION)?).ok()
    }
}

/// Keeps the first entries that fit into `limit` bytes of JSON. Returns whether any entry was removed.
pub(super) fn truncate<V: Serialize>(entries: &mut BTreeMap<String, V>, limit: usize) -> bool {
    let mut bytes = 0;
    entries.retain(|service, value| {
        bytes += json!([service, value]).to_string().len();
        bytes <= limit
    });
    bytes > limit
}
