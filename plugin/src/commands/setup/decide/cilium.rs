//! Judges Cilium's mode: whether the datapath can take over its Services, and what a node failure then costs.

use ferrolb_crds::GROUP;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use super::datapath_choice::{Datapath, ENABLED};
use crate::commands::setup::facts::Facts;
use crate::commands::setup::plan::Plan;
use crate::finding::{Finding, Reason};
use crate::output::{list, short_list};
use crate::problems::policies;
use crate::snapshot::cilium::Cilium;
use crate::snapshot::service;

const VALUE: &str = "datapath.cilium";

/// The first kernel with tcx, through which the proxy runs its program ahead of Cilium's.
const FIRST_KERNEL: (u32, u32) = (6, 6);

/// Why the datapath cannot take over from Cilium's kube-proxy replacement.
pub(super) struct Unsupported {
    pub(super) cause: String,
    cure: String,
}

impl Unsupported {
    /// All the causes and cures in one, so that the user restarts Cilium only once.
    pub(super) fn find(facts: &Facts, cilium: &Cilium) -> Option<Self> {
        let mut causes = Vec::new();
        let mut values = Vec::new();
        let mut cures = Vec::new();
        let mut needs_bpf_host_routing = Vec::new();
        if cilium.has_bpf_host_routing() {
            causes.push("Cilium's BPF host routing".to_owned());
            values.push("bpf.hostLegacyRouting=true");
            needs_bpf_host_routing = features_of_bpf_host_routing(cilium);
        }
        if cilium.has_xdp() {
            causes.push("Cilium's XDP acceleration".to_owned());
            values.push("loadBalancer.acceleration=disabled");
        }
        // The pods' replies are translated back by their conntrack entries.
        if cilium.is_enabled("install-no-conntrack-iptables-rules") {
            causes.push("Cilium's rules that turn off connection tracking".to_owned());
            values.push("installNoConntrackIptablesRules=false");
        }
        if !values.is_empty() {
            cures.push(format!(
                "Set {} in Cilium's values, and restart its agents.",
                values.join(" and ")
            ));
        }
        if !needs_bpf_host_routing.is_empty() {
            cures.push(format!(
                "They do not start with legacy host routing unless you also give up {}.",
                list(needs_bpf_host_routing)
            ));
        }
        let nodes = facts.snapshot.nodes.iter();
        let old = Vec::from_iter(
            nodes
                .filter(|(_, node)| has_old_kernel(node))
                .map(|(name, _)| name),
        );
        if !old.is_empty() {
            let (major, minor) = FIRST_KERNEL;
            causes.push(format!("the kernel of {}", short_list(&old, 3)));
            cures.push(format!("Upgrade the nodes to Linux {major}.{minor} or newer."));
        }
        if causes.is_empty() {
            return None;
        }
        Some(Self {
            cause: format!(
                "Cilium keeps forwarding the Services' traffic, because the datapath does not work with {}.",
                causes.join(" or ")
            ),
            cure: cures.join(" "),
        })
    }
}

/// The enabled features with which Cilium's agent refuses legacy host routing, by their chart values.
fn features_of_bpf_host_routing(cilium: &Cilium) -> Vec<&'static str> {
    let has_netkit = matches!(cilium.setting("datapath-mode"), Some("netkit" | "netkit-l2"));
    let has_bbr = cilium.is_enabled("enable-bbr") && !cilium.is_enabled("enable-bbr-hostns-only");
    let features = [
        (has_netkit, "netkit (bpf.datapathMode)"),
        (has_bbr, "bandwidthManager.bbr"),
        (cilium.is_enabled("enable-ipv4-big-tcp"), "enableIPv4BIGTCP"),
        (cilium.is_enabled("enable-ipv6-big-tcp"), "enableIPv6BIGTCP"),
    ];
    let enabled = features.into_iter().filter(|(is_enabled, _)| *is_enabled);
    enabled.map(|(_, value)| value).collect()
}

/// An unknown version passes, because the proxy leaves a node without tcx to Cilium by itself.
fn has_old_kernel(node: &Node) -> bool {
    let version = || {
        let release = &node.status.as_ref()?.node_info.as_ref()?.kernel_version;
        let mut numbers = release.split(|c: char| !c.is_ascii_digit());
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    };
    version().is_some_and(|version| version < FIRST_KERNEL)
}

