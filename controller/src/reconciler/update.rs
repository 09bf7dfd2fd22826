//! What the watches send to the reconciler: each object, reduced to what the allocator and the reports read.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::selector::{Labels, Selector};
use ferrolb_core::placement::cluster_state::Advertisement;
use ferrolb_core::reason::Reason;
use ferrolb_core::resources::claim::Claim;
use ferrolb_core::resources::hints::ServiceHints;
use ferrolb_core::resources::pool::Pool;
use ferrolb_core::resources::pool::config::PoolConfig;
use ferrolb_core::resources::pool::prefix::PrefixMode;
use ferrolb_core::time::Timestamp;
use ferrolb_crds::annotation::{
    ADVERTISED_EXTERNALLY, EXPOSED_NODES, SERVICE_ANNOUNCED, SERVICE_RENUMBERED, UNCHECKED_SERVICES,
    checks_ports, is_set,
};
use ferrolb_crds::convert::node::{NodeRules, node_info};
use ferrolb_crds::convert::{claim, service};
use ferrolb_crds::pool::{AddressPool, PrefixStatus};
use ferrolb_crds::{AddressClaim, datapath};
use ferrolb_runtime::index::Change;
use ferrolb_runtime::parsed::Unreadable;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use super::k3s::{self, ServiceLb};
use super::source_rules::SourceRules;
use crate::bgp::PodState;
use crate::checks::failures::NodeChecks;
use crate::metrics::ServiceCondition;
use crate::project::{self, Classes, KnownService};

/// A change from one of the watches.
#[derive(Debug)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Input {
    /// A Service changed.
    Service(Change<KnownService>),
    /// A namespace's labels changed.
    Namespace(Change<Labels>),
    /// A Node's addresses changed.
    Node(Change<BTreeSet<IpAddr>>),
    /// A pool changed.
    Pool(Change<Pool>),
    /// A claim changed. `None` is a claim whose name is not an address.
    Claim(Change<Option<Claim>>),
}

/// The internal form of [`Input`], with more kinds and fields. `Input` is a released type, and cannot grow.
pub(crate) enum Update {
    Service(Change<CachedService>),
    Namespace(Change<Labels>),
    Node(Change<CachedNode>),
    Pool(Change<CachedPool>),
    Claim(Change<Option<CachedClaim>>),
    /// The VIPs that fail the speakers' connection tests through a node, or `None` if there are none.
    Checks(Change<Option<NodeChecks>>),
    SpeakerPod(Change<PodState>),
    /// Whether no speaker pod is ready, or `None` if that is unknown.
    SpeakersDown(Option<bool>),
}

/// A Service. The optional parts are boxed, because most Services have neither.
#[derive(Debug, PartialEq)]
pub(crate) struct CachedService {
    /// The fields that the allocator reads, and the load balancer class.
    pub(crate) known: KnownService,
    /// Addresses that guide allocation: `spec.externalIPs`, which other Services must not get automatically, and
    /// the Service's former addresses, which an annotation records so that it can get them back.
    pub(super) hints: Option<Box<ServiceHints>>,
    /// The value of Cilium's address annotation if it is ignored until it is edited, and otherwise empty.
    pub(super) ignored_ips: Box<str>,
    /// The `Announced` condition, which exists only while an address is not announced.
    pub(super) announced: Option<Box<Condition>>,
    /// The conditions that are exported as metrics.
    pub(super) exported: Box<[ServiceCondition]>,
    /// Whether the Service has source ranges or session affinity.
    pub(super) source_rules: SourceRules,
    /// Whether the address check may send SYNs to the Service.
    pub(super) checks_ports: bool,
    /// Selects the nodes on which Cilium serves the Service, unless it does on all.
    pub(super) exposure: Option<Box<Selector>>,
    /// Whether k3s added the cleanup finalizer.
    pub(super) has_k3s_finalizer: bool,
    /// The TCP ports whose `targetPort` differs from their `port`. The message about a closed port names its
    /// target.
    target_ports: Box<[PortMapping]>,
}

#[derive(Debug, PartialEq)]
struct PortMapping {
    port: i32,
    target: IntOrString,
}

