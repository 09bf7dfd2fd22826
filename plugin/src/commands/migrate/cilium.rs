//! Reads Cilium's CiliumLoadBalancerIPPools, of the API versions v2alpha1 and v2.
//!
//! Each becomes an AddressPool, and the L2 announcement policies become its `layer2` entries. Cilium's BGP objects
//! are only reported, because they keep working.

mod interfaces;
mod policies;
mod selectors;

use anyhow::{Result, anyhow, bail, ensure};
use ferrolb_core::k8s::selector::Selector;
use ferrolb_core::net::range::AddressRange;
use ferrolb_core::resources::selection::NAME_KEY;
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;
use serde_json::Value;

use super::config::{Config, Definitions, Pool};
use super::fields::{self, Rest};
use super::product::{Product, Resource, Scope};
use super::ranges::{self, Division};
use super::requests;
use super::source::Source;
use super::unknown::{self, Annotations, Names};
use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, items, text};
use crate::output::list;
use crate::snapshot::service::class;

const GROUP: &str = "cilium.io";
const POOL: &str = "CiliumLoadBalancerIPPool";
const POLICY: &str = "CiliumL2AnnouncementPolicy";
const VERSIONS: &[&str] = &["v2", "v2alpha1"];

/// The values and ConfigMap keys that concern announcing. The others stay in effect, because Cilium keeps running.
const RELEVANT: Names = Names(
    "bgp bgp-announce-lb-ip devices extraArgs extraConfig extraEnv l2-announce* l2Announce* l2announce* \
     nodeIPAM",
);
/// The names in [`RELEVANT`] that the conversion reads, or that only set the timers of Cilium's election.
const KNOWN: Names = Names(
    "l2announcements.enabled l2announcements.lease* l2-announcements-lease-duration l2-announcements-renew-deadline \
     l2-announcements-retry-period",
);

const ANNOTATIONS: Annotations = Annotations {
    relevant: Names("io.cilium/lb-ipam* io.cilium.nodeipam/* lbipam.cilium.io/* service.cilium.io/node*"),
    known: Names(
        "io.cilium/lb-ipam-sharing-cross-namespace io.cilium/lb-ipam-sharing-key \
         lbipam.cilium.io/sharing-cross-namespace lbipam.cilium.io/sharing-key service.cilium.io/node \
         service.cilium.io/node-selector",
    ),
};

