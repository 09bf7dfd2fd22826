//! The settings of the kube-vip pods that announce addresses: in a DaemonSet, a static Pod or the chart's values.
//!
//! Each such installation is an *agent*. A cluster may have several, such as a static pod for the control plane's
//! address and a DaemonSet for Services. [`Agents`] merges their settings.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::net::address_set::AddressSet;
use ferrolb_crds::control_plane::{API_SERVER_PORT, parse_address};
use k8s_openapi::api::core::v1::{Node, Service};
use serde_json::{Value, json};

use super::known;
use crate::commands::migrate::source::{Source, Values};
use crate::commands::migrate::{fields, settings, unknown};
use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, items, text};
use crate::snapshot::Snapshot;
use crate::snapshot::service::class;
use crate::snapshot::workload::is_true;

pub(super) const DEFAULT_CLASS: &str = "kube-vip.io/kube-vip-class";
const PODS: &str = "kube-vip's pods";

pub(super) type Environment = BTreeMap<String, String>;

/// The combined settings of all installations.
#[derive(Default)]
pub(super) struct Agents {
    /// The interfaces on which Services are announced. Empty for FerroLB's default.
    pub(super) interfaces: Vec<String>,
    pub(super) control_plane: AddressSet,
    /// Whether any pod announces Services by ARP, or may do so.
    pub(super) has_layer2: bool,
    pub(super) role: Role,
    /// The load balancer classes that kube-vip serves. `None` stands for Services without a class.
    classes: BTreeSet<Option<String>>,
    replacement: Replacement,
}

/// What kube-vip announces. If the installations differ, the variant that is declared last wins.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    #[default]
    Unknown,
    ControlPlaneOnly,
    Services,
}

/// How FerroLB's control plane VIP would run. k3s, RKE2 and Talos need a DaemonSet for its token, and kubeadm a static
/// pod, which starts without an API server.
#[derive(Clone, Copy, Default)]
enum Replacement {
    StaticPod,
    DaemonSet,
    #[default]
    Unknown,
}

/// One installation of kube-vip's announcing pods.
struct Agent<'a> {
    origin: &'a Manifest,
    environment: Environment,
    /// The pod spec, or the chart's values for it.
    spec: &'a Value,
    /// The kube-vip container. Null if the agent comes from a chart's values.
    container: &'a Value,
    tolerations: Vec<Value>,
}

impl Agents {
    pub(super) fn read(source: &Source, findings: &mut Vec<Finding>) -> Self {
        let objects = source.objects.iter().filter_map(Agent::of_object);
        let all: Vec<_> = objects
            .chain(source.values.iter().filter_map(Agent::of_values))
            .collect();
        let mut agents = Self {
            replacement: Replacement::of(&all, &source.snapshot),
            role: all.iter().map(Agent::role).max().unwrap_or_default(),
            ..Self::default()
        };
        let mut seen = BTreeSet::new();
        for agent in all {
            // Each node has a copy of a static pod, so only the first Pod with the same settings counts.
            if seen.insert(agent.environment.clone()) || agent.origin.kind() != "Pod" {
                agents.add(&agent, &source.snapshot, findings);
            }
        }
        agents.interfaces.sort();
        agents.interfaces.dedup();
        // The input does not show how Services are announced, so assume ARP and kube-vip's default classes.
        if agents.role != Role::Services {
            agents.has_layer2 = true;
            agents.classes.extend([None, Some(DEFAULT_CLASS.to_owned())]);
        }
        agents
    }

    pub(super) fn serves(&self, service: &Service) -> bool {
        self.classes.contains(&class(service).map(str::to_owned))
    }

    /// Merges one installation's settings into `self`, and reports those that are not converted.
    fn add(&mut self, agent: &Agent<'_>, snapshot: &Snapshot, findings: &mut Vec<Finding>) {
        let origin = agent.origin.describe();
        if agent.has_indirect_settings() {
            let finding = Finding::new(
                Reason::NotRead,
                &origin,
                "The settings in envFrom, envValueFrom, valueFrom and config_file are not read.",
            );
            findings.push(
                finding.with_fix(
                    "Check the pools' interfaces, and that no pool has the control plane's address.",
                ),
            );
        }
        let unknown = unknown::of_container(agent.container, known::AGENT);
        findings.extend(unknown::finding(agent.origin, unknown));
        if agent.is_on("cp_enable") {
            findings.push(self.reserve_control_plane(agent));
        }
        if agent.role() != Role::Services {
            return;
        }
        let name = agent
            .get("vip_servicesinterface")
            .or(agent.get("vip_interface"))
            .unwrap_or_default();
        // Report an interface name that is still a template's placeholder.
        findings.extend(fields::placeholder(agent.origin, &name.into()));
        self.interfaces.extend(interface(name));
        let class = agent.get("lb_class_name").unwrap_or(DEFAULT_CLASS);
        self.classes.insert(Some(class.to_owned()));
        if !agent.is_on("lb_class_only") {
            self.classes.insert(None);
        }
        self.has_layer2 |= !agent.lacks_arp();
        findings.extend(agent.routes());
        findings.extend(settings::findings(&origin, agent.settings(class, snapshot)));
    }

