//! Reduces API objects to the fields that the proxy uses.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::address::Family;
use ferrolb_crds::address_claim::{ClaimHolder, ClaimPort, ClaimProtocol};
use ferrolb_crds::convert::claim::claim_info;
use ferrolb_crds::convert::endpoints;
use ferrolb_crds::datapath::{Details, Fallback, FamilyReport, Step};
use ferrolb_crds::{AddressClaim, datapath};
use ferrolb_runtime::index::ObjectKey;
use ipnet::IpNet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;
use kube::ResourceExt;
use kube::api::DynamicObject;

use crate::steering::Protocol;

/// Kubernetes' default timeout of session affinity.
const AFFINITY_SECONDS: u32 = 10_800;

#[derive(PartialEq)]
pub(crate) struct Node {
    pub(super) uid: Option<String>,
    /// Seconds since the Unix epoch.
    pub(super) created: i64,
    /// The Node's addresses, with the InternalIPs first.
    addresses: Vec<IpAddr>,
}

/// A Service that a VIP is allocated to.
#[derive(PartialEq)]
pub(crate) struct Holder {
    pub(super) vip: IpAddr,
    pub(super) pool: String,
    pub(super) service: ObjectKey,
    pub(super) uid: String,
    pub(super) ports: Vec<(Protocol, u16)>,
    /// The node that answers ARP or NDP for the VIP.
    pub(super) owner: Option<NodeName>,
}

/// A BGPAdvertisement's prefix lengths for IPv4 and IPv6.
#[derive(PartialEq)]
pub(crate) struct Aggregation {
    pub(super) ipv4: Option<u8>,
    pub(super) ipv6: Option<u8>,
}

#[derive(PartialEq)]
pub(crate) struct Service {
    pub(super) uid: String,
    /// False if the Service's annotation opts out of the datapath.
    pub(super) is_enabled: bool,
    /// The step that the Service's annotation forces: direct, masquerade or kube-proxy.
    pub(super) pin: Option<Step>,
    /// `externalTrafficPolicy: Local`.
    pub(super) is_local: bool,
    pub(super) ports: Box<[Port]>,
    /// The protocol of a port that is neither TCP nor UDP.
    pub(super) other_protocol: Option<String>,
    /// The timeout of ClientIP session affinity, if the Service has it.
    pub(super) affinity: Option<Duration>,
    /// The source ranges, or the first invalid one.
    pub(super) sources: Result<Vec<IpNet>, String>,
}

#[derive(PartialEq)]
pub(crate) struct Slice {
    pub(super) service: ObjectKey,
    ports: Box<[Port]>,
    pub(super) endpoints: Box<[Endpoint]>,
    pub(super) has_hints: bool,
}

#[derive(PartialEq)]
pub(super) struct Port {
    name: String,
    pub(super) protocol: Protocol,
    pub(super) number: u16,
}

#[derive(PartialEq)]
pub(super) struct Endpoint {
    pub(super) address: IpAddr,
    /// Empty for an endpoint outside the cluster.
    pub(super) node: String,
    pub(super) is_ready: bool,
}

/// What a proxy has published in its Lease.
#[derive(PartialEq)]
pub(crate) struct Report {
    pub(super) details: Box<Details>,
    /// The nodes that the proxy cannot steer to, so that it has left their pods' Services to kube-proxy.
    pub(super) unreachable: BTreeSet<String>,
}

impl Report {
    pub(crate) fn new<'a>(details: Details, families: impl IntoIterator<Item = &'a FamilyReport>) -> Self {
        let fallbacks = families.into_iter().filter_map(|family| match family {
            FamilyReport::Steering { fallbacks, .. } => Some(fallbacks.values()),
            FamilyReport::Unavailable(_) => None,
        });
        let nodes = fallbacks.flatten().filter_map(|fallback| match fallback {
            Fallback::ProxyUnreachable(node) => Some(node.clone()),
            _ => None,
        });
        Self {
            details: Box::new(details),
            unreachable: nodes.collect(),
        }
    }
}

impl Node {
    pub(super) fn address(&self, family: Family) -> Option<IpAddr> {
        self.addresses
            .iter()
            .copied()
            .find(|address| Family::of(*address) == family)
    }
}

impl Port {
    pub(super) fn is_dns(&self) -> bool {
        self.protocol == Protocol::Udp
            && (self.number == 53 || matches!(&*self.name, "dns" | "dns-udp" | "udp-dns"))
    }

    /// The port's application protocol, if that needs a conntrack helper. Such a helper works only on the node where
    /// the related flows enter the cluster.
    pub(super) const fn helper(&self) -> Option<&'static str> {
        match (self.protocol, self.number) {
            (Protocol::Tcp, 21) => Some("FTP"),
            (Protocol::Udp, 69) => Some("TFTP"),
            _ => None,
        }
    }
}

impl Slice {
    pub(super) fn target_port(&self, port: &Port) -> Option<u16> {
        let target = self
            .ports
            .iter()
            .find(|target| target.name == port.name && target.protocol == port.protocol)?;
        Some(target.number)
    }
}

