//! `migrate`: converts another load balancer's configuration to FerroLB's, and predicts each Service's address.
//!
//! [`collect`] gathers objects and Helm values, the [`Product`] reads them into a [`config::Config`], [`convert`]
//! writes that as AddressPools and BGP objects, and the controller's allocator runs on the pools.
//!
//! The *cut-over* is the switch from the old product to FerroLB, which [`cut_over`] automates for MetalLB and Cilium.
//!
//! For example, a Service has 192.0.2.10 from a MetalLB pool. If the allocator would give it the same address from
//! the converted pool, the report lists it as unchanged. Otherwise it gets an `AddressChanges` finding.

mod args;
mod bgp;
mod cilium;
mod collect;
mod config;
mod convert;
mod coverage;
mod cut_over;
mod fields;
mod helm;
mod kube_vip;
mod label_index;
mod lockout;
mod metallb;
mod namespace;
mod product;
mod ranges;
mod requests;
mod settings;
mod skipped;
mod source;
mod subnets;
mod unknown;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use ferrolb_core::resources::request::Eligibility;
use ferrolb_crds::pool::AddressPool;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(super) use self::args::Command;
use self::bgp::Bgp;
use self::coverage::Coverage;
use self::cut_over::Predecessor;
use self::product::Product;
use self::source::Source;
use crate::args::{Connection, Depth};
use crate::client::{Client, Endpoint};
use crate::finding::{Finding, Reason, Severity, has_errors};
use crate::forecast::{Change, Effect, Forecast};
use crate::manifests::placeholder::Placeholder;
use crate::output::{self, Format, Report, Screen, list};
use crate::snapshot::{self, Snapshot};
use crate::{manifests, problems};

#[derive(Debug, Default, Serialize)]
struct Migration {
    /// The AddressPools, without the fields that have their default value.
    pools: Vec<Value>,
    #[serde(skip)]
    bgp: Bgp,
    /// Which of the Services' addresses the converted objects announce on layer 2, and which by BGP.
    #[serde(skip)]
    coverage: Coverage,
    /// The addresses that nothing announces between two steps of the cut-over.
    #[serde(skip)]
    interrupted: BTreeSet<IpAddr>,
    services: Vec<Change>,
    findings: Vec<Finding>,
    /// The last line of the report. Without a pool, it is the error.
    conclusion: String,
}

/// Prints the objects to standard output and the report to standard error.
pub(super) async fn run(command: &Command, connection: &Connection, format: Option<Format>) -> Result<bool> {
    let (product, input) = match command {
        Command::Metallb(flags) => (&metallb::PRODUCT, &flags.input),
        Command::KubeVip(input) => (&kube_vip::PRODUCT, input),
        Command::Cilium(flags) => (&cilium::PRODUCT, &flags.input),
    };
    let cut_over = match command {
        Command::Metallb(flags) if flags.cut_over => Some((Predecessor::MetalLb, flags.wait)),
        Command::Cilium(flags) if flags.cut_over => Some((Predecessor::Cilium, flags.wait)),
        _ => None,
    };
    let namespace = connection.namespace.as_deref();
    let migration = if input.filename.is_empty() {
        let client = Client::connect(connection).await?;
        let mut source = collect::of_cluster(product, &client, namespace).await?;
        let mut migration = Migration::of(product, &mut source)?;
        // Warn if this kubeconfig reaches the API server at an address that the cut-over interrupts.
        if let Some(finding) =
            lockout::of_endpoint(&Endpoint::configured(connection)?, &migration.interrupted)
        {
            migration.findings.insert(0, finding);
        }
        if let Some((predecessor, wait)) = cut_over
            && !migration.pools.is_empty()
        {
            cut_over::run(&client, predecessor, source, &mut migration, wait).await?;
        }
        migration
    } else {
        Migration::of_files(product, &input.filename, input.depth, namespace)?
    };
    if migration.pools.is_empty() {
        output::print_to_stderr(&migration)?;
        bail!("{}", migration.conclusion);
    }
    let objects: Vec<_> = migration.pools.iter().chain(migration.bgp.manifests()).collect();
    output::print_objects(&objects, format)?;
    output::print_to_stderr(&migration)
}

/// Whether a cut-over could start now.
pub(super) struct Preview {
    pub(super) has_pools: bool,
    pub(super) has_bgp: bool,
    pub(super) errors: Vec<Finding>,
}

/// Converts a product's configuration without printing it. `None` if there is no subcommand of that name.
pub(super) async fn preview(name: &str, client: &Client, connection: &Connection) -> Result<Option<Preview>> {
    let products = [&metallb::PRODUCT, &kube_vip::PRODUCT, &cilium::PRODUCT];
    let Some(product) = products.into_iter().find(|product| product.name == name) else {
        return Ok(None);
    };
    let mut source = collect::of_cluster(product, client, None).await?;
    let migration = Migration::of(product, &mut source)?;
    let mut errors = migration.findings;
    errors.extend(lockout::of_endpoint(
        &Endpoint::configured(connection)?,
        &migration.interrupted,
    ));
    errors.retain(|finding| finding.severity == Severity::Error);
    Ok(Some(Preview {
        has_pools: !migration.pools.is_empty(),
        has_bgp: !migration.bgp.peers.is_empty(),
        errors,
    }))
}

