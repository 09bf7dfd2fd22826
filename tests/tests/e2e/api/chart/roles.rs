//! Least-privilege RBAC for the controller and the speaker.
//!
//! Update these lists when adding or removing an API call.

use std::collections::BTreeSet;

use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use k8s_openapi::api::authorization::v1::{ResourceRule, SelfSubjectRulesReview, SelfSubjectRulesReviewSpec};
use k8s_openapi::api::rbac::v1::PolicyRule;
use kube::Api;
use kube::api::PostParams;
use serde_json::Value;

use super::{client_with, install, render};

/// The controller's cluster-wide permissions.
const CONTROLLER: [&str; 25] = [
    // Services are watched, and read directly when the cache may be stale.
    "get services",
    "list services",
    "watch services",
    "patch services/status",
    "list namespaces",
    "watch namespaces",
    "list nodes",
    "watch nodes",
    "get addressclaims.ferrolb.io",
    "list addressclaims.ferrolb.io",
    "watch addressclaims.ferrolb.io",
    "create addressclaims.ferrolb.io",
    "patch addressclaims.ferrolb.io",
    "delete addressclaims.ferrolb.io",
    "patch addressclaims/status.ferrolb.io",
    "list addresspools.ferrolb.io",
    "watch addresspools.ferrolb.io",
    "patch addresspools/status.ferrolb.io",
    "list bgppeers.ferrolb.io",
    "watch bgppeers.ferrolb.io",
    "list bgpadvertisements.ferrolb.io",
    "watch bgpadvertisements.ferrolb.io",
    "list nodestates.ferrolb.io",
    "watch nodestates.ferrolb.io",
    "create events.events.k8s.io",
];

/// The controller's additional permissions in its own namespace.
const CONTROLLER_AT_HOME: [&str; 10] = [
    "create leases.coordination.k8s.io",
    "get leases.coordination.k8s.io called ferrolb-controller",
    "update leases.coordination.k8s.io called ferrolb-controller",
    "create secrets",
    "list secrets called ferrolb-gossip",
    "watch secrets called ferrolb-gossip",
    "list daemonsets.apps",
    "watch daemonsets.apps",
    "list pods",
    "watch pods",
];

/// The controller's additional permissions in kube-system, to find the control plane VIP.
const CONTROLLER_PODS: [&str; 2] = ["list pods", "watch pods"];

/// The speaker's cluster-wide permissions.
const SPEAKER: [&str; 17] = [
    // Read live after a conflict.
    "get addressclaims.ferrolb.io",
    "list addressclaims.ferrolb.io",
    "watch addressclaims.ferrolb.io",
    "patch addressclaims/status.ferrolb.io",
    "list addresspools.ferrolb.io",
    "watch addresspools.ferrolb.io",
    "list bgppeers.ferrolb.io",
    "watch bgppeers.ferrolb.io",
    "list bgpadvertisements.ferrolb.io",
    "watch bgpadvertisements.ferrolb.io",
    "get nodestates.ferrolb.io",
    "create nodestates.ferrolb.io",
    "update nodestates.ferrolb.io",
    "list nodes",
    "watch nodes",
    "list endpointslices.discovery.k8s.io",
    "watch endpointslices.discovery.k8s.io",
];

/// The speaker's additional permissions in its own namespace, without the datapath.
const SPEAKER_AT_HOME: [&str; 3] = [
    "list pods",
    "list secrets called ferrolb-bgp",
    "watch secrets called ferrolb-bgp",
];

#[test]
fn chart_grants_only_required_permissions() {
    let rendered = render(&["--set=controller.watchControlPlane=true"]).unwrap();
    let roles = [
        ("ClusterRole", "ferrolb-controller", words(&CONTROLLER)),
        ("Role", "ferrolb-controller", words(&CONTROLLER_AT_HOME)),
        ("Role", "ferrolb-controller-pods", words(&CONTROLLER_PODS)),
        ("ClusterRole", "ferrolb-speaker", words(&SPEAKER)),
        ("Role", "ferrolb-speaker", words(&SPEAKER_AT_HOME)),
    ];
    for (kind, name, expected) in &roles {
        assert_eq!(granted(&rendered, kind, name), *expected, "{kind} {name}");
    }
    let count =
        rendered.matches("\nkind: ClusterRole\n").count() + rendered.matches("\nkind: Role\n").count();
    assert_eq!(count, roles.len(), "unexpected number of roles");

    let own_secret = render(&["--set", "gossip.existingSecret=mine"]).unwrap();
    let mut without = words(&CONTROLLER_AT_HOME);
    without.retain(|permission| !permission.contains("secrets"));
    assert_eq!(granted(&own_secret, "Role", "ferrolb-controller"), without);
}

