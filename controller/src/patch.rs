//! Builds patch bodies. Each has a resource version or UID precondition and sets only the controller's
//! fields.
//!
//! A Service's annotations and finalizer are patched through `services/status`, so the controller needs no permission
//! that could change a spec. The same patch writes the *address record*, an annotation that remembers the Service's
//! addresses.

use ferrolb_core::allocator::{FinalizerEdit, PoolPatch, ServicePatch};
use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::object::ResourceVersion;
use ferrolb_core::resources::claim::ClaimSpec;
use ferrolb_crds::annotation::{
    ADDRESS_ASSIGNED, ADDRESS_RECORD, ALLOCATED_FROM_POOL, IGNORED_IPS, POOL_LABEL, SERVICE_ANNOUNCED,
    SERVICE_RENUMBERED, pool_label,
};
use ferrolb_crds::convert::claim;
use ferrolb_crds::convert::condition::api_condition;
use ferrolb_crds::convert::service::address_record;
pub use ferrolb_crds::convert::service::{FIELD_MANAGER, FINALIZER, IP_MODE};
use ferrolb_crds::datapath;
use ferrolb_crds::pool::AddressPoolStatus;
use serde_json::{Map, Value, json};

/// The parts of a Service patch that [`ServicePatch`] has no field for.
#[derive(Debug, Default)]
pub(crate) struct ServiceExtras {
    /// The condition that records a change of the Service's addresses.
    pub(crate) renumbering: Option<Condition>,
    /// The value of [`IGNORED_IPS`]. `None` leaves it unchanged.
    pub(crate) ignored_ips: Option<Box<str>>,
}

/// The strategic-merge patch of `services/status`: ingress replaced, foreign conditions kept.
pub fn service(patch: &ServicePatch) -> Value {
    service_with(patch, &ServiceExtras::default())
}

/// Like [`service`], and also writes `extras`.
pub(crate) fn service_with(patch: &ServicePatch, extras: &ServiceExtras) -> Value {
    let ServicePatch {
        key: _,
        // The resource version already identifies the object.
        uid: _,
        resource_version,
        ingress,
        condition,
        allocated_from: _,
        finalizer,
    } = patch;
    let mut status = Map::new();
    if let Some(addresses) = ingress {
        let entries: Vec<Value> = addresses
            .iter()
            .map(|address| json!({"ip": address, "ipMode": IP_MODE}))
            .collect();
        // Null removes the field; an empty list would not.
        let entries = if entries.is_empty() {
            Value::Null
        } else {
            entries.into()
        };
        status.insert("loadBalancer".to_owned(), json!({"ingress": entries}));
    }
    status.insert(
        "conditions".to_owned(),
        conditions(condition.as_ref(), extras.renumbering.as_ref()),
    );
    let mut metadata = Map::from_iter([
        ("resourceVersion".to_owned(), resource_version.as_str().into()),
        ("annotations".to_owned(), annotations(patch, extras)),
    ]);
    // Both directives preserve other finalizers.
    let finalizers = match finalizer {
        FinalizerEdit::Keep => None,
        FinalizerEdit::Add => Some("finalizers"),
        FinalizerEdit::Remove => Some("$deleteFromPrimitiveList/finalizers"),
    };
    if let Some(directive) = finalizers {
        metadata.insert(directive.to_owned(), json!([FINALIZER]));
    }
    json!({"metadata": metadata, "status": status})
}

/// The patch of a Service's conditions. Without `assigned`, FerroLB no longer handles the Service, and removes all
/// of its own conditions.
fn conditions(assigned: Option<&Condition>, renumbering: Option<&Condition>) -> Value {
    let Some(assigned) = assigned else {
        let types = [
            ADDRESS_ASSIGNED,
            SERVICE_ANNOUNCED,
            datapath::CONDITION,
            SERVICE_RENUMBERED,
        ];
        return json!(types.map(|type_| json!({"$patch": "delete", "type": type_})));
    };
    let mut conditions = vec![json!(api_condition(ADDRESS_ASSIGNED, assigned))];
    if let Some(renumbering) = renumbering {
        conditions.push(json!(api_condition(SERVICE_RENUMBERED, renumbering)));
    }
    Value::Array(conditions)
}

