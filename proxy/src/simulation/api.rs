//! The cluster's objects: the Nodes, and two Services with the same pods. The second has session affinity.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Details, FamilyDetails, FamilyReport, lease_name};
use ferrolb_runtime::index::{Change, ObjectKey};
use serde_json::{Value, from_value, json};

use crate::cluster::{Event, view};
use crate::rules::plan::fixtures;

pub(super) const VIPS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(10, 0, 200, 1)),
    IpAddr::V4(Ipv4Addr::new(10, 0, 200, 2)),
];
pub(super) const PORT: u16 = 80;
pub(super) const DNS_PORT: u16 = 53;
pub(super) const POD_PORT: u16 = 8080;

/// A change that the watches deliver.
#[derive(Clone)]
pub(super) enum Update {
    /// Each endpoint with the number of its node.
    Endpoints(Vec<(SocketAddr, usize)>),
    Owner(Option<usize>),
    Lease(usize, Box<(FamilyReport, FamilyDetails)>),
}

pub(super) fn address(node: usize) -> IpAddr {
    fixtures::address(Family::V4, 0, node)
}

/// The node with an address.
pub(super) fn number(address: IpAddr) -> Option<usize> {
    let IpAddr::V4(address) = address else { return None };
    let [network @ .., host] = address.octets();
    (network == [10, 0, 0]).then(|| usize::from(host) - 1)
}

pub(super) fn name(node: usize) -> String {
    format!("n{node:03}")
}

/// The lists of the objects that never change, and an empty one of the Leases.
pub(super) fn lists(nodes: usize) -> [Event; 3] {
    let node = |number| {
        let node = json!({"status": {"addresses": [{"type": "InternalIP", "address": address(number)}]}});
        (
            ObjectKey::cluster(name(number)),
            view::node(from_value(node).unwrap()),
        )
    };
    let service = |vip: &str| {
        let affinity = if vip == VIPS[1].to_string() {
            "ClientIP"
        } else {
            "None"
        };
        let service =
            json!({"metadata": {"uid": vip}, "spec": {"ports": ports(PORT), "sessionAffinity": affinity}});
        view::service(from_value(service).unwrap())
    };
    [
        Event::Node(list((0..nodes).map(node))),
        Event::Service(per_service(service)),
        Event::Report(list([])),
    ]
}

impl Update {
    pub(super) fn event(&self) -> Event {
        match self {
            Self::Endpoints(endpoints) => Event::Slice(per_service(|vip| {
                let endpoint =
                    |(pod, node): &(SocketAddr, _)| json!({"addresses": [pod.ip()], "nodeName": name(*node)});
                let slice = json!({
                    "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": vip}},
                    "addressType": "IPv4",
                    "ports": ports(POD_PORT),
                    "endpoints": Vec::from_iter(endpoints.iter().map(endpoint)),
                });
                view::slice(from_value(slice).unwrap())
            })),
            Self::Owner(node) => Event::Claim(per_service(|vip| {
                let holder = json!({"namespace": "shop", "name": vip, "uid": vip, "ports": ports(PORT)});
                let claim = json!({
                    "metadata": {"name": vip},
                    "spec": {"address": vip, "state": "Held", "holders": [holder]},
                    "status": {"owner": node.map(|node| json!({"node": name(node)}))},
                });
                view::holders(from_value(claim).unwrap())
            })),
            Self::Lease(node, state) => {
                let details = Details::new(state.1.clone(), FamilyDetails::default());
                let key = ObjectKey::namespaced("ferrolb-system", lease_name(&name(*node)));
                Event::Report(Change::Apply(key, Some(view::Report::new(details, [&state.0]))))
            }
        }
    }
}

fn ports(port: u16) -> Value {
    json!([{"protocol": "TCP", "port": port}, {"protocol": "UDP", "port": port}, {"name": "a", "protocol": "UDP", "port": DNS_PORT}])
}

/// Each Service is named after its VIP.
fn per_service<V>(object: impl Fn(&str) -> V) -> Change<V> {
    let names = VIPS.map(|vip| vip.to_string());
    list(
        names
            .iter()
            .map(|name| (ObjectKey::namespaced("shop", name), object(name))),
    )
}

fn list<V>(objects: impl IntoIterator<Item = (ObjectKey, V)>) -> Change<V> {
    Change::Reset {
        objects: objects.into_iter().collect(),
        unreadable: [].into(),
    }
}
