//! Finds the problems that a snapshot shows, for `status`, `explain` and `doctor`.
//!
//! Here and in the submodules, a function named `of_x` returns the findings about x.

pub(crate) mod bgp;
pub(crate) mod checks;
mod claims;
pub(crate) mod control_plane;
pub(crate) mod datapath;
mod endpoints;
pub(crate) mod external_ips;
pub(crate) mod filters;
mod installation;
pub(crate) mod networks;
pub(crate) mod nodes;
pub(crate) mod policies;
mod prefixes;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::resources::request::{self, Eligibility, ServiceRequest};
use ferrolb_crds::annotation::{self, ADDRESS_ASSIGNED, SERVICE_ANNOUNCED, Warning};
use ferrolb_crds::pool::AddressPoolStatus;
use k8s_openapi::api::core::v1::Service;

use kube::{Resource, ResourceExt};

pub(crate) use self::claims::{of_claim, of_subnet};
pub(crate) use self::installation::{of_installation, of_missing_installation};
use crate::finding::{self, Finding, Reason, Severity};
use crate::forecast::{Decision, Forecast};
use crate::output::list;
use crate::placement::Placement;
use crate::routing::Routing;
use crate::snapshot::{self, Snapshot, service_condition};

/// All problems, in the order of [`finding::sort`]. With a `namespace`, other namespaces' Services and their
/// addresses are left out.
pub(crate) fn all(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Finding> {
    let mut findings = control_plane::check(snapshot, &snapshot.control_plane.addresses());
    if let Some(finding) = of_missing_installation(snapshot) {
        findings.push(finding);
        finding::sort(&mut findings);
        return findings;
    }
    findings.extend(of_installation(snapshot));
    findings.extend(nodes::check(snapshot));
    findings.extend(bgp::check(snapshot));
    let routing = Routing::of(snapshot);
    let is_shown = |key: &ServiceKey| namespace.is_none_or(|namespace| key.namespace() == namespace);
    // `of_subnet` finds addresses outside the nodes' subnets. Report only the first in each pool.
    let mut reported_pools = BTreeSet::new();
    for (address, claim) in &snapshot.claims {
        if namespace.is_none() || snapshot::holders(claim).any(|key| is_shown(&key)) {
            findings.extend(of_claim(snapshot, *address, claim));
            findings.extend(checks::of_address(snapshot, *address));
            findings.extend(bgp::of_route(snapshot, &routing, *address));
            if let Some(finding) = of_subnet(snapshot, *address, claim)
                && reported_pools.insert(finding.object.clone())
            {
                findings.push(finding);
            }
            findings.extend(of_annotation_keys(claim));
        }
    }
    let services = || snapshot.services.iter().filter(|(key, _)| is_shown(key));
    // The controller sets this condition on every Service that it handles.
    let ours = || services().filter(|(_, service)| service_condition(service, ADDRESS_ASSIGNED).is_some());
    findings.extend(
        external_ips::check(snapshot, ours())
            .into_iter()
            .map(|(_, _, finding)| finding),
    );
    for (key, service) in ours() {
        let addresses = snapshot::ingress(service);
        findings.extend(of_traffic(snapshot, key, service, &addresses, Severity::Warning));
    }
    for (name, pool) in &snapshot.pools {
        findings.extend(of_pool(name, pool.status.as_ref()));
        findings.extend(prefixes::of_pool(name, pool));
        findings.extend(prefixes::of_overlap(snapshot, name, pool));
    }
    findings.extend(snapshot.pools.values().flat_map(of_annotation_keys));
    findings.extend(snapshot.nodes.values().flat_map(of_annotation_keys));
    for unreadable in &snapshot.unreadable {
        let object = format!(
            "{} {}",
            unreadable.kind,
            unreadable.metadata.name.as_deref().unwrap_or_default()
        );
        findings.push(Finding::new(Reason::Unreadable, object, &unreadable.error));
    }
    findings.extend(of_requests(snapshot, services()));
    let placement = Placement::of(snapshot);
    // A node that is cut off from a Service's network also makes the datapath fall back. `networks::check` reports
    // that cause, so leave those Services out of the datapath check.
    let unexplained = services()
        .filter(|(_, service)| !networks::explains_datapath_fallback(snapshot, &placement, service));
    findings.extend(datapath::check(unexplained));
    findings.extend(networks::check(snapshot, &placement));
    // Add the warnings about resources that could not be listed.
    findings.extend_from_slice(&snapshot.skipped);
    finding::sort(&mut findings);
    findings
}

/// The problems with what Services request: refused addresses, ignored annotations, and foreign classes.
fn of_requests<'a>(
    snapshot: &Snapshot,
    services: impl Iterator<Item = (&'a ServiceKey, &'a Service)>,
) -> Vec<Finding> {
    let forecast = LazyCell::new(|| Forecast::of(snapshot));
    let classes = snapshot.installation.classes();
    let mut findings = Vec::new();
    for (key, service) in services {
        let is_pending = snapshot::ingress(service).is_empty();
        // Until a pool exists, only pending Services are checked. The others belong to another load balancer.
        if !snapshot.pools.is_empty() || is_pending {
            let projected = classes.project(service);
            findings.extend(of_service(key, service, || forecast.decision(key)));
            findings.extend(of_annotations(key, service, &projected));
            // Only a warning, because the load balancer of that class may just be slow.
            if is_pending && let Some(foreign) = of_class(snapshot, key, service, &projected.request) {
                findings.push(foreign.into_warning());
            }
        }
    }
    findings
}