/// The patch of a Service's annotations. A Service that loses its addresses keeps its address record, so that it can
/// get them back. The record is removed only when FerroLB no longer handles the Service.
fn annotations(patch: &ServicePatch, extras: &ServiceExtras) -> Value {
    let pool = patch.allocated_from.as_ref().map(ToString::to_string);
    if patch.condition.is_none() {
        // FerroLB no longer handles the Service.
        return json!({ALLOCATED_FROM_POOL: pool, ADDRESS_RECORD: null, IGNORED_IPS: null});
    }
    let mut annotations = Map::from_iter([(ALLOCATED_FROM_POOL.to_owned(), json!(pool))]);
    if let Some(addresses) = &patch.ingress
        && !addresses.is_empty()
    {
        let record = address_record(&patch.key, addresses);
        annotations.insert(ADDRESS_RECORD.to_owned(), record.into());
    }
    if let Some(ignored) = &extras.ignored_ips {
        annotations.insert(IGNORED_IPS.to_owned(), json!(ignored));
    }
    Value::Object(annotations)
}

/// The merge patch of a claim: all fields that the controller owns, with null for absent values.
pub fn claim(resource_version: &ResourceVersion, spec: &ClaimSpec) -> Value {
    let api = claim::api_spec(spec);
    let holders = if api.holders.is_empty() {
        Value::Null
    } else {
        json!(api.holders)
    };
    json!({
        "metadata": {
            "resourceVersion": resource_version.as_str(),
            "labels": {POOL_LABEL: api.pool.as_deref().and_then(pool_label)},
        },
        "spec": {
            "pool": api.pool,
            "state": api.state,
            "stateSince": api.state_since,
            "heldBy": api.held_by,
            "lastHolder": api.last_holder,
            "conflictDetection": api.conflict_detection,
            "holders": holders,
        },
    })
}

/// The merge patch of a pool's status. The UID keeps it from applying to a recreated pool.
pub fn pool(patch: &PoolPatch) -> Value {
    json!({
        "metadata": {"uid": patch.uid.as_str()},
        "status": AddressPoolStatus::from(&patch.status),
    })
}

#[cfg(test)]
mod tests {
    use ferrolb_core::k8s::service::ServiceKey;
    use ferrolb_core::time::Timestamp;

    use super::*;

    fn mk_patch() -> ServicePatch {
        ServicePatch {
            key: ServiceKey::new("default", "web"),
            uid: "u1".into(),
            resource_version: "41".into(),
            ingress: Some(vec![
                "192.0.2.7".parse().expect("ip"),
                "2001:db8::7".parse().expect("ip"),
            ]),
            condition: Some(Condition {
                status: true,
                reason: "Assigned".to_owned(),
                message: "from pool home".to_owned(),
                since: Timestamp(1_767_225_600),
            }),
            allocated_from: Some("home".into()),
            finalizer: FinalizerEdit::Keep,
        }
    }

    fn mk_vacant() -> ClaimSpec {
        ClaimSpec {
            address: "192.0.2.7".parse().expect("ip"),
            reserved: false,
            reserved_for: Vec::new(),
            pool: None,
            state: None,
            state_since: None,
            held_by: None,
            last_holder: None,
            detects_conflicts: false,
            holders: vec![],
        }
    }

    #[test]
    fn one_patch_sets_ingress_condition_and_annotation() {
        let expected = json!({
            "metadata": {"resourceVersion": "41", "annotations": {
                "ferrolb.io/allocated-from-pool": "home",
                "status.ferrolb.io/addresses": "default/web=192.0.2.7,2001:db8::7",
            }},
            "status": {
                "loadBalancer": {"ingress": [
                    {"ip": "192.0.2.7", "ipMode": "VIP"},
                    {"ip": "2001:db8::7", "ipMode": "VIP"},
                ]},
                "conditions": [{
                    "type": "ferrolb.io/AddressAssigned", "status": "True", "reason": "Assigned",
                    "message": "from pool home", "lastTransitionTime": "2026-01-01T00:00:00Z",
                }],
            },
        });
        assert_eq!(service(&mk_patch()), expected);
    }

