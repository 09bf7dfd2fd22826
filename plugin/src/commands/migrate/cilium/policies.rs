//! Gives each pool the `layer2` entries of the CiliumL2AnnouncementPolicies that select its Services.
//!
//! An entry keeps the policy's Service selector, unless the pool's own selector implies it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::Result;
use ferrolb_core::k8s::selector::Selector;
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;

use super::{GROUP, POLICY, interfaces, selectors};
use crate::commands::migrate::config::{Config, Definitions, Layer2, or_all};
use crate::commands::migrate::fields::{self, Rest};
use crate::commands::migrate::label_index::{LabelIndex, listed_values};
use crate::commands::migrate::source::Source;
use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;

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

/// The pools' selectors, by position.
struct Pools<'a> {
    selectors: &'a [Selector],
    by_value: LabelIndex<'a>,
    /// For each key that a policy asked about, the pools that do not list values for it.
    unlisted: BTreeMap<String, Vec<usize>>,
}

pub(super) fn apply(source: &Source, config: &mut Config, selectors: &[Selector]) -> Result<()> {
    let (mut pools, mut names) = (Pools::of(selectors), Definitions::default());
    for object in source.objects.iter().filter(|it| it.is(GROUP, POLICY)) {
        let origin = object.describe();
        names.add(object.name(), &origin, "it")?;
        let Some((services, layer2)) = read(object, &mut config.findings)? else {
            continue;
        };
        let covered = pools.covered_by(&selector(&services));
        if covered.is_empty() {
            let finding = Finding::new(
                Reason::UnusedAdvertisement,
                &origin,
                "It selects no Service of a pool.",
            );
            config
                .findings
                .push(finding.with_fix("Correct its spec.serviceSelector, or that of a pool."));
        }
        let selective = Rc::new(Layer2 {
            service_selectors: vec![services],
            ..Layer2::clone(&layer2)
        });
        for (position, is_whole) in covered {
            if let Some(pool) = config.pools.get_mut(position) {
                pool.announce(if is_whole { &layer2 } else { &selective })?;
            }
        }
    }
    Ok(())
}

/// The policy's Service selector and entry, unless it announces no address of a pool.
fn read(object: &Manifest, findings: &mut Vec<Finding>) -> Result<Option<(LabelSelector, Rc<Layer2>)>> {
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
        service_selectors: Vec::new(),
        node_selectors: Vec::from_iter(
            Some(spec.node_selector).filter(|it| !selector(it).requirements.is_empty()),
        ),
        preferred_nodes: Vec::new(),
        interfaces: or_all(interfaces::convert(object, &spec.interfaces, findings)),
    };
    Ok(Some((spec.service_selector, Rc::new(layer2))))
}

impl<'a> Pools<'a> {
    fn of(selectors: &'a [Selector]) -> Self {
        let mut by_value = LabelIndex::default();
        for (position, selector) in selectors.iter().enumerate() {
            for (key, values) in listed_values(selector) {
                values
                    .iter()
                    .for_each(|value| by_value.insert(key, value, position));
            }
        }
        Self {
            selectors,
            by_value,
            unlisted: BTreeMap::new(),
        }
    }

    /// The pools whose Services a policy can select, each with whether it selects them all.
    fn covered_by(&mut self, policy: &Selector) -> Vec<(usize, bool)> {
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
            .filter_map(|it| match selectors::covers(policy, self.selectors.get(it)?) {
                Some(is_covered) => is_covered.then_some((it, true)),
                None => Some((it, false)),
            })
            .collect()
    }
}
