//! Finds settings that drop a Service's traffic. They may be intended, so they get warnings.

use std::net::IpAddr;

use ferrolb_core::k8s::selector::{Labels, Requirement};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::range::AddressRange;
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use crate::finding::{Finding, Reason};
use crate::output::list;
use crate::snapshot::service::{protocol, target_port};
use crate::snapshot::{self, Snapshot};

const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";

pub(super) fn check(
    snapshot: &Snapshot,
    key: &ServiceKey,
    service: &Service,
) -> impl Iterator<Item = Finding> {
    let mut addresses = snapshot::ingress(service).into_iter();
    let ranges = addresses.find_map(|address| {
        let lan = snapshot.subnet(address)?;
        of_source_ranges(
            key,
            service,
            lan.parse().ok()?,
            &format!("the hosts of its own subnet, {lan}"),
        )
    });
    [
        of_proxy_name(key, service),
        ranges,
        of_policies(snapshot, key, service),
    ]
    .into_iter()
    .flatten()
}

/// Reports source ranges that admit none of `clients`. As in kube-proxy, a family without ranges is unrestricted.
fn of_source_ranges(
    key: &ServiceKey,
    service: &Service,
    clients: AddressRange,
    name: &str,
) -> Option<Finding> {
    let entries = service.spec.as_ref()?.load_balancer_source_ranges.as_ref()?;
    let ranges = entries
        .iter()
        .filter_map(|entry| entry.parse::<AddressRange>().ok());
    let mut ranges = ranges
        .filter(|range| range.family() == clients.family())
        .peekable();
    let is_unrestricted = ranges.peek().is_none();
    if is_unrestricted
        || ranges.any(|range| range.first() <= clients.last() && clients.first() <= range.last())
    {
        return None;
    }
    let message =
        format!("spec.loadBalancerSourceRanges does not admit {name}, so those connections time out.");
    Some(Finding::new(
        Reason::SourceNotAdmitted,
        format!("Service {key}"),
        message,
    ))
}

pub(crate) fn of_client(key: &ServiceKey, service: &Service, client: IpAddr) -> Option<Finding> {
    let name = format!("this machine's address, {client}");
    of_source_ranges(key, service, AddressRange::single(client), &name)
}

fn of_proxy_name(key: &ServiceKey, service: &Service) -> Option<Finding> {
    let name = service.labels().get(PROXY_NAME)?;
    let message = format!("kube-proxy ignores it, because it has the label {PROXY_NAME}={name}.");
    Some(Finding::new(
        Reason::OtherServiceProxy,
        format!("Service {key}"),
        message,
    ))
}

/// Reports a port that NetworkPolicies certainly close to clients outside the cluster. Of the pods' labels, only
/// those in the Service's selector are known, so a policy that depends on other labels may or may not apply.
fn of_policies(snapshot: &Snapshot, key: &ServiceKey, service: &Service) -> Option<Finding> {
    let spec = service.spec.as_ref()?;
    let labels = spec.selector.as_ref().filter(|labels| !labels.is_empty())?;
    let mut isolating = Vec::new();
    let mut rules = Vec::new();
    for policy in snapshot.policies.get(key.namespace())? {
        let applies = restricts_ingress(policy, labels);
        let certainly_applies = applies == Some(true);
        let may_apply = applies != Some(false);
        if certainly_applies {
            isolating.push(policy.name_any());
        }
        if may_apply {
            rules.extend(policy.spec.iter().flat_map(|spec| spec.ingress.iter().flatten()));
        }
    }
    if isolating.is_empty() {
        return None;
    }
    let mut ports = spec.ports.iter().flatten();
    let port = ports.find(|port| !rules.iter().any(|rule| may_admit(rule, port)))?;
    let target = format!("{}/{}", target_port(port), protocol(port));
    let message = format!(
        "Its pods are selected by the NetworkPolicy {}, and no rule admits clients outside the cluster to their port {target}.",
        list(isolating)
    );
    let fix = format!(
        "Add an ingress rule for port {target}, with an ipBlock for the clients and the nodes, or without `from`."
    );
    Some(Finding::new(Reason::NetworkPolicy, format!("Service {key}"), message).with_fix(fix))
}