#[derive(Debug, PartialEq)]
pub(crate) struct CachedNode {
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The addresses of type InternalIP.
    pub(super) internal_ips: Vec<IpAddr>,
    /// The Node's Ready condition. It is needed because the pods of a failed Node still appear to run.
    pub(super) is_ready: bool,
    pub(super) labels: Labels,
    /// `None` unless the Node is a k3s server.
    pub(super) service_lb: Option<ServiceLb>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct CachedPool {
    pub(super) pool: Pool,
    /// The allocator's settings that [`Pool`] has no field for.
    pub(super) config: PoolConfig,
    /// BGPAdvertisements select pools by label.
    pub(super) labels: Labels,
    /// Whether an annotation says that another program advertises the pool.
    pub(super) is_advertised_externally: bool,
    pub(super) prefix: PoolPrefix,
    /// The addresses that the pool's status records as a Node's own, each with that Node's name.
    pub(super) node_addresses: BTreeMap<IpAddr, String>,
}

/// The inputs and the stored result of `followPrefix`, which moves a pool to the router's current IPv6 prefix.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PoolPrefix {
    pub(super) mode: PrefixMode,
    /// Selects the nodes and interfaces whose prefixes count. Empty without `followPrefix`.
    pub(super) layer2: Vec<Advertisement>,
    pub(super) status: Option<Box<PrefixStatus>>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct CachedClaim {
    pub(super) claim: Claim,
    /// When the claim was recreated from a backup, unless the controller has written to it since.
    pub(super) restored_at: Option<Timestamp>,
    /// The node that announces the address. `None` if there is none, or its name is not valid for a Node.
    pub(super) owner: Option<NodeName>,
    /// Whether the claim's annotations say that one of its Services has source ranges or session affinity.
    pub(super) source_rules: SourceRules,
    /// The annotation that lists the Services to which the address check sends no SYNs.
    pub(super) unchecked_services: Option<String>,
    /// The annotation that lists the nodes on which Cilium serves the claim's Services.
    pub(super) exposed_nodes: Option<String>,
    /// All conditions, including those of other writers, because a merge patch replaces the whole list.
    pub(super) conditions: Vec<Condition>,
}

impl CachedService {
    pub(crate) fn new(object: &Service, classes: &Classes) -> Self {
        // Extract the allocator's view of the Service, together with its load balancer class.
        let known = classes.know(object);
        let hints = service::hints(object, &known.service);
        let announced = project::condition(object, SERVICE_ANNOUNCED);
        let ports = object.spec.iter().flat_map(|spec| &spec.ports).flatten();
        let tcp = ports.filter(|port| port.protocol.as_deref().is_none_or(|name| name == "TCP"));
        let targets = tcp.filter_map(|port| Some((port.port, port.target_port.clone()?)));
        Self {
            ignored_ips: service::ignored_ips(object, &known.service.status).into(),
            known,
            hints: (!hints.is_empty()).then(|| Box::new(hints)),
            announced: announced.cloned().map(Box::new),
            exported: exported_conditions(object),
            source_rules: SourceRules::of_service(object),
            checks_ports: checks_ports(&object.metadata),
            exposure: super::exposure::node_selector(object).map(Box::new),
            has_k3s_finalizer: k3s::has_k3s_finalizer(object),
            target_ports: targets
                .filter(|(port, target)| *target != IntOrString::Int(*port))
                .map(|(port, target)| PortMapping { port, target })
                .collect(),
        }
    }

    /// The number or name of the pods' port behind a TCP port of the Service.
    pub(super) fn target_port(&self, port: i32) -> String {
        let mapping = self.target_ports.iter().find(|mapping| mapping.port == port);
        match mapping.map(|mapping| &mapping.target) {
            Some(IntOrString::Int(number)) => number.to_string(),
            Some(IntOrString::String(name)) => name.clone(),
            None => port.to_string(),
        }
    }
}

impl CachedNode {
    pub(crate) fn new(object: &Node) -> Self {
        let info = node_info(object, NodeRules::default());
        let listed = object
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        let internal = listed.filter(|entry| entry.type_ == "InternalIP");
        Self {
            addresses: info.addresses,
            internal_ips: internal.filter_map(|entry| entry.address.parse().ok()).collect(),
            is_ready: info.ready,
            labels: info.labels,
            service_lb: ServiceLb::of(object),
        }
    }
}

impl CachedPool {
    pub(crate) fn new(object: &AddressPool) -> Self {
        let pool = object.to_core();
        let labels = object.labels().clone();
        Self {
            node_addresses: object.node_addresses(),
            prefix: PoolPrefix {
                mode: object.prefix_mode(),
                layer2: if object.spec.follow_prefix {
                    object.spec.advertisements()
                } else {
                    Vec::new()
                },
                status: object
                    .status
                    .as_ref()
                    .and_then(|status| status.prefix.clone().map(Box::new)),
            },
            pool,
            labels,
            config: object.config(),
            is_advertised_externally: is_set(&object.metadata, ADVERTISED_EXTERNALLY),
        }
    }

