//! Reduces a Service to the fields that allocation needs.

mod addresses;
mod hints;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::k8s::service::{Protocol, ServiceKey, ServicePort, TrafficPolicy};
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{
    AddressRequest, Eligibility, FamilyPolicy, Ingress, Service, ServiceRequest, ServiceStatus,
};
use ferrolb_core::time::Timestamp;
use k8s_openapi::api::core::v1::{self as api, LoadBalancerIngress, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use serde_json::Value;

pub use self::addresses::{ignored_ips, requested_addresses};
pub(crate) use self::hints::external_ips;
pub use self::hints::{address_record, hints};
use super::condition;
use super::time::timestamp;
use crate::annotation::{ADDRESS_ASSIGNED, ADDRESS_POOL, ALLOCATED_FROM_POOL, sharing_key};

/// The controller's name in `managedFields`.
pub const FIELD_MANAGER: &str = "ferrolb-controller";

/// The standard Kubernetes finalizer for load balancer cleanup.
pub const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";

/// The `ipMode` of every ingress entry: packets reach the node still addressed to the VIP. The controller writes it
/// explicitly, because the API server would fill it in and the stored status would never equal the written one.
pub const IP_MODE: &str = "VIP";

/// The load balancer classes that the controller handles.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Classes {
    /// Accepted values of `spec.loadBalancerClass`.
    pub handled: BTreeSet<String>,
    /// Whether Services without a class are handled.
    pub handle_unset: bool,
}

/// A cached Service.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct KnownService {
    /// The allocator's view.
    pub service: Service,
    /// `spec.loadBalancerClass`.
    pub class: Option<String>,
}

impl Classes {
    /// Converts a Service for the controller's cache.
    pub fn know(&self, object: &api::Service) -> KnownService {
        let spec = object.spec.as_ref();
        let mut service = self.project(object);
        // These vectors were collected with room for four entries, and stay in memory as long as the Service.
        service.request.cluster_ips.shrink_to_fit();
        service.status.ingress.shrink_to_fit();
        KnownService {
            service,
            class: spec.and_then(|spec| spec.load_balancer_class.clone()),
        }
    }

    /// A Service as the allocator sees it.
    pub fn project(&self, object: &api::Service) -> Service {
        let meta = &object.metadata;
        let nothing = ServiceSpec::default();
        let spec = object.spec.as_ref().unwrap_or(&nothing);
        let status = status(meta, object.status.as_ref());
        let (addresses, _warning) = requested_addresses(object, &status);
        Service {
            key: ServiceKey::new(
                meta.namespace.as_deref().unwrap_or_default(),
                meta.name.as_deref().unwrap_or_default(),
            ),
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            resource_version: meta.resource_version.as_deref().unwrap_or_default().into(),
            created: meta.creation_timestamp.as_ref().map_or(Timestamp(0), timestamp),
            request: self.request(meta, spec, addresses),
            status,
        }
    }

    /// Whether the controller handles the class. `None` is an unset class.
    pub fn handles(&self, class: Option<&str>) -> bool {
        class.map_or(self.handle_unset, |class| self.handled.contains(class))
    }

    fn request(&self, meta: &ObjectMeta, spec: &ServiceSpec, addresses: AddressRequest) -> ServiceRequest {
        let annotations = meta.annotations.as_ref();
        let pool = annotations.and_then(|annotations| ADDRESS_POOL.find(annotations));
        let traffic_policy = match spec.external_traffic_policy.as_deref() {
            Some("Local") => TrafficPolicy::Local,
            Some(_) | None => TrafficPolicy::Cluster,
        };
        let sharing_key = annotations.and_then(sharing_key).map(|(_, value)| value);
        ServiceRequest {
            eligibility: self.eligibility(meta, spec),
            cluster_ips: cluster_ips(spec),
            family_policy: match spec.ip_family_policy.as_deref() {
                Some("PreferDualStack") => FamilyPolicy::PreferDualStack,
                Some("RequireDualStack") => FamilyPolicy::RequireDualStack,
                Some(_) | None => FamilyPolicy::SingleStack,
            },
            primary_family: spec
                .ip_families
                .iter()
                .flatten()
                .next()
                .and_then(|word| family(word)),
            addresses,
            pool: pool.map(|(_, name)| name.into()),
            labels: meta.labels.clone().unwrap_or_default(),
            ports: spec.ports.iter().flatten().filter_map(service_port).collect(),
            traffic_policy,
            // The pod selector matters only for deciding whether Services with policy Local can share an address.
            selector: match (traffic_policy, sharing_key) {
                (TrafficPolicy::Local, Some(_)) => spec.selector.clone().unwrap_or_default(),
                (TrafficPolicy::Cluster, _) | (TrafficPolicy::Local, None) => Labels::new(),
            },
            sharing_key: sharing_key.map(ToOwned::to_owned),
        }
    }

