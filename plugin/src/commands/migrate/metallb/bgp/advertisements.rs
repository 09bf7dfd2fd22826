//! Converts BGP advertisements, and gives the pools the labels that their selectors need.
//!
//! In MetalLB's *older formats* (the ConfigMap and the AddressPool resource), a pool has no labels and contains its
//! own advertisements. A BGPAdvertisement resource selects only IPAddressPools. Pools are identified by their
//! position in `config.pools`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::entry::Entry;
use super::formats::{AdvertisementSpec, CommunitySpec, selectors};
use super::{Entries, Routed};
use crate::commands::migrate::config::Config;
use crate::commands::migrate::convert::object;
use crate::commands::migrate::metallb::pool_index::{PoolIndex, Selection};
use crate::finding::{Finding, Reason};

/// Communities by name.
type Aliases = BTreeMap<String, String>;

/// Adds the converted advertisements to `config`. Returns the pools that they select, each with whether any peer
/// gets its routes.
pub(super) fn convert(entries: &Entries<'_>, index: &PoolIndex<'_>, config: &mut Config) -> Routed {
    let aliases = aliases(&entries.communities, &mut config.findings);
    let has_older_pools = (0..config.pools.len()).any(|position| index.labels(position).is_none());
    let mut routed = Routed::new();
    // The label keys that any selector uses. The converted pools keep only these labels.
    let mut label_keys = BTreeSet::<String>::new();
    // `own_pool` is the pool that contains the advertisement, in the older formats.
    for (entry, own_pool) in &entries.advertisements {
        let Some(spec) = entry.parse::<AdvertisementSpec>(&mut config.findings) else {
            // An unreadable advertisement may select any pool. Count all as routed, so that none is reported as
            // unannounced.
            routed.extend((0..config.pools.len()).map(|position| (position, true)));
            continue;
        };
        let mut entry_findings = entry.refuse_other_fields(&spec.rest);
        let mut selection = Selection {
            origin: entry.origin(""),
            names: spec.ip_address_pools.clone(),
            selectors: selectors(&spec.ip_address_pool_selectors),
        };
        let covered = match own_pool {
            Some(position) => BTreeSet::from([*position]),
            None => index.select(&selection, &mut entry_findings),
        };
        let has_peer = has_peer(entry, &spec.peers, &entries.peers, &mut entry_findings);
        for position in &covered {
            *routed.entry(*position).or_default() |= has_peer;
        }
        // MetalLB's selectors skip pools of the older formats. After the conversion, the same selectors could match
        // those pools, so list the selected pools by name instead.
        if has_older_pools {
            let pools = covered.iter().filter_map(|position| config.pools.get(*position));
            selection.names = pools.map(|pool| pool.name.clone()).collect();
            selection.selectors.clear();
        }
        for selector in &selection.selectors {
            label_keys.extend(selector.match_labels.iter().flat_map(BTreeMap::keys).cloned());
            label_keys.extend(
                selector
                    .match_expressions
                    .iter()
                    .flatten()
                    .map(|requirement| requirement.key.clone()),
            );
        }
        let communities = communities(entry, &spec.communities, &aliases, &mut entry_findings);
        let converted = entry.finish(
            fields(&spec, &selection, &communities),
            entry_findings,
            &mut config.findings,
        );
        // An empty list of names would select every pool.
        let names_no_pool = has_older_pools && covered.is_empty();
        if !names_no_pool {
            config.bgp.advertisements.extend(converted);
        }
    }
    for (position, pool) in config.pools.iter_mut().enumerate() {
        pool.labels = index.labels(position).cloned().unwrap_or_default();
        pool.labels.retain(|key, _| label_keys.contains(key));
    }
    routed
}

fn fields(spec: &AdvertisementSpec, selection: &Selection, communities: &[&str]) -> Value {
    object([
        ("pools", json!(selection.names)),
        ("poolSelectors", json!(selection.selectors)),
        ("serviceSelectors", json!(selectors(&spec.service_selectors))),
        ("peers", json!(spec.peers)),
        ("nodeSelectors", json!(selectors(&spec.node_selectors))),
        (
            "aggregationLength",
            spec.aggregation_length.filter(|length| *length != 32).into(),
        ),
        (
            "aggregationLengthV6",
            spec.aggregation_length_v6.filter(|length| *length != 128).into(),
        ),
        (
            "localPreference",
            (spec.local_pref > 0).then_some(spec.local_pref).into(),
        ),
        ("communities", json!(communities)),
    ])
}

/// Whether any peer gets the routes. Also reports the names that no peer has.
fn has_peer(
    entry: &Entry<'_>,
    names: &[String],
    peers: &[Entry<'_>],
    entry_findings: &mut Vec<Finding>,
) -> bool {
    let (known, missing): (Vec<&String>, Vec<&String>) = names
        .iter()
        .partition(|name| peers.iter().any(|peer| peer.name == **name));
    let missing = missing
        .into_iter()
        .map(|name| format!("It names the peer {name:?}, which does not exist."));
    let is_unused = names.is_empty() && peers.is_empty();
    for message in missing.chain(is_unused.then(|| "No peer exists.".to_owned())) {
        let finding = Finding::new(Reason::UnusedAdvertisement, entry.origin(""), message);
        entry_findings.push(finding.with_fix("Correct it, or add the peer to the input."));
    }
    if names.is_empty() {
        !peers.is_empty()
    } else {
        !known.is_empty()
    }
}

fn aliases(entries: &[Entry<'_>], findings: &mut Vec<Finding>) -> Aliases {
    let mut aliases = Aliases::new();
    for entry in entries {
        let defined: Vec<(String, String)> = if entry.is_resource() {
            let spec: CommunitySpec = entry.parse(findings).unwrap_or_default();
            findings.extend(entry.refuse_other_fields(&spec.rest));
            spec.communities
                .into_iter()
                .map(|alias| (alias.name, alias.value))
                .collect()
        } else {
            entry.parse::<Aliases>(findings).into_iter().flatten().collect()
        };
        for (name, value) in defined {
            if aliases.insert(name.clone(), value).is_some() {
                let message = format!("The community {name:?} is defined twice.");
                findings.push(entry.error(&name, message, "Remove one."));
            }
        }
    }
    aliases
}

/// The `listed` communities with their aliases resolved, without duplicates.
fn communities<'a>(
    entry: &Entry<'_>,
    listed: &'a [String],
    aliases: &'a Aliases,
    entry_findings: &mut Vec<Finding>,
) -> Vec<&'a str> {
    let mut values = Vec::new();
    for community in listed {
        let value = aliases.get(community).unwrap_or(community);
        let value = value.strip_prefix("large:").unwrap_or(value);
        if !value.contains(':') {
            let message = format!(
                "The community {community:?} is neither a value such as 65000:100 nor an alias of one."
            );
            entry_findings.push(entry.error(
                community,
                message,
                "Correct it, or add its definition to the input.",
            ));
        } else if !values.contains(&value) {
            values.push(value);
        }
    }
    values
}
