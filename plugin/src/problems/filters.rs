//! Finds settings that drop a Service's traffic. They may be intended, so they get warnings.

use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::range::AddressRange;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use super::policies;
use crate::finding::{Finding, Reason};
use crate::snapshot::{self, Snapshot};

const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";

pub(super) fn check(
    snapshot: &Snapshot,
    key: &ServiceKey,
    service: &Service,
) -> impl Iterator<Item = Finding> {
    let mut addresses = snapshot::ingress(service).into_iter();
    let ranges = addresses.find_map(|address| {
        let lan = snapshot.subnet(address)?;
        of_source_ranges(
            key,
            service,
            lan.parse().ok()?,
            &format!("the hosts of its own subnet, {lan}"),
        )
    });
    [
        of_proxy_name(snapshot, key, service),
        ranges,
        policies::check(snapshot, key, service),
    ]
    .into_iter()
    .flatten()
}

/// Reports source ranges that admit none of `clients`. As in kube-proxy, a family without ranges is unrestricted.
fn of_source_ranges(
    key: &ServiceKey,
    service: &Service,
    clients: AddressRange,
    name: &str,
) -> Option<Finding> {
    let entries = service.spec.as_ref()?.load_balancer_source_ranges.as_ref()?;
    let ranges = entries
        .iter()
        .filter_map(|entry| entry.parse::<AddressRange>().ok());
    let mut ranges = ranges
        .filter(|range| range.family() == clients.family())
        .peekable();
    let is_unrestricted = ranges.peek().is_none();
    if is_unrestricted
        || ranges.any(|range| range.first() <= clients.last() && clients.first() <= range.last())
    {
        return None;
    }
    let message =
        format!("spec.loadBalancerSourceRanges does not admit {name}, so those connections time out.");
    Some(Finding::new(
        Reason::SourceNotAdmitted,
        format!("Service {key}"),
        message,
    ))
}

pub(crate) fn of_client(key: &ServiceKey, service: &Service, client: IpAddr) -> Option<Finding> {
    let name = format!("this machine's address, {client}");
    of_source_ranges(key, service, AddressRange::single(client), &name)
}

fn of_proxy_name(snapshot: &Snapshot, key: &ServiceKey, service: &Service) -> Option<Finding> {
    let name = service.labels().get(PROXY_NAME)?;
    let proxy = snapshot.service_proxy();
    let message = format!("{proxy} ignores it, because it has the label {PROXY_NAME}={name}.");
    Some(Finding::new(
        Reason::OtherServiceProxy,
        format!("Service {key}"),
        message,
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::snapshot::fixture::{VIP, merged, service, with};

    fn reasons(change: Value) -> Vec<String> {
        let snapshot = with(&[merged(service("web", Some(VIP)), change)]);
        let (key, service) = snapshot.services.first_key_value().unwrap();
        check(&snapshot, key, service).map(|it| it.reason).collect()
    }

    #[test]
    fn warns_about_source_ranges_that_exclude_the_whole_lan() {
        for (ranges, count) in [
            (json!([]), 0),
            (json!(["10.0.0.0/8", " 192.0.2.64/26"]), 0),
            (json!(["0.0.0.0/0"]), 0),
            (json!(["fd00::/8"]), 0),
            (json!(["10.0.0.0/8", "192.0.3.0/24"]), 1),
        ] {
            let found = reasons(json!({"spec": {"loadBalancerSourceRanges": ranges}}));
            assert_eq!(found, vec!["SourceNotAdmitted"; count], "{ranges}");
        }
    }

    #[test]
    fn warns_about_a_service_that_kube_proxy_ignores() {
        let labeled = json!({"metadata": {"labels": {PROXY_NAME: "other"}}});
        assert_eq!(reasons(labeled), ["OtherServiceProxy"]);
    }
}
