//! The controller's view of a Service: its address request and its status.
//!
//! The controller reduces each Service of type LoadBalancer to a [`Service`]. Invalid user input is kept as a
//! value, so that the allocator can report it.

use std::net::IpAddr;

use crate::k8s::condition::Condition;
use crate::k8s::object::{ResourceVersion, Uid};
use crate::k8s::selector::Labels;
use crate::k8s::service::{ServiceKey, ServicePort, TrafficPolicy};
use crate::net::address::Family;
use crate::reason::{Refusal, Refused};
use crate::resources::pool::PoolName;
use crate::time::Timestamp;
use crate::util::quote::quote;

/// A stored Service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Service {
    /// Namespace and name.
    pub key: ServiceKey,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub resource_version: ResourceVersion,
    /// The creation time. Older pending Services are served first.
    pub created: Timestamp,
    /// The inputs of allocation, from the Service's spec and metadata.
    pub request: ServiceRequest,
    /// The results of allocation that are recorded on the Service.
    pub status: ServiceStatus,
}

/// The inputs of allocation, from the Service's spec and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ServiceRequest {
    /// Whether FerroLB manages the Service.
    pub eligibility: Eligibility,
    /// The Service's cluster IPs, in their order. Empty for a headless Service.
    pub cluster_ips: Vec<IpAddr>,
    /// `spec.ipFamilyPolicy`.
    pub family_policy: FamilyPolicy,
    /// The first of `spec.ipFamilies`.
    pub primary_family: Option<Family>,
    /// The addresses requested by field or annotation.
    pub addresses: AddressRequest,
    /// The requested pool.
    pub pool: Option<PoolName>,
    /// Its labels, by which pools select.
    pub labels: Labels,
    /// Its ports.
    pub ports: Vec<ServicePort>,
    /// `spec.externalTrafficPolicy`.
    pub traffic_policy: TrafficPolicy,
    /// Its sharing key. `None` disables sharing.
    pub sharing_key: Option<String>,
    /// Its pod selector if it shares with policy Local, otherwise empty.
    pub selector: Labels,
}

/// Whether FerroLB manages the Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Eligibility {
    /// Of type LoadBalancer, and of a class that we handle.
    Eligible,
    /// Of another load balancer's class. Written only to remove what FerroLB added.
    ForeignClass,
    /// Of another type.
    NotLoadBalancer,
    /// Being deleted.
    Deleting,
}

/// `spec.ipFamilyPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum FamilyPolicy {
    /// One family.
    #[default]
    SingleStack,
    /// Both families if possible.
    PreferDualStack,
    /// Both families or nothing.
    RequireDualStack,
}

/// The addresses that a Service requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum AddressRequest {
    /// No specific address.
    #[default]
    Any,
    /// Exactly these: at most one of each family, IPv4 first.
    Exactly(Vec<IpAddr>),
    /// The request is invalid.
    Invalid(Refusal),
}

/// The results of allocation that are recorded on the Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ServiceStatus {
    /// `status.loadBalancer.ingress`, in its order.
    pub ingress: Vec<Ingress>,
    /// The `ferrolb.io/AddressAssigned` condition.
    pub condition: Option<Condition>,
    /// The `ferrolb.io/allocated-from-pool` annotation.
    pub allocated_from: Option<PoolName>,
    /// Whether the finalizer `service.kubernetes.io/load-balancer-cleanup` is on it.
    pub has_finalizer: bool,
    /// The field manager other than us that last wrote `status.loadBalancer`, if any.
    pub other_manager: Option<String>,
}

/// One entry of `status.loadBalancer.ingress`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Ingress {
    /// Its address, if it has one.
    pub address: Option<IpAddr>,
    /// Whether it is exactly what we write: an address, `ipMode: VIP`, and nothing else.
    pub is_ours: bool,
}

impl Service {
    /// Whether the Service has FerroLB's condition or annotation.
    pub fn has_condition_or_annotation(&self) -> bool {
        self.status.condition.is_some() || self.status.allocated_from.is_some()
    }
}

impl ServiceStatus {
    /// Whether the `AddressAssigned` condition is True.
    pub fn says_assigned(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.status)
    }
}

impl AddressRequest {
    /// Parses `spec.loadBalancerIP` and the value of `ferrolb.io/load-balancer-ips`.
    pub fn parse(field: Option<&str>, annotation: Option<&str>) -> Self {
        Self::parse_with_key(
            field,
            annotation.map(|value| ("ferrolb.io/load-balancer-ips", value)),
        )
    }

    /// Parses `spec.loadBalancerIP` and an address annotation, given as key and value.
    ///
    /// If both are set, they must agree. An empty list counts as unset.
    pub fn parse_with_key(field: Option<&str>, annotation: Option<(&str, &str)>) -> Self {
        let field = field.unwrap_or_default();
        let (key, value) = annotation.unwrap_or_default();
        match (parse_list("spec.loadBalancerIP", field), parse_list(key, value)) {
            (Err(refusal), _) | (_, Err(refusal)) => Self::Invalid(refusal),
            (Ok(None), Ok(None)) => Self::Any,
            (Ok(Some(addresses)), Ok(None)) | (Ok(None), Ok(Some(addresses))) => Self::Exactly(addresses),
            (Ok(Some(first)), Ok(Some(second))) if first == second => Self::Exactly(first),
            (Ok(Some(_)), Ok(Some(_))) => Self::Invalid(Refusal {
                reason: Refused::ConflictingRequest,
                message: format!(
                    "spec.loadBalancerIP: {} conflicts with {key}: {}. Remove one of them",
                    quote(field),
                    quote(value)
                ),
            }),
        }
    }
}

