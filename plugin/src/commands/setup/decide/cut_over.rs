//! The cut-overs of the manual, with the names of this cluster's workloads.

use crate::commands::doctor::cilium::stop_announcing;
use crate::commands::doctor::neighbors::{self, Competitor};
use crate::commands::setup::facts::Facts;
use crate::commands::setup::plan::{Plan, Step};
use crate::output::shell_word;
use crate::snapshot::workload::{Workload, is_true};

const CHECK_POOLS: &str = "kubectl apply --dry-run=server -f pools.yaml";
const APPLY_POOLS: &str = "kubectl apply -f pools.yaml";

pub(super) fn add_steps(facts: &Facts, competitor: Competitor, plan: &mut Plan) {
    let title = competitor.title();
    let Some(preview) = facts.migrations.get(&competitor) else {
        let text = format!(
            "{title} serves the same Services, and its configuration could not be converted. Keep it running until you \
             have pools that contain their addresses; see docs/migration.md."
        );
        plan.step(text, Vec::new());
        return;
    };
    let convert = vec![format!(
        "kubectl ferrolb migrate {} > pools.yaml",
        competitor.name()
    )];
    if !preview.has_pools {
        let text = format!(
            "{title} runs, but has no pool to convert. This shows why. If it serves nothing, uninstall it and run setup again."
        );
        plan.step(text, convert);
        return;
    }
    if !preview.errors.is_empty() {
        plan.findings.extend(preview.errors.iter().cloned());
        let mut text =
            format!("{title} cannot be replaced yet. Fix the errors that this reports, and run setup again.");
        if facts.has_service_lb() {
            text += &format!(
                " k3s's ServiceLB serves the same Services, and stays on until then. If an error is about a node's \
                 address, which no pool can keep, turn ServiceLB off as in docs/k3s.md, so that {title} assigns another."
            );
        }
        plan.step(text, convert);
        return;
    }
    let text = format!(
        "Convert {title}'s configuration, which keeps the Services' addresses. Continue only if the report has no error, \
         and apply the fixes of its warnings first, including any chart values. Do not apply pools.yaml yourself. \
         Suspend any GitOps tool that would restore {title}."
    );
    plan.step(text, convert);
    let steps = match competitor {
        Competitor::MetalLb if !preview.has_bgp => metallb(facts),
        Competitor::KubeVip => kube_vip(facts),
        Competitor::Cilium => cilium(facts),
        Competitor::MetalLb | Competitor::PureLb => None,
    };
    if let Some(steps) = steps {
        plan.steps.extend(steps);
    } else {
        let text = format!(
            "Follow the cut-over in docs/{}.md. It needs manual steps here, because of BGP, static pods or unusual \
             workloads, and can interrupt traffic.",
            competitor.name()
        );
        plan.step(text, Vec::new());
    }
}

fn metallb(facts: &Facts) -> Option<Vec<Step>> {
    let controller = only(facts, "Deployment", |workload| workload.is_metallb("controller"))?;
    let speakers = only(facts, "DaemonSet", |workload| workload.is_metallb("speaker"))?;
    let mut commands = vec![await_speakers(facts)];
    commands.extend(stop(controller)?);
    commands.push("kubectl ferrolb migrate metallb --cut-over > pools.yaml".to_owned());
    commands.push(
        speakers.kubectl("patch")
            + r#" -p '{"spec":{"template":{"spec":{"nodeSelector":{"stopped":"yes"}}}}}'"#,
    );
    let text = "Let FerroLB take over. After an error, MetalLB's speakers keep serving, so fix it and repeat this step.";
    Some(vec![step(text, commands)])
}

fn kube_vip(facts: &Facts) -> Option<Vec<Step>> {
    let agents = only(facts, "DaemonSet", |workload| {
        neighbors::product(workload) == Some(Competitor::KubeVip)
    })?;
    if agents.variable("bgp_enable").is_some_and(is_true) {
        return None;
    }
    let mut backup = vec![agents.kubectl("get") + " -o yaml > kube-vip-backup.yaml"];
    let mut commands = vec![await_speakers(facts), CHECK_POOLS.to_owned()];
    commands.extend(stop_ferrolb_controller(facts));
    commands.push(APPLY_POOLS.to_owned());
    if let Some(provider) = facts
        .workloads
        .iter()
        .find(|workload| workload.has_image(&["kube-vip-cloud-provider"]))
    {
        backup.push(format!("echo {} > kube-vip-replicas", provider.desired.max(1)));
        commands.extend(stop(provider)?);
    }
    backup.push(agents.kubectl("rollout status") + " --timeout=10s");
    commands.push(agents.kubectl("set env") + " svc_enable=false");
    commands.push(agents.kubectl("rollout status"));
    commands.push(start_ferrolb_controller(facts));
    let prepare = "Save kube-vip's settings, and continue only if its pods are ready. On k3s and RKE2, also move its files \
                   out of server/manifests on every server.";
    let switch = "Let FerroLB take over. The Services are unreachable until the last command has run, so after an error, \
                  fix it and repeat this step. kube-vip keeps any control plane address.";
    Some(vec![step(prepare, backup), step(switch, commands)])
}

