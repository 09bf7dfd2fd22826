//! Decides whether and when to create a pool, by running the controller's allocator on it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use ferrolb_core::net::range::AddressRange;
use ferrolb_crds::convert::node::own_addresses;
use ferrolb_crds::{GROUP, VERSION};
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::{k3s, range};
use crate::commands::doctor::cilium::node_ipam_conflict;
use crate::commands::doctor::pools::used_addresses;
use crate::commands::migrate::{loses_address, with_converted};
use crate::commands::setup::facts::{Facts, Topic};
use crate::commands::setup::plan::Plan;
use crate::finding::{Finding, Reason, has_errors};
use crate::forecast::{Change, Forecast};
use crate::output::{list, shell_word};
use crate::problems;
use crate::snapshot::{Snapshot, service};

/// Where the Services' addresses will come from.
pub(super) enum Pool {
    /// Too little could be read to tell whether a pool is safe.
    Unknown,
    /// A pool is needed, and the user has given no range.
    Missing,
    /// The range or a leftover pool would do harm.
    Refused,
    /// The pools exist, in FerroLB or in a load balancer that it replaces.
    Existing,
    InValues(NewPool),
    /// The pool replaces the node addresses that ServiceLB or Cilium publishes, so a step of its own creates it.
    Last {
        pool: NewPool,
        renumbered: Vec<Change>,
    },
}

pub(super) struct NewPool {
    name: String,
    addresses: Vec<String>,
}

impl NewPool {
    /// A pool with an unused name, for the ranges that no pool lists yet.
    fn of(snapshot: &Snapshot, ranges: &[String]) -> Option<Self> {
        let parse = |entry: &str| entry.parse::<AddressRange>().ok();
        let mut listed = BTreeSet::from_iter(
            snapshot
                .pools
                .values()
                .flat_map(|pool| &pool.spec.addresses)
                .map(|entry| parse(&entry.0)),
        );
        let addresses = Vec::from_iter(ranges.iter().filter(|entry| listed.insert(parse(entry))).cloned());
        if addresses.is_empty() {
            return None;
        }
        let unreadable = snapshot
            .unreadable
            .iter()
            .filter_map(|object| object.metadata.name.as_ref());
        let taken = BTreeSet::from_iter(snapshot.pools.keys().chain(unreadable));
        let mut name = "home".to_owned();
        let mut number = 1;
        while taken.contains(&name) {
            number += 1;
            name = format!("home-{number}");
        }
        Some(Self { name, addresses })
    }

    fn manifest(&self) -> Value {
        json!({
            "apiVersion": format!("{GROUP}/{VERSION}"),
            "kind": "AddressPool",
            "metadata": {"name": self.name},
            "spec": {"addresses": self.addresses},
        })
    }
}

pub(super) fn choose(facts: &Facts, ranges: &[String], findings: &mut Vec<Finding>) -> Result<Pool> {
    if !facts.knows(Topic::Addresses) {
        return Ok(Pool::Unknown);
    }
    let snapshot = &facts.snapshot;
    let competitors = facts.competitors();
    let mut new = NewPool::of(snapshot, ranges);
    if let Some(competitor) = competitors.first()
        && new.take().is_some()
    {
        let message = format!(
            "It is not used, because a new pool could renumber the Services of {}.",
            competitor.title()
        );
        let finding = Finding::new(Reason::OtherLoadBalancer, "--pool", message).into_warning();
        findings.push(
            finding.with_fix("If you need more addresses, run this command again after the steps below."),
        );
    }
    if let Some(pool) = new {
        return check_new(facts, pool, findings);
    }
    if snapshot.pools.is_empty() && competitors.is_empty() {
        return Ok(Pool::Missing);
    }
    if has_leftover_pools(facts) {
        let changes = renumbered(snapshot, &Forecast::of(snapshot));
        findings.extend(changes.iter().map(|change| refusal(facts, change)));
    }
    Ok(if has_errors(findings) {
        Pool::Refused
    } else {
        Pool::Existing
    })
}

fn check_new(facts: &Facts, pool: NewPool, findings: &mut Vec<Finding>) -> Result<Pool> {
    findings.extend(
        pool.addresses
            .iter()
            .filter_map(|entry| range::check(facts, entry)),
    );
    if has_errors(findings) {
        return Ok(Pool::Refused);
    }
    let after = with_converted(&facts.snapshot, &[pool.manifest()])?;
    let forecast = Forecast::of(&after);
    let mistakes = problems::of_pool(&pool.name, forecast.pool_statuses.get(&pool.name));
    findings.extend(mistakes.into_iter().map(Finding::into_error));
    findings.extend(used_addresses(&after));

    let renumbered = renumbered(&after, &forecast);
    let of_nodes = BTreeSet::from_iter(after.nodes.values().flat_map(own_addresses));
    for change in &renumbered {
        // No pool can keep the nodes' addresses, so that change is accepted if the Service gets another.
        let leaves_nodes = change.before.iter().all(|address| of_nodes.contains(address));
        if !leaves_nodes || change.after.is_empty() || has_leftover_pools(facts) {
            findings.push(refusal(facts, change));
        }
    }
    Ok(if has_errors(findings) {
        Pool::Refused
    } else if facts.has_service_lb() || !renumbered.is_empty() {
        Pool::Last { pool, renumbered }
    } else {
        Pool::InValues(pool)
    })
}

