//! Tests the projection of Services.

use ferrolb_core::reason::Refused;
use serde_json::json;

use super::*;

fn mk_classes() -> Classes {
    Classes {
        handled: BTreeSet::from(["ferrolb.io/layer2".to_owned()]),
        handle_unset: true,
    }
}

fn mk_object(spec: &Value, status: &Value, annotations: &Value) -> api::Service {
    serde_json::from_value(json!({
        "metadata": {
            "namespace": "default",
            "name": "web",
            "uid": "u1",
            "resourceVersion": "41",
            "creationTimestamp": "2026-01-01T00:00:00Z",
            "annotations": annotations,
            "labels": {"tier": "edge"},
        },
        "spec": spec,
        "status": status,
    }))
    .expect("a Service")
}

fn project(spec: &Value) -> ServiceRequest {
    mk_classes()
        .project(&mk_object(spec, &json!({}), &json!({})))
        .request
}

#[test]
fn projects_fields_needed_for_allocation() {
    let object = mk_object(
        &json!({
            "type": "LoadBalancer",
            "clusterIP": "10.96.0.7",
            "clusterIPs": ["10.96.0.7", "fd00::7"],
            "ipFamilies": ["IPv6", "IPv4"],
            "ipFamilyPolicy": "PreferDualStack",
            "externalTrafficPolicy": "Local",
            "ports": [{"port": 80}, {"port": 53, "protocol": "UDP", "nodePort": 30053}],
            "selector": {"app": "web"},
        }),
        &json!({}),
        &json!({
            "metallb.universe.tf/loadBalancerIPs": "192.0.2.7",
            "ferrolb.io/address-pool": "home",
            "metallb.io/allow-shared-ip": "k",
        }),
    );
    let service = mk_classes().project(&object);
    let expected = ServiceRequest {
        eligibility: Eligibility::Eligible,
        cluster_ips: vec!["10.96.0.7".parse().expect("ip"), "fd00::7".parse().expect("ip")],
        family_policy: FamilyPolicy::PreferDualStack,
        primary_family: Some(Family::V6),
        addresses: AddressRequest::Exactly(vec!["192.0.2.7".parse().expect("ip")]),
        pool: Some("home".into()),
        ports: vec![
            ServicePort {
                protocol: Protocol::Tcp,
                port: 80,
            },
            ServicePort {
                protocol: Protocol::Udp,
                port: 53,
            },
        ],
        traffic_policy: TrafficPolicy::Local,
        sharing_key: Some("k".to_owned()),
        labels: [("tier".to_owned(), "edge".to_owned())].into(),
        selector: [("app".to_owned(), "web".to_owned())].into(),
    };
    assert_eq!(service.request, expected);
    assert_eq!(service.key, ServiceKey::new("default", "web"));
    assert_eq!(service.resource_version.as_str(), "41");
    assert_eq!(service.created, Timestamp(1_767_225_600));
}

#[test]
fn type_class_and_deletion_determine_eligibility() {
    use Eligibility::{Deleting, Eligible, ForeignClass, NotLoadBalancer};
    let balancer = Some("LoadBalancer");
    for (type_, class, handle_unset, is_deleted, expected) in [
        (balancer, None, true, false, Eligible),
        (balancer, Some("ferrolb.io/layer2"), true, false, Eligible),
        (balancer, Some("other/lb"), true, false, ForeignClass),
        (balancer, None, false, false, ForeignClass),
        (Some("ClusterIP"), None, true, false, NotLoadBalancer),
        (None, None, true, false, NotLoadBalancer),
        (balancer, None, true, true, Deleting),
        (balancer, Some("other/lb"), true, true, ForeignClass),
    ] {
        let spec = json!({"type": type_, "loadBalancerClass": class});
        let mut object = mk_object(&spec, &json!({}), &json!({}));
        object.metadata.deletion_timestamp =
            object.metadata.creation_timestamp.clone().filter(|_| is_deleted);
        let classes = Classes {
            handle_unset,
            ..mk_classes()
        };
        let found = classes.project(&object).request.eligibility;
        assert_eq!(found, expected, "{spec} {handle_unset} {is_deleted}");
    }
}

#[test]
fn a_headless_service_has_no_cluster_ips() {
    let request = project(&json!({"type": "LoadBalancer", "clusterIP": "None", "clusterIPs": ["None"]}));
    assert_eq!(request.cluster_ips, Vec::<IpAddr>::new());
}

#[test]
fn preserves_invalid_address_request() {
    let request = project(&json!({"type": "LoadBalancer", "loadBalancerIP": "web.example"}));
    let AddressRequest::Invalid(refusal) = request.addresses else {
        panic!("{:?} is no refusal", request.addresses);
    };
    assert_eq!(refusal.reason, Refused::InvalidAddress);
}

#[test]
fn recognizes_own_ingress_only_on_exact_match() {
    let (ip, ports) = ("192.0.2.7", json!([{"port": 80, "protocol": "TCP"}]));
    let address = Some(ip.parse().expect("ip"));
    for (entry, address, is_ours) in [
        (json!({"ip": ip, "ipMode": "VIP"}), address, true),
        (json!({"ip": ip, "ipMode": "Proxy"}), address, false),
        (json!({"ip": ip}), address, false),
        (
            json!({"ip": ip, "ipMode": "VIP", "hostname": "x"}),
            address,
            false,
        ),
        (json!({"ip": ip, "ipMode": "VIP", "ports": ports}), address, false),
        (json!({"hostname": "x"}), None, false),
    ] {
        let status = json!({"loadBalancer": {"ingress": [entry]}});
        let service = mk_classes().project(&mk_object(&json!({}), &status, &json!({})));
        assert_eq!(service.status.ingress, [Ingress { address, is_ours }], "{entry}");
    }
}

#[test]
fn reads_own_condition_and_annotation() {
    let object = mk_object(
        &json!({}),
        &json!({"conditions": [
            {"type": "Foreign", "status": "True", "reason": "X", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"},
            {"type": "ferrolb.io/AddressAssigned", "status": "False", "reason": "PoolExhausted", "message": "m",
             "lastTransitionTime": "2026-01-01T00:00:00Z"},
        ]}),
        &json!({"ferrolb.io/allocated-from-pool": "home"}),
    );
    let status = mk_classes().project(&object).status;
    let condition = status.condition.expect("our condition");
    assert_eq!(
        (condition.status, condition.reason.as_str()),
        (false, "PoolExhausted")
    );
    assert_eq!(status.allocated_from, Some("home".into()));
}

#[test]
fn finds_latest_other_ingress_manager() {
    let mut object = mk_object(&json!({}), &json!({}), &json!({}));
    let entry = |manager: &str, time: &str, fields: Value| {
        json!({"manager": manager, "operation": "Update", "time": time, "subresource": "status",
               "fieldsType": "FieldsV1", "fieldsV1": fields})
    };
    let ingress = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});
    object.metadata.managed_fields = serde_json::from_value(json!([
        entry("old-lb", "2026-01-01T00:00:00Z", ingress.clone()),
        entry("new-lb", "2026-01-02T00:00:00Z", ingress.clone()),
        entry("ferrolb-controller", "2026-01-03T00:00:00Z", ingress),
        entry(
            "kubectl",
            "2026-01-04T00:00:00Z",
            json!({"f:spec": {"f:ports": {}}})
        ),
    ]))
    .expect("entries");
    let status = mk_classes().project(&object).status;
    assert_eq!(status.other_manager.as_deref(), Some("new-lb"));
}
