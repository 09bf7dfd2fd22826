//! Gives each pool the `layer2` entries of the advertisements that select it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Result, ensure};
use ferrolb_core::k8s::selector::{Labels, Selector};
use ferrolb_crds::address_pool::PreferredNodes;
use ferrolb_crds::convert::selector::selector;

use super::check_selectors;
use super::formats::{AdvertisementSpec, Preference, Protocol};
use crate::commands::migrate::config::{Config, Definitions, Layer2, or_all};
use crate::commands::migrate::fields;
use crate::commands::migrate::label_index::LabelIndex;
use crate::finding::Finding;
use crate::manifests::Manifest;

/// How a pool is announced.
pub(super) enum Announced {
    /// An IPAddressPool, which has these labels.
    ByAdvertisements(Labels),
    /// The older formats have no advertisements.
    ByProtocol(Protocol),
}

#[derive(Default)]
pub(super) struct Advertisements {
    all: Vec<Advertisement>,
    names: BTreeMap<Protocol, Definitions>,
}

struct Advertisement {
    origin: String,
    pools: Vec<String>,
    pool_selectors: Vec<Selector>,
    /// `None` for BGP.
    layer2: Option<Rc<Layer2>>,
}

/// The positions of the IPAddressPools.
#[derive(Default)]
struct Pools<'a> {
    by_name: BTreeMap<String, usize>,
    by_label: LabelIndex<'a>,
    labels: BTreeMap<usize, &'a Labels>,
}

impl Advertisements {
    pub(super) fn read(
        &mut self,
        object: &Manifest,
        protocol: Protocol,
        findings: &mut Vec<Finding>,
    ) -> Result<()> {
        let (metadata, mut spec) = fields::resource::<AdvertisementSpec>(object, findings)?;
        let origin = object.describe();
        self.names
            .entry(protocol)
            .or_default()
            .add(&metadata.name, &origin, "it")?;
        check_selectors(object, "/spec", "ipAddressPoolSelectors")?;
        let mut layer2 = None;
        if protocol == Protocol::Layer2 {
            check_selectors(object, "/spec", "nodeSelectors")?;
            if spec
                .rest
                .remove("serviceSelectors")
                .is_some_and(|it| !fields::is_empty(&it))
            {
                let message = "spec.serviceSelectors has no equivalent, so the advertisement applies to all Services of its pools.";
                let finding =
                    Finding::error("NotCarriedOver", object.describe_at("serviceSelectors"), message);
                findings
                    .push(finding.with_fix("Give those Services a pool of their own, and remove the field."));
            }
            findings.extend(fields::unknown(object, "spec.", &spec.rest));
            layer2 = Some(Rc::new(Layer2 {
                name: metadata.name,
                node_selectors: spec.node_selectors,
                preferred_nodes: preferred_nodes(object, spec.preferred_node_selectors)?,
                interfaces: or_all(spec.interfaces),
            }));
        }
        self.all.push(Advertisement {
            origin,
            pools: spec.ip_address_pools,
            pool_selectors: spec.ip_address_pool_selectors.iter().map(selector).collect(),
            layer2,
        });
        Ok(())
    }

    /// `announced` has an entry for each pool.
    pub(super) fn apply(self, config: &mut Config, announced: &[Announced]) -> Result<()> {
        let index = Pools::of(config, announced);
        let mut routed = BTreeSet::new();
        for advertisement in &self.all {
            let Some(layer2) = &advertisement.layer2 else {
                if routed.len() < index.labels.len() {
                    routed.extend(index.covered_by(advertisement));
                }
                continue;
            };
            let covered = index.covered_by(advertisement);
            let missing = advertisement
                .pools
                .iter()
                .filter(|it| !index.by_name.contains_key(*it));
            let missing = missing.map(|name| format!("It names the pool {name:?}, which does not exist."));
            let is_unused = covered.is_empty() && advertisement.pools.is_empty();
            for message in missing.chain(is_unused.then(|| "It selects no pool.".to_owned())) {
                let finding = Finding::warning("UnusedAdvertisement", &advertisement.origin, message);
                config
                    .findings
                    .push(finding.with_fix("Correct it, or add the pool to the input."));
            }
            for position in covered {
                config
                    .pools
                    .get_mut(position)
                    .map(|pool| pool.announce(layer2))
                    .transpose()?;
            }
        }
        let default = Layer2::on_all_nodes(or_all(Vec::new()));
        for (position, (pool, announced)) in config.pools.iter_mut().zip(announced).enumerate() {
            match announced {
                Announced::ByProtocol(Protocol::Layer2) => pool.announce(&default)?,
                Announced::ByAdvertisements(_) if !pool.layer2.is_empty() => {}
                Announced::ByAdvertisements(_) if !routed.contains(&position) => {
                    config.findings.push(pool.not_advertised("L2Advertisement"));
                }
                Announced::ByAdvertisements(_) | Announced::ByProtocol(Protocol::Bgp) => {
                    config.findings.push(pool.bgp_only("MetalLB"));
                }
            }
        }
        Ok(())
    }
}

impl<'a> Pools<'a> {
    fn of(config: &Config, announced: &'a [Announced]) -> Self {
        let mut index = Self::default();
        for (position, (pool, announced)) in config.pools.iter().zip(announced).enumerate() {
            if let Announced::ByAdvertisements(labels) = announced {
                index.by_name.insert(pool.name.clone(), position);
                index.labels.insert(position, labels);
                for (key, value) in labels {
                    index.by_label.insert(key, value, position);
                }
            }
        }
        index
    }

    /// An advertisement that has neither names nor selectors covers every IPAddressPool.
    fn covered_by(&self, advertisement: &Advertisement) -> BTreeSet<usize> {
        let (names, selectors) = (&advertisement.pools, &advertisement.pool_selectors);
        let all = || self.labels.keys().copied();
        if names.is_empty() && selectors.is_empty() {
            return all().collect();
        }
        let mut covered: BTreeSet<_> = names
            .iter()
            .filter_map(|it| self.by_name.get(it).copied())
            .collect();
        for selector in selectors {
            let candidates: Vec<_> = match self.by_label.narrowest(selector) {
                Some((key, values)) => self.by_label.with(key, values).flatten().copied().collect(),
                None => all().collect(),
            };
            let matches = |position: &usize| self.labels.get(position).is_some_and(|it| selector.matches(it));
            covered.extend(candidates.into_iter().filter(matches));
        }
        covered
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
