//! Gives each pool the `layer2` entries of the CiliumL2AnnouncementPolicies that select its Services.
//!
//! An entry keeps the policy's Service selector, unless the pool's own selector implies it.
//!
//! For example, a policy selects `tier=a`. A pool for `tier=a` gets an entry without a selector, a pool for all
//! Services gets one with `tier=a`, and a pool for `tier=b` gets none.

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

/// The pools' Service selectors, indexed so that a policy need not be compared with every pool. A pool is
/// identified by its position in `Config::pools`.
struct Pools<'a> {
    selectors: &'a [Selector],
    /// The pools by the label values that their `In` requirements list.
    by_value: LabelIndex<'a>,
    /// For each label key, the pools whose selector has no `In` requirement for it. Filled on demand.
    unlisted: BTreeMap<String, Vec<usize>>,
}

/// Adds each policy to the pools that it concerns. `selectors` has Cilium's Service selector for each pool of
/// `config`.
pub(super) fn apply(source: &Source, config: &mut Config, selectors: &[Selector]) -> Result<()> {
    let mut pools = Pools::of(selectors);
    let mut names = Definitions::default();
    for object in source.objects.iter().filter(|object| object.is(GROUP, POLICY)) {
        let origin = object.describe();
        // Fails if two policies have the same name.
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
        for (position, selects_all) in covered {
            if let Some(pool) = config.pools.get_mut(position) {
                pool.announce(if selects_all { &layer2 } else { &selective })?;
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
        let message = "FerroLB announces the addresses of LoadBalancer Services, but not externalIPs, so Cilium must go on announcing those.";
        findings.push(Finding::new(Reason::NotCarriedOver, object.describe_at("externalIPs"), message).with_fix(
            "If a Service has spec.externalIPs, keep this policy with loadBalancerIPs: false, as the steps of setup and docs/cilium.md do, and leave Cilium's L2 announcements enabled.",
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
        node_selectors: if selector(&spec.node_selector).requirements.is_empty() {
            Vec::new()
        } else {
            vec![spec.node_selector]
        },
        preferred_nodes: Vec::new(),
        // An empty list means all interfaces in Cilium, which FerroLB writes as `*`.
        interfaces: or_all(interfaces::convert(object, &spec.interfaces, findings)),
    };
    Ok(Some((spec.service_selector, Rc::new(layer2))))
}

impl<'a> Pools<'a> {
    fn of(selectors: &'a [Selector]) -> Self {
        let mut by_value = LabelIndex::default();
        for (position, selector) in selectors.iter().enumerate() {
            for (key, values) in listed_values(selector) {
                for value in values {
                    by_value.insert(key, value, position);
                }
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
        // Take the policy's most selective `key in (values)` requirement. A pool can match only if it lists one of
        // these values too, or has no `In` requirement for that key.
        let possible_pools: BTreeSet<usize> = match self.by_value.narrowest(policy) {
            Some((key, values)) => {
                let unlisted = all.filter(|(_, pool)| listed_values(pool).all(|(listed, _)| listed != key));
                let unlisted = self
                    .unlisted
                    .entry(key.to_owned())
                    .or_insert_with(|| unlisted.map(|(position, _)| position).collect());
                self.by_value
                    .with(key, values)
                    .flatten()
                    .chain(&*unlisted)
                    .copied()
                    .collect()
            }
            None => all.map(|(position, _)| position).collect(),
        };
        let mut covered = Vec::new();
        for position in possible_pools {
            let Some(pool) = self.selectors.get(position) else {
                continue;
            };
            // `None` means that the policy selects some of the pool's Services, depending on their labels.
            let verdict = selectors::selects_pool_services(policy, pool);
            let selects_none = verdict == Some(false);
            let selects_all = verdict == Some(true);
            if !selects_none {
                covered.push((position, selects_all));
            }
        }
        covered
    }
}