    /// Keeps the control plane's addresses out of the pools, and tells the user how to take them over.
    fn reserve_control_plane(&mut self, agent: &Agent<'_>) -> Finding {
        let address = agent
            .get("address")
            .or(agent.get("vip_address"))
            .unwrap_or("<unknown>");
        let mut message =
            format!("It announces the control plane's address {address}, which is left out of the pools.");
        for entry in address.split(',') {
            match entry.trim().parse() {
                Ok(parsed) => self.control_plane.insert(parsed),
                Err(_) => message.push_str(" That is not an IP address, so check that no pool contains it."),
            }
        }
        message += " Keep kube-vip running for it, with svc_enable set to false.";
        let object = agent.origin.describe();
        if agent.lacks_arp() {
            message += " FerroLB's control plane VIP uses only ARP and NDP.";
            return Finding::new(Reason::ControlPlaneAddress, object, message);
        }
        let (flag, hint) = match self.replacement {
            Replacement::StaticPod => ("", ""),
            Replacement::DaemonSet => (" --daemonset", ""),
            Replacement::Unknown => ("", "; on k3s, RKE2 and Talos, add --daemonset"),
        };
        message += &format!(" Or take it over with this command{hint}.");
        Finding::new(Reason::ControlPlaneAddress, object, message).with_fix(agent.take_over(address) + flag)
    }
}

impl Replacement {
    fn of(agents: &[Agent<'_>], snapshot: &Snapshot) -> Self {
        let for_node = |node: &Node| {
            let info = node.status.as_ref()?.node_info.as_ref()?;
            let is_rancher = ["+k3s", "+rke2"]
                .iter()
                .any(|suffix| info.kubelet_version.contains(suffix));
            if is_rancher || info.os_image.starts_with("Talos") {
                Some(Self::DaemonSet)
            } else {
                Some(Self::StaticPod)
            }
        };
        let has_static_pod = agents.iter().any(|agent| agent.origin.kind() == "Pod");
        // The first Node that reports its system stands for the cluster.
        match snapshot.nodes.values().find_map(for_node) {
            Some(replacement) => replacement,
            None if has_static_pod => Self::StaticPod,
            None => Self::Unknown,
        }
    }
}

impl<'a> Agent<'a> {
    fn of_object(origin: &'a Manifest) -> Option<Self> {
        // A static pod has no owner, or only its Node. Any other Pod repeats the settings of its workload.
        let is_static = || {
            items(&origin.value, "/metadata/ownerReferences")
                .iter()
                .all(|owner| text(owner, "/kind") == "Node")
        };
        let defines_pods = match origin.kind() {
            "DaemonSet" | "Deployment" => true,
            "Pod" => is_static(),
            _ => false,
        };
        if !defines_pods {
            return None;
        }
        let spec = settings::pod_spec(&origin.value);
        let mut containers = items(spec, "/containers").iter();
        let container = containers
            .find(|container| image_name(container).starts_with("kube-vip") && !is_provider(container))?;
        Some(Self {
            origin,
            environment: environment(container.get("env")),
            spec,
            container,
            tolerations: items(spec, "/tolerations").to_vec(),
        })
    }

    fn of_values(values: &'a Values) -> Option<Self> {
        let tree = &values.tree;
        if values.chart != Some("kube-vip") && !is_values(tree) {
            return None;
        }
        // The chart's defaults.
        let defaults =
            json!({"vip_arp": true, "svc_enable": true, "address": tree.pointer("/config/address")});
        let mut variables = environment(Some(&defaults));
        variables.extend(environment(tree.get("env")));
        let tolerations = tree.get("tolerations").and_then(Value::as_array).cloned();
        Some(Self {
            origin: &values.origin,
            environment: variables,
            spec: tree,
            container: &Value::Null,
            tolerations: tolerations.unwrap_or_else(|| vec![settings::control_plane_toleration()]),
        })
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.environment
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_true)
    }

    fn role(&self) -> Role {
        if self.is_on("svc_enable") {
            Role::Services
        } else if self.is_on("cp_enable") {
            Role::ControlPlaneOnly
        } else {
            Role::Unknown
        }
    }

    /// The command that takes over the control plane's addresses, which are separated by commas.
    fn take_over(&self, addresses: &str) -> String {
        let mut command = "kubectl ferrolb control-plane".to_owned();
        for entry in addresses.split(',') {
            let address =
                parse_address(entry).map_or_else(|_| "ADDRESS".to_owned(), |address| address.to_string());
            command += &format!(" --address {address}");
        }
        command += " --take-over";
        let port = self.get("port").and_then(|text| text.parse::<u16>().ok());
        if let Some(port) = port.filter(|port| *port != API_SERVER_PORT) {
            command += &format!(" --api-server-port {port}");
        }
        let lb_port = self
            .get("lb_port")
            .map_or(Some(API_SERVER_PORT), |text| text.parse().ok());
        if let Some(lb_port) =
            lb_port.filter(|lb_port| self.is_on("lb_enable") && *lb_port != port.unwrap_or(API_SERVER_PORT))
        {
            command += &format!(" --endpoint-port {lb_port}");
        }
        command
    }

