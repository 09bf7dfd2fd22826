//! Finds network policies that keep clients outside the cluster from a Service's pods.
//!
//! Of the pods' labels, only those in the Service's selector are known, so a policy that depends on other labels may
//! or may not apply. A finding needs a policy that certainly isolates the pods, and no rule that may admit the clients.

mod cilium;

use ferrolb_core::k8s::selector::{Labels, Requirement, Selector};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use crate::finding::{Finding, Reason};
use crate::output::{list, shell_word};
use crate::snapshot::Snapshot;
use crate::snapshot::cilium::Cilium;
use crate::snapshot::service::{self, is_local, is_steered, protocol, target_port};

/// The ingress part of a policy of Kubernetes or Cilium.
struct Policy {
    /// Kind and name.
    name: String,
    pods: Selector,
    /// Whether the selected pods accept only what a rule of any policy admits.
    isolates: bool,
    rules: Vec<Rule>,
}

struct Rule {
    /// Without the pods that the rule admits.
    sources: Vec<Source>,
    /// `None` for all ports.
    ports: Option<Vec<NetworkPolicyPort>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Anyone,
    /// All addresses outside the cluster.
    World,
    /// Some addresses.
    Range,
    OtherNodes,
}

/// The policies of one Service's pods.
struct Access {
    /// The names of the policies that certainly isolate the pods.
    isolating: Vec<String>,
    /// The rules that may apply to them.
    rules: Vec<Rule>,
}

pub(super) fn check(snapshot: &Snapshot, key: &ServiceKey, service: &Service) -> Option<Finding> {
    let access = Access::of(snapshot, key, service)?;
    let policies = list(&access.isolating);
    let target = |port| format!("{}/{}", target_port(port), protocol(port));
    let finding = |message| Finding::new(Reason::NetworkPolicy, format!("Service {key}"), message);
    let ports = service::ports(service);
    if let Some(port) = ports.iter().find(|port| !access.admits_clients(port)) {
        let target = target(port);
        let message = format!(
            "Its pods are selected by the {policies}, and no rule admits clients outside the cluster to their port {target}."
        );
        return Some(finding(message).with_fix(format!(
            "Add an ingress rule for port {target}, with an ipBlock for the clients and the nodes, or without `from`."
        )));
    }
    let is_blocked_after_snat = |port: &&ServicePort| {
        snat(snapshot, service, port).is_some_and(|cilium| !access.admits_after_snat(cilium, port))
    };
    let target = target(ports.iter().find(is_blocked_after_snat)?);
    let message = format!(
        "The {policies} admits clients to port {target} only while the address is on the pod's own node, because Cilium's SNAT hides a client's address from pods on other nodes."
    );
    Some(finding(message).with_fix(format!(
        r#"Use the datapath, if `kubectl ferrolb setup` offers it, or else policy Local: kubectl -n {} patch service {} -p '{{"spec":{{"externalTrafficPolicy":"Local"}}}}'"#,
        shell_word(key.namespace()),
        shell_word(key.name())
    )))
}

/// Whether clients reach a port of the Service only because Cilium replaces their address with a node's.
pub(crate) fn admit_only_snat(snapshot: &Snapshot, key: &ServiceKey, service: &Service) -> bool {
    let Some(access) = Access::of(snapshot, key, service) else {
        return false;
    };
    service::ports(service).iter().any(|port| {
        !access.admits_clients(port)
            && snat(snapshot, service, port).is_some_and(|cilium| access.admits_after_snat(cilium, port))
    })
}

/// Cilium, if it replaces the client's address when it forwards this port to a pod on another node.
fn snat<'a>(snapshot: &'a Snapshot, service: &Service, port: &ServicePort) -> Option<&'a Cilium> {
    let cilium = snapshot.cilium.as_ref()?;
    if cilium.replaces_kube_proxy() != Some(true) || snapshot.nodes.len() < 2 {
        return None;
    }
    if is_local(service) || is_steered(service) {
        return None;
    }
    let uses_snat = match service.annotations().get("service.cilium.io/forwarding-mode") {
        Some(mode) if cilium.is_enabled("bpf-lb-mode-annotation") => mode != "dsr",
        _ => cilium.uses_snat(protocol(port)),
    };
    uses_snat.then_some(cilium)
}

