//! Gives each pool the `layer2` entries of the L2Advertisements that select it.

use std::rc::Rc;

use anyhow::{Result, ensure};
use ferrolb_crds::pool::PreferredNodes;

use super::bgp::Routed;
use super::check_selectors;
use super::formats::{AdvertisementSpec, Preference, Protocol};
use super::pool_index::{Announced, PoolIndex, Selection};
use crate::commands::migrate::config::{Config, Definitions, Layer2, or_all};
use crate::commands::migrate::fields;
use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;

#[derive(Default)]
pub(super) struct Advertisements {
    /// For each L2Advertisement, the pools that it selects and the entry that they get.
    all: Vec<(Selection, Rc<Layer2>)>,
    names: Definitions,
}

impl Advertisements {
    pub(super) fn read(&mut self, object: &Manifest, findings: &mut Vec<Finding>) -> Result<()> {
        let (metadata, spec) = fields::resource::<AdvertisementSpec>(object, findings)?;
        let origin = object.describe();
        // Reject a duplicate name. The error reads "<origin>: it is already defined in ...".
        self.names.add(&metadata.name, &origin, "it")?;
        check_selectors(object, "/spec", "ipAddressPoolSelectors")?;
        check_selectors(object, "/spec", "nodeSelectors")?;
        check_selectors(object, "/spec", "serviceSelectors")?;
        findings.extend(fields::unknown(object, "spec.", &spec.rest));
        let selection = Selection {
            origin,
            names: spec.ip_address_pools,
            selectors: spec.ip_address_pool_selectors,
        };
        let layer2 = Layer2 {
            name: metadata.name,
            service_selectors: spec.service_selectors,
            node_selectors: spec.node_selectors,
            preferred_nodes: preferred_nodes(object, spec.preferred_node_selectors)?,
            interfaces: or_all(spec.interfaces),
        };
        self.all.push((selection, Rc::new(layer2)));
        Ok(())
    }

    /// Adds the `layer2` entries to the pools, and reports the pools that neither protocol announces. `announced`
    /// has an entry for each pool.
    pub(super) fn apply(
        self,
        config: &mut Config,
        index: &PoolIndex<'_>,
        announced: &[Announced],
        routed: &Routed,
    ) -> Result<()> {
        for (selection, layer2) in &self.all {
            for position in index.select(selection, &mut config.findings) {
                if let Some(pool) = config.pools.get_mut(position) {
                    pool.announce(layer2)?;
                }
            }
        }
        let all_interfaces = or_all(Vec::new());
        let default = Layer2::on_all_nodes(all_interfaces);
        for (position, (pool, announced)) in config.pools.iter_mut().zip(announced).enumerate() {
            // In MetalLB's older formats, a pool has `protocol: layer2` instead of an L2Advertisement.
            if matches!(announced, Announced::ByProtocol(Protocol::Layer2)) {
                pool.announce(&default)?;
            }
            if !pool.layer2.is_empty() {
                continue;
            }
            // Layer 2 does not announce the pool, so check that BGP does.
            let Some(&reaches_bgp_peer) = routed.get(&position) else {
                // No BGP advertisement selects the pool either.
                if matches!(announced, Announced::ByAdvertisements(_)) {
                    config.findings.push(pool.not_advertised("L2Advertisement"));
                }
                continue;
            };
            if !reaches_bgp_peer {
                let message = format!(
                    "The pool {:?} is announced only by BGP, but no peer gets its routes.",
                    pool.name
                );
                let finding = Finding::new(Reason::BgpOnly, &pool.origin, message);
                config
                    .findings
                    .push(finding.with_fix("Add its peers to the input, or correct the advertisement."));
            }
        }
        Ok(())
    }
}

fn preferred_nodes(object: &Manifest, preferences: Vec<Preference>) -> Result<Vec<PreferredNodes>> {
    const FIELD: &str = "preferredNodeSelectors";
    let convert = |(index, Preference { weight, preference }): (usize, _)| {
        ensure!(
            (1..=100).contains(&weight),
            "{}: {FIELD}[{index}]: the weight is {weight}. Use 1 to 100",
            object.describe_at(FIELD)
        );
        let pointer = format!("/spec/{FIELD}/{index}/preference");
        fields::check_selector(object, &format!("{FIELD}[{index}]"), &pointer)?;
        Ok(PreferredNodes {
            weight,
            selector: preference,
        })
    };
    preferences.into_iter().enumerate().map(convert).collect()
}
