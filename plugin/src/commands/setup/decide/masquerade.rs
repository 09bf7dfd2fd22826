//! Hides the clients' addresses from pods under policy Cluster, as kube-proxy does, except beside Cilium.

use std::collections::BTreeMap;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::datapath::{ANNOTATION, Step};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde_json::json;

use super::datapath_choice::Datapath;
use crate::commands::setup::facts::Facts;
use crate::commands::setup::plan::Plan;
use crate::output::{list, shell_word, short_list};
use crate::snapshot::service;
use crate::snapshot::workload::Workload;

const MASQUERADE: &str = "datapath.masquerade";
const MEANING: &str = "As with kube-proxy, pods see a node's address under externalTrafficPolicy Cluster, and the client's under \
                       Local. The node's is usually its address on the pod network, which any allowlist must admit.";
const NEEDS: &str = "If you run FerroLB 0.8.0 or older, upgrade first.";
const BYPASSES_CILIUM: &str = "With this value, pods see their own node's address, so Cilium's network policies cannot tell clients apart.";

pub(super) fn choose(facts: &Facts, datapath: Datapath, plan: &mut Plan) {
    if datapath == Datapath::Off {
        return;
    }
    let has_cilium = facts.has_cilium();
    match facts.snapshot.installation.workload("proxy") {
        Some(proxy) if masquerades(proxy) && has_cilium => {
            let reason =
                format!("As installed, but turn it off if you have network policies. {BYPASSES_CILIUM}");
            plan.set(MASQUERADE, json!(true), &reason);
        }
        Some(proxy) if masquerades(proxy) => plan.set(MASQUERADE, json!(true), "As installed."),
        _ if has_cilium => plan.set(
            MASQUERADE,
            json!(false),
            &format!("Leave this off. {BYPASSES_CILIUM}"),
        ),
        Some(_) => plan.offer(
            MASQUERADE,
            json!(true),
            &format!("{MEANING} {NEEDS}{}", cost(facts)),
        ),
        None if plan.partial => {
            let reason = format!("Uncomment this together with enabled. {MEANING} {NEEDS}");
            plan.offer(MASQUERADE, json!(true), &reason);
        }
        None => plan.set(MASQUERADE, json!(true), MEANING),
    }
}

fn masquerades(proxy: &Workload) -> bool {
    proxy.flag("masquerade").contains(&"true")
}

/// What the value changes where the datapath already runs without it. Empty if it changes no Service.
fn cost(facts: &Facts) -> String {
    if facts
        .snapshot
        .installation
        .workload("proxy")
        .is_none_or(masquerades)
    {
        return String::new();
    }
    let sees_clients =
        |object: &Service| !service::is_local(object) && !object.annotations().contains_key(ANNOTATION);
    let affected = services(facts, sees_clients);
    if affected.is_empty() {
        return String::new();
    }
    format!(
        " The pods of these Services then stop seeing the clients' addresses, which their logs and allowlists may need: {}. \
         If one needs them, first set its externalTrafficPolicy to Local.",
        short_list(&affected, 20)
    )
}

/// Names the Services that an annotation keeps off the datapath, and removes it once the value makes it unnecessary.
pub(super) fn remove_annotations(facts: &Facts, datapath: Datapath, plan: &mut Plan) {
    let opted_out = services(facts, |object| {
        Step::pinned(object.annotations()) == Some(Step::KubeProxy)
    });
    // With Cilium, the value stays off, so only the annotation hides the clients' addresses.
    if datapath == Datapath::Off || opted_out.is_empty() || facts.has_cilium() {
        return;
    }
    let mut text = format!(
        "These Services have the annotation {ANNOTATION}=kube-proxy, so a node failure breaks their connections and \
         can fail new ones for most of a minute: {}.",
        list(&opted_out)
    );
    let is_offered = |key| {
        plan.values
            .iter()
            .any(|setting| setting.key == key && setting.optional)
    };
    if is_offered(MASQUERADE) || datapath == Datapath::Offered {
        text += &format!(
            " To change that, first uncomment the datapath's suggestions and apply the values as above, which \
             replaces the proxies' pods. {NEEDS}{}",
            cost(facts)
        );
    }
    text += &format!(
        " These commands remove the annotation, but only if the proxies run with {MASQUERADE}; otherwise they print \
         nothing. The annotated Services' pods then still see a node's address under policy Cluster. Leave out any \
         Service that you annotated for another reason, such as a macvlan client."
    );

    let kubectl = format!("kubectl -n {}", shell_word(facts.namespace()));
    let mut commands = vec![
        format!("{kubectl} get daemonset/ferrolb-proxy -o yaml | grep -E -e '- --masquerade(=true)?$'"),
        format!("{kubectl} rollout status daemonset/ferrolb-proxy --timeout=10m"),
    ];
    let mut by_namespace = BTreeMap::<&str, Vec<String>>::new();
    for key in opted_out {
        by_namespace
            .entry(key.namespace())
            .or_default()
            .push(shell_word(key.name()));
    }
    for (namespace, names) in by_namespace {
        commands.push(format!(
            "kubectl -n {} annotate service {} {ANNOTATION}-",
            shell_word(namespace),
            names.join(" ")
        ));
    }
    plan.step(text, commands);
}

/// The matching Services among those that FerroLB handles.
fn services(facts: &Facts, matches: impl Fn(&Service) -> bool) -> Vec<&ServiceKey> {
    let classes = facts.snapshot.installation.classes();
    let all = facts.snapshot.services.iter();
    all.filter(|(_, object)| classes.handles(service::class(object)) && matches(object))
        .map(|(key, _)| key)
        .collect()
}
