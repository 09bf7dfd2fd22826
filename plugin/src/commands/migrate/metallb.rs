//! Reads MetalLB's pools and advertisements, in each of its [`formats`].
//!
//! From newest to oldest, these are IPAddressPools with separate advertisements, MetalLB's own legacy AddressPool
//! resource, and a configuration file. An upgraded cluster may have several. For example, a ConfigMap beside
//! IPAddressPools is reported and not converted, because MetalLB no longer reads it.

mod advertisements;
mod bgp;
mod formats;
mod known;
mod monitoring;
mod pool_index;
mod settings;

use anyhow::{Result, anyhow, bail, ensure};
use ferrolb_core::net::range::AddressRange;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use self::advertisements::Advertisements;
use self::formats::{ConfigFile, LegacyPool, PoolSpec, Protocol, ServiceAllocation};
use self::pool_index::{Announced, PoolIndex};
use super::config::{Allocation, Config, Definitions, Pool};
use super::fields;
use super::product::{Product, Resource, Scope, is_near};
use super::source::Source;
use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, items, text};

const GROUP: &str = "metallb.io";

pub(super) const PRODUCT: Product = Product {
    title: "MetalLB",
    name: "metallb",
    pool_kinds: "IPAddressPool, AddressPool or ConfigMap",
    group: GROUP,
    kinds: &[
        "IPAddressPool",
        "L2Advertisement",
        "BGPAdvertisement",
        "BGPPeer",
        "BFDProfile",
        "Community",
    ],
    // The versions are the stored ones, which need no conversion webhook.
    resources: &[
        Resource::new(GROUP, "IPAddressPool", &["v1beta1"], Scope::Cluster),
        Resource::new(GROUP, "L2Advertisement", &["v1beta1"], Scope::Cluster),
        Resource::new(GROUP, "AddressPool", &["v1beta1"], Scope::Cluster),
        Resource::new(GROUP, "BGPAdvertisement", &["v1beta1"], Scope::Cluster),
        Resource::new(GROUP, "BGPPeer", &["v1beta2", "v1beta1"], Scope::Cluster),
        Resource::new(GROUP, "BFDProfile", &["v1beta1"], Scope::Cluster),
        Resource::new(GROUP, "Community", &["v1beta1"], Scope::Cluster),
        Resource::new(bgp::FRR_GROUP, "FRRConfiguration", &["v1beta1"], Scope::Optional),
        Resource::new(monitoring::GROUP, "PodMonitor", &["v1"], Scope::Optional),
        Resource::new(monitoring::GROUP, "ServiceMonitor", &["v1"], Scope::Optional),
        Resource::new(monitoring::GROUP, "PrometheusRule", &["v1"], Scope::Optional),
        Resource::new("", "ConfigMap", &["v1"], Scope::Product),
        Resource::new("apps", "DaemonSet", &["v1"], Scope::Product),
        Resource::new("apps", "Deployment", &["v1"], Scope::Product),
    ],
    charts: &["metallb"],
    images: &[
        "metallb/controller",
        "metallb/speaker",
        "metallb-controller",
        "metallb-speaker",
    ],
    is_values: |values| {
        ["configInline", "speaker", "loadBalancerClass"]
            .iter()
            .any(|key| values.get(key).is_some())
    },
    unique_value: Some("configInline"),
    has_pools: |object| {
        object.is(GROUP, "IPAddressPool") || object.is(GROUP, "AddressPool") || is_config_map(object)
    },
    is_namespaced: |object| object.group() == GROUP || is_config_map(object),
    controlled_namespace: |workload| {
        workload
            .is_metallb("controller")
            .then_some(workload.namespace.as_str())
    },
    default_namespace: "metallb-system",
    annotations: known::ANNOTATIONS,
    stops_first: false,
    read,
};