    /// Whether some settings come from a source that is not read, such as a ConfigMap or a file.
    fn has_indirect_settings(&self) -> bool {
        let variables = items(self.container, "/env").iter();
        let of_container = variables
            .filter(|variable| variable.get("valueFrom").is_some())
            .map(|variable| text(variable, "/name"));
        let of_chart = self.spec.get("envValueFrom").and_then(Value::as_object);
        let mut names = of_container.chain(of_chart.into_iter().flatten().map(|(name, _)| name.as_str()));
        // The usual manifests take these two from a fieldRef.
        names.any(|name| !["vip_nodename", "bgp_routerid"].contains(&name))
            || self.get("config_file").is_some()
            || [self.container, self.spec]
                .iter()
                .any(|parent| !items(parent, "/envFrom").is_empty())
    }

    fn routing_mode(&self) -> Option<&str> {
        let modes = ["bgp_enable", "vip_routingtable", "vip_wireguard"];
        modes.into_iter().find(|mode| self.is_on(mode))
    }

    fn lacks_arp(&self) -> bool {
        self.routing_mode().is_some() && !self.is_on("vip_arp")
    }

    /// Reports a routing mode such as BGP, which is not converted.
    fn routes(&self) -> Option<Finding> {
        let mode = self.routing_mode()?;
        let (reason, effect) = if self.lacks_arp() {
            (Reason::BgpOnly, "instead of ARP, so the pools need FerroLB's BGP")
        } else {
            (
                Reason::NotCarriedOver,
                "beside ARP, so a router may depend on its routes",
            )
        };
        let [address, asn, own] =
            ["bgp_peeraddress", "bgp_peeras", "bgp_as"].map(|name| self.get(name).unwrap_or("..."));
        let fix = format!(
            "Create a BGPAdvertisement for the pools, or add it with -f. A router takes one session per node address, so first set {mode}=false together with svc_enable=false, and then create a BGPPeer for each router: {{address: {address}, asn: {asn}, localASN: {own}}}. If kube-vip must keep its sessions for the control plane, give the BGPPeers another sourceAddress instead."
        );
        let message = format!("It announces by {mode} {effect}. That is not converted.");
        Some(Finding::new(reason, self.origin.describe(), message).with_fix(fix))
    }

    fn settings(&self, class: &str, snapshot: &Snapshot) -> Vec<settings::Setting> {
        let mut found = Vec::new();
        if self.origin.kind() == "Pod" {
            found.push((
                "Only the nodes that have this static pod announce.".to_owned(),
                "To keep that, select them with FerroLB's chart value speaker.nodeSelector.".to_owned(),
            ));
        } else {
            found.extend(settings::placement(PODS, self.spec));
            found.extend(settings::tolerations(PODS, &self.tolerations, snapshot));
        }
        if self.is_on("lb_class_only") {
            found.extend(settings::class("kube-vip", class, snapshot));
        }
        found
    }
}

/// Whether the values are those of the chart `kube-vip`, and not of the cloud provider's.
pub(super) fn is_values(values: &Value) -> bool {
    let mut names = ["env", "envValueFrom"]
        .into_iter()
        .filter_map(|key| values.get(key)?.as_object())
        .flat_map(|variables| variables.keys());
    names.any(|name| {
        ["vip_", "svc_", "cp_", "bgp_", "lb_class"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    })
}

pub(super) fn is_provider(container: &Value) -> bool {
    image_name(container).starts_with("kube-vip-cloud-provider")
}

fn image_name(container: &Value) -> &str {
    text(container, "/image").rsplit('/').next().unwrap_or_default()
}

/// A container's list of variables, or a chart's mapping of them.
pub(super) fn environment(variables: Option<&Value>) -> Environment {
    let entry = |name: &str, value: &Value| match value {
        Value::Null => None,
        Value::String(text) => Some((name.to_owned(), text.trim().to_owned())),
        other => Some((name.to_owned(), other.to_string())),
    };
    match variables {
        Some(Value::Object(fields)) => fields
            .iter()
            .filter_map(|(name, value)| entry(name, value))
            .collect(),
        Some(Value::Array(list)) => list
            .iter()
            .filter_map(|variable| entry(text(variable, "/name"), variable.get("value")?))
            .collect(),
        _ => Environment::new(),
    }
}

/// FerroLB's interface list for kube-vip's setting. `auto` selects by subnet, as an empty list does in FerroLB.
pub(super) fn interface(name: &str) -> Vec<String> {
    match name {
        "" | "auto" => Vec::new(),
        _ => vec![name.to_owned()],
    }
}
