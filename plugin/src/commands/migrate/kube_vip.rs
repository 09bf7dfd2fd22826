//! Reads kube-vip's configuration: the address ranges of its *cloud provider*, which allocates, and the settings of
//! its *agents*, the pods that announce.
//!
//! kube-vip announces any address that a Service names, whereas FerroLB needs it in a pool that admits the Service.
//! For example, with `range-global: 192.0.2.10-192.0.2.20` and a Service that requests 192.0.2.50, the range
//! becomes the pool `global`, and 192.0.2.50 goes into an extra pool named `static`.

mod agents;
mod known;
mod provider;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Result;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::range::{AddressRange, is_buggy};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use self::agents::{Agents, Role};
use self::provider::Ranges;
use super::config::{Allocation, Config, Layer2, Pool};
use super::product::{Product, Resource, Scope};
use super::ranges::{self, Division};
use super::requests;
use super::source::{Source, Values};
use super::unknown;
use crate::finding::{Finding, Reason, Severity};
use crate::output::list;

/// The CRD's limit for `addresses`.
const MAX_ENTRIES: usize = 256;

/// How `migrate` recognizes kube-vip's objects and Helm values, and reads them.
pub(super) const PRODUCT: Product = Product {
    title: "kube-vip",
    name: "kube-vip",
    pool_kinds: "ConfigMap with cidr- or range- keys, and no Service with an address",
    group: "kube-vip.io",
    kinds: &[],
    resources: &[
        Resource::new("", "ConfigMap", &["v1"], Scope::Product),
        Resource::new("apps", "DaemonSet", &["v1"], Scope::Cluster),
        Resource::new("apps", "Deployment", &["v1"], Scope::Cluster),
        Resource::new("", "Pod", &["v1"], Scope::System),
    ],
    charts: &["kube-vip", "kube-vip-cloud-provider"],
    images: &["kube-vip", "kube-vip-iptables", "kube-vip-cloud-provider"],
    is_values: |values| values.pointer("/cm/data").is_some() || agents::is_values(values),
    unique_value: None,
    has_pools: provider::is_config_map,
    is_namespaced: provider::is_config_map,
    controlled_namespace: provider::namespace,
    default_namespace: "kube-system",
    annotations: known::ANNOTATIONS,
    // kube-vip must stop announcing before FerroLB starts.
    stops_first: true,
    read,
};

/// Annotations of features that FerroLB lacks.
const UNSUPPORTED: [(&str, &str); 5] = [
    (
        "kube-vip.io/egress",
        "FerroLB does not use the address as the source of the pods' connections",
    ),
    (
        "kube-vip.io/forwardUPNP",
        "FerroLB does not open ports on the router",
    ),
    ("kube-vip.io/ddns", "FerroLB does not update DNS"),
    (
        "kube-vip.io/serviceVLAN",
        "FerroLB does not create VLAN interfaces",
    ),
    (
        "kube-vip.io/ignore",
        "FerroLB ignores only Services of another loadBalancerClass",
    ),
];

/// The addresses that Services have outside the provider's ranges, or on other interfaces.
#[derive(Default)]
struct StaticAddresses {
    all: AddressSet,
    by_interfaces: BTreeMap<Vec<String>, AddressSet>,
}