#[derive(Default)]
struct Reader<'a> {
    config: Config,
    /// How each pool of `config` is announced, in the same order.
    announced: Vec<Announced>,
    /// The names of the pools so far, for rejecting duplicates.
    names: Definitions,
    advertisements: Advertisements,
    bgp: bgp::Entries<'a>,
}

fn is_config_map(object: &Manifest) -> bool {
    object.kind() == "ConfigMap" && text(&object.value, "/data/config").contains("address-pools")
}

/// Reads the formats from the newest to the oldest, because a newer one supersedes the older ones.
fn read(source: &Source) -> Result<Config> {
    let mut reader = Reader::default();
    let resources = source.objects.iter().filter(|object| object.group() == GROUP);
    let (legacy, resources): (Vec<_>, Vec<_>) = resources.partition(|object| object.kind() == "AddressPool");
    for object in resources {
        reader.read_resource(object)?;
    }
    let has_ip_address_pools = !reader.config.pools.is_empty();
    // Only MetalLB 0.13 reads legacy AddressPools beside IPAddressPools. With any other version, they may be
    // leftovers.
    let may_be_stale = has_ip_address_pools && !legacy.is_empty() && !settings::reads_both_kinds(source);
    for object in legacy {
        reader.read_address_pool(object, may_be_stale)?;
    }

    let config_map_in_use = config_map_in_use(source);
    for PossibleFile {
        object,
        field,
        content,
    } in possible_files(source)
    {
        match config_file(object, field, content)? {
            Some(_) if has_ip_address_pools => reader.config.findings.push(superseded(
                object,
                "It is ignored, because a MetalLB that has IPAddressPools does not read it.",
            )),
            Some(_) if is_config_map(object) && object.name() != config_map_in_use => {
                let message = format!(
                    "It is ignored, because MetalLB reads only one ConfigMap, taken to be {config_map_in_use}."
                );
                let finding = Finding::new(Reason::Superseded, object.describe(), message);
                let fix = "If MetalLB's --config flag names this one, pass it alone with -f.";
                reader.config.findings.push(finding.with_fix(fix));
            }
            Some(file) => reader.read_config_file(object, &file)?,
            None => {}
        }
    }

    // All pools are known now, so the advertisements can select them.
    let mut config = reader.config;
    let index = PoolIndex::of(&config, &reader.announced);
    // BGP's findings are kept apart, because its errors become warnings if layer 2 suffices. `convert` appends them to
    // the general findings, so move them out afterwards.
    let first_bgp_finding = config.findings.len();
    // The keys of `routed` are the positions in `config.pools` of the pools that BGP advertises.
    let routed = reader.bgp.convert(source, &index, &mut config);
    config.bgp.findings = config.findings.split_off(first_bgp_finding);
    reader
        .advertisements
        .apply(&mut config, &index, &reader.announced, &routed)?;
    // BGP is optional if it advertises no pool, or if layer 2 also announces every Service of each such pool.
    let mut advertised = routed.keys().filter_map(|position| config.pools.get(*position));
    config.bgp.is_optional = advertised.all(Pool::announces_all);
    config.findings.extend(settings::check(source));
    config.findings.extend(monitoring::check(source));
    Ok(config)
}

/// A value that may be a configuration file, which is MetalLB's oldest format.
struct PossibleFile<'a> {
    object: &'a Manifest,
    /// What error messages call the value.
    field: &'static str,
    content: &'a Value,
}

/// The places where a configuration file can be: in a ConfigMap, by itself, or in Helm values.
fn possible_files(source: &Source) -> Vec<PossibleFile<'_>> {
    let mut files = Vec::new();
    for object in &source.objects {
        if object.kind() == "ConfigMap"
            && let Some(content) = object.value.pointer("/data/config")
        {
            files.push(PossibleFile {
                object,
                field: "config",
                content,
            });
        } else if object.kind().is_empty() {
            // A document without a kind is no Kubernetes object, and may be the file itself.
            files.push(PossibleFile {
                object,
                field: "the file",
                content: &object.value,
            });
        }
    }
    for values in &source.values {
        if let Some(content) = values.tree.get("configInline") {
            files.push(PossibleFile {
                object: &values.origin,
                field: "configInline",
                content,
            });
        }
    }
    files
}

