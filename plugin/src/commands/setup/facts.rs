//! What `setup` knows about a cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ConfigMap, NodeSystemInfo, Pod};
use kube::api::DynamicObject;

use crate::commands::doctor::cilium;
use crate::commands::doctor::k3s::{self, ServiceLb};
use crate::commands::doctor::neighbors::{self, Competitor};
use crate::commands::migrate::Preview;
use crate::finding::Finding;
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;

#[derive(Default)]
pub(super) struct Facts {
    pub(super) snapshot: Snapshot,
    /// All Deployments, DaemonSets and static pods.
    pub(super) workloads: Vec<Workload>,
    pub(super) pods: Vec<Pod>,
    /// The AddressPools as they are stored, including any fields that this release does not know.
    pub(super) stored_pools: Vec<DynamicObject>,
    pub(super) kube_proxy_config: Option<ConfigMap>,
    pub(super) cilium_objects: cilium::Objects,
    pub(super) felix_configs: Vec<DynamicObject>,
    pub(super) prometheuses: Vec<DynamicObject>,
    /// What `migrate` reports for each competitor that it could read.
    pub(super) migrations: BTreeMap<Competitor, Preview>,
    /// Whether `doctor` finds that Pod Security rejects the installed speakers.
    pub(super) rejects_speakers: bool,
    pub(super) access: Access,
    pub(super) gaps: Vec<Gap>,
}

/// How the user has selected the cluster.
#[derive(Default)]
pub(super) struct Access {
    pub(super) kubeconfig: Option<String>,
    pub(super) context: Option<String>,
    /// Whether `--server` or `--cluster` overrides the context.
    pub(super) overrides_server: bool,
    /// The host of the API server's URL, unless that is a name.
    pub(super) server_address: Option<IpAddr>,
}

/// Objects that could not be read.
pub(super) struct Gap {
    pub(super) finding: Finding,
    pub(super) affects: &'static [Topic],
}

/// A question on which a wrong guess could interrupt traffic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    /// Which addresses are in use, and which load balancers assign them.
    Addresses,
    /// Which program forwards the Services' traffic.
    ServiceProxy,
}

impl Facts {
    pub(super) fn knows(&self, topic: Topic) -> bool {
        self.gaps.iter().all(|gap| !gap.affects.contains(&topic))
    }

    /// One of the chart's workloads.
    pub(super) fn installed(&self) -> Option<&Workload> {
        self.speakers()
            .or(self.snapshot.installation.workload("controller"))
    }

    pub(super) fn may_be_installed(&self) -> bool {
        self.installed().is_some() || self.snapshot.installation.skipped.is_some()
    }

    pub(super) fn speakers(&self) -> Option<&Workload> {
        self.snapshot.installation.workload("speaker")
    }

    /// The namespace in which FerroLB runs or will run.
    pub(super) fn namespace(&self) -> &str {
        self.installed()
            .map_or("ferrolb-system", |workload| &workload.namespace)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &Workload> {
        self.workloads.iter().filter(|workload| workload.is_running())
    }

    pub(super) fn has_cilium(&self) -> bool {
        self.workloads.iter().any(neighbors::is_cilium_agent)
    }

    /// The load balancers other than ServiceLB that serve the same Services as FerroLB.
    pub(super) fn competitors(&self) -> Vec<Competitor> {
        if !self.snapshot.installation.classes().handle_unset {
            return Vec::new();
        }
        let found = neighbors::competitors(&self.workloads);
        let mut competitors = Vec::from_iter(found.into_iter().map(|(_, competitor)| competitor));
        if self.cilium_objects.are_pools_in_use(&self.snapshot) {
            competitors.push(Competitor::Cilium);
        }
        competitors.sort_unstable();
        competitors.dedup();
        competitors
    }

    pub(super) fn service_lb(&self) -> ServiceLb {
        ServiceLb::of(&self.snapshot, &self.workloads)
    }

    /// Whether ServiceLB serves the same Services as FerroLB.
    pub(super) fn has_service_lb(&self) -> bool {
        matches!(self.service_lb(), ServiceLb::Enabled { .. })
    }

    /// Each kube-proxy DaemonSet or static pod, and the kube-proxy inside each k3s process.
    pub(super) fn kube_proxies(&self) -> Vec<Workload> {
        let pods = self
            .running()
            .filter(|workload| workload.namespace == "kube-system" && has_container(workload, "kube-proxy"));
        let mut proxies = Vec::from_iter(pods.cloned());
        let k3s = k3s::processes(&self.snapshot);
        // Agents take this setting from the servers.
        if k3s
            .iter()
            .any(|k3s| k3s.flag("disable-kube-proxy").contains(&"true"))
        {
            return proxies;
        }
        for k3s in &k3s {
            let args = Vec::from_iter(
                k3s.containers
                    .iter()
                    .flat_map(|container| &container.args)
                    .flatten(),
            );
            // The value may itself start with dashes.
            let passed_on = args.windows(2).filter_map(|pair| match pair {
                [flag, value] if *flag == "--kube-proxy-arg" => {
                    Some(format!("--{}", value.trim_start_matches('-')))
                }
                _ => None,
            });
            let mut flags = Vec::new();
            if self.prefers_ipv6(&k3s.name) {
                // This is k3s's default on such a node. A later flag overrides it.
                flags.push("--healthz-bind-address=::1".to_owned());
            }
            flags.extend(passed_on);
            proxies.push(Workload::of_host_process(&k3s.name, flags));
        }
        proxies
    }

    pub(super) fn systems(&self) -> impl Iterator<Item = &NodeSystemInfo> {
        self.snapshot
            .nodes
            .values()
            .filter_map(|node| node.status.as_ref()?.node_info.as_ref())
    }

    pub(super) fn is_talos(&self) -> bool {
        self.systems().any(|system| system.os_image.starts_with("Talos"))
    }

    /// Whether the node's first InternalIP is an IPv6 address.
    fn prefers_ipv6(&self, node: &str) -> bool {
        let status = self
            .snapshot
            .nodes
            .get(node)
            .and_then(|node| node.status.as_ref());
        let mut addresses = status.into_iter().flat_map(|status| &status.addresses).flatten();
        addresses
            .find(|entry| entry.type_ == "InternalIP")
            .is_some_and(|entry| entry.address.contains(':'))
    }
}

fn has_container(workload: &Workload, name: &str) -> bool {
    workload.containers.iter().any(|container| container.name == name)
}
