//! The step that installs FerroLB with the values, or adds them to an installation.

use ferrolb_crds::convert::node::node_info;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::datapath::WITHDRAW_ENDPOINTS;
use crate::commands::doctor::pod_security;
use crate::commands::setup::facts::Facts;
use crate::commands::setup::plan::Plan;
use crate::output::shell_word;
use crate::release::Release;
use crate::snapshot::workload::Workload;

pub(super) fn add_step(facts: &Facts, adds_pool: bool, plan: &mut Plan) {
    let release = Release::of_this_plugin();
    let has_offers = plan.values.iter().any(|setting| setting.optional);
    match facts.installed() {
        None => install(facts, release, plan),
        Some(workload) if adds_pool => upgrade(workload, release, "Apply the values", plan),
        Some(workload) if has_offers => {
            upgrade(
                workload,
                release,
                "If you uncomment a suggestion, apply the values",
                plan,
            );
        }
        Some(_) => {}
    }
}

fn install(facts: &Facts, release: Option<Release>, plan: &mut Plan) {
    let mut text = if plan.partial {
        "Unless it is installed, install FerroLB".to_owned()
    } else {
        "Install FerroLB".to_owned()
    };
    let commands = if let Some(release) = release {
        text += ". Continue once its pods are ready on all nodes that are up.";
        helm_install(facts, release)
    } else {
        let (delivery, explanation) = image_delivery(facts);
        text += &format!(" from its source directory.{explanation}");
        vec![format!("cargo xtask install{delivery} --values values.yaml")]
    };
    if facts.is_talos() {
        text += " Talos's Pod Security requires the label pod-security.kubernetes.io/enforce=privileged, which the namespace gets.";
    }
    if facts.snapshot.nodes.len() > 1 {
        text += " Any firewall between the nodes must allow UDP 7978 and 7979.";
    }
    if plan
        .values
        .iter()
        .any(|setting| setting.key == WITHDRAW_ENDPOINTS)
    {
        text += " For withdrawEndpoints, it must also let pods reach TCP 10250 on every node.";
    }
    text += " With Flux or Argo CD, follow docs/gitops.md instead.";
    plan.step(text, commands);
}

fn helm_install(facts: &Facts, release: Release) -> Vec<String> {
    let namespace = facts.namespace();
    let mut commands = Vec::new();
    // Helm cannot label the namespace that it creates. An earlier step labels one that exists.
    if facts.is_talos() && !facts.snapshot.namespaces.contains_key(namespace) {
        commands.push(format!(
            "kubectl create namespace {namespace} --dry-run=client -o yaml | kubectl apply -f -"
        ));
        commands.push(pod_security::allow_command(namespace));
    }
    // Later steps may stop another load balancer, so the pods must be ready. Helm would also wait for those of a node
    // that is down, and then mark the release as failed.
    let snapshot = &facts.snapshot;
    let mut nodes = snapshot.nodes.iter();
    let are_all_ready = nodes.all(|(name, node)| node_info(node, snapshot.node_rules(name)).ready);
    let wait = if are_all_ready { " --wait" } else { "" };
    commands.push(format!(
        "helm install ferrolb {} --version {} -n {namespace} --create-namespace -f values.yaml{wait}",
        release.chart(),
        release.version
    ));
    commands
}

/// The flag with which the images of a source build reach the nodes, and the sentence that explains it.
fn image_delivery(facts: &Facts) -> (&'static str, &'static str) {
    let lacks_containerd = facts
        .systems()
        .any(|system| !system.container_runtime_version.starts_with("containerd"));
    if facts.snapshot.nodes.values().any(is_kind_or_k3d) {
        ("", "")
    } else if facts.is_talos() || lacks_containerd {
        (
            " --registry HOST/PATH",
            " HOST/PATH is a registry that the nodes can pull from.",
        )
    } else {
        (" --ssh USER", " USER is root or has sudo on the nodes.")
    }
}

fn is_kind_or_k3d(node: &Node) -> bool {
    let provider = node.spec.as_ref().and_then(|spec| spec.provider_id.as_deref());
    provider.is_some_and(|id| id.starts_with("kind://")) || node.name_any().starts_with("k3d-")
}