impl Migration {
    fn of_files(product: &Product, paths: &[PathBuf], depth: Depth, namespace: Option<&str>) -> Result<Self> {
        let source = manifests::read(paths, depth)
            .and_then(|(objects, findings)| collect::of_files(product, objects, findings, namespace));
        with_placeholder_fixes(source.and_then(|mut source| Self::of(product, &mut source)))
    }

    /// Converts the configuration and predicts the result. Empties `source.objects` once they are read, because
    /// they need more memory than the pools.
    fn of(product: &Product, source: &mut Source) -> Result<Self> {
        let mut config = (product.read)(source)?;
        // Files may lack the Services' current addresses, which makes the prediction unreliable.
        let missing_state_warnings = source.unknown_state();
        // Where the nodes are on a pool's subnet, announce there instead of on all interfaces.
        subnets::narrow(&mut config.pools, &source.snapshot);
        // Remember an object that should define pools, for the error message in case none results.
        let pool_object = source.objects.iter().find(|object| (product.has_pools)(object));
        let pool_object = pool_object.map(manifests::Manifest::describe);
        source.objects = Vec::new();
        let why_no_pool = config.why_no_pool;
        let (pools, bgp, mut findings) = convert::objects(config)?;
        findings.extend(source.findings.iter().cloned());
        if pools.is_empty() {
            findings.sort_by_key(|finding| finding.severity);
            return Ok(Self {
                findings,
                conclusion: why_no_pool
                    .map_or_else(|| nothing_found(product, source, pool_object), str::to_owned),
                ..Self::default()
            });
        }
        let manual_bgp_steps = bgp.steps(&source.snapshot);
        findings.extend(manual_bgp_steps);
        findings.extend(missing_state_warnings);
        findings.extend(leftover_claims(product, &source.snapshot));
        findings.extend(unknown::annotations(product.annotations, &source.snapshot));
        let after = with_converted(&source.snapshot, &pools)?;
        // Run the controller's allocator on the converted pools.
        let forecast = Forecast::of(&after);
        for (name, status) in &forecast.pool_statuses {
            findings.extend(problems::of_pool(name, Some(status)));
        }
        let services = compare(product, &after, &forecast, &mut findings);
        let coverage = Coverage::of(&after, &forecast.layout, &bgp.config, &mut findings);
        let addresses = services.iter().flat_map(|change| &change.before).copied();
        // An address has an outage if the old product must stop announcing it before FerroLB starts, as it always
        // must with BGP. If that address leads to the API server, the user would be locked out.
        let interrupted = addresses
            .filter(|address| product.stops_first || coverage.is_bgp_only(*address))
            .collect();
        findings.extend(lockout::of_services(&after, &interrupted));
        findings.sort_by_key(|finding| finding.severity);
        let kept = services
            .iter()
            .filter(|change| !change.before.is_empty() && !loses_address(change))
            .count();
        let changed = services.iter().filter(|change| loses_address(change)).count();
        let routing = match (bgp.peers.len(), bgp.advertisements.len()) {
            (0, 0) => String::new(),
            (peers, advertisements) => format!(" BGP peers: {peers}; advertisements: {advertisements}."),
        };
        Ok(Self {
            conclusion: format!(
                "Pools: {}.{routing} Services that keep their address: {kept}; that do not: {changed}.",
                pools.len()
            ),
            pools,
            bgp,
            coverage,
            interrupted,
            services,
            findings,
        })
    }
}

/// A copy of the snapshot in which the converted pools are applied.
pub(super) fn with_converted(before: &Snapshot, pools: &[Value]) -> Result<Snapshot> {
    let mut after = before.clone();
    for pool in pools {
        let mut pool = AddressPool::deserialize(pool)?;
        // Where pools overlap, the older one wins. An existing pool keeps its age, and a new one is the youngest.
        let existing = after
            .pools
            .get(&pool.name_any())
            .and_then(ResourceExt::creation_timestamp);
        pool.metadata.creation_timestamp = existing.or(Some(Time(Timestamp::MAX)));
        after.pools.insert(pool.name_any(), pool);
    }
    Ok(after)
}

/// Adds the next step to each message that quotes a template expression or a variable.
fn with_placeholder_fixes(result: Result<Migration>) -> Result<Migration> {
    let fix = |message: &str| {
        Some(format!(
            "{}, or run without -f",
            Placeholder::find(message)?.fix()
        ))
    };
    let mut migration = result.map_err(|error| match fix(&error.to_string()) {
        Some(fix) => anyhow!("{error:#}. {fix}"),
        None => error,
    })?;
    for finding in &mut migration.findings {
        if let Some(fix) = fix(&finding.message) {
            finding.fix = Some(format!("{fix}."));
        }
    }
    Ok(migration)
}

