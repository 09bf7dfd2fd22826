//! Recognizes a claim that was recreated from a backup.
//!
//! A claim was restored if it has the controller's fields, but `managedFields` shows no write by the controller since
//! its creation. Simpler signs are unreliable: a missing Service may have been deleted while no leader ran, and an old
//! `stateSince` may only mean that the controller's clock differs from the API server's.

use ferrolb_core::time::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;

use crate::address_claim::AddressClaim;
use crate::convert::service::FIELD_MANAGER;
use crate::convert::time::timestamp;

/// How much older than the claim the write that created it can appear. The API server stamps `managedFields` before
/// admission and `creationTimestamp` after it.
const ADMISSION_SECONDS: u64 = 30;

/// When a claim was restored, or `None` if the controller created it or has written to it since.
///
/// Some tools restore `managedFields` too, with their original times, so entries from before the creation do not
/// count. All compared times are from the API server's clock.
pub fn restored_at(claim: &AddressClaim) -> Option<Timestamp> {
    let created = timestamp(claim.metadata.creation_timestamp.as_ref()?);
    let is_our_write = |entry: &ManagedFieldsEntry| {
        entry.manager.as_deref() == Some(FIELD_MANAGER)
            && entry.subresource.is_none()
            && entry
                .time
                .as_ref()
                .is_none_or(|time| created.seconds_since(timestamp(time)) <= ADMISSION_SECONDS)
    };
    let is_allocated = claim.spec.state_since.is_some() && !claim.spec.holders.is_empty();
    let mut entries = claim.metadata.managed_fields.iter().flatten();
    (is_allocated && !entries.any(is_our_write)).then_some(created)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_is_restored_until_the_controller_writes_its_spec() {
        for (manager, subresource, time, expected) in [
            (FIELD_MANAGER, None, "12:00:00", false),
            (FIELD_MANAGER, None, "11:59:50", false),
            (FIELD_MANAGER, None, "13:00:00", false),
            (FIELD_MANAGER, None, "11:00:00", true),
            (FIELD_MANAGER, Some("status"), "12:00:00", true),
            ("kubectl-create", None, "12:00:00", true),
        ] {
            let entry = json!({"manager": manager, "subresource": subresource, "time": format!("2026-01-01T{time}Z")});
            let claim = json!({
                "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim",
                "metadata": {"creationTimestamp": "2026-01-01T12:00:00Z", "managedFields": [entry]},
                "spec": {
                    "address": "192.0.2.1", "state": "Held", "stateSince": "2026-01-01T11:00:00Z",
                    "holders": [{"namespace": "default", "name": "web", "uid": "old"}],
                },
            });
            let restored = restored_at(&serde_json::from_value(claim).unwrap());
            assert_eq!(restored.is_some(), expected, "{entry}");
        }
    }
}