fn upgrade(installed: &Workload, release: Option<Release>, action: &str, plan: &mut Plan) {
    let Some(name) = &installed.helm_release else {
        let text =
            format!("{action}: merge them with those from which you or your GitOps tool render the chart.");
        plan.step(text, Vec::new());
        return;
    };
    // Another chart than the installed one would change the version, or lose the names of the images.
    let (version, chart, explanation) = match release {
        Some(release) if runs(installed, release) => {
            (format!(" --version {}", release.version), release.chart(), "")
        }
        // Only the chart in the source tree has this repository.
        None if installed.has_image(&["ghcr.io/ferrolb/"]) => (
            String::new(),
            "charts/ferrolb".to_owned(),
            " Run this in the source directory that you installed from.",
        ),
        _ => (
            " --version VERSION".to_owned(),
            "CHART".to_owned(),
            " CHART and VERSION are those that you installed; see docs/installation.md#change-a-setting.",
        ),
    };
    let text = format!(
        "{action}; your other settings stay.{explanation} With GitOps, merge them with the values in Git instead."
    );
    let command = format!(
        "helm upgrade -n {} --reset-then-reuse-values -f values.yaml{version} -- {} {chart}",
        shell_word(&installed.namespace),
        shell_word(name)
    );
    plan.step(text, vec![command]);
}

/// Whether the speakers or the controller have the image of this very release.
fn runs(installed: &Workload, release: Release) -> bool {
    let Release { registry, version } = release;
    let released = ["speaker", "controller"].map(|name| format!("{registry}/ferrolb-{name}:{version}"));
    let mut images = installed.containers.iter().flat_map(|container| &container.image);
    images.any(|image| released.contains(image))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::output::plain;
    use crate::snapshot::fixture::{assert_has, merged, node_at, workload};

    const HELM_INSTALL: &str = "helm install ferrolb oci://nas:5000/lb/charts/ferrolb --version 1.2.3 \
                                -n ferrolb-system --create-namespace -f values.yaml --wait";

    fn release() -> Option<Release> {
        Release::of_image("nas:5000/lb/ferrolb-speaker:1.2.3")
    }

    fn install_on(status: &Value) -> Plan {
        let (mut facts, mut plan) = (Facts::default(), Plan::default());
        let status = json!({"status": status});
        facts.snapshot.add(&merged(node_at("n1", "192.0.2.11"), status));
        install(&facts, release(), &mut plan);
        assert_has(plain(&plan), &["!xtask", "!source"]);
        plan
    }

    #[test]
    fn a_released_plugin_installs_its_own_chart() {
        assert_eq!(install_on(&json!({})).steps[0].commands, [HELM_INSTALL]);
    }

    #[test]
    fn helm_does_not_wait_for_a_node_that_is_down() {
        let plan = install_on(&json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}));
        assert_eq!(plan.steps[0].commands, [HELM_INSTALL.replace(" --wait", "")]);
    }

    #[test]
    fn talos_gets_its_namespace_label_before_helm_waits_for_the_pods() {
        let plan = install_on(&json!({"nodeInfo": {"osImage": "Talos (v1.12.0)"}}));
        let [create, label, helm] = &plan.steps[0].commands[..] else {
            panic!("{plan:#?}");
        };
        assert!(create.starts_with("kubectl create namespace ferrolb-system "));
        assert!(label.ends_with("enforce=privileged"));
        assert_eq!(helm, HELM_INSTALL);
    }

    #[test]
    fn new_values_never_change_the_installed_version() {
        let own = "--version 1.2.3 -- lb oci://nas:5000/lb/charts/ferrolb";
        let unknown = "--version VERSION -- lb CHART";
        for (release, image, end) in [
            (release(), "nas:5000/lb/ferrolb-speaker:1.2.3", own),
            (release(), "nas:5000/lb/ferrolb-speaker:1.2.30", unknown),
            (release(), "ghcr.io/ferrolb/ferrolb-speaker:1.2.3", unknown),
            (
                None,
                "ghcr.io/ferrolb/ferrolb-speaker:1.2.3",
                "values.yaml -- lb charts/ferrolb",
            ),
            (None, "nas:5000/lb/ferrolb-speaker:1.2.3", unknown),
        ] {
            let mut installed = workload("speaker", &json!({"name": "speaker", "image": image}));
            installed.helm_release = Some("lb".to_owned());
            let mut plan = Plan::default();
            upgrade(&installed, release, "Apply", &mut plan);
            assert!(plan.steps[0].commands[0].ends_with(end), "{image}: {plan:#?}");
            assert_has(plain(&plan), &["!xtask"]);
        }
    }
}
