//! Chooses the datapath, the health check and endpoint withdrawal, which all depend on the service proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ferrolb_crds::datapath::{ANNOTATION, CONDITION};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::commands::doctor::neighbors;
use crate::commands::setup::facts::{Facts, Topic};
use crate::commands::setup::plan::Plan;
use crate::finding::{Finding, Reason};
use crate::manifests::text;
use crate::output::shell_word;
use crate::snapshot::service;
use crate::snapshot::workload::{Workload, is_true};

const ENABLED: &str = "datapath.enabled";
const HEALTH_URL: &str = "speaker.proxyHealthURL";
const KUBE_PROXY_HEALTH_PORT: u16 = 10256;
const CILIUM_HEALTH_PORT: u16 = 9879;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Datapath {
    On,
    Offered,
    Off,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceProxy {
    KubeProxy,
    Cilium,
    Calico,
    Unknown,
}

pub(super) fn choose(facts: &Facts, plan: &mut Plan) -> Datapath {
    let proxy = service_proxy(facts);
    let datapath = choose_datapath(facts, proxy, plan);
    choose_health_check(facts, proxy, plan);
    let withdraws = facts
        .speakers()
        .and_then(|speakers| speakers.variable("FERROLB_REPORT_SILENT_PEERS"));
    if datapath != Datapath::On && facts.snapshot.nodes.len() >= 3 && withdraws.is_none() {
        let reason = "Avoids a dead node's pods within seconds. The controller gets permission to patch pods/status in these namespaces; see docs/security.md.";
        plan.offer("withdrawEndpoints", json!(["*"]), reason);
    }
    datapath
}

/// An eBPF proxy takes the packets first, even if kube-proxy still runs.
fn service_proxy(facts: &Facts) -> ServiceProxy {
    if !facts.knows(Topic::ServiceProxy) {
        return ServiceProxy::Unknown;
    }
    if facts.cilium_agent().is_some() {
        let setting = |key: &str| facts.cilium_config.get(key).map(String::as_str);
        match (setting("kube-proxy-replacement"), setting("enable-node-port")) {
            (Some("true" | "strict"), _) | (_, Some("true")) => return ServiceProxy::Cilium,
            (Some("false" | "disabled"), _) => {}
            _ => return ServiceProxy::Unknown,
        }
    }
    let mut by_object = facts
        .felix_configs
        .iter()
        .filter_map(|config| config.data.pointer("/spec/bpfEnabled"));
    let mut by_variable = facts
        .running()
        .filter_map(|workload| workload.variable("FELIX_BPFENABLED"));
    if by_object.any(|value| *value == Value::Bool(true)) || by_variable.any(is_true) {
        ServiceProxy::Calico
    } else if facts.kube_proxies().is_empty() {
        ServiceProxy::Unknown
    } else {
        ServiceProxy::KubeProxy
    }
}

fn choose_datapath(facts: &Facts, proxy: ServiceProxy, plan: &mut Plan) -> Datapath {
    let obstacle = match proxy {
        ServiceProxy::Cilium => {
            Some("Cilium replaces kube-proxy, and takes packets before the datapath sees them.")
        }
        ServiceProxy::Calico => Some("Calico's eBPF mode takes packets before the datapath sees them."),
        _ if facts.snapshot.nodes.len() == 1 => {
            Some("A single node has no failover for connections to survive.")
        }
        ServiceProxy::KubeProxy | ServiceProxy::Unknown => None,
    };
    if facts.snapshot.installation.workload("proxy").is_some() {
        let advice = obstacle.map(|obstacle| format!(" You can turn it off: {obstacle}"));
        plan.set(
            ENABLED,
            json!(true),
            &format!("As installed.{}", advice.unwrap_or_default()),
        );
        return Datapath::On;
    }
    if let Some(obstacle) = obstacle {
        if facts.snapshot.installation.skipped.is_none() {
            plan.set(ENABLED, json!(false), obstacle);
        }
        return Datapath::Off;
    }
    if proxy == ServiceProxy::Unknown {
        let message = "It is not visible whether the nodes run kube-proxy, so the values enable neither the datapath nor a health check.";
        let finding = Finding::new(Reason::CheckSkipped, "kube-proxy", message);
        plan.findings
            .push(finding.with_fix("If they do, uncomment the section datapath."));
        plan.offer(
            ENABLED,
            json!(true),
            "Keeps connections open when a node fails. It needs kube-proxy, which was not seen.",
        );
        return Datapath::Offered;
    }
    let reason = "The nodes run kube-proxy, so the datapath can keep connections open when a node fails.";
    plan.recommend(ENABLED, json!(true), reason);
    if plan.partial {
        Datapath::Offered
    } else {
        Datapath::On
    }
}

fn choose_health_check(facts: &Facts, proxy: ServiceProxy, plan: &mut Plan) {
    if let Some(urls) = installed_health_check(facts) {
        plan.set(HEALTH_URL, json!(urls), "As installed.");
        return;
    }
    if facts.snapshot.nodes.len() < 2 {
        return;
    }
    let (name, address) = match proxy {
        ServiceProxy::KubeProxy => ("kube-proxy", kube_proxy_health(facts)),
        ServiceProxy::Cilium => ("Cilium agent", cilium_health(facts)),
        ServiceProxy::Calico | ServiceProxy::Unknown => return,
    };
    if let Some(address) = address {
        let reason = format!("Addresses move away from a node whose {name} is unhealthy.");
        plan.recommend(HEALTH_URL, json!(format!("http://{address}/healthz")), &reason);
    } else {
        let message = "Its health endpoint is not at the same loopback address on all nodes, so the values set no health check.";
        plan.findings
            .push(Finding::new(Reason::CheckSkipped, name, message));
    }
}

fn installed_health_check(facts: &Facts) -> Option<String> {
    let flag = facts.speakers()?.flag("proxy-health-url").pop()?;
    let mut urls = Vec::from_iter(flag.split_whitespace());
    // The chart appends the URL of ferrolb-proxy.
    if facts.snapshot.installation.workload("proxy").is_some() {
        urls.pop();
    }
    (!urls.is_empty()).then(|| urls.join(" "))
}

fn cilium_health(facts: &Facts) -> Option<SocketAddr> {
    let port = match facts.cilium_config.get("agent-health-port") {
        Some(port) => port.parse().ok()?,
        None => CILIUM_HEALTH_PORT,
    };
    Some((Ipv4Addr::LOCALHOST, port).into())
}

fn kube_proxy_health(facts: &Facts) -> Option<SocketAddr> {
    let configs = neighbors::config_files(facts.kube_proxy_config.as_ref());
    let mut in_files = configs.iter().map(|config| text(config, "/healthzBindAddress"));
    let in_file = in_files.find(|address| !address.is_empty());
    let address = |proxy: &Workload| {
        on_loopback(
            in_file
                .or(proxy.flag("healthz-bind-address").pop())
                .unwrap_or("0.0.0.0"),
        )
    };
    let mut addresses = BTreeSet::from_iter(facts.kube_proxies().iter().map(address));
    if addresses.len() > 1 {
        return None;
    }
    addresses.pop_first()?
}

/// Where a speaker reaches the kube-proxy that binds this address, with or without a port.
fn on_loopback(bind: &str) -> Option<SocketAddr> {
    let mut address = match bind.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, KUBE_PROXY_HEALTH_PORT),
        Err(_) => bind.parse::<SocketAddr>().ok()?,
    };
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    (address.ip().is_loopback() && address.port() != 0).then_some(address)
}

