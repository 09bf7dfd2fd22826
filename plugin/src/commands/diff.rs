//! `diff`: the effect that applying pools would have on Services.
//!
//! The command copies the cluster's snapshot, puts the new pools into the copy, and compares the two. A
//! [`Forecast`] predicts which addresses the controller would allocate, and a [`Placement`] which nodes could
//! announce them. For example, shrinking a pool can give a Service another address, and a node selector that
//! matches no node leaves its address unannounced.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::resources::selection::{bgp_name, selects};
use ferrolb_crds::GROUP;
use ferrolb_crds::pool::AddressPool;
use http::{Request, header};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::args::Depth;
use crate::client::Client;
use crate::finding::{Finding, Reason, has_errors};
use crate::forecast::{self, Change, Effect, Forecast};
use crate::manifests::{self, Manifest};
use crate::output::{Report, Screen, list};
use crate::placement::Placement;
use crate::problems;
use crate::snapshot::{self, Snapshot};

#[derive(Debug, Serialize)]
pub(super) struct Diff {
    findings: Vec<Finding>,
    changes: Vec<Change>,
}

pub(super) async fn run(client: &Client, paths: &[PathBuf], depth: Depth) -> Result<Diff> {
    let (mut manifests, skipped) = manifests::read(paths, depth)?;
    manifests.retain(|manifest| manifest.is(GROUP, "AddressPool"));
    ensure!(
        !manifests.is_empty(),
        "the files contain no AddressPool of {GROUP}. Subdirectories are read only with -R"
    );
    let mut snapshot = Snapshot::read(client).await?;
    snapshot.require_crds()?;
    snapshot.read_endpoints(client).await?;
    let mut pools = Vec::new();
    for manifest in &manifests {
        let stored = dry_run(client, &snapshot, manifest).await;
        pools.push(stored.with_context(|| manifest.describe())?);
    }
    let mut diff = Diff::of(&snapshot, pools);
    diff.findings.extend(skipped);
    Ok(diff)
}

/// The pool as the API server would store it, validated and with defaults.
async fn dry_run(client: &Client, snapshot: &Snapshot, manifest: &Manifest) -> Result<AddressPool> {
    let name = manifest.name();
    let mut unreadable = snapshot
        .unreadable
        .iter()
        .filter(|object| object.kind == "AddressPool");
    let exists = snapshot.pools.contains_key(name)
        || unreadable.any(|pool| pool.metadata.name.as_deref() == Some(name));
    let pools = client.api::<AddressPool>();
    if exists {
        let patch = json!([{"op": "replace", "path": "/spec", "value": manifest.value.get("spec")}]);
        let patch = Patch::<()>::Json(serde_json::from_value(patch)?);
        let params = PatchParams::default().dry_run().validation_strict();
        let mut pool: AddressPool = client.send(pools.patch(name, &params, &patch)).await?;
        // BGPAdvertisements select pools by their labels.
        if let Some(labels) = manifest
            .value
            .pointer("/metadata/labels")
            .filter(|labels| !labels.is_null())
        {
            pool.labels_mut().extend(Labels::deserialize(labels)?);
        }
        return Ok(pool);
    }
    // `Api::create` cannot send unknown fields, nor have them rejected.
    let request = Request::post(format!(
        "{}?dryRun=All&fieldValidation=Strict",
        pools.resource_url()
    ))
    .header(header::CONTENT_TYPE, "application/json")
    .body(serde_json::to_vec(&manifest.value)?)?;
    client.send(client.kube.request(request)).await
}

