//! The second annotation of a proxy's Lease. The first has a closed list of reasons, which older controllers read.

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

/// Each of the four maps may take this much of what the report leaves of an object's 256 KiB of annotations.
const MAX_BYTES_PER_MAP: usize = 11_000;

/// The clients take what all else leaves of those 256 KiB, less room for the annotations' names, up to this per family.
const MAX_BYTES_FOR_CLIENTS: usize = 60_000;
const MAX_BYTES_IN_ALL: usize = 255 * 1024;

const MAX_FAILING: usize = 32;
const MAX_GATEWAYS: usize = 4;
const MAX_RETAINED: usize = 64;

/// What a proxy publishes beside its [`Report`](super::Report). A proxy without it does not answer path probes.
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
    /// The node's addresses on them.
    pub addresses: Vec<IpNet>,
    /// Replaces the Node's address, which a change of the IPv6 prefix has left behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_address: Option<IpAddr>,
    /// Whether the node has a default route. `None` if that is unknown, or if the route leaves by another interface than
    /// that of the node's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_default_route: Option<bool>,
    /// Applies to every Service that is not pinned.
    pub all: Option<StepDown>,
    /// Further Services below the direct path, by `namespace/name`. A pinned Service is listed if `all` is set, also
    /// when it is pinned to the direct path.
    pub services: BTreeMap<String, StepDown>,
    /// What keeps all clients from this node's pods, by `namespace/name`. The other proxies follow it.
    pub obstacles: BTreeMap<String, Obstacle>,
    /// What this node knows about single clients, by `namespace/name`. Only Services with an obstacle are listed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub clients: BTreeMap<String, Clients>,
    /// Whether the proxy keeps flow tables, and follows its peers' [`Self::clients`].
    pub has_flow_tables: bool,
    /// Whether the rules leave the speakers' address checks to kube-proxy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_checks: bool,
    /// The VIPs and ports whose flows this node tracks without having an endpoint, each with whether it uses UDP.
    /// `None` if that can be any, because they are too many to list or the proxy does not look.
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
    /// The VIP and port that it used.
    pub server: SocketAddr,
    /// Whether it used UDP.
    pub udp: bool,
}

/// What one node knows about the clients of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Clients {
    /// The Service's UID. Nothing that this node lists under the name applies to a Service with another.
    pub uid: String,
    /// The obstacle that needs the lowest step.
    pub obstacle: Option<Obstacle>,
    /// The clients that meet an obstacle on the way to this node's pods, with the highest step that works.
    pub steps: BTreeMap<IpAddr, Step>,
    /// Whether no client is known to reach these pods directly.
    pub spares_none: bool,
    /// A client that this node serves, for the nodes with an obstacle to try.
    pub served: Option<ServedClient>,
}

/// A client that has had a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServedClient {
    /// Its address.
    pub client: IpAddr,
    /// The VIP and port that it used.
    pub server: SocketAddr,
    /// Whether it used UDP.
    pub udp: bool,
}

impl Clients {
    /// Nothing yet about the Service with this UID.
    pub fn new(uid: &str) -> Self {
        Self {
            uid: uid.to_owned(),
            ..Self::default()
        }
    }
}

impl ServedClient {
    /// Combines the fields.
    pub const fn new(client: IpAddr, server: SocketAddr, udp: bool) -> Self {
        Self { client, server, udp }
    }
}

impl Obstacle {
    /// Combines the fields.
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
    /// The step of a Service, by `namespace/name`, unless nothing applies to it.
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

    /// Stores the details in a proxy's Lease.
    pub fn add_to(mut self, lease: &mut Lease) {
        let clients = [&mut self.ipv4, &mut self.ipv6].map(|family| {
            self.truncated |= truncate(&mut family.services, MAX_BYTES_PER_MAP);
            self.truncated |= truncate(&mut family.obstacles, MAX_BYTES_PER_MAP);
            family.failing = family.failing.iter().copied().take(MAX_FAILING).collect();
            family.unused_gateways.truncate(MAX_GATEWAYS);
            family.retained.take_if(|ports| ports.len() > MAX_RETAINED);
            mem::take(&mut family.clients)
        });
        let used =
            lease.annotations().values().map(String::len).sum::<usize>() + json!(self).to_string().len();
        let room = MAX_BYTES_FOR_CLIENTS.min(MAX_BYTES_IN_ALL.saturating_sub(used) / 2);
        for (family, mut clients) in [&mut self.ipv4, &mut self.ipv6].into_iter().zip(clients) {
            self.truncated |= truncate(&mut clients, room);
            family.clients = clients;
        }
        lease
            .annotations_mut()
            .insert(ANNOTATION.into(), json!(self).to_string());
    }

    /// Reads the details in a Lease.
    pub fn from_lease(lease: &Lease) -> Option<Self> {
        serde_json::from_str(lease.annotations().get(ANNOTATION)?).ok()
    }
}

/// Keeps the entries that fit into so many bytes of JSON, and returns whether any was removed.
pub(super) fn truncate<V: Serialize>(entries: &mut BTreeMap<String, V>, limit: usize) -> bool {
    let mut bytes = 0;
    entries.retain(|service, value| {
        bytes += json!([service, value]).to_string().len();
        bytes <= limit
    });
    bytes > limit
}
