//! Reads `spec.externalIPs`, and reads and writes the address record.
//!
//! The address record is an annotation that repeats the addresses in a Service's status, which backups omit.
//!
//! The record names its Service, so that it has no effect in a manifest that was copied under another name. It has no
//! UID or time, so that an exported manifest in Git stays in sync.

use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::resources::hints::ServiceHints;
use ferrolb_core::resources::request::{AddressRequest, Service};
use k8s_openapi::api::core::v1 as api;
use kube::ResourceExt;

use crate::annotation::ADDRESS_RECORD;

/// The external IPs and the address record of a Service. `service` is the converted form of `object`.
pub fn hints(object: &api::Service, service: &Service) -> ServiceHints {
    let recorded = recorded(object, &service.key).unwrap_or_default();
    ServiceHints::new(service, external_ips(object).collect(), recorded)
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
