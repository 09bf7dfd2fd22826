//! From API objects to Service ports and fallback reasons.

use serde_json::{Value, from_value, json};

use ferrolb_crds::datapath::Fallback;

use super::*;
use crate::steering::ServicePort;
use crate::steering::peers::PeerState;

struct Resolved {
    ports: Vec<ServicePort>,
    fallback: Option<Fallback>,
}

/// Resolves the Service `shop/web` on node `a`, after replacing the value at a JSON pointer.
fn resolve(pointer: &str, value: Value, peer: PeerState) -> Resolved {
    let mut objects = json!({
        "claim": {"metadata": {"name": "10.1.0.1"}, "spec": {"address": "10.1.0.1", "state": "Held", "holders": [
            {"namespace": "shop", "name": "web", "uid": "1", "ports": [{"protocol": "TCP", "port": 80}]},
        ]}},
        "service": {"metadata": {"uid": "1", "annotations": {}}, "spec": {
            "ports": [{"name": "http", "port": 80, "protocol": "TCP"}], "loadBalancerSourceRanges": [],
        }},
        "slice": {
            "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "ports": [{"name": "metrics", "port": 9090}, {"name": "http", "port": 8080}],
            "endpoints": [{"addresses": ["10.2.0.1"], "nodeName": "b", "conditions": {}}],
        },
    });
    *objects.pointer_mut(pointer).unwrap() = value;
    let mut cluster = Cluster::default();
    for (name, address) in [("a", "10.0.0.1"), ("b", "10.0.0.2")] {
        let addresses = json!([{"type": "ExternalIP", "address": "192.0.2.1"}, {"type": "InternalIP", "address": address}]);
        let node = from_value(json!({"status": {"addresses": addresses}})).unwrap();
        cluster.nodes.apply(ObjectKey::cluster(name), view::node(node));
    }
    let key = || ObjectKey::namespaced("shop", "web");
    cluster
        .claims
        .apply(key(), view::holders(from_value(objects["claim"].take()).unwrap()));
    cluster.services.apply(
        key(),
        view::service(from_value(objects["service"].take()).unwrap()),
    );
    cluster
        .slices
        .apply(key(), view::slice(from_value(objects["slice"].take()).unwrap()));
    let peers = [([10, 0, 0, 2].into(), peer)].into();
    let mut resolved = cluster.resolve([10, 0, 0, 1].into(), &cluster.members(Family::V4), &peers);
    Resolved {
        fallback: resolved.services.pop().and_then(|service| service.fallback),
        ports: resolved.ports,
    }
}

#[test]
fn steers_only_what_a_claim_allocates_to_this_service() {
    for (pointer, value) in [
        ("/service/metadata/uid", json!("2")),
        ("/service/spec/ports/0/port", json!(22)),
        ("/claim/spec/state", json!("Releasing")),
        ("/claim/spec/holders/0/namespace", json!("other")),
    ] {
        assert_eq!(resolve(pointer, value, PeerState::Up).ports, [], "{pointer}");
    }
}

#[test]
fn says_why_a_service_is_left_to_kube_proxy() {
    for (pointer, value, reason) in [
        (
            "/service/metadata/annotations",
            json!({"ferrolb.io/datapath": "false"}),
            Fallback::Disabled,
        ),
        (
            "/service/spec/ports/0/protocol",
            json!("SCTP"),
            Fallback::UnsupportedProtocol("SCTP".into()),
        ),
        (
            "/service/spec/ports/0/port",
            json!(21),
            Fallback::UnsupportedProtocol("FTP".into()),
        ),
        (
            "/service/spec/loadBalancerSourceRanges",
            json!(["lan"]),
            Fallback::InvalidSourceRange("lan".into()),
        ),
        (
            "/slice/endpoints/0/nodeName",
            Value::Null,
            Fallback::ExternalEndpoint("10.2.0.1".into()),
        ),
        (
            "/slice/endpoints/0/conditions",
            json!({"ready": false}),
            Fallback::NoEndpoints,
        ),
        ("/slice/addressType", json!("FQDN"), Fallback::NoEndpoints),
    ] {
        assert_eq!(resolve(pointer, value, PeerState::Up).fallback, Some(reason));
    }
}

#[test]
fn a_node_without_a_proxy_causes_a_fallback_and_a_dead_node_does_not() {
    let with = |peer| resolve("/slice/endpoints/0/nodeName", json!("b"), peer);
    let absent = with(PeerState::Absent);
    assert_eq!(absent.fallback, Some(Fallback::ProxyUnreachable("b".into())));
    let resolved = with(PeerState::Down);
    assert_eq!(resolved.fallback, None);
    assert_eq!(
        resolved.ports[0].endpoints[0].address.to_string(),
        "10.2.0.1:8080"
    );
}

#[test]
fn source_ranges_may_be_padded_and_apply_to_their_own_family() {
    let resolved = resolve(
        "/service/spec/loadBalancerSourceRanges",
        json!([" 10.3.0.0/16 ", "fd00::/8"]),
        PeerState::Up,
    );
    assert_eq!(resolved.ports[0].sources, ["10.3.0.0/16".parse().unwrap()]);
}

#[test]
fn a_peers_default_route_counts_only_on_its_own_lan() {
    let mut details = FamilyDetails::default();
    details.addresses = ["192.0.2.12/24", "10.0.30.12/24"]
        .map(|it| it.parse().unwrap())
        .into();
    details.has_default_route = Some(true);
    let peer = Member {
        name: "n2",
        address: [192, 0, 2, 12].into(),
        details: Some(&details),
        unreachable: None,
    };
    let own = [[192, 0, 2, 11], [10, 0, 30, 11], [10, 0, 40, 11]];
    assert_eq!(
        own.map(|it| peer.has_default_route_on_lan_of(it.into())),
        [true, false, false]
    );
}