/// The name of the one ConfigMap that MetalLB reads: the configured one if the input has it, or else the first.
fn config_map_in_use(source: &Source) -> &str {
    let configured_name = settings::config_map_name(source);
    let config_maps = || source.objects.iter().filter(|object| is_config_map(object));
    let configured = config_maps().find(|object| object.name() == configured_name);
    configured
        .or_else(|| config_maps().next())
        .map_or("", Manifest::name)
}

impl<'a> Reader<'a> {
    fn read_resource(&mut self, object: &'a Manifest) -> Result<()> {
        let findings = &mut self.config.findings;
        match object.kind() {
            "IPAddressPool" => return self.read_pool(object),
            "L2Advertisement" => self.advertisements.read(object, findings)?,
            "BGPAdvertisement" | "BGPPeer" | "BFDProfile" | "Community" => self.bgp.add_resource(object)?,
            // These only report state, or have settings.
            "ServiceL2Status" | "ServiceBGPStatus" | "ConfigurationState" | "MetalLB" => {}
            // A misspelling has its own error.
            kind if PRODUCT.kinds.iter().any(|known| is_near(known, kind)) => {}
            kind => findings.push(
                Finding::new(Reason::NotCarriedOver,
                    object.describe(),
                    format!("The kind {kind} is unknown."),
                )
                .with_fix(
                    "Check its spelling. Pools are IPAddressPools, and are announced by L2Advertisements or BGPAdvertisements.",
                ),
            ),
        }
        Ok(())
    }

    fn read_pool(&mut self, object: &Manifest) -> Result<()> {
        let findings = &mut self.config.findings;
        let (metadata, spec) = fields::resource::<PoolSpec>(object, findings)?;
        findings.extend(fields::unknown(object, "spec.", &spec.rest));
        let rest = spec
            .service_allocation
            .iter()
            .flat_map(|allocation| &allocation.rest);
        findings.extend(fields::unknown(object, "spec.serviceAllocation.", rest));
        check_selectors(object, "/spec/serviceAllocation", "namespaceSelectors")?;
        check_selectors(object, "/spec/serviceAllocation", "serviceSelectors")?;
        let pool = Pool {
            origin: object.describe(),
            name: metadata.name,
            addresses: spec.addresses,
            auto_assign: spec.auto_assign.unwrap_or(true),
            avoid_buggy_ips: spec.avoid_buggy_ips,
            allocation: spec.service_allocation.map(allocation).unwrap_or_default(),
            ..Pool::default()
        };
        self.add(object, pool, Announced::ByAdvertisements(metadata.labels))
    }

    /// Reads a legacy AddressPool. If MetalLB may be ignoring it (`may_be_stale`), it gets no `autoAssign`, and
    /// only lets Services keep their addresses.
    fn read_address_pool(&mut self, object: &'a Manifest, may_be_stale: bool) -> Result<()> {
        let findings = &mut self.config.findings;
        let (metadata, spec) = fields::resource::<Option<LegacyPool>>(object, findings)?;
        let mut spec = spec.ok_or_else(|| anyhow!("{}: spec is missing", object.describe()))?;
        if may_be_stale && self.names.contains(&metadata.name) {
            findings.push(superseded(
                object,
                "It is ignored, because another pool has its name.",
            ));
            return Ok(());
        }
        if may_be_stale {
            let message = "MetalLB 0.13 reads both kinds of pool, but current versions do not read AddressPools. It is converted without autoAssign.";
            findings.push(Finding::new(Reason::StalePool, object.describe(), message));
            spec.auto_assign = Some(false);
        }
        self.add_legacy(object, metadata.name, spec)
    }

