//! Gives each pool the `layer2` entries of the CiliumL2AnnouncementPolicies that select its Services.
//!
//! A policy selects Services, whereas an entry applies to a whole pool. Where the two selectors do not decide the
//! match, the pool's current Services do.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::Result;
use ferrolb_core::k8s::selector::{Labels, Selector};
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;

use super::{GROUP, POLICY, interfaces, is_served, selectors};
use crate::commands::migrate::config::{Config, Definitions, Layer2, or_all};
use crate::commands::migrate::fields::{self, Rest};
use crate::commands::migrate::label_index::{LabelIndex, listed_values};
use crate::commands::migrate::ranges::Division;
use crate::commands::migrate::requests;
use crate::commands::migrate::source::Source;
use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;
use crate::output::list;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PolicySpec {
    service_selector: LabelSelector,
    node_selector: LabelSelector,
    interfaces: Vec<String>,
    #[serde(rename = "loadBalancerIPs")]
    load_balancer_ips: bool,
    #[serde(rename = "externalIPs")]
    external_ips: bool,
    #[serde(flatten)]
    rest: Rest,
}

/// The pools' selectors and Services, by position.
struct Pools<'a> {
    selectors: &'a [Selector],
    by_value: LabelIndex<'a>,
    /// For each key that a policy asked about, the pools that do not list values for it.
    unlisted: BTreeMap<String, Vec<usize>>,
    services: BTreeMap<usize, Vec<Labels>>,
}

/// Which Services of a pool a policy selects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    All,
    /// Future Services might not match.
    AllCurrent,
    Some,
}

pub(super) fn apply(
    source: &Source,
    config: &mut Config,
    selectors: &[Selector],
    division: &Division,
) -> Result<()> {
    let (mut pools, mut names) = (Pools::of(source, selectors, division), Definitions::default());
    for object in source.objects.iter().filter(|it| it.is(GROUP, POLICY)) {
        let origin = object.describe();
        names.add(object.name(), &origin, "it")?;
        let Some((services, layer2)) = read(object, &mut config.findings)? else {
            continue;
        };
        let covered = pools.covered_by(&services);
        for (position, _) in &covered {
            config
                .pools
                .get_mut(*position)
                .map(|pool| pool.announce(&layer2))
                .transpose()?;
        }
        let names = |coverage| {
            let pools = covered.iter().filter(|(_, it)| *it == coverage);
            let names: Vec<_> = pools
                .filter_map(|(it, _)| Some(&config.pools.get(*it)?.name))
                .collect();
            (!names.is_empty()).then(|| list(names))
        };
        let widened =
            |pools| format!("FerroLB announces whole pools, so it applies to all Services of: {pools}.");
        let fix = "Give the Services of spec.serviceSelector a pool with the same selector.";
        let partial = names(Coverage::Some)
            .map(|it| Finding::new(Reason::NotCarriedOver, &origin, widened(it)).into_error());
        let current =
            names(Coverage::AllCurrent).map(|it| Finding::new(Reason::NotCarriedOver, &origin, widened(it)));
        let unused = covered.is_empty().then(|| {
            Finding::new(
                Reason::UnusedAdvertisement,
                &origin,
                "It selects no Service of a pool.",
            )
        });
        config.findings.extend(
            [partial, current, unused]
                .into_iter()
                .flatten()
                .map(|it| it.with_fix(fix)),
        );
    }
    Ok(())
}

/// The policy's Service selector and entry, unless it announces no address of a pool.
fn read(object: &Manifest, findings: &mut Vec<Finding>) -> Result<Option<(Selector, Rc<Layer2>)>> {
    let (metadata, spec) = fields::resource::<PolicySpec>(object, findings)?;
    findings.extend(fields::unknown(object, "spec.", &spec.rest));
    fields::check_selector(object, "serviceSelector", "/spec/serviceSelector")?;
    fields::check_selector(object, "nodeSelector", "/spec/nodeSelector")?;
    if spec.external_ips {
        let message = "FerroLB announces the addresses of LoadBalancer Services, but not externalIPs.";
        findings.push(Finding::new(Reason::NotCarriedOver, object.describe_at("externalIPs"), message).with_fix(
            "If a Service has spec.externalIPs, add them to a pool and request them with ferrolb.io/load-balancer-ips.",
        ));
    }
    if !spec.load_balancer_ips {
        let finding = Finding::new(
            Reason::UnusedAdvertisement,
            object.describe(),
            "It does not set loadBalancerIPs.",
        );
        findings.push(finding.with_fix("Set it to true if the policy should announce the pools."));
        return Ok(None);
    }
    let layer2 = Layer2 {
        name: metadata.name,
        node_selectors: Vec::from_iter(
            Some(spec.node_selector).filter(|it| !selector(it).requirements.is_empty()),
        ),
        preferred_nodes: Vec::new(),
        interfaces: or_all(interfaces::convert(object, &spec.interfaces, findings)),
    };
    Ok(Some((selector(&spec.service_selector), Rc::new(layer2))))
}

impl<'a> Pools<'a> {
    fn of(source: &Source, selectors: &'a [Selector], division: &Division) -> Self {
        let mut by_value = LabelIndex::default();
        for (position, selector) in selectors.iter().enumerate() {
            for (key, values) in listed_values(selector) {
                values
                    .iter()
                    .for_each(|value| by_value.insert(key, value, position));
            }
        }
        let mut services: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for service in source.snapshot.services.values().filter(|it| is_served(it)) {
            for position in requests::addresses(service)
                .into_iter()
                .filter_map(|it| division.pool_of(it))
            {
                services
                    .entry(position)
                    .or_default()
                    .push(selectors::labels(service));
            }
        }
        Self {
            selectors,
            by_value,
            unlisted: BTreeMap::new(),
            services,
        }
    }

    fn covered_by(&mut self, policy: &Selector) -> Vec<(usize, Coverage)> {
        let all = self.selectors.iter().enumerate();
        // A pool that lists only other values for one of the policy's keys cannot match.
        let candidates: BTreeSet<usize> = match self.by_value.narrowest(policy) {
            Some((key, values)) => {
                let unlisted = all.filter(|(_, it)| listed_values(it).all(|(listed, _)| listed != key));
                let unlisted = self
                    .unlisted
                    .entry(key.to_owned())
                    .or_insert_with(|| unlisted.map(|(it, _)| it).collect());
                self.by_value
                    .with(key, values)
                    .flatten()
                    .chain(&*unlisted)
                    .copied()
                    .collect()
            }
            None => all.map(|(position, _)| position).collect(),
        };
        candidates
            .into_iter()
            .filter_map(|it| Some((it, self.coverage(policy, it)?)))
            .collect()
    }

    fn coverage(&self, policy: &Selector, position: usize) -> Option<Coverage> {
        if let Some(is_covered) = selectors::covers(policy, self.selectors.get(position)?) {
            return is_covered.then_some(Coverage::All);
        }
        let services = self.services.get(&position).map_or(&[][..], Vec::as_slice);
        match services.iter().filter(|it| policy.matches(it)).count() {
            count if count == services.len() => Some(Coverage::AllCurrent),
            0 => None,
            _ => Some(Coverage::Some),
        }
    }
}