pub(crate) fn node(node: core::Node) -> Node {
    let mut addresses = node
        .status
        .and_then(|status| status.addresses)
        .unwrap_or_default();
    addresses.sort_by_key(|entry| entry.type_ != "InternalIP");
    Node {
        uid: node.metadata.uid,
        created: node
            .metadata
            .creation_timestamp
            .map_or(0, |time| time.0.as_second()),
        addresses: addresses
            .iter()
            .filter_map(|entry| entry.address.parse().ok())
            .collect(),
    }
}

/// `None` for the Lease of a proxy that is too old to publish details.
#[expect(clippy::needless_pass_by_value, reason = "a watch passes objects by value")]
pub(crate) fn report(lease: Lease) -> Option<Report> {
    let details = Details::from_lease(&lease)?;
    let [ipv4, ipv6] = Family::ALL.map(|family| {
        let mut details = details.family(family).clone();
        // Each proxy works out every Service's path itself. Dropping the peer's results saves memory, and avoids
        // recomputing the rules when they change.
        details.services.clear();
        details
    });
    let report = datapath::Report::from_lease(&lease);
    let families = report
        .iter()
        .flat_map(|report| Family::ALL.map(|family| report.family(family)));
    Some(Report::new(Details::new(ipv4, ipv6), families))
}

pub(crate) fn holders(claim: AddressClaim) -> Vec<Holder> {
    let Some((vip, info)) = claim_info(&claim) else {
        return Vec::new();
    };
    let port = |port: &ClaimPort| {
        let number = u16::try_from(port.port).ok()?;
        match port.protocol {
            ClaimProtocol::Tcp => Some((Protocol::Tcp, number)),
            ClaimProtocol::Udp => Some((Protocol::Udp, number)),
            ClaimProtocol::Sctp => None,
        }
    };
    let holder = |holder: ClaimHolder| Holder {
        vip,
        pool: info.pool.clone(),
        service: ObjectKey::namespaced(holder.namespace, holder.name),
        uid: holder.uid,
        owner: info.status_owner.clone(),
        ports: holder.ports.iter().filter_map(port).collect(),
    };
    claim.spec.holders.into_iter().map(holder).collect()
}

pub(crate) fn router(peer: &DynamicObject) -> Option<IpAddr> {
    peer.data.pointer("/spec/address")?.as_str()?.parse().ok()
}

pub(crate) fn aggregation(advertisement: &DynamicObject) -> Aggregation {
    let length = |field| {
        advertisement
            .data
            .get("spec")?
            .get(field)?
            .as_u64()?
            .try_into()
            .ok()
    };
    Aggregation {
        ipv4: length("aggregationLength"),
        ipv6: length("aggregationLengthV6"),
    }
}

pub(crate) fn service(service: core::Service) -> Service {
    let is_enabled = datapath::is_enabled(service.annotations());
    let mut pin = Step::pinned(service.annotations());
    let spec = service.spec.unwrap_or_default();
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    // Policy Local must preserve the client's address.
    if is_local && pin == Some(Step::Masquerade) {
        pin = None;
    }
    let ports = spec.ports.unwrap_or_default();
    let timeout = spec
        .session_affinity_config
        .and_then(|config| config.client_ip?.timeout_seconds);
    let timeout = Duration::from_secs(timeout.map_or(AFFINITY_SECONDS, i32::unsigned_abs).into());
    let ranges = spec.load_balancer_source_ranges.into_iter().flatten();
    Service {
        uid: service.metadata.uid.unwrap_or_default(),
        is_enabled,
        pin,
        is_local,
        other_protocol: ports
            .iter()
            .filter_map(|entry| entry.protocol.clone())
            .find(|name| protocol(name).is_none()),
        ports: ports
            .into_iter()
            .filter_map(|entry| port(entry.name, entry.protocol.as_deref(), entry.port))
            .collect(),
        affinity: (spec.session_affinity.as_deref() == Some("ClientIP")).then_some(timeout),
        sources: ranges
            .map(|range| range.trim().parse().map_err(|_| range))
            .collect(),
    }
}

pub(crate) fn slice(slice: discovery::EndpointSlice) -> Slice {
    let slice = endpoints::Slice::from(slice);
    let service = slice.service.as_ref();
    let (namespace, name) = service.map_or(("", ""), |key| (key.namespace(), key.name()));
    let endpoint = |endpoint: endpoints::Endpoint| {
        Some(Endpoint {
            address: endpoint.address?,
            node: endpoint.node.unwrap_or_default(),
            is_ready: endpoint.is_ready,
        })
    };
    let ports = slice.ports.into_iter();
    Slice {
        service: ObjectKey::namespaced(namespace, name),
        ports: ports
            .filter_map(|entry| port(entry.name, entry.protocol.as_deref(), entry.port?))
            .collect(),
        endpoints: slice.endpoints.into_iter().filter_map(endpoint).collect(),
        has_hints: slice.has_hints,
    }
}

fn port(name: Option<String>, protocol_name: Option<&str>, number: i32) -> Option<Port> {
    Some(Port {
        name: name.unwrap_or_default(),
        protocol: protocol(protocol_name.unwrap_or("TCP"))?,
        number: number.try_into().ok()?,
    })
}

fn protocol(name: &str) -> Option<Protocol> {
    match name {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        _ => None,
    }
}
