//! Converts AddressClaims to and from the allocator's types.

use std::net::IpAddr;

use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::net::address::claim_name;
use ferrolb_core::net::subnet;
use ferrolb_core::resources::claim as core;

use super::address;
use crate::address_claim::{AddressClaim, AddressClaimSpec, AddressClaimStatus, ClaimHolder, ClaimState};
use crate::annotation::{POOL_LABEL, pool_label};
use crate::convert::condition;
use crate::convert::time::{api_time, timestamp};
use crate::pool::ConflictDetection;

/// The type of the condition that reports a conflicting host.
pub const CONFLICT: &str = "Conflict";

/// The type of the condition that a claim has while its address is not announced.
pub const ANNOUNCED: &str = "Announced";

/// Converts a claim for the allocator. Returns `None` if its name does not match its address.
pub fn claim(object: &AddressClaim) -> Option<core::Claim> {
    let address = address(object)?;
    let status = object.status.as_ref();
    let subnet = status.and_then(|status| status.subnet.as_deref());
    Some(core::Claim {
        uid: object.metadata.uid.as_deref().unwrap_or_default().into(),
        resource_version: object
            .metadata
            .resource_version
            .as_deref()
            .unwrap_or_default()
            .into(),
        spec: core_spec(address, &object.spec),
        has_owner: status.is_some_and(|status| status.owner.is_some()),
        subnet: subnet.and_then(|text| subnet::parse(text, address)),
        conflict: status.and_then(conflict).map(|condition| kind(&condition)),
    })
}

/// The claim's `Conflict` condition, if it is True.
pub fn conflict(status: &AddressClaimStatus) -> Option<Condition> {
    condition::find(&status.conditions, CONFLICT).filter(|condition| condition.status)
}

/// The kind of conflict that a condition reports. `InUse` means that another host had the address before its first
/// use, so it is not announced. With `ForeignHost`, the other host appeared later, and the address stays announced.
/// An unknown reason, as from a newer speaker, counts as `ForeignHost`.
pub(super) fn kind(conflict: &Condition) -> core::Conflict {
    if conflict.reason == core::Conflict::InUse.as_str() {
        core::Conflict::InUse
    } else {
        core::Conflict::ForeignHost
    }
}

/// Builds the API object for a new claim.
pub fn new_claim(spec: &core::ClaimSpec) -> AddressClaim {
    let mut object = AddressClaim::new(&claim_name(spec.address), api_spec(spec));
    object.metadata.labels = spec
        .pool
        .as_ref()
        .and_then(|pool| pool_label(pool.as_str()))
        .map(|pool| [(POOL_LABEL.to_owned(), pool.to_owned())].into());
    object
}

/// Converts a claim spec to its API form.
pub fn api_spec(spec: &core::ClaimSpec) -> AddressClaimSpec {
    AddressClaimSpec {
        address: spec.address.to_string(),
        reserved: spec.reserved,
        reserved_for: spec.reserved_for.iter().cloned().map(Into::into).collect(),
        pool: spec.pool.as_ref().map(ToString::to_string),
        state: spec.state.map(api_state),
        state_since: spec.state_since.map(api_time),
        held_by: spec.held_by.clone(),
        last_holder: spec.last_holder.clone().map(Into::into),
        conflict_detection: spec.detects_conflicts.then_some(ConflictDetection::Probe),
        holders: spec.holders.iter().map(api_holder).collect(),
    }
}

pub(super) fn core_spec(address: IpAddr, spec: &AddressClaimSpec) -> core::ClaimSpec {
    core::ClaimSpec {
        address,
        reserved: spec.reserved,
        reserved_for: spec.reserved_for.iter().map(Into::into).collect(),
        pool: spec.pool.as_deref().map(Into::into),
        state: spec.state.map(core_state),
        state_since: spec.state_since.as_ref().map(timestamp),
        held_by: spec.held_by.clone(),
        last_holder: spec.last_holder.as_ref().map(Into::into),
        detects_conflicts: spec.conflict_detection == Some(ConflictDetection::Probe),
        holders: spec.holders.iter().map(core_holder).collect(),
    }
}