impl Access {
    /// `None` unless the pods are certainly isolated, and all policies are known.
    fn of(snapshot: &Snapshot, key: &ServiceKey, service: &Service) -> Option<Self> {
        let mut labels = service.spec.as_ref()?.selector.clone()?;
        if labels.is_empty() {
            return None;
        }
        let of_kubernetes = snapshot.policies.get(key.namespace()).into_iter().flatten();
        let mut policies = Vec::from_iter(of_kubernetes.filter_map(Policy::of_kubernetes));
        if let Some(cilium) = &snapshot.cilium {
            if cilium.setting("enable-policy") == Some("never") {
                return None;
            }
            labels.insert(cilium::NAMESPACE_LABEL.to_owned(), key.namespace().to_owned());
            let objects = cilium.policies.as_ref()?.iter();
            policies.extend(objects.flat_map(|object| cilium::policies(object, key.namespace())));
        }
        let mut isolating = Vec::new();
        let mut rules = Vec::new();
        for policy in policies {
            let applies = selects(policy.pods, &labels);
            if applies == Some(true) && policy.isolates {
                isolating.push(policy.name);
            }
            if applies != Some(false) {
                rules.extend(policy.rules);
            }
        }
        isolating.dedup();
        (!isolating.is_empty()).then_some(Self { isolating, rules })
    }

    /// Whether a pod may accept a client whose address it sees.
    fn admits_clients(&self, port: &ServicePort) -> bool {
        self.admits(port, &[Source::Anyone, Source::World, Source::Range])
    }

    /// Cilium's tunnel tells the pod's node that a connection is from outside the cluster. Without a tunnel, it seems
    /// to be from the forwarding node, which by default no range matches.
    fn admits_after_snat(&self, cilium: &Cilium, port: &ServicePort) -> bool {
        let match_mode = cilium.setting("policy-cidr-match-mode").unwrap_or_default();
        if cilium.uses_tunnel() {
            self.admits(port, &[Source::Anyone, Source::World])
        } else if match_mode.contains("nodes") {
            self.admits(
                port,
                &[Source::Anyone, Source::OtherNodes, Source::World, Source::Range],
            )
        } else {
            self.admits(port, &[Source::Anyone, Source::OtherNodes])
        }
    }

    fn admits(&self, port: &ServicePort, sources: &[Source]) -> bool {
        self.rules.iter().any(|rule| {
            let covers = |ports: &Vec<_>| ports.iter().any(|admitted| may_cover(admitted, port));
            rule.sources.iter().any(|source| sources.contains(source))
                && rule.ports.as_ref().is_none_or(covers)
        })
    }
}

impl Policy {
    /// `None` if the policy is only for egress.
    fn of_kubernetes(policy: &NetworkPolicy) -> Option<Self> {
        let spec = policy.spec.as_ref()?;
        let types = spec.policy_types.as_ref();
        if types.is_some_and(|types| !types.iter().any(|direction| direction == "Ingress")) {
            return None;
        }
        Some(Self {
            name: format!("NetworkPolicy {}", policy.name_any()),
            pods: spec.pod_selector.as_ref().map(selector).unwrap_or_default(),
            isolates: true,
            rules: spec.ingress.iter().flatten().map(Rule::of_kubernetes).collect(),
        })
    }
}

impl Rule {
    fn of_kubernetes(rule: &NetworkPolicyIngressRule) -> Self {
        let peers = rule.from.as_deref().unwrap_or_default();
        let blocks = peers.iter().filter_map(|peer| peer.ip_block.as_ref());
        let mut sources = Vec::from_iter(blocks.map(|block| Source::of_cidr(&block.cidr)));
        if peers.is_empty() {
            sources.push(Source::Anyone);
        }
        Self {
            sources,
            ports: rule.ports.clone().filter(|ports| !ports.is_empty()),
        }
    }
}

impl Source {
    fn of_cidr(cidr: &str) -> Self {
        if cidr.ends_with("/0") {
            Self::World
        } else {
            Self::Range
        }
    }
}

/// Whether a selector matches the pods that have these labels. `None` if their other labels decide.
fn selects(mut selector: Selector, labels: &Labels) -> Option<bool> {
    let count = selector.requirements.len();
    selector.requirements.retain(|requirement| match requirement {
        Requirement::In(key, _)
        | Requirement::NotIn(key, _)
        | Requirement::Exists(key)
        | Requirement::DoesNotExist(key) => labels.contains_key(key),
        Requirement::Invalid => true,
    });
    if !selector.matches(labels) {
        return Some(false);
    }
    let are_all_known = selector.requirements.len() == count;
    if are_all_known { Some(true) } else { None }
}

/// Whether a policy's port may include a Service's target port. A named port may stand for any number.
fn may_cover(admitted: &NetworkPolicyPort, port: &ServicePort) -> bool {
    let admitted_protocol = admitted.protocol.as_deref().unwrap_or("TCP");
    [protocol(port), cilium::ANY_PROTOCOL].contains(&admitted_protocol)
        && match (&admitted.port, &port.target_port) {
            (Some(IntOrString::Int(first)), Some(IntOrString::Int(target))) => {
                (*first..=admitted.end_port.unwrap_or(*first)).contains(target)
            }
            _ => true,
        }
}

#[cfg(test)]
mod tests;