fn read(source: &Source) -> Result<Config> {
    let mut findings = Vec::new();
    let agents = Agents::read(source, &mut findings);
    findings.extend(source.values.iter().filter_map(unknown_values));
    // One entry per future pool, from the keys of the provider's ConfigMap.
    let mut ranges = provider::read(source, &agents, &mut findings)?;
    let why_no_pool = why_no_pool(&ranges, &agents, &findings);
    let division = remove_overlaps(&mut ranges, &agents, &mut findings);

    // Find the addresses that no range can serve.
    let mut statics = StaticAddresses::default();
    for (key, service) in source
        .snapshot
        .services
        .iter()
        .filter(|(_, service)| agents.serves(service))
    {
        findings.extend(unsupported(key, service, &agents));
        let pool_of = |address| {
            // The converted pools have `avoidBuggyIPs`, so they cannot serve an address that ends in .0 or .255.
            if is_buggy(address) {
                return None;
            }
            let position = division.pool_of(address)?;
            ranges.get(position)
        };
        statics.add(key, service, &agents, pool_of);
    }
    findings.extend(requests::check(&source.snapshot, |service| {
        agents.serves(service)
    }));
    if ranges.is_empty() && !statics.all.is_empty() {
        let message =
            "No range of its cloud provider was found, so a new Service gets no address automatically.";
        findings.push(Finding::new(Reason::NoRanges, "kube-vip", message));
    }
    let mut pools: Vec<_> = ranges
        .into_iter()
        .filter_map(|entry| pool(entry, &statics.all))
        .collect();
    for pool in statics.pools() {
        let message = format!(
            "The pool {:?} is added for addresses that are in no range for their Service's namespace and interface: {}.",
            pool.name,
            list(&pool.addresses)
        );
        findings.push(Finding::new(Reason::StaticAddresses, &pool.origin, message));
        pools.push(pool);
    }
    if !agents.has_layer2 {
        for pool in &mut pools {
            pool.layer2.clear();
        }
    }

    // A kube-vip without ARP is no error if FerroLB's BGPAdvertisements already cover all pools.
    let advertisements = source.snapshot.bgp.advertisements.values();
    let is_advertised = |pool: &Pool| {
        advertisements
            .clone()
            .any(|advertisement| advertisement.pools.includes(&pool.name, &pool.labels))
    };
    if pools.iter().all(is_advertised) {
        for finding in &mut findings {
            if finding.is(Reason::BgpOnly) {
                finding.severity = Severity::Warning;
            }
        }
    }
    let needs_no_pool = agents.role == Role::ControlPlaneOnly && pools.is_empty();
    if agents.role != Role::Services && !needs_no_pool {
        let message = "No kube-vip with svc_enable was found, so its interface and nodes are unknown. Any node announces, on the address's subnet.";
        findings.push(Finding::new(Reason::SettingsUnknown, "kube-vip", message));
    }
    Ok(Config {
        pools,
        findings,
        why_no_pool,
        ..Config::default()
    })
}

/// The explanation to print if no pool results. If there are `ranges` and still no pool, they must have held only
/// the control plane's address, which is left out of all pools.
fn why_no_pool(ranges: &[Ranges], agents: &Agents, findings: &[Finding]) -> Option<&'static str> {
    if agents.role == Role::ControlPlaneOnly {
        Some("kube-vip serves only the control plane, so there is no pool to convert")
    } else if !ranges.is_empty() {
        Some(
            "kube-vip's only range is the control plane's address, which FerroLB gives to no Service. Add free addresses to the range and run this again, or create an AddressPool",
        )
    } else if findings.iter().any(|finding| finding.is(Reason::Dhcp)) {
        Some(
            "kube-vip gets its addresses only by DHCP. Create an AddressPool with addresses outside the DHCP range",
        )
    } else {
        None
    }
}

/// Reports the Helm values and environment variables that this converter does not know.
fn unknown_values(values: &Values) -> Option<Finding> {
    let mut names = unknown::values(&values.tree, known::VALUES);
    for (key, known) in [("env", known::AGENT), ("extraEnv", known::PROVIDER)] {
        let variables = agents::environment(values.tree.get(key)).into_keys();
        names.extend(
            variables
                .filter(|name| !known.contains(name))
                .map(|name| format!("{key}.{name}")),
        );
    }
    unknown::finding(&values.origin, names)
}

/// Removes the overlaps between the entries of `all`, and removes the control plane's address from them. The result
/// maps each address to the index of its entry in `all`.
fn remove_overlaps(all: &mut [Ranges], agents: &Agents, findings: &mut Vec<Finding>) -> Division {
    // Smallest first, because the inner of two nested ranges would otherwise be left empty.
    all.sort_by_cached_key(|entry| {
        entry.ranges.iter().fold(0_u128, |sum, range| {
            sum.saturating_add(range.last() - range.first())
        })
    });
    let mut division = Division::default();
    for (position, entry) in all.iter_mut().enumerate() {
        let usable: Vec<_> = entry
            .ranges
            .iter()
            .flat_map(|range| ranges::without(*range, &agents.control_plane))
            .collect();
        // `assign` returns the parts of a range that no earlier entry has taken.
        entry.ranges = usable
            .iter()
            .flat_map(|range| division.assign(*range, position))
            .collect();
        if usable.is_empty() {
            let message = "It has only the control plane's address, so it gets no pool.";
            let finding = Finding::new(Reason::NotCarriedOver, &entry.origin, message);
            findings.push(finding.with_fix("Add free addresses for its Services."));
        } else if entry.ranges != usable {
            let message = format!(
                "Its addresses overlap those of another key, so the pool {:?} gets only: {}.",
                entry.name,
                list(&entry.ranges)
            );
            findings.push(Finding::new(Reason::Overlap, &entry.origin, message));
        }
    }
    division
}

