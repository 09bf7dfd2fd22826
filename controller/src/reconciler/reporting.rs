//! Logs and publishes the allocator's Kubernetes Events.

use ferrolb_core::allocator::{KubernetesEvent, Regarding};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::{GROUP, VERSION};
use k8s_openapi::api::core::v1::ObjectReference;
use tracing::{info, warn};

use super::cache::Cache;
use crate::events::{EventQueue, Report};

/// Logs an Event and queues it for publishing.
pub(super) fn report(cache: &Cache, events: &EventQueue, event: KubernetesEvent) {
    let KubernetesEvent {
        regarding,
        is_warning,
        reason,
        message,
    } = event;
    let regarding = reference(cache, &regarding);
    let kind = regarding.kind.as_deref().unwrap_or_default();
    let namespace = regarding.namespace.as_deref().unwrap_or_default();
    let object = regarding.name.as_deref().unwrap_or_default();
    if is_warning {
        warn!(
            event = "object_warning",
            kind,
            namespace,
            object,
            reason,
            detail = message,
            "Object needs attention"
        );
    } else {
        info!(
            event = "object_changed",
            kind,
            namespace,
            object,
            reason,
            detail = message,
            "Object changed"
        );
    }
    events.report(Report {
        regarding,
        is_warning,
        reason,
        message,
    });
}

fn reference(cache: &Cache, regarding: &Regarding) -> ObjectReference {
    let ours = |kind: &str, name: String, uid: Option<String>| ObjectReference {
        api_version: Some(format!("{GROUP}/{VERSION}")),
        kind: Some(kind.to_owned()),
        name: Some(name),
        uid,
        ..ObjectReference::default()
    };
    match regarding {
        Regarding::Service { key, uid } => ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Service".to_owned()),
            namespace: Some(key.namespace().to_string()),
            name: Some(key.name().to_string()),
            uid: Some(uid.as_str().to_owned()),
            ..ObjectReference::default()
        },
        Regarding::Pool { name, uid } => ours("AddressPool", name.to_string(), Some(uid.as_str().to_owned())),
        Regarding::Claim { address } => {
            let uid = cache
                .claim(*address)
                .map(|cached| cached.claim.uid.as_str().to_owned());
            ours("AddressClaim", claim_name(*address), uid)
        }
    }
}
