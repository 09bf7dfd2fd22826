//! Chooses endpoint withdrawal, and the datapath and the health check, which depend on the service proxy.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde_json::{Value, json};

use super::cilium::{self, Unsupported};
use super::datapath_choice::{Datapath, ENABLED};
use super::masquerade;
use crate::commands::doctor::neighbors;
use crate::commands::setup::facts::{Facts, Topic};
use crate::commands::setup::plan::Plan;
use crate::finding::{Finding, Reason};
use crate::manifests::text;
use crate::snapshot::cilium::Cilium;
use crate::snapshot::workload::{Workload, is_true};

pub(super) const WITHDRAW_ENDPOINTS: &str = "withdrawEndpoints";
const HEALTH_URL: &str = "speaker.proxyHealthURL";
const KUBE_PROXY_HEALTH_PORT: u16 = 10256;
const CILIUM_HEALTH_PORT: u16 = 9879;

#[derive(Clone, Copy)]
enum ServiceProxy<'a> {
    KubeProxy,
    Cilium(&'a Cilium),
    Calico,
    Unknown,
}

pub(super) fn choose(facts: &Facts, plan: &mut Plan) -> Datapath {
    let proxy = service_proxy(facts);
    let datapath = choose_datapath(facts, proxy, plan);
    if let ServiceProxy::Cilium(cilium) = proxy {
        cilium::choose(facts, datapath, plan);
        plan.findings.extend(cilium::check_policies(facts));
        plan.findings.extend(cilium::check_ingress(cilium));
        if facts.snapshot.nodes.len() > 1 {
            cilium::report_cost(facts, cilium, plan);
        }
    } else {
        masquerade::choose(facts, datapath, plan);
    }
    choose_health_check(facts, proxy, plan);
    choose_withdrawal(facts, plan);
    datapath
}

/// The datapath cannot help an ingress controller, which connects straight to pods.
fn choose_withdrawal(facts: &Facts, plan: &mut Plan) {
    let installed = facts
        .speakers()
        .and_then(|speakers| speakers.variable("FERROLB_REPORT_SILENT_PEERS"));
    // Only a majority of the speakers can report a node dead.
    if facts.snapshot.nodes.len() < 3 || installed.is_some() {
        return;
    }
    let reason = "Ingress controllers and kube-proxy avoid a dead node's pods within seconds. This permits the controller \
                  to read all pods and mark them not ready (get and patch on pods/status); see docs/security.md.";
    plan.recommend(WITHDRAW_ENDPOINTS, json!(["*"]), reason);
}