fn cilium(facts: &Facts) -> Option<Vec<Step>> {
    let operator = only(facts, "Deployment", |workload| workload.name == "cilium-operator")?;
    let replicas = operator.desired.max(1);
    let backup = vec![
        // A repetition after the pools are deleted must not overwrite their only copy.
        "{ test -s cilium-backup.yaml || \
         kubectl get ciliumloadbalancerippools,ciliuml2announcementpolicies -o yaml > cilium-backup.yaml; }"
            .to_owned(),
        format!("echo {replicas} > cilium-replicas"),
    ];
    let mut switch = vec!["test -s cilium-backup.yaml".to_owned(), await_speakers(facts)];
    // A running operator would undo FerroLB's changes, and take the addresses of a deleted pool from their Services.
    switch.extend(stop(operator)?);
    switch.push("kubectl ferrolb migrate cilium --cut-over > pools.yaml".to_owned());
    // The copy shows the next step that this one has succeeded.
    switch.push("cp pools.yaml cut-over.yaml".to_owned());
    let mut finish = vec![
        "kubectl get -f cut-over.yaml".to_owned(),
        "kubectl delete ciliumloadbalancerippools --all".to_owned(),
    ];
    finish.extend(facts.cilium_objects.announcing_policies().map(stop_announcing));
    finish.push(format!("{} --replicas={replicas}", operator.kubectl("scale")));
    let switch_text = "Let FerroLB take over. Each address stays on the node on which Cilium announces it, where \
                       possible, so that connections survive. After an error, Cilium keeps serving, so fix it and \
                       repeat this step.";
    let finish_text = "Delete Cilium's pools, end its announcements of LoadBalancer addresses, and \
                       start its operator again. Make the same changes in Git. After an error, repeat \
                       only this step, because setup and migrate no longer see the deleted pools.";
    Some(vec![
        step("Save Cilium's configuration.", backup),
        step(switch_text, switch),
        step(finish_text, finish),
    ])
}

fn step(text: &str, commands: Vec<String>) -> Step {
    Step {
        text: text.to_owned(),
        commands,
    }
}

/// The matching workload, if there is exactly one and it has the expected kind.
fn only<'a>(facts: &'a Facts, kind: &str, matches: impl Fn(&Workload) -> bool) -> Option<&'a Workload> {
    let mut found = facts.workloads.iter().filter(|workload| matches(workload));
    let first = found.next()?;
    (first.kind == kind && found.next().is_none()).then_some(first)
}

fn stop(deployment: &Workload) -> Option<[String; 2]> {
    let selector = deployment.pod_selector.as_ref()?;
    Some([
        deployment.kubectl("scale") + " --replicas=0",
        await_deletion(&deployment.namespace, selector),
    ])
}

fn await_deletion(namespace: &str, selector: &str) -> String {
    format!(
        "kubectl -n {} wait --for=delete pod -l {} --timeout=2m",
        shell_word(namespace),
        shell_word(selector)
    )
}

fn await_speakers(facts: &Facts) -> String {
    format!(
        "kubectl -n {} rollout status daemonset/ferrolb-speaker --timeout=2m",
        shell_word(facts.namespace())
    )
}

/// Pools are created one at a time, and a running controller could give the first one's addresses to all Services.
fn stop_ferrolb_controller(facts: &Facts) -> [String; 2] {
    let selector = "app.kubernetes.io/name=ferrolb,app.kubernetes.io/component=controller";
    [
        scale_ferrolb_controller(facts, 0),
        await_deletion(facts.namespace(), selector),
    ]
}

fn start_ferrolb_controller(facts: &Facts) -> String {
    const DEFAULT_REPLICAS: i32 = 2;
    let replicas = match facts.snapshot.installation.workload("controller") {
        Some(controller) if controller.desired > 0 => controller.desired,
        _ => DEFAULT_REPLICAS,
    };
    scale_ferrolb_controller(facts, replicas)
}

fn scale_ferrolb_controller(facts: &Facts, replicas: i32) -> String {
    format!(
        "kubectl -n {} scale deployment/ferrolb-controller --replicas={replicas}",
        shell_word(facts.namespace())
    )
}
