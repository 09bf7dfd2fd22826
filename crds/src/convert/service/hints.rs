//! Reads `spec.externalIPs` and Cilium's limits on sharing, and reads and writes the address record.
//!
//! The address record is an annotation that repeats the addresses in a Service's status, which backups omit.
//!
//! The record names its Service, so that it has no effect in a manifest that was copied under another name. It has no
//! UID or time, so that an exported manifest in Git stays in sync.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::resources::hints::ServiceHints;
use ferrolb_core::resources::request::{AddressRequest, Eligibility, Service};
use k8s_openapi::api::core::v1 as api;
use kube::ResourceExt;

use super::ignored_ips;
use crate::annotation::{
    ADDRESS_RECORD, CILIUM_SHARING_KEY, CILIUM_SHARING_NAMESPACES, IGNORED_IPS, SHARING_KEY,
};

/// The hints of a Service. `service` is the converted form of `object`.
pub fn hints(object: &api::Service, service: &Service) -> ServiceHints {
    let recorded = recorded(object, &service.key).unwrap_or_default();
    let mut hints = ServiceHints::new(service, external_ips(object).collect(), recorded);
    if service.request.eligibility != Eligibility::Eligible {
        return hints;
    }
    if let Some(namespaces) = sharing_namespaces(object) {
        hints = hints.with_sharing_namespaces(namespaces);
    }
    let ignored = ignored_ips(object, &service.status);
    if !ignored.is_empty() {
        hints = hints.with_ignored_request();
    }
    // A Service without an address gets the annotation together with its first address.
    let stored = object.annotations().get(IGNORED_IPS).map(String::as_str);
    if stored != Some(ignored) && !service.status.ingress.is_empty() {
        hints = hints.with_outdated_record();
    }
    hints
}

/// The other namespaces that a Service with Cilium's sharing key shares with. `None` allows all.
fn sharing_namespaces(object: &api::Service) -> Option<BTreeSet<String>> {
    let annotations = object.annotations();
    if CILIUM_SHARING_KEY.find(annotations).is_none() || SHARING_KEY.find(annotations).is_some() {
        return None;
    }
    let Some((_, list)) = CILIUM_SHARING_NAMESPACES.find(annotations) else {
        return Some(BTreeSet::new());
    };
    let namespaces: BTreeSet<String> = list.split(',').map(|name| name.trim().to_owned()).collect();
    (!namespaces.contains("*")).then_some(namespaces)
}

/// The value of [`ADDRESS_RECORD`].
pub fn address_record(key: &ServiceKey, addresses: &[IpAddr]) -> String {
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    format!("{key}={}", addresses.join(","))
}

pub(crate) fn external_ips(object: &api::Service) -> impl Iterator<Item = IpAddr> {
    let texts = object.spec.iter().flat_map(|spec| &spec.external_ips).flatten();
    texts.filter_map(|text| text.parse().ok())
}

fn recorded(object: &api::Service, key: &ServiceKey) -> Option<Vec<IpAddr>> {
    let (name, list) = object.annotations().get(ADDRESS_RECORD)?.split_once('=')?;
    match AddressRequest::parse(None, Some(list)) {
        AddressRequest::Exactly(addresses) => (name == key.as_str()).then_some(addresses),
        AddressRequest::Any | AddressRequest::Invalid(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(value: &str) -> Option<Vec<IpAddr>> {
        let object = json!({"metadata": {"annotations": {ADDRESS_RECORD: value}}});
        recorded(
            &serde_json::from_value(object).unwrap(),
            &ServiceKey::new("default", "web"),
        )
    }

    #[test]
    fn ciliums_sharing_key_stays_in_the_listed_namespaces() {
        let key = CILIUM_SHARING_KEY.key();
        let list = CILIUM_SHARING_NAMESPACES.key();
        let old_key = "io.cilium/lb-ipam-sharing-key";
        let old_list = "io.cilium/lb-ipam-sharing-cross-namespace";
        for (annotations, expected) in [
            (json!({key: "k"}), Some(vec![])),
            (json!({key: "k", list: "a, b"}), Some(vec!["a", "b"])),
            (json!({old_key: "k", old_list: "a"}), Some(vec!["a"])),
            (json!({key: "k", list: "a,*"}), None),
            (json!({key: "k", list: "a", SHARING_KEY.key(): "k"}), None),
            (json!({list: "a"}), None),
        ] {
            let object = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            let expected = expected.map(|names| names.into_iter().map(str::to_owned).collect());
            assert_eq!(sharing_namespaces(&object), expected, "{annotations}");
        }
    }

    #[test]
    fn the_record_round_trips() {
        let addresses = vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        let record = address_record(&ServiceKey::new("default", "web"), &addresses);
        assert_eq!(record, "default/web=192.0.2.1,2001:db8::1");
        assert_eq!(read(&record), Some(addresses));
    }

    #[test]
    fn ignores_a_copied_or_malformed_record() {
        for value in [
            "default/web-2=192.0.2.1",
            "staging/web=192.0.2.1",
            "192.0.2.1",
            "default/web=",
            "default/web=192.0.2.300",
            "default/web=192.0.2.1,192.0.2.2",
        ] {
            assert_eq!(read(value), None, "{value}");
        }
    }
}