/// The problems on the path from these addresses to a Service's pods.
pub(crate) fn of_traffic(
    snapshot: &Snapshot,
    key: &ServiceKey,
    service: &Service,
    addresses: &[IpAddr],
    no_endpoints_severity: Severity,
) -> Vec<Finding> {
    let is_assigned =
        service_condition(service, ADDRESS_ASSIGNED).is_some_and(|condition| condition.status == "True");
    let unclaimed = addresses
        .iter()
        .find(|address| is_assigned && !snapshot.claims.contains_key(address));
    let unclaimed = unclaimed.map(|address| {
        let message = format!("Its address {address} has no AddressClaim, so no node announces it.");
        Finding::new(Reason::NoOwner, format!("Service {key}"), message).with_fix(Reason::NotReconciled.fix())
    });
    let found = unclaimed.into_iter().chain(endpoints::check(
        snapshot,
        key,
        service,
        addresses,
        no_endpoints_severity,
    ));
    found.chain(filters::check(snapshot, key, service)).collect()
}

/// Reports a Service that the controller ignores because of its class.
pub(crate) fn of_class(
    snapshot: &Snapshot,
    key: &ServiceKey,
    service: &Service,
    request: &ServiceRequest,
) -> Option<Finding> {
    // The plugin assumes the default classes if it cannot read the controller's flags. A Service that has the
    // controller's condition is handled, whatever that assumption says.
    if request.eligibility != Eligibility::ForeignClass
        || service_condition(service, ADDRESS_ASSIGNED).is_some()
    {
        return None;
    }
    let message = format!(
        "Its loadBalancerClass is {}, and FerroLB handles {}.",
        list(&service.spec.as_ref()?.load_balancer_class),
        list(&snapshot.installation.classes().handled)
    );
    Some(Finding::new(
        Reason::OtherClass,
        format!("Service {key}"),
        message,
    ))
}

pub(crate) fn of_pool(name: &str, status: Option<&AddressPoolStatus>) -> Vec<Finding> {
    let object = format!("AddressPool {name}");
    let conditions = status.into_iter().flat_map(|status| &status.conditions);
    let findings = conditions.filter_map(|condition| {
        let severity = match (condition.type_.as_str(), condition.status.as_str()) {
            ("Ready", "False") => Severity::Error,
            ("Ready", _) if condition.reason != Reason::Valid.as_str() => Severity::Warning,
            ("Overlap", "True") => Severity::Warning,
            _ => return None,
        };
        Some(Finding::of_condition(severity, &object, condition))
    });
    findings.collect()
}

