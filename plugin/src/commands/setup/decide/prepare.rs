//! Removes the problems that `doctor` would report after the installation.

use kube::ResourceExt;
use serde_json::json;

use super::datapath_choice::Datapath;
use super::k3s;
use crate::commands::doctor::{full_nodes, neighbors, pod_security};
use crate::commands::setup::facts::{Access, Facts};
use crate::commands::setup::plan::Plan;
use crate::headroom::{self, Daemon, Footprint, Resources};
use crate::output::{shell_word, short_list};

/// The chart's default requests for a speaker or a proxy.
const DAEMON_REQUESTS: Resources = Resources {
    millicores: 100,
    memory_bytes: 32 << 20,
    pods: 1,
};
const CONTROLLER_REQUESTS: Resources = Resources {
    millicores: 10,
    ..DAEMON_REQUESTS
};

/// Keeps the other steps from changing a different cluster than the one that was read.
pub(super) fn select_cluster(access: &Access, plan: &mut Plan) {
    let mut commands = Vec::new();
    if let Some(path) = &access.kubeconfig {
        commands.push(format!("export KUBECONFIG={}", shell_word(path)));
    }
    if let Some(context) = &access.context {
        commands.push(format!("kubectl config use-context -- {}", shell_word(context)));
    }
    let text = "Make this cluster kubectl's current context, which the other steps use.";
    if access.overrides_server {
        plan.step(text, Vec::new());
    } else if !commands.is_empty() {
        plan.step(text, commands);
    }
}

pub(super) fn allow_speakers(facts: &Facts, plan: &mut Plan) {
    // The installation labels a namespace that it creates.
    let Some(labels) = facts.snapshot.namespaces.get(facts.namespace()) else {
        return;
    };
    let is_enforced = match labels.get(pod_security::ENFORCE) {
        Some(level) => level != "privileged",
        None => facts.rejects_speakers || facts.is_talos(),
    };
    if is_enforced {
        let text = "Pod Security rejects the speakers, which need the host network. Allow them in FerroLB's namespace.";
        plan.step(text, vec![pod_security::allow_command(facts.namespace())]);
    }
}

pub(super) fn enable_strict_arp(facts: &Facts, plan: &mut Plan) {
    let config = facts.kube_proxy_config.as_ref();
    let proxies = facts.kube_proxies();
    let found = proxies
        .iter()
        .find_map(|proxy| Some((proxy, neighbors::ipvs(config, Some(proxy))?)));
    let Some((proxy, finding)) = found else {
        return;
    };
    let problem = &finding.message;
    let mut files = config.into_iter().flat_map(|config| &config.data).flatten();
    if proxy.kind == "Node" {
        k3s::enable_strict_arp(problem, plan);
    } else if facts.is_talos() && proxy.flag("config").is_empty() {
        let text = format!(
            "{problem} Add ipvs-strict-arp: \"true\" to cluster.proxy.extraArgs in Talos's machine configuration, and apply it with talosctl upgrade-k8s --to CURRENT_VERSION."
        );
        plan.step(text, Vec::new());
    } else if proxy.kind == "DaemonSet"
        && config.is_some_and(|config| config.name_any() == "kube-proxy")
        && files.any(|(_, file)| file.contains("strictARP: false"))
    {
        let commands = vec![
            "kubectl -n kube-system get configmap kube-proxy -o json | sed 's/strictARP: false/strictARP: true/' | kubectl replace -f -".to_owned(),
            proxy.kubectl("rollout restart"),
        ];
        plan.step(format!("{problem} Enable it."), commands);
    } else {
        let fix = finding.fix.as_deref().unwrap_or_default();
        plan.step(format!("{}: {problem} {fix}", finding.object), Vec::new());
    }
}

/// Lets old pods stop first in an upgrade, if a node lacks room for both.
pub(super) fn leave_room(facts: &Facts, datapath: Datapath, plan: &mut Plan) {
    let nodes = &facts.snapshot.nodes;
    let mut footprint =
        full_nodes::footprint(&facts.snapshot).unwrap_or_else(|| planned_footprint(facts, datapath));
    let full = headroom::check(&footprint, nodes, &facts.pods);
    if full.is_empty() {
        return;
    }
    let names = Vec::from_iter(full.iter().map(|finding| &finding.object));
    let reason = format!(
        "Upgrades stop the old pod first, because a second one could evict a pod of {}. This applies to every node: a \
         new setting is then not validated before the old pod stops, a node that is down stalls the rollout, and a slow \
         image pull can break connections. To avoid that, make room and remove this value.",
        short_list(&names, 3)
    );
    for daemon in footprint.daemons.iter_mut().filter(|daemon| daemon.surges) {
        let key = match daemon.values {
            "speaker" => "speaker.updateStrategy",
            _ => "datapath.updateStrategy",
        };
        plan.recommend(
            key,
            json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}),
            &reason,
        );
        daemon.surges = false;
    }
    if plan.partial {
        plan.findings.extend(full);
    } else {
        // Report only the nodes that are too full even with these values.
        plan.findings
            .extend(headroom::check(&footprint, nodes, &facts.pods));
    }
}

fn planned_footprint(facts: &Facts, datapath: Datapath) -> Footprint<'_> {
    let daemon = |values| Daemon {
        values,
        requests: DAEMON_REQUESTS,
        nodes: facts.snapshot.nodes.keys().map(String::as_str).collect(),
        surges: true,
    };
    let mut daemons = vec![daemon("speaker")];
    if datapath == Datapath::On {
        daemons.push(daemon("datapath"));
    }
    Footprint {
        daemons,
        controller: CONTROLLER_REQUESTS,
    }
}
