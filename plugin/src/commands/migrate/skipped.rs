//! Reports objects in files that look like configuration but are not converted.

use serde_json::Value;

use super::product::{Product, is_near};
use super::unknown::Names;
use super::{cilium, kube_vip, metallb};
use crate::finding::{Finding, Reason};
use crate::manifests::placeholder::Placeholder;
use crate::manifests::{Manifest, text};

const ALL: [&Product; 3] = [&metallb::PRODUCT, &kube_vip::PRODUCT, &cilium::PRODUCT];

pub(super) fn check(product: &Product, objects: &[Manifest]) -> Vec<Finding> {
    let others = ALL.into_iter().filter(|other| other.name != product.name);
    let mut findings: Vec<_> = others.filter_map(|other| other_product(other, objects)).collect();
    for object in objects {
        findings.extend(
            wrong_type(product, object)
                .or_else(|| embedded(product, object))
                .or_else(|| encrypted(object))
                .or_else(|| unknown_kind(product, object)),
        );
    }
    findings
}

fn other_product(other: &Product, objects: &[Manifest]) -> Option<Finding> {
    let object = objects.iter().find(|object| (other.has_pools)(object))?;
    let message = format!(
        "It is {}'s configuration, and is not converted by this command.",
        other.title
    );
    let finding = Finding::new(Reason::OtherProduct, object.describe(), message);
    Some(finding.with_fix(format!("Run `kubectl ferrolb migrate {}`.", other.name)))
}

/// An object whose kind or API group is nearly that of a pool or an advertisement.
fn wrong_type(product: &Product, object: &Manifest) -> Option<Finding> {
    let group = object.group();
    let kind = object.kind();
    let intended = product.kinds.iter().find(|known| is_near(known, kind))?;
    let is_related = group.is_empty() || group.contains(product.name);
    if !is_related || object.is(product.group, intended) {
        return None;
    }
    let api_version = text(&object.value, "/apiVersion");
    let message = format!("The kind {kind} with the apiVersion {api_version:?} does not exist.");
    Some(
        Finding::new(Reason::UnknownKind, object.describe(), message).with_fix(format!(
            "Use the kind {intended} of the API group {}.",
            product.group
        )),
    )
}

/// An object whose API group is read, but has no such kind. MetalLB's reader checks its own group.
fn unknown_kind(product: &Product, object: &Manifest) -> Option<Finding> {
    let api_version = text(&object.value, "/apiVersion");
    let kind = object.kind();
    let known = Names(match object.group() {
        "" if api_version == "v1" => {
            "Binding ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume* Pod PodTemplate \
             ReplicationController ResourceQuota Secret Service ServiceAccount"
        }
        "apps" => "ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet",
        "helm.toolkit.fluxcd.io" => "HelmRelease",
        "helm.cattle.io" => "HelmChart HelmChartConfig ProjectHelmChart",
        "argoproj.io" => {
            "Analysis* AppProject Application ApplicationSet ArgoCD* Cluster* CronWorkflow Event* Experiment Rollout* \
             Sensor Workflow*"
        }
        group @ "cilium.io" if group == product.group => {
            "CiliumBGPAdvertisement CiliumBGPClusterConfig CiliumBGPNode* CiliumBGPPeerConfig CiliumBGPPeeringPolicy \
             CiliumCIDRGroup CiliumClusterwide* CiliumEgress* CiliumEndpoint* CiliumEnvoyConfig CiliumExternalWorkload \
             CiliumGatewayClassConfig CiliumIdentity CiliumL2AnnouncementPolicy CiliumLoadBalancerIPPool \
             CiliumLocalRedirectPolicy CiliumNetworkPolicy CiliumNode* CiliumPodIPPool TracingPolicy*"
        }
        _ => return None,
    });
    // A Chart.yaml or a kubeconfig has an apiVersion too, but no metadata.
    if object.value.get("metadata").is_none() || known.contains(kind) {
        return None;
    }
    let message = match kind {
        "" => "It has no kind, so it is not read.".to_owned(),
        _ => format!("The kind {kind} is unknown in {api_version}, so it is not read."),
    };
    Some(
        Finding::new(Reason::NotRead, object.describe(), message)
            .with_fix("Check the spelling of its kind and apiVersion."),
    )
}

/// Reports an object that SOPS has encrypted, which can hide its kind or a ConfigMap's text. Secrets define no
/// pools, so they do not count.
fn encrypted(object: &Manifest) -> Option<Finding> {
    if !object.value.get("sops").is_some_and(Value::is_object) || object.kind() == "Secret" {
        return None;
    }
    Some(
        Finding::new(
            Reason::NotRead,
            object.describe(),
            "Its encrypted values are not read.",
        )
        .with_fix(format!("{}.", Placeholder::Encrypted.fix())),
    )
}

/// An object inside another, as in a chart's `extraObjects`, a patch or Talos's `inlineManifests`.
fn embedded(product: &Product, object: &Manifest) -> Option<Finding> {
    if object.group() == product.group || object.is_kustomization() {
        return None;
    }
    let mut fields = object
        .value
        .as_object()?
        .iter()
        .filter(|(key, _)| *key != "metadata");
    let kind = fields.find_map(|(key, field)| find_kind(product.kinds, key, field))?;
    let message = format!("It contains or patches an object of the kind {kind}, which is not read there.");
    let finding = Finding::new(Reason::NotRead, object.describe_at(kind), message);
    Some(finding.with_fix("Pipe the rendered manifests into -f -, or run without -f."))
}

/// Searches `value`, the content of the field `key`, for an object of one of these kinds. The object may be nested,
/// be YAML inside a string, or be the `target` of a patch.
fn find_kind(kinds: &[&'static str], key: &str, value: &Value) -> Option<&'static str> {
    let kind = |name: &str| kinds.iter().copied().find(|known| *known == name);
    match value {
        Value::String(text) => text
            .lines()
            .find_map(|line| kind(line.trim().strip_prefix("kind: ")?)),
        Value::Array(items) => items.iter().find_map(|item| find_kind(kinds, key, item)),
        Value::Object(fields) => {
            let is_object = key == "target" || fields.contains_key("metadata");
            if is_object
                && let Some(name) = fields.get("kind").and_then(Value::as_str)
                && let Some(own) = kind(name)
            {
                return Some(own);
            }
            fields
                .iter()
                .find_map(|(key, field)| find_kind(kinds, key, field))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}