/// Reports a Service whose request is not met. `decide` predicts the allocation, and is called only if the
/// controller has not written its condition.
pub(crate) fn of_service(
    key: &ServiceKey,
    service: &Service,
    decide: impl FnOnce() -> Decision,
) -> Option<Finding> {
    let object = format!("Service {key}");
    if let Some(condition) = service_condition(service, ADDRESS_ASSIGNED) {
        if condition.status != "True" {
            return Some(Finding::of_condition(Severity::Error, &object, condition));
        }
        // The claim has the details of an unannounced address. Only `Unknown`, which means that no speaker is ready,
        // is reported here.
        let unknown = service_condition(service, SERVICE_ANNOUNCED)
            .filter(|announced| announced.status == "Unknown")?;
        return Some(Finding::of_condition(Severity::Error, &object, unknown));
    }
    let decision = decide();
    if let Some(refusal) = decision.refusal {
        let code = refusal.reason.as_str();
        return Some(Finding::reported(Severity::Error, code, object, refusal.message));
    }
    let address = decision.addresses.first()?;
    let message = format!("The controller has not assigned {address} yet.");
    Some(Finding::new(Reason::NotReconciled, object, message))
}

/// Reports a Service's invalid or ignored annotations. `projected` is the Service as the controller reads it.
pub(crate) fn of_annotations(
    key: &ServiceKey,
    service: &Service,
    projected: &request::Service,
) -> Vec<Finding> {
    let mut warnings = annotation::check_service(service, projected);
    // `external_ips` has the same finding with more context.
    warnings.retain(|warning| warning.reason != Reason::ExternalIPIgnored.as_str());
    ignored(&format!("Service {key}"), warnings)
}

fn of_annotation_keys<K: Resource<DynamicType = ()>>(object: &K) -> Vec<Finding> {
    let name = format!("{} {}", K::kind(&()), object.name_any());
    ignored(&name, annotation::check_keys(object))
}