pub(super) const PRODUCT: Product = Product {
    title: "Cilium",
    name: "cilium",
    pool_kinds: POOL,
    group: GROUP,
    kinds: &[POOL, POLICY],
    resources: &[
        Resource::new(GROUP, POOL, VERSIONS, Scope::Cluster),
        Resource::new(GROUP, POLICY, VERSIONS, Scope::Cluster),
        Resource::new(GROUP, "CiliumBGPAdvertisement", VERSIONS, Scope::Cluster),
        Resource::new(GROUP, "CiliumBGPPeeringPolicy", &["v2alpha1"], Scope::Cluster),
        Resource::new("", "ConfigMap", &["v1"], Scope::Product),
    ],
    charts: &["cilium", "rke2-cilium"],
    images: &["cilium/cilium"],
    is_values: |values| {
        ["l2announcements", "defaultLBServiceIPAM"]
            .iter()
            .any(|key| values.get(key).is_some())
    },
    unique_value: None,
    has_pools: |object| object.is(GROUP, POOL),
    is_namespaced: is_config_map,
    controlled_namespace: |workload| {
        (workload.name == "cilium-operator").then_some(workload.namespace.as_str())
    },
    default_namespace: "kube-system",
    annotations: ANNOTATIONS,
    stops_first: false,
    read,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PoolSpec {
    blocks: Vec<Block>,
    /// The name of `blocks` before Cilium 1.15.
    cidrs: Vec<Block>,
    /// `Yes` or `No`, which YAML reads as booleans if they are not quoted.
    #[serde(rename = "allowFirstLastIPs")]
    allow_first_last_ips: Value,
    disabled: bool,
    service_selector: LabelSelector,
    #[serde(flatten)]
    rest: Rest,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Block {
    cidr: String,
    start: String,
    stop: String,
}

#[derive(Default)]
struct Reader {
    config: Config,
    /// Cilium's own selector for each pool of `config`.
    selectors: Vec<Selector>,
    /// The addresses that the pools read so far have taken.
    division: Division,
    names: Definitions,
}

fn is_config_map(object: &Manifest) -> bool {
    object.kind() == "ConfigMap" && object.name() == "cilium-config"
}

fn read(source: &Source) -> Result<Config> {
    let mut reader = Reader::default();
    let mut pools: Vec<_> = source
        .objects
        .iter()
        .filter(|object| object.is(GROUP, POOL))
        .collect();
    // Of two pools that overlap, Cilium uses the older.
    pools.sort_by_cached_key(|pool| text(&pool.value, "/metadata/creationTimestamp"));
    for object in pools {
        reader.read_pool(object)?;
    }
    let mut config = reader.config;
    let is_announcing = check_settings(source, &mut config.findings);
    config.findings.extend(unknown_settings(source));
    if is_announcing {
        policies::apply(source, &mut config, &reader.selectors)?;
    }
    // A pool without layer 2 deserves a warning only if Cilium does not advertise Services by BGP either.
    let bgp = source.objects.iter().filter(|object| advertises_services(object));
    let mut found: Vec<_> = bgp.map(keeps_advertising).collect();
    if found.is_empty() {
        let silent = config.pools.iter().filter(|pool| pool.layer2.is_empty());
        found.extend(silent.map(|pool| pool.not_advertised(POLICY)));
    } else {
        for pool in &mut config.pools {
            // Cilium's BGP keeps serving the Services that the pool's `layer2` entries leave out.
            pool.is_advertised_externally = !pool.announces_all();
        }
    }
    config.findings.extend(found);
    config
        .findings
        .extend(requests::check(&source.snapshot, is_served));
    Ok(config)
}

/// Whether Cilium is the Service's load balancer.
fn is_served(service: &Service) -> bool {
    class(service).is_none_or(|name| name.starts_with("io.cilium/"))
}

/// Warns that a BGP object of Cilium stays in effect. Cilium advertises the addresses in a Service's status,
/// whichever controller allocated them.
fn keeps_advertising(object: &Manifest) -> Finding {
    let message = "It is not converted. Cilium keeps advertising the addresses by BGP, also once FerroLB allocates them. Pools without layer 2 for all Services get the annotation ferrolb.io/advertised-externally, which turns off their alert.";
    Finding::new(Reason::NotCarriedOver, object.describe(), message).with_fix(
        "Keep Cilium's BGP objects. To switch to FerroLB's BGP after the migration, create a BGPAdvertisement, remove the router from Cilium, and only then create a BGPPeer, because a router takes one session per node address. That interrupts traffic, and ends Cilium's routes to pods. Then remove the annotation.",
    )
}

/// Whether a BGP object advertises load balancer addresses, and not only pod CIDRs or ClusterIPs.
fn advertises_services(object: &Manifest) -> bool {
    let any = |pointer, test: fn(&Value) -> bool| items(&object.value, pointer).iter().any(test);
    match (object.group(), object.kind()) {
        (GROUP, "CiliumBGPAdvertisement") => any("/spec/advertisements", |advertisement| {
            let addresses = items(advertisement, "/service/addresses");
            text(advertisement, "/advertisementType") == "Service"
                && addresses.contains(&"LoadBalancerIP".into())
        }),
        (GROUP, "CiliumBGPPeeringPolicy") => any("/spec/virtualRouters", |router| {
            router.get("serviceSelector").is_some()
        }),
        _ => false,
    }
}

/// Reports the settings in Cilium's ConfigMap and Helm values that matter, but that the conversion ignores.
fn unknown_settings(source: &Source) -> impl Iterator<Item = Finding> {
    let config_maps = source.objects.iter().filter(|object| is_config_map(object));
    let data = config_maps.filter_map(|object| Some((object, object.value.get("data")?)));
    let values = source.values.iter().map(|values| (&values.origin, &values.tree));
    data.chain(values).filter_map(|(origin, tree)| {
        let mut names = unknown::values(tree, KNOWN);
        names.retain(|name| RELEVANT.contains(name));
        // With LB IPAM off, Cilium allocates nothing from the pools.
        let is_off = |key: &&str| {
            tree.get(key)
                .is_some_and(|value| value == false || value == "false")
        };
        names.extend(
            ["enable-lb-ipam", "enableLBIPAM"]
                .into_iter()
                .filter(is_off)
                .map(str::to_owned),
        );
        unknown::finding(origin, names)
    })
}

/// Reports the Cilium settings that affect the conversion. Returns false if L2 announcements are known to be off.
fn check_settings(source: &Source, findings: &mut Vec<Finding>) -> bool {
    // The ConfigMap and the Helm values spell the same two settings differently. Read from each whether L2
    // announcements are off, and which IPAM serves Services by default.
    let config_maps = source
        .objects
        .iter()
        .filter(|object| is_config_map(object))
        .map(|object| {
            let is_off = text(&object.value, "/data/enable-l2-announcements") != "true";
            (
                object,
                is_off,
                text(&object.value, "/data/default-lb-service-ipam"),
            )
        });
    let values = source.values.iter().map(|values| {
        let is_off = values.tree.pointer("/l2announcements/enabled") == Some(&Value::Bool(false));
        (
            &values.origin,
            is_off,
            text(&values.tree, "/defaultLBServiceIPAM"),
        )
    });
    let has_bgp = source.objects.iter().any(advertises_services);
    let mut is_announcing = true;
    for (object, is_off, ipam) in config_maps.chain(values) {
        if is_off && source.objects.iter().any(|object| object.is(GROUP, POLICY)) {
            is_announcing = false;
            let message = format!("L2 announcements are disabled, so each {POLICY} is ignored.");
            let fix = "Set l2announcements.enabled=true in Cilium's values until the migration is complete. If the policies are unused, delete them. To convert them anyway, pass them with -f, without this object.";
            // Without BGP, nothing would announce the converted pools.
            let finding = Finding::new(Reason::Superseded, object.describe(), message).error_if(!has_bgp);
            findings.push(finding.with_fix(fix));
        }
        if !["", "lbipam"].contains(&ipam) {
            let message = format!(
                "Cilium's pools serve only Services with a class, because the default IPAM is {ipam}."
            );
            findings.push(Finding::new(Reason::NotCarriedOver, object.describe(), message).with_fix(
                "Add io.cilium/l2-announcer to FerroLB's chart value loadBalancerClasses, and disable handleUnsetClass.",
            ));
        }
    }
    is_announcing
}

impl Reader {
    /// Converts a pool, without the addresses that an earlier pool already has.
    fn read_pool(&mut self, object: &Manifest) -> Result<()> {
        let findings = &mut self.config.findings;
        let (metadata, spec) = fields::resource::<PoolSpec>(object, findings)?;
        findings.extend(fields::unknown(object, "spec.", &spec.rest));
        fields::check_selector(object, "serviceSelector", "/spec/serviceSelector")?;
        let origin = object.describe();
        let name = metadata.name;
        // This fails if another pool has the same name.
        self.names.add(&name, &origin, &format!("the pool {name:?}"))?;

        let mut addresses = Vec::new();
        let mut overlaps = false;
        for (entry, range) in entries(object, &spec)? {
            // Take the parts of the range that no earlier pool or block has.
            let parts = self.division.assign(range, self.config.pools.len());
            if parts == [range] {
                addresses.push(entry);
            } else {
                addresses.extend(parts.iter().map(ToString::to_string));
                overlaps = true;
            }
        }
        if overlaps {
            let message = format!(
                "It overlaps an earlier pool or itself, so Cilium does not allocate from it. Without autoAssign, it keeps: {}.",
                list(&addresses)
            );
            findings.push(Finding::new(Reason::Overlap, &origin, message));
        }
        // Cilium can also select Services by name, which a FerroLB pool cannot express.
        let (allocation, selects_names) = selectors::allocation(&spec.service_selector);
        if selects_names {
            let message = format!(
                "FerroLB cannot restrict a pool by {NAME_KEY}. They keep their addresses, and the pool gets no autoAssign."
            );
            let finding = Finding::new(Reason::NotCarriedOver, object.describe_at(NAME_KEY), message);
            findings.push(finding.with_fix(format!(
                "Give them the annotation ferrolb.io/address-pool: {name}"
            )));
        }
        if !addresses.is_empty() {
            self.selectors.push(selector(&spec.service_selector));
            self.config.pools.push(Pool {
                origin,
                name,
                addresses,
                auto_assign: !(spec.disabled || overlaps || selects_names),
                allocation,
                ..Pool::default()
            });
        }
        Ok(())
    }
}

/// Each block as an entry of an AddressPool, with its addresses.
fn entries(object: &Manifest, spec: &PoolSpec) -> Result<Vec<(String, AddressRange)>> {
    let allows_ends = match &spec.allow_first_last_ips {
        // The default changed in Cilium 1.16, which also dropped `cidrs`.
        Value::Null => spec.cidrs.is_empty(),
        Value::Bool(allows) => *allows,
        Value::String(word) if word == "Yes" || word == "No" => word == "Yes",
        other => bail!(
            "{}: allowFirstLastIPs is {other}. Use \"Yes\" or \"No\"",
            object.describe_at("allowFirstLastIPs")
        ),
    };
    let mut entries = Vec::new();
    for (field, blocks) in [("blocks", &spec.blocks), ("cidrs", &spec.cidrs)] {
        for (index, Block { cidr, start, stop }) in blocks.iter().enumerate() {
            let entry = match [cidr, start, stop].map(|text| text.trim()) {
                [entry, "", ""] | ["", entry, ""] => entry.to_owned(),
                ["", start, stop] if !start.is_empty() => format!("{start}-{stop}"),
                _ => bail!(
                    "{}: {field}[{index}]: use either cidr, or start and stop in one list item",
                    object.describe_at(stop)
                ),
            };
            let place = || object.describe_at(if cidr.is_empty() { start } else { cidr });
            let range: AddressRange = entry
                .parse()
                .map_err(|error| anyhow!("{}: {field}[{index}]: {error}", place()))?;
            let usable = if allows_ends || cidr.is_empty() {
                range
            } else {
                ranges::without_ends(range)
            };
            entries.push((
                if usable == range {
                    entry
                } else {
                    usable.to_string()
                },
                usable,
            ));
        }
    }
    ensure!(
        !entries.is_empty(),
        "{}: the pool needs at least one entry in blocks",
        object.describe()
    );
    Ok(entries)
}