    #[test]
    fn release_removes_ingress_conditions_and_annotation() {
        let patch = ServicePatch {
            ingress: Some(vec![]),
            condition: None,
            allocated_from: None,
            ..mk_patch()
        };
        let expected = json!({
            "metadata": {"resourceVersion": "41", "annotations": {
                "ferrolb.io/allocated-from-pool": null,
                "status.ferrolb.io/addresses": null,
                "status.ferrolb.io/ignored-ips": null,
            }},
            "status": {
                "loadBalancer": {"ingress": null},
                "conditions": [
                    {"$patch": "delete", "type": "ferrolb.io/AddressAssigned"},
                    {"$patch": "delete", "type": "ferrolb.io/Announced"},
                    {"$patch": "delete", "type": "ferrolb.io/Datapath"},
                    {"$patch": "delete", "type": "ferrolb.io/Renumbered"},
                ],
            },
        });
        assert_eq!(service(&patch), expected);
    }

    #[test]
    fn a_pending_service_keeps_its_address_record() {
        let patch = ServicePatch {
            ingress: Some(vec![]),
            ..mk_patch()
        };
        assert_eq!(
            annotations(&patch, &ServiceExtras::default()).get(ADDRESS_RECORD),
            None
        );
    }

    #[test]
    fn finalizer_edits_preserve_other_finalizers() {
        let metadata = |finalizer| {
            let patch = ServicePatch {
                finalizer,
                ..mk_patch()
            };
            service(&patch)["metadata"].clone()
        };
        let name = "service.kubernetes.io/load-balancer-cleanup";
        let mut expected = metadata(FinalizerEdit::Keep);
        assert_eq!(expected.as_object().map(Map::len), Some(2));
        expected["finalizers"] = json!([name]);
        assert_eq!(metadata(FinalizerEdit::Add), expected);
        let mut expected = metadata(FinalizerEdit::Keep);
        expected["$deleteFromPrimitiveList/finalizers"] = json!([name]);
        assert_eq!(metadata(FinalizerEdit::Remove), expected);
    }

    #[test]
    fn omits_unmanaged_ingress() {
        let patch = ServicePatch {
            ingress: None,
            ..mk_patch()
        };
        assert_eq!(service(&patch)["status"].get("loadBalancer"), None);
    }

    #[test]
    fn vacant_claim_patch_nulls_controller_fields() {
        let spec = mk_vacant();
        let expected = json!({
            "metadata": {"resourceVersion": "41", "labels": {"ferrolb.io/pool": null}},
            "spec": {"pool": null, "state": null, "stateSince": null, "heldBy": null, "lastHolder": null, "conflictDetection": null, "holders": null},
        });
        assert_eq!(claim(&"41".into(), &spec), expected);
        // The user's reservation fields are never patched.
        let reservation = ClaimSpec {
            reserved: true,
            reserved_for: vec![ServiceKey::new("default", "web")],
            ..spec
        };
        assert_eq!(claim(&"41".into(), &reservation), expected);
    }

    #[test]
    fn removes_label_when_pool_name_is_not_a_label_value() {
        let labels = |pool: &str| {
            let spec = ClaimSpec {
                pool: Some(pool.into()),
                ..mk_vacant()
            };
            let patch = claim(&"41".into(), &spec);
            assert_eq!(patch["spec"]["pool"], pool);
            patch["metadata"]["labels"].clone()
        };
        assert_eq!(labels("home"), json!({"ferrolb.io/pool": "home"}));
        for pool in ["my pool", &"p".repeat(64)] {
            assert_eq!(labels(pool), json!({"ferrolb.io/pool": null}), "{pool}");
        }
    }
}