/// Warns of the Services that only Cilium's SNAT gets past their network policies. FerroLB prefers to announce an
/// address on its pod's node, where there is no SNAT, so this matters without the datapath too.
pub(super) fn check_policies(facts: &Facts) -> Option<Finding> {
    let classes = facts.snapshot.installation.classes();
    let services = facts.snapshot.services.iter();
    let affected = services.filter(|(key, object)| {
        classes.handles(service::class(object)) && policies::admit_only_snat(&facts.snapshot, key, object)
    });
    let affected = Vec::from_iter(affected.map(|(key, _)| key));
    if affected.is_empty() {
        return None;
    }
    let message = "Their network policies admit other nodes, but no clients outside the cluster. Clients get through only \
                   while Cilium's SNAT hides their address, which it often will not with FerroLB.";
    let object = format!("Services {}", short_list(&affected, 20));
    let fix = "Before the steps below, admit the clients, for example with fromEntities: [world].";
    Some(Finding::new(Reason::NetworkPolicy, object, message).with_fix(fix))
}

/// Cilium creates a Service for an Ingress, and copies only the annotations with one of these prefixes.
pub(super) fn check_ingress(cilium: &Cilium) -> Option<Finding> {
    let prefixes = cilium
        .setting("ingress-lb-annotation-prefixes")
        .unwrap_or_default();
    if !cilium.is_enabled("enable-ingress-controller") || prefixes.contains(GROUP) {
        return None;
    }
    let message = format!(
        "Cilium does not copy an Ingress's {GROUP} annotations to its Service. Those of lbipam.cilium.io work."
    );
    let fix =
        format!("To use them, add {GROUP} to Cilium's value ingressController.ingressLBAnnotationPrefixes.");
    Some(
        Finding::new(Reason::AnnotationIgnored, cilium, message)
            .into_info()
            .with_fix(fix),
    )
}

/// Sets the value without which the datapath sees no packet where Cilium replaces kube-proxy.
pub(super) fn choose(facts: &Facts, datapath: Datapath, plan: &mut Plan) {
    if datapath == Datapath::Off {
        return;
    }
    let reason = "Lets steered packets skip Cilium's load balancer. The datapath then never masquerades, which would \
                  hide clients from Cilium's network policies. The proxy gets CAP_BPF and the host path /sys/fs/bpf/ferrolb.";
    let needs = "If you run FerroLB 0.8.0 or older, upgrade first.";
    match facts.snapshot.installation.workload("proxy") {
        Some(proxy) if proxy.flag("cilium").contains(&"true") => {
            plan.set(VALUE, json!(true), "As installed.");
        }
        Some(_) => plan.offer(VALUE, json!(true), &format!("{reason} {needs}")),
        None if plan.partial => {
            let reason = format!("Uncomment this together with enabled. {reason} {needs}");
            plan.offer(VALUE, json!(true), &reason);
        }
        None => plan.set(VALUE, json!(true), reason),
    }
}

/// Says what a node failure costs with these values, where Cilium replaces kube-proxy.
pub(super) fn report_cost(facts: &Facts, cilium: &Cilium, plan: &mut Plan) {
    let is_chosen = |key: &str| {
        let mut values = plan.values.iter();
        values.any(|setting| setting.key == key && setting.value == true && !setting.optional)
    };
    let cost = cost_without_datapath(facts, cilium);
    let gain =
        "a node failure fails new connections for less than a second, and those to surviving pods stay open";
    let finding = if let Some(Unsupported { cause, cure }) = Unsupported::find(facts, cilium) {
        Finding::new(Reason::EbpfDatapath, "Cilium", format!("{cause} {cost}")).with_fix(format!(
            "{cure} Then run setup again. With the datapath, {gain}. See docs/cilium.md#what-a-node-failure-costs."
        ))
    } else if is_chosen(ENABLED) && is_chosen(VALUE) {
        let mut message = format!(
            "Its mode allows the datapath, so {gain}. Cilium's Gateways and Ingresses stay with Cilium."
        );
        if cilium.uses_snat("UDP") && facts.snapshot.installation.workload("proxy").is_none() {
            message += " Pods will always see the client's address, where Cilium's SNAT often shows a node's, so an \
                        application's allowlist must admit the clients themselves.";
        }
        Finding::new(Reason::Direct, "Cilium", message)
    } else {
        let message = format!("Its mode allows the datapath, but the values only suggest it. {cost}");
        Finding::new(Reason::EbpfDatapath, "Cilium", message)
            .with_fix(format!("Uncomment datapath.enabled and {VALUE}. Then {gain}."))
    };
    plan.findings.push(finding.into_info());
}

fn cost_without_datapath(facts: &Facts, cilium: &Cilium) -> String {
    // Only a majority of the speakers can report a node dead.
    let duration = if facts.snapshot.nodes.len() >= 3 {
        "about 5 s with withdrawEndpoints and a surviving control plane, and otherwise for most of a minute"
    } else {
        "most of a minute"
    };
    let open = if cilium.uses_maglev() && !cilium.uses_snat("TCP") {
        "With DSR and Maglev, most connections to surviving pods stay open"
    } else {
        "Open connections to that node's addresses break"
    };
    format!(
        "When a node fails, some new connections under externalTrafficPolicy Cluster fail for {duration}. {open}."
    )
}