fn has_leftover_pools(facts: &Facts) -> bool {
    facts.installed().is_none() && !facts.snapshot.pools.is_empty()
}

fn renumbered(snapshot: &Snapshot, forecast: &Forecast) -> Vec<Change> {
    let classes = snapshot.installation.classes();
    let handled = snapshot.services.iter().filter(|(_, object)| {
        classes.handles(service::class(object)) && object.metadata.deletion_timestamp.is_none()
    });
    let changes = handled.map(|(key, object)| forecast.change(key, service::ingress(object)));
    changes.filter(loses_address).collect()
}

fn refusal(facts: &Facts, change: &Change) -> Finding {
    let message = format!(
        "It has {} and would get {}.",
        list(&change.before),
        list(&change.after)
    );
    let fix = if has_leftover_pools(facts) {
        "The pools of an earlier installation take effect as soon as FerroLB starts. Save them as in docs/backup.md, and delete them."
    } else {
        "Pass enough addresses with --pool, including any that the Service must keep or requests."
    };
    Finding::new(
        Reason::AddressChanges,
        format!("Service {}", change.service),
        message,
    )
    .with_fix(fix)
}

/// Helm replaces a list as a whole, so this repeats every pool that the chart has created.
pub(super) fn set_values(facts: &Facts, pool: &Pool, plan: &mut Plan) {
    let mut entries = Vec::from_iter(facts.stored_pools.iter().filter_map(chart_entry));
    let reason = if entries.is_empty() {
        "The addresses that Services get. They must be outside your DHCP range."
    } else {
        "This includes the installed chart's pools, because Helm deletes those that the list omits."
    };
    if let Pool::InValues(pool) = pool {
        entries.push(json!({"name": pool.name, "addresses": pool.addresses}));
    }
    if !entries.is_empty() {
        plan.set("addressPools", entries.into(), reason);
    }
}

/// The entry of `addressPools` that yields this pool. `None` if the pool is not from the chart.
fn chart_entry(pool: &DynamicObject) -> Option<Value> {
    if pool.labels().get("app.kubernetes.io/name")? != "ferrolb"
        || !pool.labels().contains_key("helm.sh/chart")
    {
        return None;
    }
    let mut entry = pool.data.get("spec")?.as_object()?.clone();
    entry.insert("name".to_owned(), pool.name_any().into());
    for (field, all) in [("labels", pool.labels()), ("annotations", pool.annotations())] {
        let own = BTreeMap::from_iter(all.iter().filter(|(key, _)| !is_set_by_installer(key)));
        if !own.is_empty() {
            entry.insert(field.to_owned(), json!(own));
        }
    }
    Some(entry.into())
}

fn is_set_by_installer(key: &str) -> bool {
    matches!(
        key.split_once('/'),
        Some(
            (
                "app.kubernetes.io",
                "name" | "instance" | "version" | "managed-by"
            ) | ("helm.sh", "chart")
                | ("argocd.argoproj.io", "tracking-id")
                | (
                    "meta.helm.sh" | "helm.toolkit.fluxcd.io" | "kubectl.kubernetes.io",
                    _
                )
        )
    )
}

/// Asks for whatever is missing to choose a pool.
pub(super) fn ask(facts: &Facts, pool: &Pool, plan: &mut Plan) {
    if matches!(pool, Pool::Unknown) {
        let text = "The values add no pool, because it could renumber Services unnoticed. To get one, run this command \
                    again as a user who can read the objects above.";
        plan.step(text, Vec::new());
    }
    if matches!(pool, Pool::Missing) {
        let mut text = format!(
            "Choose unused addresses on the nodes' network, outside your router's DHCP range, and start again with them. \
             The nodes are {}.",
            range::node_addresses(&facts.snapshot)
        );
        if facts.has_service_lb() {
            text += " The steps will then also replace k3s's ServiceLB.";
        }
        if node_ipam_conflict(&facts.snapshot).is_some() {
            text += " The steps will then also turn off Cilium's node IPAM.";
        }
        plan.step(
            text,
            vec!["kubectl ferrolb setup --pool FIRST-LAST > values.yaml".to_owned()],
        );
    }
}

pub(super) fn create_last(facts: &Facts, pool: &Pool, plan: &mut Plan) {
    let Pool::Last { pool, renumbered } = pool else {
        return;
    };
    let mut text = "Create the pool.".to_owned();
    if !renumbered.is_empty() {
        let services = renumbered
            .iter()
            .map(|change| format!("{} (now {})", change.service, list(&change.before)));
        text += &format!(
            " These Services get new addresses, so update their DNS records and port forwards: {}.",
            list(services)
        );
    }
    let mut commands = Vec::new();
    if facts.has_service_lb() {
        commands.push(k3s::AWAIT_SERVICE_LB_END.to_owned());
    }
    commands.push(format!(
        "echo {} | kubectl apply -f -",
        shell_word(&pool.manifest().to_string())
    ));
    plan.step(text, commands);
}