#[test]
fn proxy_reads_its_inputs_and_writes_only_leases() {
    let rendered = render(&["--set=datapath.enabled=true"]).unwrap();
    let inputs = [
        "nodes",
        "services",
        "endpointslices.discovery.k8s.io",
        "addressclaims.ferrolb.io",
        "addresspools.ferrolb.io",
        "bgppeers.ferrolb.io",
        "bgpadvertisements.ferrolb.io",
    ];
    let reads = inputs
        .iter()
        .flat_map(|input| [format!("list {input}"), format!("watch {input}")]);
    assert_eq!(
        granted(&rendered, "ClusterRole", "ferrolb-proxy"),
        reads.collect()
    );
    let mut leases = vec![
        "list leases.coordination.k8s.io",
        "watch leases.coordination.k8s.io",
        "create leases.coordination.k8s.io",
        "patch leases.coordination.k8s.io",
        "get daemonsets.apps called ferrolb-proxy",
        "list pods",
    ];
    assert_eq!(granted(&rendered, "Role", "ferrolb-proxy"), words(&leases));
    let speaker = [&leases[..2], &SPEAKER_AT_HOME].concat();
    assert_eq!(granted(&rendered, "Role", "ferrolb-speaker"), words(&speaker));
    let openshift = render(&["--set=datapath.enabled=true,openshift=true"]).unwrap();
    leases.push("delete leases.coordination.k8s.io");
    assert_eq!(granted(&openshift, "Role", "ferrolb-proxy"), words(&leases));
}

/// Also shows that `helm install` enables `controller.watchControlPlane` by default.
#[tokio::test(flavor = "multi_thread")]
async fn api_server_allows_only_required_permissions() {
    let lab = install(&[]).await;
    let controller_at_home = [&CONTROLLER[..], &CONTROLLER_AT_HOME].concat();
    let controller_in_system = [&CONTROLLER[..], &CONTROLLER_PODS].concat();
    let speaker_at_home = [&SPEAKER[..], &SPEAKER_AT_HOME].concat();
    for (account, namespace, expected) in [
        ("ferrolb-controller", chart::NAMESPACE, words(&controller_at_home)),
        ("ferrolb-controller", "kube-system", words(&controller_in_system)),
        ("ferrolb-controller", "default", words(&CONTROLLER)),
        ("ferrolb-speaker", chart::NAMESPACE, words(&speaker_at_home)),
        ("ferrolb-speaker", "kube-system", words(&SPEAKER)),
    ] {
        let everybody = allowed(&lab, "default", namespace).await;
        assert!(
            everybody.iter().all(|rule| rule.contains("selfsubject")),
            "the default account should only have self-review permissions: {everybody:?}"
        );
        let ours = allowed(&lab, account, namespace).await;
        let beside: BTreeSet<_> = ours.difference(&everybody).cloned().collect();
        assert_eq!(beside, expected, "{account} in {namespace}");
    }
}

/// Returns a ServiceAccount's effective permissions in a namespace.
async fn allowed(lab: &Lab, account: &str, namespace: &str) -> BTreeSet<String> {
    let reviews: Api<SelfSubjectRulesReview> = Api::all(client_with(lab, account, &[]).await);
    let review = SelfSubjectRulesReview {
        spec: SelfSubjectRulesReviewSpec {
            namespace: Some(namespace.to_owned()),
        },
        ..SelfSubjectRulesReview::default()
    };
    let review = reviews.create(&PostParams::default(), &review).await.unwrap();
    let rules = review.status.expect("an answer").resource_rules;
    let rules = rules.into_iter().map(|rule| {
        let ResourceRule {
            api_groups,
            resource_names,
            resources,
            verbs,
        } = rule;
        PolicyRule {
            api_groups,
            resource_names,
            resources,
            verbs,
            non_resource_urls: None,
        }
    });
    rules.flat_map(permissions).collect()
}

/// Returns the permissions of a role in the rendered chart.
fn granted(rendered: &str, kind: &str, name: &str) -> BTreeSet<String> {
    let mut documents = rendered
        .split("\n---\n")
        .filter_map(|document| serde_saphyr::from_str::<Value>(document).ok());
    let role = documents.find(|document| document["kind"] == kind && document["metadata"]["name"] == name);
    let rules = role.expect("the role is rendered")["rules"].take();
    let rules: Vec<PolicyRule> = serde_json::from_value(rules).unwrap();
    rules.into_iter().flat_map(permissions).collect()
}

/// Expands a rule into `verb resource.group` strings, with `called NAME` appended for named resources.
fn permissions(rule: PolicyRule) -> Vec<String> {
    let mut permissions = Vec::new();
    for group in rule.api_groups.unwrap_or_default() {
        let dotted = if group.is_empty() {
            group
        } else {
            format!(".{group}")
        };
        for resource in rule.resources.iter().flatten() {
            for verb in &rule.verbs {
                let permission = format!("{verb} {resource}{dotted}");
                let names = rule.resource_names.clone().unwrap_or_default();
                let named = names.iter().map(|name| format!("{permission} called {name}"));
                permissions.extend(named);
                if names.is_empty() {
                    permissions.push(permission);
                }
            }
        }
    }
    permissions
}

fn words(list: &[&str]) -> BTreeSet<String> {
    list.iter().map(|word| (*word).to_owned()).collect()
}
