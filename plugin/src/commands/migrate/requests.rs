//! Finds Services whose kube-vip or Cilium annotations need an edit, and gives the command for it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::annotation::{self, INITIAL_IPS, LOAD_BALANCER_IPS, SHARING_KEY};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use crate::finding::{Finding, Reason};
use crate::output::{list, shell_word};
use crate::snapshot::{self, Snapshot};

/// The addresses that the other product reads from the annotation, or else from `spec.loadBalancerIP`.
pub(super) fn requested(service: &Service) -> Vec<IpAddr> {
    let annotation = INITIAL_IPS.find(service.annotations()).map(|(_, value)| value);
    let entries = annotation.unwrap_or_else(|| load_balancer_ip(service)).split(',');
    entries.filter_map(|entry| entry.trim().parse().ok()).collect()
}

/// The addresses that a Service has, or else those that it requests.
pub(super) fn addresses(service: &Service) -> Vec<IpAddr> {
    let mut addresses = snapshot::ingress(service);
    if addresses.is_empty() {
        addresses = requested(service);
        addresses.retain(|address| !address.is_unspecified());
    }
    addresses
}

/// Checks the requests and sharing keys of the product's Services, which `is_served` tells from the Services of other
/// load balancers.
pub(super) fn check(snapshot: &Snapshot, is_served: impl Fn(&Service) -> bool) -> Vec<Finding> {
    let services: Vec<_> = snapshot
        .services
        .iter()
        .filter(|(_, service)| is_served(service))
        .collect();
    let mut users: BTreeMap<IpAddr, Vec<&Service>> = BTreeMap::new();
    for (_, service) in &services {
        for address in addresses(service) {
            users.entry(address).or_default().push(service);
        }
    }
    users.retain(|_, users| users.len() > 1);
    let sharing_keys: BTreeMap<_, _> = users
        .iter()
        .map(|(address, users)| (*address, sharing_key(*address, users)))
        .collect();
    let mut findings = Vec::new();
    for (key, service) in services {
        findings.extend(request(key, service));
        findings.extend(sharing(key, service, &sharing_keys));
    }
    findings
}

fn load_balancer_ip(service: &Service) -> &str {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.load_balancer_ip.as_deref())
        .unwrap_or_default()
}

/// Reports a request that FerroLB cannot meet, or would read differently.
fn request(key: &ServiceKey, service: &Service) -> Option<Finding> {
    let object = format!("Service {key}");
    let requested = requested(service);
    let current = addresses(service);
    let remove_field = kubectl("patch", key, r#"-p '{"spec":{"loadBalancerIP":null}}'"#);
    let is_field_stale = load_balancer_ip(service)
        .parse()
        .is_ok_and(|address| !current.contains(&address));
    let ipv4 = current.iter().filter(|address| address.is_ipv4()).count();
    let ipv6 = current.len() - ipv4;
    // In kube-vip, a request for the unspecified address means DHCP.
    if requested.iter().any(IpAddr::is_unspecified) {
        let message = "It gets its address by DHCP, which FerroLB does not support.";
        let chosen = if current.is_empty() {
            "ADDRESS".to_owned()
        } else {
            list(&current).replace(' ', "")
        };
        let patch = format!(
            r#"-p '{{"metadata":{{"annotations":{{"kube-vip.io/loadbalancerIPs":"{chosen}"}}}},"spec":{{"loadBalancerIP":null}}}}'"#
        );
        let fix = format!(
            "Exclude {chosen} from the DHCP server's range, then run: {}",
            kubectl("patch", key, &patch)
        );
        Some(Finding::new(Reason::Dhcp, object, message).with_fix(fix))
    } else if ipv4 > 1 || ipv6 > 1 {
        let message = format!(
            "It uses {}, but FerroLB gives a Service one address of each family.",
            list(current)
        );
        Some(Finding::new(Reason::SeveralAddresses, object, message))
    } else if is_field_stale
        && requested == current
        && LOAD_BALANCER_IPS.find(service.annotations()).is_none()
    {
        // The other product lets its annotation override `spec.loadBalancerIP`, whereas FerroLB prefers the field.
        let message = format!(
            "It uses {}, but FerroLB would follow its spec.loadBalancerIP {}.",
            list(current),
            load_balancer_ip(service)
        );
        Some(Finding::new(Reason::ConflictingRequest, object, message).with_fix(remove_field))
    } else {
        None
    }
}

/// The sharing key to suggest for the Services on an address: one that any of them already has, or else the
/// address.
fn sharing_key(address: IpAddr, users: &[&Service]) -> String {
    let existing = users
        .iter()
        .find_map(|service| annotation::sharing_key(service.annotations()));
    existing.map_or_else(|| address.to_string(), |(_, value)| value.to_owned())
}

/// Reports a Service that shares an address without a sharing key, as kube-vip allows. `sharing_keys` has the key to
/// suggest for each shared address.
fn sharing(key: &ServiceKey, service: &Service, sharing_keys: &BTreeMap<IpAddr, String>) -> Option<Finding> {
    if annotation::sharing_key(service.annotations()).is_some() {
        return None;
    }
    let (address, value) = addresses(service)
        .into_iter()
        .find_map(|address| sharing_keys.get_key_value(&address))?;
    let message = format!("It shares {address}, which FerroLB allows only with a sharing key.");
    let annotation = shell_word(&format!("{}={value}", SHARING_KEY.key()));
    let finding = Finding::new(Reason::SharingKeyMissing, format!("Service {key}"), message);
    Some(
        finding
            .into_error()
            .with_fix(kubectl("annotate", key, &annotation)),
    )
}

fn kubectl(verb: &str, service: &ServiceKey, arguments: &str) -> String {
    let namespace = shell_word(service.namespace());
    let name = shell_word(service.name());
    format!("kubectl -n {namespace} {verb} service {name} {arguments}")
}