fn ignored(object: &str, warnings: Vec<Warning>) -> Vec<Finding> {
    let finding = |Warning { reason, message }| Finding::reported(Severity::Warning, reason, object, message);
    warnings.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::convert::claim::{ANNOUNCED, CONFLICT};
    use serde_json::json;

    use super::*;
    use crate::finding::reasons;
    use crate::snapshot::fixture::{
        VIP, annotated, claim, condition, conditioned, healthy, merged, node, pool, service, stopped,
        unreachable, web, with,
    };

    #[test]
    fn reports_conditions_with_errors_first() {
        assert_eq!(all(&healthy(), None), []);
        let status =
            |type_, status, reason| json!({"status": {"conditions": [condition(type_, status, reason)]}});
        let snapshot = with(&[
            merged(pool(json!({})), status("Overlap", "True", "NodeAddress")),
            merged(
                service("db", None),
                status(ADDRESS_ASSIGNED, "False", "PoolExhausted"),
            ),
            merged(claim(), status(CONFLICT, "True", "ForeignHost")),
            merged(
                pool(json!({"addresses": 5})),
                json!({"metadata": {"name": "old"}}),
            ),
        ]);
        assert_eq!(
            reasons(&all(&snapshot, None)),
            [
                "ForeignHost",
                "Unreadable",
                "PoolExhausted",
                "NoEndpoints",
                "NodeAddress"
            ]
        );
        assert_eq!(
            reasons(&all(&snapshot, Some("other"))),
            ["Unreadable", "NodeAddress"]
        );
    }

    #[test]
    fn reports_lost_traffic_before_other_findings_of_the_same_severity() {
        let conditions = [
            condition(ADDRESS_ASSIGNED, "True", "Assigned"),
            condition(ferrolb_crds::datapath::CONDITION, "False", "ProxyUnreachable"),
        ];
        let change = json!({
            "metadata": {"annotations": {"ferrolb.io/adress-pool": "home"}},
            "spec": {"externalIPs": ["192.0.2.205"], "loadBalancerSourceRanges": ["10.0.0.0/8"]},
            "status": {"conditions": conditions},
        });
        let mut snapshot = unreachable("n1", &[web(change), service("new", None)]);
        snapshot.installation.workloads.clear();
        let expected = [
            "NodeUnreachable",
            "ExternalIPIgnored",
            "EndpointsUnreachable",
            "NotReconciled",
            "SourceNotAdmitted",
            "ProxyUnreachable",
            "UnknownAnnotation",
            "NotInstalled",
            "NotInstalled",
        ];
        assert_eq!(reasons(&all(&snapshot, None)), expected);
    }

    #[test]
    fn reports_no_stale_condition_once_ferrolb_is_removed() {
        let findings = all(
            &stopped(&[conditioned(claim(), ANNOUNCED, "False", "NoLocalEndpoint")]),
            None,
        );
        assert_eq!(reasons(&findings), ["NotInstalled"]);
        assert_eq!(findings[0].severity, Severity::Error);
        assert!(
            findings[0]
                .fix
                .as_ref()
                .unwrap()
                .contains("kubectl ferrolb setup")
        );
    }

    #[test]
    fn reports_an_address_that_may_have_no_working_owner() {
        let (mut without_claim, mut without_node, mut without_speaker) = (healthy(), healthy(), healthy());
        without_claim.claims.clear();
        without_node.nodes.remove("n1");
        without_speaker.installation.pods.remove(0);
        for (snapshot, reason) in [
            (without_claim, "NoOwner"),
            (without_node, "OwnerNotReady"),
            (without_speaker, "OwnerNotReady"),
            (
                with(&[merged(claim(), json!({"status": {"subnet": null}}))]),
                "OutsideSubnet",
            ),
        ] {
            assert_eq!(reasons(&all(&snapshot, None)), [reason]);
        }
        let mut dead = with(&[merged(node("n1"), json!({"status": {"conditions": []}}))]);
        dead.installation.workloads[1].desired = 2;
        assert_eq!(
            reasons(&all(&dead, None)),
            ["NodeNotReady", "PodsNotReady", "OwnerNotReady"]
        );
    }

    #[test]
    fn asks_the_allocator_about_services_without_a_condition() {
        let foreign = merged(
            service("foreign", None),
            json!({"spec": {"loadBalancerClass": "example.com/lb"}}),
        );
        let mut snapshot = with(&[service("new", None), foreign]);
        assert_eq!(reasons(&all(&snapshot, None)), ["NotReconciled", "OtherClass"]);
        snapshot.pools.clear();
        assert_eq!(reasons(&all(&snapshot, None)), ["NoPool", "OtherClass"]);
        let served = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.77"}]}}});
        for name in ["new", "foreign"] {
            snapshot.add(&merged(service(name, None), served.clone()));
        }
        assert_eq!(all(&snapshot, None), []);
    }

    #[test]
    fn an_address_of_a_pool_without_advertisements_is_only_a_warning() {
        let silent = json!({"status": {"conditions": [condition(ANNOUNCED, "False", "NoAdvertisement")]}});
        for (spec, severity) in [
            (json!({}), Severity::Error),
            (json!({"layer2": []}), Severity::Warning),
        ] {
            let snapshot = with(&[pool(spec), merged(claim(), silent.clone())]);
            assert_eq!(all(&snapshot, None)[0].severity, severity);
        }
        let external = json!({"metadata": {"annotations": {"ferrolb.io/advertised-externally": "true"}}});
        let external = merged(pool(json!({"layer2": []})), external);
        assert_eq!(all(&with(&[external, merged(claim(), silent)]), None), []);
    }

    #[test]
    fn reports_misspelled_annotations_on_every_kind() {
        for (object, key) in [
            (service("web", Some(VIP)), "metallb.io/loadBalancerIP"),
            (node("n1"), "ferrolb.io/drian"),
            (pool(json!({})), "ferrolb.io/re-balance"),
            (claim(), "ferrolb.io/moveTo"),
        ] {
            let snapshot = with(&[annotated(object, key, "x")]);
            assert_eq!(reasons(&all(&snapshot, None)), ["UnknownAnnotation"], "{key}");
        }
    }
}
