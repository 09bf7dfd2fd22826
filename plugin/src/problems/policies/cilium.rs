//! Reads the ingress rules of CiliumNetworkPolicies and CiliumClusterwideNetworkPolicies.

use ferrolb_core::k8s::selector::{Requirement, Selector};
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::api::networking::v1::NetworkPolicyPort;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde::Deserialize;
use serde_json::Value;

use super::{Policy, Rule, Source};
use crate::manifests::{items, text};

/// The label by which Cilium's selectors test a pod's namespace.
pub(super) const NAMESPACE_LABEL: &str = "io.kubernetes.pod.namespace";
pub(super) const ANY_PROTOCOL: &str = "ANY";

/// The policies in the object's `spec` and `specs` that can select pods of `namespace`.
pub(super) fn policies(object: &DynamicObject, namespace: &str) -> Vec<Policy> {
    let kind = match object.namespace() {
        Some(own) if own != namespace => return Vec::new(),
        Some(_) => "CiliumNetworkPolicy",
        None => "CiliumClusterwideNetworkPolicy",
    };
    let specs = object
        .data
        .get("spec")
        .into_iter()
        .chain(items(&object.data, "/specs"));
    let policies = specs.filter_map(|spec| {
        let rules = items(spec, "/ingress");
        let has_rules = !rules.is_empty() || !items(spec, "/ingressDeny").is_empty();
        Some(Policy {
            name: format!("{kind} {}", object.name_any()),
            // A policy for the host firewall has a `nodeSelector` instead.
            pods: pods(spec.get("endpointSelector")?)?,
            isolates: has_rules && spec.pointer("/enableDefaultDeny/ingress") != Some(&Value::Bool(false)),
            rules: rules.iter().map(rule).collect(),
        })
    });
    policies.collect()
}

/// The selector, without the prefixes that name the source of a label.
fn pods(written: &Value) -> Option<Selector> {
    let mut pods = selector(&LabelSelector::deserialize(written).ok()?);
    for requirement in &mut pods.requirements {
        if let Requirement::In(key, _)
        | Requirement::NotIn(key, _)
        | Requirement::Exists(key)
        | Requirement::DoesNotExist(key) = requirement
            && let Some(("k8s" | "any", name)) = key.split_once(':')
        {
            *key = name.to_owned();
        }
    }
    Some(pods)
}

fn rule(written: &Value) -> Rule {
    let mut sources = Vec::new();
    for entity in items(written, "/fromEntities").iter().filter_map(Value::as_str) {
        match entity {
            "all" => sources.push(Source::Anyone),
            "world" | "world-ipv4" | "world-ipv6" => sources.push(Source::World),
            "cluster" | "remote-node" => sources.push(Source::OtherNodes),
            _ => {}
        }
    }
    let cidrs = items(written, "/fromCIDR").iter().filter_map(Value::as_str);
    let sets = items(written, "/fromCIDRSet")
        .iter()
        .map(|set| text(set, "/cidr"));
    sources.extend(cidrs.chain(sets).map(Source::of_cidr));
    if !items(written, "/fromNodes").is_empty() {
        sources.push(Source::OtherNodes);
    }
    let to_ports = items(written, "/toPorts");
    let mut fields = written.as_object().into_iter().flatten();
    // A rule with only ports admits every source, whereas an empty one admits nothing.
    if !to_ports.is_empty() && !fields.any(|(name, _)| name.starts_with("from")) {
        sources.push(Source::Anyone);
    }
    let ports = Vec::from_iter(to_ports.iter().flat_map(|entry| items(entry, "/ports")).map(port));
    let is_for_all_ports = ports.is_empty() && items(written, "/icmps").is_empty();
    Rule {
        sources,
        ports: (!is_for_all_ports).then_some(ports),
    }
}

/// Port 0 stands for all ports, and a name for any.
fn port(written: &Value) -> NetworkPolicyPort {
    let number = text(written, "/port").parse().ok().filter(|number| *number != 0);
    let end = written.get("endPort").and_then(|end| i32::deserialize(end).ok());
    let protocol = written.get("protocol").and_then(Value::as_str);
    NetworkPolicyPort {
        port: number.map(IntOrString::Int),
        end_port: end.filter(|end| *end != 0),
        protocol: Some(protocol.unwrap_or(ANY_PROTOCOL).to_owned()),
    }
}
