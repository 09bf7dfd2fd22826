//! Projects API objects to the fields that allocation needs, so that complete objects are never cached.
//!
//! The conversions are in `ferrolb-crds`. This module adds objects that failed to parse.

use ferrolb_core::resources::claim::Claim;
use ferrolb_core::resources::pool::Pool;
use ferrolb_crds::convert;
use ferrolb_crds::convert::claim::NamedClaim;
pub use ferrolb_crds::convert::service::{Classes, KnownService};
use ferrolb_crds::pool::AddressPool;
use ferrolb_runtime::parsed::{Parsed, Unreadable};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// Projects a pool, even if it failed to parse.
pub(crate) fn pool(object: &Parsed<AddressPool>) -> Pool {
    match object {
        Parsed::Whole(object) => object.to_core(),
        Parsed::Unreadable(unreadable) => unreadable_pool(unreadable),
    }
}

/// Projects a pool that failed to parse.
pub(crate) fn unreadable_pool(unreadable: &Unreadable) -> Pool {
    let Unreadable { metadata, raw, error } = unreadable;
    convert::pool::unreadable(metadata, raw, error)
}

/// Projects the readable fields of a claim. Returns `None` if its name is not an address.
pub(crate) fn claim(object: &Parsed<NamedClaim>) -> Option<Claim> {
    match object {
        Parsed::Whole(object) => convert::claim::claim(&object.0),
        Parsed::Unreadable(unreadable) => partial_claim(unreadable),
    }
}

/// Projects a claim that failed to parse.
pub(crate) fn partial_claim(unreadable: &Unreadable) -> Option<Claim> {
    convert::claim::partial(&unreadable.metadata, &unreadable.raw)
}

/// A Service's condition of the given type.
pub(crate) fn condition<'a>(service: &'a Service, type_: &str) -> Option<&'a Condition> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == type_)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use serde_json::json;

    use super::*;

    #[test]
    fn misnamed_claim_is_unreadable_and_uses_address_from_name() {
        let read = |name: &str| -> Parsed<NamedClaim> {
            serde_json::from_value(json!({
                "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim",
                "metadata": {"name": name, "uid": "c-1", "resourceVersion": "7"},
                "spec": {"address": "192.0.2.9", "reserved": true},
            }))
            .expect("an object")
        };
        let misnamed = read("192.0.2.1");
        assert!(matches!(misnamed, Parsed::Unreadable(_)), "it is counted");
        let known = claim(&misnamed).expect("a claim");
        assert_eq!(known.spec.address, "192.0.2.1".parse::<IpAddr>().expect("ip"));
        assert!(known.spec.reserved);

        assert!(matches!(read("192.0.2.9"), Parsed::Whole(_)));
        let nameless = read("web");
        assert!(matches!(nameless, Parsed::Unreadable(_)), "it is counted");
        assert_eq!(claim(&nameless), None);
    }
}