/// The error message if no pool results. `pool_object` describes an object that could have defined one.
fn nothing_found(product: &Product, source: &Source, pool_object: Option<String>) -> String {
    let fix = if source.is_cluster {
        "Check the kubectl context, or pass its namespace with -n"
    } else {
        "Pass each directory that has pools with -f, or run without -f to read the cluster"
    };
    match pool_object {
        Some(object) => format!("{object} yields no pool, and no other was found. {fix}"),
        None => format!("found no {} of {}. {fix}", product.pool_kinds, product.title),
    }
}

/// Reports claims from an earlier installation of FerroLB. The controller treats their addresses as its own, even
/// without a pool.
fn leftover_claims(product: &Product, snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    let claims = snapshot.claims.iter();
    // A claim counts as left over only while the cluster has no AddressPool.
    let leftover = claims.filter(|(_, claim)| snapshot.pools.is_empty() && claim.spec.state.is_some());
    leftover.map(move |(address, claim)| {
        let message = "FerroLB allocated it earlier, and removes it from the status of any other Service.";
        let fix = format!(
            "Run `kubectl delete addressclaim {}`, and check that {}'s Services have their addresses.",
            claim.name_any(),
            product.title
        );
        Finding::new(Reason::LeftoverClaim, format!("Address {address}"), message).with_fix(fix)
    })
}

pub(super) const fn loses_address(change: &Change) -> bool {
    matches!(change.effect, Effect::Lost | Effect::Changed)
}

/// The addresses before and after, for each Service that FerroLB handles or that has an address of its pools.
fn compare(
    product: &Product,
    after: &Snapshot,
    forecast: &Forecast,
    findings: &mut Vec<Finding>,
) -> Vec<Change> {
    let classes = after.installation.classes();
    let errors = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Error);
    let objects_with_errors: BTreeSet<_> = errors.map(|finding| finding.object.clone()).collect();
    let mut changes = Vec::new();
    for (key, service) in &after.services {
        let eligibility = classes.project(service).request.eligibility;
        let change = forecast.change(key, snapshot::ingress(service));
        let addresses = change.before.iter().copied();
        let pools: BTreeSet<_> = addresses
            .filter_map(|address| forecast.layout.pool_of(address))
            .collect();
        let object = format!("Service {key}");
        match eligibility {
            // An earlier error already covers this Service.
            Eligibility::Eligible if objects_with_errors.contains(&object) => {}
            Eligibility::Eligible if loses_address(&change) => {
                let message = format!(
                    "It has {} and would get {}.",
                    list(&change.before),
                    list(&change.after)
                );
                let fix = format!(
                    "Make a {} pool that admits the Service contain its address, or correct the Service's request.",
                    product.title
                );
                findings.push(Finding::new(Reason::AddressChanges, object, message).with_fix(fix));
            }
            // `change.cause` is set if the Service's request would not be met.
            Eligibility::Eligible if pools.len() > 1 && change.cause.is_none() => {
                let message = format!(
                    "It keeps its addresses of the pools {}, but a new Service gets both families from one pool.",
                    list(pools)
                );
                findings.push(Finding::new(Reason::SplitDualStack, object, message));
            }
            Eligibility::Eligible => findings.extend(
                change
                    .cause
                    .iter()
                    .map(|cause| Finding::new(Reason::RequestNotMet, &object, cause)),
            ),
            Eligibility::ForeignClass if !pools.is_empty() => {
                let (message, fix) = other_class(service);
                findings.push(Finding::new(Reason::OtherClass, object, message).with_fix(fix));
            }
            Eligibility::ForeignClass | Eligibility::NotLoadBalancer | Eligibility::Deleting => continue,
        }
        changes.push(change);
    }
    changes
}

/// The message and the fix for a Service whose class FerroLB does not handle.
fn other_class(service: &Service) -> (String, &'static str) {
    match snapshot::service::class(service) {
        Some(class) => (
            format!("FerroLB does not handle its loadBalancerClass {class}."),
            "Add the class to FerroLB's chart value loadBalancerClasses. With -f, the chart's defaults are assumed.",
        ),
        None => (
            "FerroLB does not handle Services without a loadBalancerClass.".to_owned(),
            "Enable FerroLB's chart value handleUnsetClass.",
        ),
    }
}

impl Report for Migration {
    fn render(&self, screen: &mut Screen) {
        let rows: Vec<_> = self.services.iter().map(Change::row).collect();
        screen.table(&Change::HEADER, &rows, usize::MAX);
        screen.findings(&self.findings, usize::MAX);
        if !self.pools.is_empty() {
            screen.heading(&self.conclusion);
        }
    }

    fn is_success(&self) -> bool {
        !has_errors(&self.findings)
    }
}

#[cfg(test)]
mod tests;