    fn eligibility(&self, meta: &ObjectMeta, spec: &ServiceSpec) -> Eligibility {
        if spec.type_.as_deref() != Some("LoadBalancer") {
            return Eligibility::NotLoadBalancer;
        }
        if !self.handles(spec.load_balancer_class.as_deref()) {
            Eligibility::ForeignClass
        } else if meta.deletion_timestamp.is_some() {
            Eligibility::Deleting
        } else {
            Eligibility::Eligible
        }
    }
}

fn cluster_ips(spec: &ServiceSpec) -> Vec<IpAddr> {
    // Skips the "None" of a headless Service.
    let several = spec.cluster_ips.iter().flatten();
    let parsed: Vec<IpAddr> = several.filter_map(|text| text.parse().ok()).collect();
    if parsed.is_empty() {
        // Objects from before dual stack have only this field.
        return spec
            .cluster_ip
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect();
    }
    parsed
}

fn family(word: &str) -> Option<Family> {
    Family::ALL.into_iter().find(|family| family.as_str() == word)
}

fn service_port(port: &api::ServicePort) -> Option<ServicePort> {
    let protocol = match port.protocol.as_deref() {
        None | Some("TCP") => Protocol::Tcp,
        Some("UDP") => Protocol::Udp,
        Some("SCTP") => Protocol::Sctp,
        Some(_) => return None,
    };
    let port = u16::try_from(port.port).ok()?;
    Some(ServicePort { protocol, port })
}

fn status(meta: &ObjectMeta, status: Option<&api::ServiceStatus>) -> ServiceStatus {
    let balancer = status.and_then(|status| status.load_balancer.as_ref());
    let conditions = status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let annotations = meta.annotations.as_ref();
    ServiceStatus {
        ingress: balancer
            .and_then(|balancer| balancer.ingress.as_ref())
            .into_iter()
            .flatten()
            .map(ingress)
            .collect(),
        condition: condition::find(conditions, ADDRESS_ASSIGNED),
        allocated_from: annotations
            .and_then(|annotations| annotations.get(ALLOCATED_FROM_POOL))
            .map(|pool| pool.as_str().into()),
        has_finalizer: meta
            .finalizers
            .iter()
            .flatten()
            .any(|finalizer| finalizer == FINALIZER),
        other_manager: other_manager(meta.managed_fields.as_deref().unwrap_or_default()),
    }
}

fn ingress(entry: &LoadBalancerIngress) -> Ingress {
    let LoadBalancerIngress {
        hostname,
        ip,
        ip_mode,
        ports,
    } = entry;
    let address: Option<IpAddr> = ip.as_ref().and_then(|ip| ip.parse().ok());
    let is_canonical = address.map(|address| address.to_string()) == *ip;
    Ingress {
        address,
        // Whether the entry has exactly the form that the controller writes.
        is_ours: address.is_some()
            && is_canonical
            && hostname.is_none()
            && ip_mode.as_deref() == Some(IP_MODE)
            && ports.as_ref().is_none_or(Vec::is_empty),
    }
}

/// The most recent other field manager of `status.loadBalancer`.
fn other_manager(entries: &[ManagedFieldsEntry]) -> Option<String> {
    let writes_ingress = |entry: &&ManagedFieldsEntry| {
        let fields = entry.fields_v1.as_ref().map(|fields| &fields.0);
        fields
            .and_then(|fields| fields.get("f:status"))
            .and_then(|status| status.get("f:loadBalancer"))
            .is_some_and(Value::is_object)
    };
    entries
        .iter()
        .filter(|entry| entry.manager.as_deref() != Some(FIELD_MANAGER))
        .filter(writes_ingress)
        .max_by_key(|entry| entry.time.clone())
        .and_then(|entry| entry.manager.clone())
}

#[cfg(test)]
mod tests;
