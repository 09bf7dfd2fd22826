//! Finds other programs that assign addresses or answer for them, and a kube-proxy that does not forward.

use anyhow::Result;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde_json::Value;

use super::k3s;
use crate::client::{Client, Selector};
use crate::finding::{Finding, Reason};
use crate::manifests::{self, text};
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;

/// Talos generates kube-proxy's ConfigMap from the machine configuration, and ends its name with a checksum.
const TALOS_CONFIG_PREFIX: &str = "kube-proxy-config-";

/// A load balancer that gives Services without a class addresses from its own pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Competitor {
    MetalLb,
    KubeVip,
    Cilium,
    PureLb,
}

impl Competitor {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::MetalLb => "MetalLB",
            Self::KubeVip => "kube-vip",
            Self::Cilium => "Cilium",
            Self::PureLb => "PureLB",
        }
    }

    /// Its name on a command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::MetalLb => "metallb",
            Self::KubeVip => "kube-vip",
            Self::Cilium => "cilium",
            Self::PureLb => "purelb",
        }
    }
}

pub(super) async fn check_load_balancers(client: &Client, snapshot: &Snapshot) -> Result<Vec<Finding>> {
    let mut workloads = Workload::list(client, Selector::ALL).await?;
    // The snapshot reports it if these pods cannot be listed.
    workloads.extend(Workload::static_pods(client).await.unwrap_or_default());
    let mut findings = load_balancers(snapshot, &workloads);
    findings.extend(unknown_cilium_mode(snapshot, &workloads));
    Ok(findings)
}

/// Only the workloads tell a cluster without Cilium from one in which its ConfigMap could not be read.
fn unknown_cilium_mode(snapshot: &Snapshot, workloads: &[Workload]) -> Option<Finding> {
    if snapshot.cilium.is_some() || !workloads.iter().any(is_cilium_agent) {
        return None;
    }
    let message = "Its ConfigMap cilium-config was not found, so its node IPAM and its network policies were not checked.";
    let finding = Finding::new(Reason::CheckSkipped, "Cilium", message);
    Some(finding.with_fix("Run this as a user who may list ConfigMaps in all namespaces."))
}

pub(crate) fn is_cilium_agent(workload: &Workload) -> bool {
    let mut containers = workload.containers.iter();
    workload.is_running() && containers.any(|container| container.name == "cilium-agent")
}

/// Reports the load balancers that compete with FerroLB for the Services without a class.
fn load_balancers(snapshot: &Snapshot, workloads: &[Workload]) -> Vec<Finding> {
    if !snapshot.installation.classes().handle_unset {
        return Vec::new();
    }
    let mut findings = k3s::check_service_lb(snapshot, workloads);
    for (object, product) in competitors(workloads) {
        let message = format!(
            "{} also serves LoadBalancer Services that have no class.",
            product.title()
        );
        let mut finding = Finding::new(Reason::OtherLoadBalancer, object, message);
        if product == Competitor::KubeVip {
            finding = finding.with_fix("Set svc_enable to false, which keeps its control plane address. For a static pod, edit its manifest on the node, usually in /etc/kubernetes/manifests.");
        }
        // Without a pool, FerroLB leaves Services alone.
        if snapshot.pools.is_empty() {
            finding = finding.into_warning();
            if product == Competitor::MetalLb {
                finding = finding.with_fix("To replace it, start with: kubectl ferrolb migrate metallb");
            }
        }
        findings.push(finding);
    }
    findings
}

/// Each workload that shows a competitor to be active, by its kind and name. Cilium's run in any case.
pub(crate) fn competitors(workloads: &[Workload]) -> Vec<(String, Competitor)> {
    let running = workloads.iter().filter(|workload| workload.is_running());
    running
        .filter_map(|workload| Some((workload.to_string(), product(workload)?)))
        .collect()
}

/// The load balancer that a workload runs for Services without a class.
pub(crate) fn product(workload: &Workload) -> Option<Competitor> {
    let is_true = |name| workload.variable(name) == Some("true");
    if workload.is_metallb("controller") || workload.is_metallb("speaker") {
        let has_class = workload.flag("lb-class").iter().any(|class| !class.is_empty());
        if has_class {
            None
        } else {
            Some(Competitor::MetalLb)
        }
    } else if workload.has_image(&["kube-vip"]) {
        // kube-vip often serves only the control plane's address.
        (is_true("svc_enable") && !is_true("lb_class_only")).then_some(Competitor::KubeVip)
    } else {
        workload
            .has_image(&["purelb", "allocator"])
            .then_some(Competitor::PureLb)
    }
}

pub(super) async fn check_kube_proxy(client: &Client) -> Result<Vec<Finding>> {
    let daemon_sets = client.api::<DaemonSet>().constrain("kube-system");
    let daemon_set = client.find(daemon_sets.get("kube-proxy")).await?;
    let workload = daemon_set.map(Workload::of_daemon_set);
    let config = kube_proxy_config(client, workload.as_ref()).await?;
    let unready = workload.as_ref().and_then(unready_kube_proxy);
    Ok(ipvs(config.as_ref(), workload.as_ref())
        .into_iter()
        .chain(unready)
        .collect())
}

/// The ConfigMap with kube-proxy's configuration file, if there is one.
pub(crate) async fn kube_proxy_config(
    client: &Client,
    workload: Option<&Workload>,
) -> Result<Option<ConfigMap>> {
    let mut mounted = workload.into_iter().flat_map(|workload| &workload.config_maps);
    let of_talos = mounted.find(|name| name.starts_with(TALOS_CONFIG_PREFIX));
    let config_maps = client.api::<ConfigMap>().constrain("kube-system");
    client
        .find(config_maps.get(of_talos.map_or("kube-proxy", String::as_str)))
        .await
}