    /// A placeholder for a pool that failed to parse.
    pub(crate) fn unreadable(object: &Unreadable) -> Self {
        let pool = project::unreadable_pool(object);
        let labels = object.metadata.labels.clone().unwrap_or_default();
        Self {
            prefix: PoolPrefix::default(),
            node_addresses: BTreeMap::new(),
            pool,
            labels,
            config: PoolConfig::default().with_prefix_mode(PrefixMode::Written),
            is_advertised_externally: is_set(&object.metadata, ADVERTISED_EXTERNALLY),
        }
    }
}

impl PoolPrefix {
    /// Whether the pool has `followPrefix`, instead of using the prefix that is written in its spec.
    pub(super) fn is_followed(&self) -> bool {
        self.mode != PrefixMode::Written
    }
}

impl CachedClaim {
    pub(crate) fn new(object: &AddressClaim) -> Option<Self> {
        let conditions = object.status.as_ref().map(|status| status.conditions.clone());
        let owner = object
            .status
            .as_ref()
            .and_then(|status| status.owner.as_ref())
            .map(|owner| owner.node.as_str());
        let is_valid = |name: &&str| {
            name.len() <= 253
                && name
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
        };
        Some(Self {
            claim: claim::claim(object)?,
            restored_at: claim::restored_at(object),
            owner: owner.filter(is_valid).map(NodeName::from),
            source_rules: SourceRules::of_claim(&object.metadata),
            unchecked_services: object.annotations().get(UNCHECKED_SERVICES).cloned(),
            exposed_nodes: object.annotations().get(EXPOSED_NODES).cloned(),
            conditions: conditions.unwrap_or_default(),
        })
    }

    /// The readable fields of a claim that failed to parse.
    pub(crate) fn unreadable(object: &Unreadable) -> Option<Self> {
        let conditions = object.raw.pointer("/status/conditions").cloned();
        let annotation = |key| object.metadata.annotations.as_ref()?.get(key).cloned();
        Some(Self {
            claim: project::partial_claim(object)?,
            owner: None,
            source_rules: SourceRules::of_claim(&object.metadata),
            unchecked_services: annotation(UNCHECKED_SERVICES),
            exposed_nodes: annotation(EXPOSED_NODES),
            restored_at: None,
            conditions: serde_json::from_value(conditions.unwrap_or_default()).unwrap_or_default(),
        })
    }
}

impl From<Input> for Update {
    fn from(input: Input) -> Self {
        match input {
            Input::Service(change) => Self::Service(map(change, |known| CachedService {
                ignored_ips: Box::default(),
                known,
                hints: None,
                announced: None,
                exported: Box::default(),
                source_rules: SourceRules::default(),
                checks_ports: true,
                exposure: None,
                has_k3s_finalizer: false,
                target_ports: Box::default(),
            })),
            Input::Namespace(change) => Self::Namespace(change),
            Input::Node(change) => Self::Node(map(change, |addresses| CachedNode {
                addresses,
                internal_ips: Vec::new(),
                is_ready: false,
                labels: Labels::new(),
                service_lb: None,
            })),
            Input::Pool(change) => Self::Pool(map(change, |pool| CachedPool {
                pool,
                labels: Labels::new(),
                config: PoolConfig::default(),
                is_advertised_externally: false,
                prefix: PoolPrefix::default(),
                node_addresses: BTreeMap::new(),
            })),
            Input::Claim(change) => Self::Claim(map(change, |claim| {
                claim.map(|claim| CachedClaim {
                    claim,
                    restored_at: None,
                    owner: None,
                    source_rules: SourceRules::default(),
                    unchecked_services: None,
                    exposed_nodes: None,
                    conditions: Vec::new(),
                })
            })),
        }
    }
}

/// The conditions that say that a Service was renumbered or has fallen back to kube-proxy.
fn exported_conditions(service: &Service) -> Box<[ServiceCondition]> {
    let find = |name, type_, status: &str| {
        let condition = project::condition(service, type_).filter(|condition| condition.status == status)?;
        Some(ServiceCondition {
            name,
            reason: Reason::from_code(&condition.reason)?,
            since: condition.last_transition_time.0.as_second(),
        })
    };
    let mut exported = Vec::new();
    exported.extend(find("Renumbered", SERVICE_RENUMBERED, "True"));
    // Export the Datapath condition only for Services that use the datapath. One that has opted out can have the
    // condition too, if its owner's proxy fails, but must not raise an alert.
    let annotations = service.metadata.annotations.as_ref();
    if annotations.is_none_or(datapath::is_enabled) {
        exported.extend(find("Datapath", datapath::CONDITION, "False"));
    }
    exported.into_boxed_slice()
}

fn map<V, W>(change: Change<V>, convert: impl Fn(V) -> W) -> Change<W> {
    match change {
        Change::Apply(key, value) => Change::Apply(key, convert(value)),
        Change::Delete(key) => Change::Delete(key),
        Change::Reset { objects, unreadable } => Change::Reset {
            objects: objects
                .into_iter()
                .map(|(key, value)| (key, convert(value)))
                .collect(),
            unreadable,
        },
        Change::Following(is_following) => Change::Following(is_following),
    }
}