/// An eBPF proxy takes the packets first, even if kube-proxy still runs.
fn service_proxy(facts: &Facts) -> ServiceProxy<'_> {
    if !facts.knows(Topic::ServiceProxy) {
        return ServiceProxy::Unknown;
    }
    if facts.has_cilium() {
        let Some(cilium) = &facts.snapshot.cilium else {
            return ServiceProxy::Unknown;
        };
        match cilium.replaces_kube_proxy() {
            Some(true) => return ServiceProxy::Cilium(cilium),
            Some(false) => {}
            None => return ServiceProxy::Unknown,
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

fn choose_datapath(facts: &Facts, proxy: ServiceProxy<'_>, plan: &mut Plan) -> Datapath {
    let reason_against = match proxy {
        ServiceProxy::Calico => {
            Some("Calico's eBPF mode takes packets before the datapath sees them.".to_owned())
        }
        _ if facts.snapshot.nodes.len() == 1 => {
            Some("A single node has no failover for connections to survive.".to_owned())
        }
        ServiceProxy::Cilium(cilium) => Unsupported::find(facts, cilium).map(|unsupported| unsupported.cause),
        ServiceProxy::KubeProxy | ServiceProxy::Unknown => None,
    };
    if facts.snapshot.installation.workload("proxy").is_some() {
        let advice = reason_against.map(|reason| format!(" You can turn it off: {reason}"));
        plan.set(
            ENABLED,
            json!(true),
            &format!("As installed.{}", advice.unwrap_or_default()),
        );
        return Datapath::On;
    }
    if let Some(reason) = reason_against {
        if facts.snapshot.installation.skipped.is_none() {
            plan.set(ENABLED, json!(false), &reason);
        }
        return Datapath::Off;
    }
    if matches!(proxy, ServiceProxy::Unknown) {
        let message = "It is not visible whether the nodes run kube-proxy, so the values enable neither the datapath nor a health check.";
        let finding = Finding::new(Reason::CheckSkipped, "kube-proxy", message);
        plan.findings
            .push(finding.with_fix("If they do, uncomment datapath.enabled."));
        plan.offer(
            ENABLED,
            json!(true),
            "Keeps connections open when a node fails. It needs kube-proxy, which was not seen, or Cilium's replacement and datapath.cilium.",
        );
        return Datapath::Offered;
    }
    let is_cilium = matches!(proxy, ServiceProxy::Cilium(_));
    // Masquerading would bypass Cilium's policies, and without it the existing Services' pods see other addresses.
    // Cilium's own load balancer already shows the client's address to a pod on the node that announces the Service.
    if !is_cilium && facts.has_cilium() && !facts.snapshot.services.is_empty() {
        let reason = "Keeps connections open when a node fails. With Cilium, pods then see the clients' addresses, so first \
                      check that their allowlists and network policies admit those.";
        plan.offer(ENABLED, json!(true), reason);
        return Datapath::Offered;
    }
    let reason = if is_cilium {
        "Cilium's mode lets the datapath keep connections open when a node fails. Pods see the clients' addresses."
    } else {
        "The nodes run kube-proxy, so the datapath can keep connections open when a node fails."
    };
    plan.recommend(ENABLED, json!(true), reason);
    if plan.partial {
        Datapath::Offered
    } else {
        Datapath::On
    }
}

fn choose_health_check(facts: &Facts, proxy: ServiceProxy<'_>, plan: &mut Plan) {
    let endpoint = match proxy {
        ServiceProxy::KubeProxy => Some(("kube-proxy", kube_proxy_health(facts))),
        ServiceProxy::Cilium(cilium) => Some(("Cilium agent", cilium_health(cilium))),
        ServiceProxy::Calico | ServiceProxy::Unknown => None,
    };
    if let Some(urls) = installed_health_check(facts) {
        if let Some((name, Some(address))) = endpoint
            && address.is_ipv6()
            && urls == health_url((Ipv4Addr::LOCALHOST, address.port()).into())
        {
            let reason =
                format!("The installed {urls} fails on every node, because {name} listens only on IPv6.");
            plan.offer(HEALTH_URL, json!(health_url(address)), &reason);
        } else {
            plan.set(HEALTH_URL, json!(urls), "As installed.");
        }
        return;
    }
    if facts.snapshot.nodes.len() < 2 {
        return;
    }
    let Some((name, address)) = endpoint else {
        return;
    };
    if let Some(address) = address {
        let reason = format!("Keeps a node whose {name} is unhealthy from taking addresses.");
        plan.recommend(HEALTH_URL, json!(health_url(address)), &reason);
    } else {
        let message = "Its health endpoint is not at the same loopback address on all nodes, so the values set no health check.";
        plan.findings
            .push(Finding::new(Reason::CheckSkipped, name, message));
    }
}

fn health_url(address: SocketAddr) -> String {
    format!("http://{address}/healthz")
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

fn cilium_health(cilium: &Cilium) -> Option<SocketAddr> {
    let port = match cilium.setting("agent-health-port") {
        Some(port) => port.parse().ok()?,
        None => CILIUM_HEALTH_PORT,
    };
    if cilium.is_disabled("enable-ipv4") {
        return Some((Ipv6Addr::LOCALHOST, port).into());
    }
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