/// Reports unready kube-proxy pods. This is only a warning, because kube-proxy's rules outlast its pod. A DaemonSet
/// that selects no node is fine: something else, such as Cilium, has replaced it.
fn unready_kube_proxy(workload: &Workload) -> Option<Finding> {
    let ready = workload.ready;
    let desired = workload.desired;
    if ready >= desired {
        return None;
    }
    let message = format!(
        "{ready} of {desired} pods are ready. A node without kube-proxy may announce an address and not forward its traffic."
    );
    Some(Finding::new(
        Reason::KubeProxyNotReady,
        workload.to_string(),
        message,
    ))
}

/// The YAML documents in kube-proxy's ConfigMap.
pub(crate) fn config_files(config_map: Option<&ConfigMap>) -> Vec<Value> {
    let files = config_map.into_iter().flat_map(|config| &config.data).flatten();
    files
        .flat_map(|(_, file)| manifests::yaml::<Value>(file).unwrap_or_default())
        .collect()
}

pub(crate) fn ipvs(config_map: Option<&ConfigMap>, workload: Option<&Workload>) -> Option<Finding> {
    let message =
        "kube-proxy runs in IPVS mode without strictARP, so every node answers ARP for every address.";
    let finding =
        |object: String, fix: &str| Finding::new(Reason::IpvsWithoutStrictArp, object, message).with_fix(fix);
    if let Some(workload) = workload.filter(|workload| workload.flag("proxy-mode") == ["ipvs"]) {
        let fix = "Add --ipvs-strict-arp to kube-proxy's arguments.";
        return (workload.flag("ipvs-strict-arp") != ["true"]).then(|| finding(workload.to_string(), fix));
    }
    let lacks_strict_arp = config_files(config_map).into_iter().any(|config| {
        text(&config, "/mode") == "ipvs" && config.pointer("/ipvs/strictARP") != Some(&Value::Bool(true))
    });
    let name = config_map?.name_any();
    let fix = if name.starts_with(TALOS_CONFIG_PREFIX) {
        "Set config.ipvs.strictARP to true in Talos's KubeProxyConfig, and apply it with talosctl upgrade-k8s --to CURRENT_VERSION."
    } else {
        "Set ipvs.strictARP to true in it, then run: kubectl -n kube-system rollout restart daemonset kube-proxy"
    };
    lacks_strict_arp.then(|| finding(format!("ConfigMap kube-system/{name}"), fix))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::finding::Severity;
    use crate::snapshot::fixture::{cilium, healthy, workload};

    #[test]
    fn reports_only_load_balancers_that_compete() {
        let services = json!([{"name": "svc_enable", "value": "true"}]);
        for (name, container, count) in [
            ("svclb-web-1a2b", json!({}), 1),
            ("a", json!({"image": "metallb/controller:v0.15.2"}), 1),
            (
                "a",
                json!({"image": "metallb/controller:v0.15.2", "args": ["--lb-class=metallb"]}),
                0,
            ),
            ("a", json!({"image": "kube-vip/kube-vip", "env": services}), 1),
            ("a", json!({"image": "kube-vip/kube-vip"}), 0),
        ] {
            let workloads = [workload(name, &container)];
            let mut snapshot = healthy();
            assert_eq!(load_balancers(&snapshot, &workloads).len(), count, "{container}");
            snapshot.installation.workloads[0] =
                workload("controller", &json!({"args": ["--handle-unset-class=false"]}));
            assert_eq!(load_balancers(&snapshot, &workloads), []);
        }
    }

    #[test]
    fn says_so_if_ciliums_mode_is_unknown() {
        let agent = [workload("cilium", &json!({"name": "cilium-agent"}))];
        let mut snapshot = healthy();
        assert!(unknown_cilium_mode(&snapshot, &[]).is_none());
        assert!(unknown_cilium_mode(&snapshot, &agent).is_some());
        snapshot.cilium = Some(cilium(""));
        assert!(unknown_cilium_mode(&snapshot, &agent).is_none());
    }

    #[test]
    fn suggests_the_migration_while_no_pool_exists() {
        let metallb = [workload("a", &json!({"image": "metallb/controller:v0.15.2"}))];
        let mut snapshot = healthy();
        assert_eq!(load_balancers(&snapshot, &metallb)[0].severity, Severity::Error);
        snapshot.pools.clear();
        let found = &load_balancers(&snapshot, &metallb)[0];
        assert_eq!(found.severity, Severity::Warning);
        assert!(format!("{found:?}").contains("migrate metallb"), "{found:?}");
    }

    #[test]
    fn kube_proxy_must_be_ready_wherever_it_is_wanted() {
        let mut kube_proxy = workload("kube-proxy", &json!({}));
        for (ready, desired, is_reported) in [(3, 3, false), (2, 3, true), (0, 0, false)] {
            (kube_proxy.ready, kube_proxy.desired) = (ready, desired);
            assert_eq!(unready_kube_proxy(&kube_proxy).is_some(), is_reported);
        }
    }

    #[test]
    fn ipvs_needs_strict_arp() {
        let by_file = |text: &str| {
            let config = serde_json::from_value(json!({"data": {"config.conf": text}})).unwrap();
            ipvs(Some(&config), None).is_some()
        };
        assert!(by_file("mode: ipvs\nipvs: {strictARP: false}"));
        assert!(!by_file("mode: ipvs\nipvs: {strictARP: true}") && !by_file("mode: nftables"));
        let by_flags =
            |args: &[&str]| ipvs(None, Some(&workload("kube-proxy", &json!({"command": args})))).is_some();
        assert!(by_flags(&["--proxy-mode=ipvs"]));
        assert!(!by_flags(&["--proxy-mode=ipvs", "--ipvs-strict-arp"]));
    }
}