    fn read_config_file(&mut self, object: &'a Manifest, file: &Value) -> Result<()> {
        let ConfigFile {
            address_pools,
            mut rest,
        } = fields::parse(object, file)?;
        // `add_file` takes the BGP sections out of `rest`. Any field that remains is unknown.
        self.bgp.add_file(object, &mut rest);
        self.config.findings.extend(fields::unknown(object, "", &rest));
        self.config.findings.extend(
            file.get("address-pools")
                .and_then(|pools| fields::placeholder(object, pools)),
        );
        for (index, pool) in address_pools.into_iter().enumerate() {
            let name = pool.name.clone().filter(|name| !name.is_empty());
            let name =
                name.ok_or_else(|| anyhow!("{}: address-pools[{index}] needs a name", object.describe()))?;
            self.add_legacy(object, name, pool)?;
        }
        Ok(())
    }

    fn add_legacy(&mut self, object: &'a Manifest, name: String, mut legacy: LegacyPool) -> Result<()> {
        // A legacy pool contains its BGP advertisements, which `add_pool` takes out of `rest`.
        if legacy.protocol == Protocol::Bgp {
            self.bgp
                .add_pool(object, &name, self.config.pools.len(), &mut legacy.rest);
        }
        self.config
            .findings
            .extend(fields::unknown(object, "", &legacy.rest));
        let pool = Pool {
            origin: object.describe(),
            name,
            addresses: legacy.addresses,
            auto_assign: legacy.auto_assign.unwrap_or(true),
            avoid_buggy_ips: legacy.avoid_buggy_ips,
            ..Pool::default()
        };
        self.add(object, pool, Announced::ByProtocol(legacy.protocol))
    }

    fn add(&mut self, object: &Manifest, pool: Pool, announced: Announced) -> Result<()> {
        let Pool {
            origin,
            name,
            addresses,
            ..
        } = &pool;
        self.names.add(name, origin, &format!("the pool {name:?}"))?;
        ensure!(
            !addresses.is_empty(),
            "{origin}: the pool {name:?} needs at least one entry in addresses"
        );
        for (index, entry) in addresses.iter().enumerate() {
            if let Err(error) = entry.parse::<AddressRange>() {
                bail!("{}: addresses[{index}]: {error}", object.describe_at(entry));
            }
        }
        self.config.pools.push(pool);
        self.announced.push(announced);
        Ok(())
    }
}

fn allocation(source: ServiceAllocation) -> Allocation {
    let mut service_selectors = source.service_selectors;
    // MetalLB ranks a pool with any serviceAllocation among the restricted ones. An empty selector does the same here.
    if source.namespaces.is_empty() && source.namespace_selectors.is_empty() && service_selectors.is_empty() {
        service_selectors.push(LabelSelector::default());
    }
    Allocation {
        priority: (source.priority > 0).then_some(source.priority),
        namespaces: source.namespaces,
        namespace_selectors: source.namespace_selectors,
        service_selectors,
    }
}

fn superseded(object: &Manifest, message: &str) -> Finding {
    Finding::new(Reason::Superseded, object.describe(), message)
        .with_fix("Delete it, or move the pools that are still needed to IPAddressPools.")
}

fn check_selectors(object: &Manifest, parent: &str, field: &str) -> Result<()> {
    let pointer = format!("{parent}/{field}");
    (0..items(&object.value, &pointer).len()).try_for_each(|index| {
        fields::check_selector(
            object,
            &format!("{field}[{index}]"),
            &format!("{pointer}/{index}"),
        )
    })
}

/// The configuration file, if `content` is one or is the text of one.
fn config_file(object: &Manifest, field: &str, content: &Value) -> Result<Option<Value>> {
    if let Some(yaml) = content.as_str()
        && yaml.contains("address-pools")
    {
        let documents = object.parse_text(field, yaml)?;
        return Ok(documents.into_iter().next());
    }
    let is_parsed_file = content.get("address-pools").is_some();
    Ok(is_parsed_file.then(|| content.clone()))
}
