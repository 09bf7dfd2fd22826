//! Reduces an AddressClaim to the fields that a speaker needs.
//!
//! A claim's *holders* are the Services that its address is allocated to.

use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::placement::cluster_state::{ClaimInfo, HolderInfo};
use ferrolb_core::resources::claim::Conflict;
use ferrolb_core::resources::selection::node_item;
use kube::ResourceExt;

use super::address;
use super::stored::{conflict, kind};
use crate::address_claim::{AddressClaim, ClaimHolder, ClaimState};
use crate::annotation::{EXPOSED_NODES, MOVE_TO};
use crate::pool::ConflictDetection;

/// A claim's address, and what the speakers need to elect its owner.
///
/// Returns `None` if the address needs no owner, because it has no holders or is being released. An address
/// that another host uses keeps an owner, which detects the end of the conflict.
pub fn claim_info(claim: &AddressClaim) -> Option<(IpAddr, ClaimInfo)> {
    let address = address(claim)?;
    let status = claim.status.as_ref();
    let is_held = match claim.spec.state {
        Some(ClaimState::Held) | None => !claim.spec.holders.is_empty(),
        Some(ClaimState::Releasing | ClaimState::Quarantined) => false,
    };
    // The address has lost its Services, and a host outside the cluster is using it. A claim without a state is only
    // a user's reservation.
    let is_conflicted = claim.spec.state.is_some()
        && claim.spec.holders.is_empty()
        && status
            .and_then(conflict)
            .is_some_and(|found| kind(&found) == Conflict::InUse);
    if !is_held && !is_conflicted {
        return None;
    }
    let mut holders: Vec<HolderInfo> = claim.spec.holders.iter().map(holder_info).collect();
    // The nodes apply to the whole address, so one holder's list carries them.
    if let Some(first) = holders.first_mut()
        && let Some(nodes) = claim.annotations().get(EXPOSED_NODES)
    {
        first.advertisements.extend(nodes.split(',').map(node_item));
    }
    let info = ClaimInfo {
        version: version(claim),
        pool: claim.spec.pool.clone().unwrap_or_default(),
        holders,
        detects_conflicts: claim.spec.conflict_detection == Some(ConflictDetection::Probe),
        status_epoch: status_epoch(claim),
        status_owner: status
            .and_then(|status| status.owner.as_ref())
            .map(|owner| owner.node.as_str().into()),
        move_to: move_to(claim),
    };
    Some((address, info))
}

/// The node named by the move-to annotation.
fn move_to(claim: &AddressClaim) -> Option<NodeName> {
    let node = claim.metadata.annotations.as_ref()?.get(MOVE_TO)?.trim();
    (!node.is_empty()).then(|| node.into())
}

/// `status.epoch`, which increases with each change of owner, or 0 if the address has never had an owner.
pub fn status_epoch(claim: &AddressClaim) -> u64 {
    let epoch = claim.status.as_ref().and_then(|status| status.epoch);
    epoch.and_then(|epoch| u64::try_from(epoch).ok()).unwrap_or(0)
}

/// `metadata.resourceVersion` as a number, or 0 if it is not numeric. All known API servers use numbers.
fn version(claim: &AddressClaim) -> u64 {
    let version = claim.metadata.resource_version.as_deref();
    version.and_then(|version| version.parse().ok()).unwrap_or(0)
}

fn holder_info(holder: &ClaimHolder) -> HolderInfo {
    HolderInfo {
        service: holder.key(),
        traffic_policy: holder.external_traffic_policy.into(),
        advertisements: holder.advertisements.clone(),
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
    use serde_json::json;

    use super::*;

    fn mk_claim(state: &str) -> AddressClaim {
        serde_json::from_value(json!({
            "apiVersion": "ferrolb.io/v1alpha1",
            "kind": "AddressClaim",
            "metadata": {
                "name": "192.0.2.200",
                "resourceVersion": "41",
                "annotations": {"ferrolb.io/move-to": "n3"},
            },
            "spec": {
                "address": "192.0.2.200",
                "pool": "home",
                "state": state,
                "holders": [{
                    "namespace": "default", "name": "web", "uid": "u1",
                    "ports": [{"protocol": "TCP", "port": 80}],
                    "externalTrafficPolicy": "Local",
                    "advertisements": ["lan"],
                }],
            },
            "status": {"epoch": 7, "owner": {"node": "n2"}},
        }))
        .expect("a claim")
    }

    #[test]
    fn held_claim_is_announced() {
        let expected = ClaimInfo {
            version: 41,
            pool: "home".to_owned(),
            holders: vec![HolderInfo {
                service: ServiceKey::new("default", "web"),
                traffic_policy: TrafficPolicy::Local,
                advertisements: vec!["lan".to_owned()],
            }],
            detects_conflicts: false,
            status_epoch: 7,
            status_owner: Some("n2".into()),
            move_to: Some("n3".into()),
        };
        let address: IpAddr = "192.0.2.200".parse().expect("an address");
        assert_eq!(claim_info(&mk_claim("Held")), Some((address, expected)));
    }

    #[test]
    fn lists_the_exposed_nodes() {
        let mut claim = mk_claim("Held");
        claim
            .annotations_mut()
            .insert(EXPOSED_NODES.to_owned(), "n1,n3".to_owned());
        let (_, info) = claim_info(&claim).expect("it is held");
        assert_eq!(info.holders[0].advertisements, ["lan", "node:n1", "node:n3"]);
    }

    #[test]
    fn includes_all_holders_of_a_shared_address() {
        let mut claim = mk_claim("Held");
        let mut other = claim.spec.holders[0].clone();
        other.name = "api".to_owned();
        other.external_traffic_policy = crate::address_claim::ClaimTrafficPolicy::Cluster;
        other.advertisements = vec!["dmz".to_owned()];
        claim.spec.holders.push(other);
        let (_, info) = claim_info(&claim).expect("it is held");
        let told: Vec<_> = info
            .holders
            .iter()
            .map(|holder| {
                let advertisements = holder.advertisements.join(" ");
                (holder.service.to_string(), holder.traffic_policy, advertisements)
            })
            .collect();
        assert_eq!(
            told,
            [
                ("default/web".to_owned(), TrafficPolicy::Local, "lan".to_owned()),
                ("default/api".to_owned(), TrafficPolicy::Cluster, "dmz".to_owned()),
            ]
        );
    }

    #[test]
    fn ignores_released_vacant_and_misnamed_claims() {
        let (mut vacant, mut misnamed) = (mk_claim("Held"), mk_claim("Held"));
        vacant.spec.holders.clear();
        misnamed.metadata.name = Some("192.0.2.201".to_owned());
        for claim in [mk_claim("Releasing"), mk_claim("Quarantined"), vacant, misnamed] {
            assert_eq!(claim_info(&claim), None, "{claim:?}");
        }
    }
}
