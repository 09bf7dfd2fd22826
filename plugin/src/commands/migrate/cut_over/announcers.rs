//! Finds the node on which MetalLB or Cilium announces each address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use ferrolb_core::k8s::service::ServiceKey;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::DynamicObject;
use tokio::time::{Instant, sleep};

use crate::client::{Client, Selector};
use crate::snapshot::{self, Snapshot};

/// How long to wait for MetalLB's Events. Events expire, but MetalLB repeats them when a Service changes, as it
/// does when FerroLB adopts its address.
const EVENT_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The addresses that several nodes announce at once, with those nodes.
pub(super) type Contested = BTreeMap<IpAddr, BTreeSet<String>>;

/// A statement that a node announces a Service.
struct Announcement {
    service: ServiceKey,
    node: String,
    at: Option<Time>,
}

/// The node of each of the addresses for which MetalLB reports one. Old versions report it only in Events.
pub(super) async fn of_metallb(
    client: &Client,
    snapshot: &Snapshot,
    addresses: &[IpAddr],
) -> Result<BTreeMap<IpAddr, String>> {
    let statuses = client.list_foreign("metallb.io", "ServiceL2Status", &["v1beta1"], Selector::ALL);
    let reported: Vec<_> = statuses.await?.iter().filter_map(of_status).collect();
    if !reported.is_empty() {
        return Ok(latest(reported, snapshot, addresses));
    }
    let selector = Selector::ALL.fields("reason=nodeAssigned,involvedObject.kind=Service");
    let deadline = Instant::now() + EVENT_WAIT;
    loop {
        let events = client.readable::<Event>(selector).await?;
        let reported = events.into_iter().filter_map(of_event).collect();
        let nodes = latest(reported, snapshot, addresses);
        if nodes.len() == addresses.len() || Instant::now() >= deadline {
            return Ok(nodes);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The node of each of the addresses for which an agent of Cilium holds a Lease in `namespace`, and the addresses
/// for which several do.
pub(super) async fn of_cilium(
    client: &Client,
    namespace: &str,
    snapshot: &Snapshot,
    addresses: &[IpAddr],
) -> Result<(BTreeMap<IpAddr, String>, Contested)> {
    let leases = client.readable::<Lease>(Selector::within(namespace)).await?;
    let reported = of_leases(leases, snapshot);
    let contested = contested(&reported, snapshot, addresses);
    Ok((latest(reported, snapshot, addresses), contested))
}

/// Cilium elects a node for each Service, so several nodes can answer for an address that Services share. Nothing
/// shows which of them a client uses.
fn contested(reported: &[Announcement], snapshot: &Snapshot, addresses: &[IpAddr]) -> Contested {
    let mut nodes = Contested::new();
    for Announcement { service, node, .. } in reported {
        let ingress = snapshot.services.get(service).map(snapshot::ingress);
        for address in ingress.unwrap_or_default() {
            nodes.entry(address).or_default().insert(node.clone());
        }
    }
    nodes.retain(|address, nodes| nodes.len() > 1 && addresses.contains(address));
    nodes
}

fn of_leases(leases: Vec<Lease>, snapshot: &Snapshot) -> Vec<Announcement> {
    let leases = BTreeMap::from_iter(leases.into_iter().map(|lease| (lease.name_any(), lease.spec)));
    let of_service = |service: &ServiceKey| {
        let name = format!("cilium-l2announce-{}-{}", service.namespace(), service.name());
        let spec = leases.get(&name)?.as_ref()?;
        Some(Announcement {
            service: service.clone(),
            node: spec.holder_identity.clone().filter(|node| !node.is_empty())?,
            at: spec.acquire_time.as_ref().map(|time| Time(time.0)),
        })
    };
    snapshot.services.keys().filter_map(of_service).collect()
}

fn of_status(object: &DynamicObject) -> Option<Announcement> {
    let field = |name: &str| object.data.get("status")?.get(name)?.as_str();
    Some(Announcement {
        service: ServiceKey::new(field("serviceNamespace")?, field("serviceName")?),
        node: field("node")?.to_owned(),
        at: object.metadata.creation_timestamp.clone(),
    })
}

/// Parses `announcing from node "n1" with protocol "layer2"`. The oldest versions omit the protocol.
fn of_event(event: Event) -> Option<Announcement> {
    let message = event.message?;
    let (node, rest) = message.strip_prefix("announcing from node \"")?.split_once('"')?;
    let service = ServiceKey::new(event.involved_object.namespace?, event.involved_object.name?);
    if !matches!(rest, "" | " with protocol \"layer2\"") {
        return None;
    }
    Some(Announcement {
        service,
        node: node.to_owned(),
        at: event.last_timestamp,
    })
}

/// The node in each address's newest announcement. Announcements from earlier nodes may still exist.
fn latest(
    mut reported: Vec<Announcement>,
    snapshot: &Snapshot,
    addresses: &[IpAddr],
) -> BTreeMap<IpAddr, String> {
    reported.sort_by(|a, b| a.at.cmp(&b.at));
    let mut nodes = BTreeMap::new();
    for Announcement { service, node, .. } in reported {
        let ingress = snapshot.services.get(&service).map(snapshot::ingress);
        nodes.extend(
            ingress
                .into_iter()
                .flatten()
                .map(|address| (address, node.clone())),
        );
    }
    addresses
        .iter()
        .filter_map(|address| nodes.remove_entry(address))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::snapshot::fixture::{VIP, healthy, service, with};

    fn node(reported: impl IntoIterator<Item = Option<Announcement>>) -> Option<String> {
        let vip = VIP.parse().unwrap();
        latest(reported.into_iter().flatten().collect(), &healthy(), &[vip]).remove(&vip)
    }

    #[test]
    fn takes_the_newest_status_of_the_service() {
        let status = |service: &str, node: &str, year: u32| {
            let object = json!({
                "metadata": {"creationTimestamp": format!("{year}-01-01T00:00:00Z")},
                "status": {"serviceNamespace": "default", "serviceName": service, "node": node},
            });
            of_status(&from_value(object).unwrap())
        };
        let reported = [
            status("web", "n2", 2025),
            status("web", "n1", 2024),
            status("db", "n3", 2026),
        ];
        assert_eq!(node(reported).unwrap(), "n2");
        assert_eq!(node([status("db", "n3", 2026)]), None);
    }

    #[test]
    fn takes_the_holder_of_ciliums_lease_for_the_service() {
        let holder = |name: &str, holder: &str| {
            let lease = json!({"metadata": {"name": name}, "spec": {"holderIdentity": holder}});
            node(
                of_leases(vec![from_value(lease).unwrap()], &healthy())
                    .into_iter()
                    .map(Some),
            )
        };
        assert_eq!(holder("cilium-l2announce-default-web", "n2").unwrap(), "n2");
        assert_eq!(
            holder("cilium-l2announce-default-web", ""),
            None,
            "it was released"
        );
        assert_eq!(holder("cilium-l2announce-default-db", "n2"), None);
    }

    #[test]
    fn finds_a_shared_address_whose_leases_are_on_several_nodes() {
        let vip: IpAddr = VIP.parse().unwrap();
        let snapshot = with(&[service("db", Some(VIP))]);
        let lease = |service: &str, holder: &str| -> Lease {
            let name = format!("cilium-l2announce-default-{service}");
            from_value(json!({"metadata": {"name": name}, "spec": {"holderIdentity": holder}})).unwrap()
        };
        let found = |holder: &str| {
            let reported = of_leases(vec![lease("web", "n1"), lease("db", holder)], &snapshot);
            contested(&reported, &snapshot, &[vip])
        };
        assert_eq!(Vec::from_iter(&found("n3")[&vip]), ["n1", "n3"]);
        assert_eq!(found("n1"), Contested::new());
    }

    #[test]
    fn takes_the_newest_layer2_event() {
        let event = |text: &str, year: u32| {
            let object = json!({
                "metadata": {},
                "involvedObject": {"namespace": "default", "name": "web"},
                "message": format!("announcing from node {text}"),
                "lastTimestamp": format!("{year}-01-01T00:00:00Z"),
            });
            of_event(from_value(object).unwrap())
        };
        let reported = [
            event(r#""n2" with protocol "layer2""#, 2025),
            event(r#""n1" with protocol "layer2""#, 2024),
            event(r#""n3" with protocol "bgp""#, 2026),
        ];
        assert_eq!(node(reported).unwrap(), "n2");
        assert_eq!(node([event(r#""n1""#, 2020)]).unwrap(), "n1");
    }
}