/// Names the working Services whose pods would see the client's address for the first time.
pub(super) fn keep_source_addresses(facts: &Facts, datapath: Datapath, plan: &mut Plan) {
    let condition = match datapath {
        Datapath::On => "With the datapath",
        Datapath::Offered => "If you enable the datapath",
        Datapath::Off => return,
    };
    let classes = facts.snapshot.installation.classes();
    let has_datapath = facts.snapshot.installation.workload("proxy").is_some();
    let mut affected = BTreeMap::<&str, Vec<String>>::new();
    for (key, object) in &facts.snapshot.services {
        let is_served = classes.handles(service::class(object)) && !service::ingress(object).is_empty();
        let is_unchanged = service::is_local(object)
            || object.annotations().contains_key(ANNOTATION)
            || (has_datapath && service::service_condition(object, CONDITION).is_some());
        if is_served && !is_unchanged {
            affected
                .entry(key.namespace())
                .or_default()
                .push(shell_word(&object.name_any()));
        }
    }
    if affected.is_empty() {
        return;
    }
    let commands = affected.into_iter().map(|(namespace, names)| {
        format!(
            "kubectl -n {} annotate service {} {ANNOTATION}=kube-proxy",
            shell_word(namespace),
            names.join(" ")
        )
    });
    let text = format!(
        "{condition}, the pods of these Services see the client's address instead of a node's, which a NetworkPolicy or an \
         application such as Pi-hole may reject. The annotation prevents that, but their connections then do not survive \
         a failover, so leave out the Services that accept any client."
    );
    plan.step(text, commands.collect());
}