impl Diff {
    /// Compares the allocation and the announcements before and after applying `pools`.
    fn of(before: &Snapshot, pools: Vec<AddressPool>) -> Self {
        let names: Vec<String> = pools.iter().map(ResourceExt::name_any).collect();
        let unchecked: Vec<_> = pools
            .iter()
            .filter_map(|pool| new_interfaces(before, pool))
            .collect();
        let mut after = before.clone();
        // A new pool also replaces a stored one that could not be parsed.
        after.unreadable.retain(|object| {
            !object
                .metadata
                .name
                .as_ref()
                .is_some_and(|name| names.contains(name))
        });
        after.pools.extend(names.iter().cloned().zip(pools));
        let old = Forecast::of(before);
        let new = Forecast::of(&after);
        reassign_claims(&mut after);
        let old_placement = Placement::planned(before);
        let new_placement = Placement::planned(&after);

        let mut changes = Vec::new();
        for (key, service) in &before.services {
            let current = snapshot::ingress(service);
            let mut change = new.change(key, current.clone());
            let loses_announcement = |address: IpAddr| {
                is_served(before, &old_placement, address) && !is_served(&after, &new_placement, address)
            };
            // The controller may be about to make the same change with the old pools. Such a change is left out.
            let is_due_to_new_pools = old.decision(key).addresses != change.after;
            if is_due_to_new_pools && change.effect != Effect::Unchanged {
                changes.push(change);
            } else if let Some(address) = current.iter().find(|address| loses_announcement(**address)) {
                let cause = if before.bgp_exports(*address).is_empty() && after.address(*address).has_layer2 {
                    "The pool's layer2 entries select no node that could announce it"
                } else {
                    "Neither a BGPAdvertisement nor a layer2 entry would announce it"
                };
                change.effect = Effect::Unannounced;
                change.cause = Some(cause.to_owned());
                changes.push(change);
            }
        }
        changes.sort_by_key(|change| change.effect);
        let findings = names
            .iter()
            .flat_map(|name| problems::of_pool(name, new.pool_statuses.get(name)));
        let routed = problems::bgp::of_pools(&after, |pool| names.iter().any(|name| name == pool));
        Self {
            findings: findings.chain(unchecked).chain(routed).collect(),
            changes,
        }
    }
}

/// Whether the address is configured to reach a BGP peer, or some node could announce it on layer 2.
fn is_served(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr) -> bool {
    !snapshot.bgp_exports(address).is_empty() || placement.has_candidate(address)
}

/// Warns about interface patterns that a pool newly names. Their effect cannot be predicted, because a NodeState
/// lists some interfaces only once a pool names them.
fn new_interfaces(before: &Snapshot, pool: &AddressPool) -> Option<Finding> {
    let patterns = |pool: &AddressPool| -> BTreeSet<String> {
        let entries = pool.spec.layer2.iter().flatten();
        entries
            .flat_map(|entry| entry.interfaces.clone())
            .filter(|pattern| pattern != "*")
            .collect()
    };
    let name = pool.name_any();
    let added = &patterns(pool) - &before.pools.get(&name).map(patterns).unwrap_or_default();
    if added.is_empty() {
        return None;
    }
    let message = format!(
        "Whether the nodes' interfaces match {} was not checked.",
        list(added)
    );
    Some(Finding::new(
        Reason::InterfacesNotChecked,
        format!("AddressPool {name}"),
        message,
    ))
}

/// Points each claim to its new pool and that pool's `layer2` entries, as the controller would.
fn reassign_claims(snapshot: &mut Snapshot) {
    let layout = forecast::layout(snapshot);
    for (address, claim) in &mut snapshot.claims {
        let pool = layout
            .pool_of(*address)
            .and_then(|name| snapshot.pools.get(name.as_str()));
        let Some(pool) = pool else { continue };
        claim.spec.pool.clone_from(&pool.metadata.name);
        for holder in &mut claim.spec.holders {
            let key = holder.key();
            let Some(service) = snapshot.services.get(&key) else {
                continue;
            };
            let mut entries = pool.spec.layer2_selectors();
            entries.retain(|(_, selectors)| selects(selectors, &key, service.labels()));
            // Each Service in the claim lists the advertisements that apply to it. Keep the BGP ones, and replace
            // the rest.
            holder.advertisements.retain(|name| bgp_name(name).is_some());
            holder
                .advertisements
                .extend(entries.into_iter().map(|(name, _)| name));
        }
    }
}

impl Report for Diff {
    fn render(&self, screen: &mut Screen) {
        if self.changes.is_empty() {
            screen.line("No Service would change.");
        }
        let rows: Vec<_> = self.changes.iter().map(Change::row).collect();
        screen.table(&Change::HEADER, &rows, usize::MAX);
        screen.findings(&self.findings, usize::MAX);
    }