impl Ingress {
    /// The entry that the controller writes for an address.
    pub const fn vip(address: IpAddr) -> Self {
        Self {
            address: Some(address),
            is_ours: true,
        }
    }
}

/// Parses at most one address per family and sorts IPv4 first. Returns `None` for an empty list.
fn parse_list(key: &str, value: &str) -> Result<Option<Vec<IpAddr>>, Refusal> {
    let invalid = |problem: String| Refusal {
        reason: Refused::InvalidAddress,
        message: format!(
            "{key}: {} is invalid: {problem}. Specify one address per IP family, separated by a comma",
            quote(value)
        ),
    };
    let mut addresses = value
        .split(|c: char| matches!(c, ',' | ';') || c.is_whitespace())
        .filter(|item| !item.is_empty())
        .map(parse_address)
        .collect::<Result<Vec<_>, _>>()
        .map_err(invalid)?;
    addresses.sort_unstable();
    addresses.dedup();
    for pair in addresses.windows(2) {
        if let [first, second] = pair
            && Family::of(*first) == Family::of(*second)
        {
            let family = Family::of(*first).as_str();
            return Err(invalid(format!("{first} and {second} are both {family}")));
        }
    }
    Ok((!addresses.is_empty()).then_some(addresses))
}

fn parse_address(item: &str) -> Result<IpAddr, String> {
    let (address, suffix) = item.split_at(item.find('/').unwrap_or(item.len()));
    match (address.parse(), suffix) {
        (Ok(address @ IpAddr::V4(_)), "" | "/32") | (Ok(address @ IpAddr::V6(_)), "" | "/128") => Ok(address),
        (Ok(_), _) => Err(format!(
            "the prefix length {} does not denote a single address",
            quote(suffix)
        )),
        (Err(_), _) => Err(format!("{} is not an IP address", quote(item))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exactly(addresses: &[&str]) -> AddressRequest {
        AddressRequest::Exactly(
            addresses
                .iter()
                .map(|address| address.parse().expect("an address"))
                .collect(),
        )
    }

    fn refusal(request: AddressRequest) -> (Refused, String) {
        match request {
            AddressRequest::Invalid(refusal) => (refusal.reason, refusal.message),
            AddressRequest::Any | AddressRequest::Exactly(_) => panic!("{request:?} is no refusal"),
        }
    }

    #[test]
    fn absent_or_blank_requests_any_address() {
        assert_eq!(AddressRequest::parse(None, None), AddressRequest::Any);
        assert_eq!(AddressRequest::parse(Some(""), Some("  ")), AddressRequest::Any);
    }

    #[test]
    fn ignores_whitespace_and_order() {
        assert_eq!(
            AddressRequest::parse(None, Some(" fc00::1 , 10.0.0.1 ")),
            exactly(&["10.0.0.1", "fc00::1"])
        );
        assert_eq!(
            AddressRequest::parse(Some("10.0.0.1"), Some("10.0.0.1 ")),
            exactly(&["10.0.0.1"])
        );
    }

    #[test]
    fn accepts_common_list_spellings() {
        for value in [
            "10.0.0.1,fc00::1,",
            ",10.0.0.1,,FC00:0::1",
            "10.0.0.1/32, fc00::1/128",
            "10.0.0.1;fc00::1",
            "10.0.0.1\r\nfc00::1\r\n",
            "10.0.0.1\u{a0}fc00::1 10.0.0.1",
        ] {
            assert_eq!(
                AddressRequest::parse(None, Some(value)),
                exactly(&["10.0.0.1", "fc00::1"]),
                "{value:?}"
            );
        }
    }

    #[test]
    fn errors_quote_the_key_and_value() {
        for (value, problem) in [
            ("10.0.0.300,", r#""10.0.0.300" is not an IP address"#),
            ("010.0.0.1/32", r#""010.0.0.1/32" is not an IP address"#),
            ("10.0.0.2, 10.0.0.1", "10.0.0.1 and 10.0.0.2 are both IPv4"),
            ("10.0.0.1/24", r#"the prefix length "/24""#),
            ("fc00::1/32", r#"the prefix length "/32""#),
        ] {
            for (key, request) in [
                (
                    "a.io/ips",
                    AddressRequest::parse_with_key(None, Some(("a.io/ips", value))),
                ),
                ("spec.loadBalancerIP", AddressRequest::parse(Some(value), None)),
            ] {
                let (reason, message) = refusal(request);
                assert_eq!(reason, Refused::InvalidAddress);
                assert!(
                    message.starts_with(&format!("{key}: \"{value}\" is invalid: {problem}")),
                    "{message}"
                );
            }
        }
    }

    #[test]
    fn field_and_annotation_must_agree() {
        let request = AddressRequest::parse_with_key(Some("10.0.0.1"), Some(("a.io/ips", "10.0.0.2,")));
        let message =
            r#"spec.loadBalancerIP: "10.0.0.1" conflicts with a.io/ips: "10.0.0.2,". Remove one of them"#;
        assert_eq!(
            refusal(request),
            (Refused::ConflictingRequest, message.to_owned())
        );
    }
}