fn core_holder(holder: &ClaimHolder) -> core::Holder {
    core::Holder {
        service: holder.key(),
        uid: holder.uid.as_str().into(),
        ports: holder
            .ports
            .iter()
            .filter_map(|port| port.to_service_port())
            .collect(),
        traffic_policy: holder.external_traffic_policy.into(),
        sharing_key: holder.sharing_key.clone(),
        selector: holder.selector.clone(),
        advertisements: holder.advertisements.as_slice().into(),
    }
}

fn api_holder(holder: &core::Holder) -> ClaimHolder {
    ClaimHolder {
        namespace: holder.service.namespace().to_string(),
        name: holder.service.name().to_string(),
        uid: holder.uid.as_str().to_owned(),
        ports: holder.ports.iter().copied().map(Into::into).collect(),
        external_traffic_policy: holder.traffic_policy.into(),
        sharing_key: holder.sharing_key.clone(),
        selector: holder.selector.clone(),
        advertisements: holder.advertisements.to_vec(),
    }
}

fn core_state(state: ClaimState) -> core::ClaimState {
    match state {
        ClaimState::Held => core::ClaimState::Held,
        ClaimState::Releasing => core::ClaimState::Releasing,
        ClaimState::Quarantined => core::ClaimState::Quarantined,
    }
}

fn api_state(state: core::ClaimState) -> ClaimState {
    match state {
        core::ClaimState::Held => ClaimState::Held,
        core::ClaimState::Releasing => ClaimState::Releasing,
        core::ClaimState::Quarantined => ClaimState::Quarantined,
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_core::k8s::service::{Protocol, ServiceKey, ServicePort, TrafficPolicy};

    use super::*;

    #[test]
    fn spec_round_trips() {
        let spec = core::ClaimSpec {
            address: "2001:db8::1".parse().expect("an address"),
            reserved: true,
            reserved_for: vec![ServiceKey::new("default", "web")],
            pool: Some("home".into()),
            state: Some(core::ClaimState::Releasing),
            state_since: Some(ferrolb_core::time::Timestamp(1_800_000_000)),
            held_by: Some("default/web".to_owned()),
            last_holder: Some(ServiceKey::new("default", "old")),
            detects_conflicts: true,
            holders: vec![core::Holder {
                service: ServiceKey::new("default", "web"),
                uid: "u1".into(),
                ports: vec![ServicePort {
                    protocol: Protocol::Udp,
                    port: 65535,
                }],
                traffic_policy: TrafficPolicy::Local,
                sharing_key: Some("k".to_owned()),
                selector: [("app".to_owned(), "web".to_owned())].into(),
                advertisements: ["lan".to_owned()].into(),
            }],
        };
        let object = new_claim(&spec);
        assert_eq!(
            object.metadata.name.as_deref(),
            Some("2001-0db8-0000-0000-0000-0000-0000-0001")
        );
        assert_eq!(
            object.metadata.labels,
            Some([(POOL_LABEL.to_owned(), "home".to_owned())].into())
        );
        assert_eq!(claim(&object).expect("a claim").spec, spec);
    }

    #[test]
    fn omits_label_for_invalid_pool_name() {
        for pool in ["my pool".to_owned(), "p".repeat(64)] {
            let spec = core::ClaimSpec {
                address: "192.0.2.7".parse().expect("an address"),
                reserved: false,
                reserved_for: Vec::new(),
                pool: Some(pool.as_str().into()),
                state: None,
                state_since: None,
                held_by: None,
                last_holder: None,
                detects_conflicts: false,
                holders: Vec::new(),
            };
            let object = new_claim(&spec);
            assert_eq!(object.metadata.labels, None, "{pool}");
            assert_eq!(object.spec.pool, Some(pool));
        }
    }
}