    fn is_success(&self) -> bool {
        self.changes.is_empty() && !has_errors(&self.findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::reasons;
    use crate::snapshot::fixture::bgp::{advertisement, peer, routed, routed_pool};
    use crate::snapshot::fixture::{healthy, merged, pool, reporting, service, state, with};

    fn diff(snapshot: &Snapshot, spec: serde_json::Value) -> Diff {
        Diff::of(snapshot, vec![serde_json::from_value(pool(spec)).unwrap()])
    }

    #[test]
    fn predicts_each_effect() {
        for (spec, expected) in [
            (json!({"addresses": ["192.0.2.192/26"]}), None),
            (json!({"layer2": [{"name": "renamed"}]}), None),
            (
                json!({"layer2": [{"serviceSelectors": [{"matchLabels": {"io.kubernetes.service.name": "web"}}]}]}),
                None,
            ),
            (
                json!({"layer2": [{"serviceSelectors": [{"matchLabels": {"no": "service"}}]}]}),
                Some(Effect::Unannounced),
            ),
            (json!({"exclude": ["192.0.2.200"]}), Some(Effect::Changed)),
            (
                json!({"allocation": {"namespaces": ["other"]}}),
                Some(Effect::Lost),
            ),
            (
                json!({"layer2": [{"nodeSelectors": [{"matchLabels": {"no": "node"}}]}]}),
                Some(Effect::Unannounced),
            ),
        ] {
            let found = diff(&healthy(), spec.clone());
            assert_eq!(
                found.changes.first().map(|change| change.effect),
                expected,
                "{spec}"
            );
            assert_eq!(found.is_success(), expected.is_none());
        }
        let full = with(&[pool(json!({"addresses": ["192.0.2.200"]})), service("db", None)]);
        assert_eq!(
            diff(&full, json!({})).changes[0].row(),
            ["default/db", "<none>", "192.0.2.201", "Gained", ""]
        );
    }

    #[test]
    fn says_why_an_address_changes() {
        let cause = |snapshot, spec| diff(&snapshot, spec).changes[0].cause.clone().unwrap();
        assert_eq!(
            cause(healthy(), json!({"exclude": ["192.0.2.200"]})),
            "No pool would contain 192.0.2.200"
        );
        let mut other = pool(json!({"addresses": ["192.0.2.64/28"]}));
        other["metadata"]["name"] = "other".into();
        assert_eq!(
            cause(with(&[other]), json!({"allocation": {"namespaces": ["other"]}})),
            "The Service could not keep 192.0.2.200 of the pool home"
        );
    }

    #[test]
    fn warns_that_new_interfaces_are_not_checked() {
        let spec = json!({"layer2": [{"interfaces": ["enp1s0"]}]});
        assert_eq!(
            reasons(&diff(&healthy(), spec.clone()).findings),
            ["InterfacesNotChecked"]
        );
        assert_eq!(diff(&with(&[pool(spec.clone())]), spec).findings, []);
    }

    #[test]
    fn reports_the_conditions_that_the_pool_would_get() {
        let found = diff(&healthy(), json!({"addresses": ["192.0.2.200/24"]}));
        assert_eq!(reasons(&found.findings), ["HostBitsSet", "SubnetAddress"]);
    }

    #[test]
    fn an_address_without_layer2_stays_announced_while_bgp_covers_it() {
        let mut snapshot = reporting(&[state("n1", &[])]);
        let silent = json!({"layer2": []});
        assert_eq!(
            diff(&snapshot, silent.clone()).changes[0].effect,
            Effect::Unannounced
        );
        snapshot.add(&peer(json!({})));
        snapshot.add(&advertisement(json!({})));
        let found = diff(&snapshot, silent);
        assert!(found.changes.is_empty(), "{found:?}");
        assert_eq!(reasons(&found.findings), ["BGPPoolInNodeSubnet"]);

        let labeled = |value| {
            merged(
                routed_pool(json!({})),
                json!({"metadata": {"labels": {"bgp": value}}}),
            )
        };
        let selective = advertisement(json!({"poolSelectors": [{"matchLabels": {"bgp": "yes"}}]}));
        let relabeled = vec![serde_json::from_value(labeled("no")).unwrap()];
        let found = Diff::of(&routed(&[labeled("yes"), selective]), relabeled);
        assert_eq!(found.changes[0].effect, Effect::Unannounced);
    }
}