/// Whether a policy applies to traffic to the pods that have these labels. `None` if their other labels decide.
fn restricts_ingress(policy: &NetworkPolicy, labels: &Labels) -> Option<bool> {
    let spec = policy.spec.as_ref()?;
    if spec
        .policy_types
        .as_ref()
        .is_some_and(|types| !types.iter().any(|direction| direction == "Ingress"))
    {
        return Some(false);
    }
    let mut known = spec.pod_selector.as_ref().map(selector).unwrap_or_default();
    let count = known.requirements.len();
    known.requirements.retain(|requirement| match requirement {
        Requirement::In(key, _)
        | Requirement::NotIn(key, _)
        | Requirement::Exists(key)
        | Requirement::DoesNotExist(key) => labels.contains_key(key),
        Requirement::Invalid => true,
    });
    if !known.matches(labels) {
        return Some(false);
    }
    let are_all_known = known.requirements.len() == count;
    if are_all_known { Some(true) } else { None }
}

fn may_admit(rule: &NetworkPolicyIngressRule, port: &ServicePort) -> bool {
    let peers = rule.from.as_deref().unwrap_or_default();
    let ports = rule.ports.as_deref().unwrap_or_default();
    let admits_outside = peers.is_empty() || peers.iter().any(|peer| peer.ip_block.is_some());
    let admits_port = ports.is_empty() || ports.iter().any(|admitted| may_cover(admitted, port));
    admits_outside && admits_port
}

/// Whether a policy's port may include a Service's target port. A named port may stand for any number.
fn may_cover(admitted: &NetworkPolicyPort, port: &ServicePort) -> bool {
    let is_same_protocol = admitted.protocol.as_deref().unwrap_or("TCP") == protocol(port);
    is_same_protocol
        && match (&admitted.port, &port.target_port) {
            (Some(IntOrString::Int(first)), Some(IntOrString::Int(target))) => {
                (*first..=admitted.end_port.unwrap_or(*first)).contains(target)
            }
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::snapshot::fixture::{VIP, merged, service, with};

    fn reasons(change: Value, policies: &[Value]) -> Vec<String> {
        let mut snapshot = with(&[merged(service("web", Some(VIP)), change)]);
        for spec in policies {
            let metadata = json!({"namespace": "default", "name": "policy"});
            snapshot.add(&json!({"kind": "NetworkPolicy", "metadata": metadata, "spec": spec}));
        }
        let (key, service) = snapshot.services.first_key_value().unwrap();
        check(&snapshot, key, service).map(|it| it.reason).collect()
    }

    #[test]
    fn warns_about_source_ranges_that_exclude_the_whole_lan() {
        for (ranges, count) in [
            (json!([]), 0),
            (json!(["10.0.0.0/8", " 192.0.2.64/26"]), 0),
            (json!(["0.0.0.0/0"]), 0),
            (json!(["fd00::/8"]), 0),
            (json!(["10.0.0.0/8", "192.0.3.0/24"]), 1),
        ] {
            let found = reasons(json!({"spec": {"loadBalancerSourceRanges": ranges}}), &[]);
            assert_eq!(found, vec!["SourceNotAdmitted"; count], "{ranges}");
        }
    }

    #[test]
    fn warns_about_a_service_that_kube_proxy_ignores() {
        let labeled = json!({"metadata": {"labels": {PROXY_NAME: "other"}}});
        assert_eq!(reasons(labeled, &[]), ["OtherServiceProxy"]);
    }

    #[test]
    fn warns_only_if_the_policies_certainly_admit_no_external_client() {
        let deny = || json!({"podSelector": {}, "policyTypes": ["Ingress"]});
        let of = |key: &str, value: &str, rules: Value| json!({"podSelector": {"matchLabels": {key: value}}, "ingress": rules});
        let web = |rule: Value| of("app", "web", json!([rule]));
        for (policies, count) in [
            (vec![deny()], 1),
            (vec![json!({"podSelector": {}, "policyTypes": ["Egress"]})], 0),
            (vec![of("app", "db", json!([]))], 0),
            (vec![of("tier", "front", json!([]))], 0),
            (vec![deny(), of("tier", "front", json!([{}]))], 0),
            (vec![deny(), of("app", "db", json!([{}]))], 1),
            (vec![web(json!({"from": [{"podSelector": {}}]}))], 1),
            (
                vec![web(json!({"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}))],
                0,
            ),
            (vec![web(json!({"ports": [{"port": 80}]}))], 1),
            (
                vec![web(json!({"ports": [{"port": 8080, "protocol": "UDP"}]}))],
                1,
            ),
            (vec![web(json!({"ports": [{"port": 8000, "endPort": 8080}]}))], 0),
            (vec![web(json!({"ports": [{"port": "http"}]}))], 0),
        ] {
            let found = reasons(json!({"spec": {"selector": {"app": "web"}}}), &policies);
            assert_eq!(found, vec!["NetworkPolicy"; count], "{policies:?}");
        }
    }
}