/// Converts an entry to a pool, leaving out the static addresses. `None` if no address remains.
fn pool(entry: Ranges, statics: &AddressSet) -> Option<Pool> {
    let parts = entry
        .ranges
        .iter()
        .flat_map(|range| ranges::without(*range, statics));
    let addresses: Vec<_> = parts.map(|range| range.to_string()).collect();
    if addresses.is_empty() {
        return None;
    }
    Some(Pool {
        origin: entry.origin,
        name: entry.name,
        addresses,
        auto_assign: true,
        // The provider never allocates addresses that end in .0 or .255.
        avoid_buggy_ips: true,
        allocation: Allocation {
            namespaces: entry.namespaces.into_iter().collect(),
            ..Allocation::default()
        },
        layer2: vec![Layer2::on_all_nodes(entry.interfaces)],
        ..Pool::default()
    })
}

/// Reports the kube-vip features that a Service uses and FerroLB lacks.
fn unsupported(key: &ServiceKey, service: &Service, agents: &Agents) -> Vec<Finding> {
    let error = |message: String, fix| {
        Finding::new(Reason::NotCarriedOver, format!("Service {key}"), message)
            .into_error()
            .with_fix(fix)
    };
    let mut findings = Vec::new();
    for (annotation, cause) in UNSUPPORTED {
        if service
            .annotations()
            .get(annotation)
            .is_some_and(|value| !["", "false"].contains(&value.as_str()))
        {
            let message = format!("Its annotation {annotation} has no equivalent: {cause}.");
            findings.push(error(
                message,
                "Arrange that in another way, and remove the annotation.",
            ));
        }
    }
    if let Some(address) = requests::addresses(service)
        .into_iter()
        .find(|address| agents.control_plane.contains(*address))
    {
        let message = format!(
            "It shares {address} with the control plane, and FerroLB gives that address to no Service."
        );
        findings.push(error(message, "Give the Service another address first."));
    }
    findings
}

impl StaticAddresses {
    /// Adds a Service's addresses, unless a single converted pool can serve them as kube-vip does.
    fn add<'a>(
        &mut self,
        key: &ServiceKey,
        service: &Service,
        agents: &Agents,
        pool_of: impl Fn(IpAddr) -> Option<&'a Ranges>,
    ) {
        let mut addresses = requests::addresses(service);
        // Keep the addresses that kube-vip manages: those that are requested or in a range. Any other comes from
        // another load balancer, or from DHCP.
        let requested = requests::requested(service);
        addresses.retain(|address| {
            (requested.contains(address) || pool_of(*address).is_some())
                && !agents.control_plane.contains(*address)
        });
        let annotation = service
            .annotations()
            .get("kube-vip.io/serviceInterface")
            .filter(|name| !name.is_empty());
        let interfaces = annotation.map_or_else(|| agents.interfaces.clone(), |name| agents::interface(name));
        let fits = |pool: &&Ranges| {
            let admits_namespace = pool.namespaces.is_empty() || pool.namespaces.contains(key.namespace());
            let has_interfaces = interfaces.is_empty() || interfaces == pool.interfaces;
            admits_namespace && has_interfaces
        };
        // The name of each address's pool, or `None` if the address has no pool that fits.
        let pools = addresses
            .iter()
            .map(|address| Some(&pool_of(*address).filter(fits)?.name));
        let all_fit_one_pool = pools
            .collect::<Option<BTreeSet<_>>>()
            .is_some_and(|names| names.len() < 2);
        if all_fit_one_pool {
            return;
        }
        addresses.retain(|address| !self.all.contains(*address));
        for address in addresses.into_iter().map(AddressRange::single) {
            self.all.insert(address);
            self.by_interfaces
                .entry(interfaces.clone())
                .or_default()
                .insert(address);
        }
    }

    fn pools(&self) -> Vec<Pool> {
        let mut pools = Vec::new();
        for (interfaces, addresses) in &self.by_interfaces {
            for entries in ranges::all(addresses).chunks(MAX_ENTRIES) {
                pools.push(Pool {
                    origin: "Services".to_owned(),
                    name: match pools.len() {
                        0 => "static".to_owned(),
                        count => format!("static-{}", count + 1),
                    },
                    addresses: entries.iter().map(ToString::to_string).collect(),
                    layer2: vec![Layer2::on_all_nodes(interfaces.clone())],
                    ..Pool::default()
                });
            }
        }
        pools
    }
}
