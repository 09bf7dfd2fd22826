//! Builds snapshots for unit tests.

pub(crate) mod bgp;

use ferrolb_core::net::address::Family;
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::NodeReport;
use serde_json::{Value, json};

use super::Snapshot;
use super::control_plane::metrics::Metrics;
use super::control_plane::{self, ROLE_LABEL, State};
use super::health::Health;
use super::installation::{Installation, Pod};
use super::node_states::NodeStates;
use super::workload::Workload;
use crate::client::parse;

pub(crate) const VIP: &str = "192.0.2.200";
pub(crate) const API_VIP: &str = "192.0.2.10";

impl Snapshot {
    pub(crate) fn add(&mut self, object: &Value) {
        let dynamic = serde_json::from_value(object.clone()).unwrap();
        match object["kind"].as_str().unwrap() {
            "Service" => self.add_service(parse(&dynamic).unwrap()),
            "Node" => self.add_node(parse(&dynamic).unwrap()),
            "AddressPool" => self.add_pool(parse(&dynamic)),
            "AddressClaim" => self.add_claim(parse(&dynamic)),
            "BGPPeer" => self.bgp.add_peer(parse(&dynamic)),
            "BGPAdvertisement" => self.bgp.add_advertisement(parse(&dynamic)),
            "NetworkPolicy" => self.add_policy(parse(&dynamic).unwrap()),
            _ => self.add_slices(vec![parse(&dynamic).unwrap()]),
        }
    }

    pub(crate) fn set_states(&mut self, states: &[Value]) {
        let states = states
            .iter()
            .map(|it| serde_json::from_value(it.clone()).unwrap());
        self.node_states = NodeStates::of(self, states);
    }
}

/// A healthy cluster: nodes `n1` to `n3`, the pool `home`, and `default/web` on [`VIP`], announced by `n1`.
pub(crate) fn healthy() -> Snapshot {
    let mut snapshot = Snapshot::default();
    for name in ["n1", "n2", "n3"] {
        snapshot.add(&node(name));
        snapshot.installation.pods.push(Pod {
            namespace: "ferrolb-system".to_owned(),
            name: format!("speaker-{name}"),
            component: "speaker".to_owned(),
            node: name.to_owned(),
            is_ready: true,
            is_running: true,
            ..Pod::default()
        });
    }
    snapshot.installation.workloads = ["controller", "speaker"]
        .map(|it| workload(it, &json!({})))
        .into();
    snapshot.add(&pool(json!({})));
    snapshot.add(&service("web", Some(VIP)));
    snapshot.add(&claim());
    snapshot.add(&slice("n1"));
    snapshot
}

/// [`healthy`], with objects added or replaced.
pub(crate) fn with(objects: &[Value]) -> Snapshot {
    let mut snapshot = healthy();
    for object in objects {
        snapshot.add(object);
    }
    snapshot
}

/// [`healthy`], with InternalIPs and these NodeStates.
pub(crate) fn reporting(states: &[Value]) -> Snapshot {
    let mut snapshot = with(&[1, 2, 3].map(|n| node_at(&format!("n{n}"), &format!("192.0.2.1{n}"))));
    snapshot.set_states(states);
    snapshot
}

/// [`reporting`], with the address check and its verdicts about [`VIP`]: node, reason and port.
pub(crate) fn checked(verdicts: &[(&str, &str, Option<i32>)]) -> Snapshot {
    reporting(&["n1", "n2", "n3"].map(|node| {
        let own = verdicts.iter().filter(|it| it.0 == node);
        let checks =
            own.map(|it| json!({"address": VIP, "reason": it.1, "port": it.2, "passesThrough": "n3"}));
        let change = json!({"settings": {"checkAddresses": true}, "checks": Vec::from_iter(checks)});
        merged(state(node, &[]), change)
    }))
}

/// The NodeState of a node with `eth0` on the LAN, whose speaker misses these peers and hears the others.
pub(crate) fn state(node: &str, missing: &[&str]) -> Value {
    let peers = ["n1", "n2", "n3"].into_iter();
    let heard: Vec<_> = peers.filter(|it| *it != node && !missing.contains(it)).collect();
    let eth0 =
        json!({"name": "eth0", "macAddress": "", "subnets": ["192.0.2.0/24"], "defaultRoutes": ["IPv4"]});
    merged(
        json!(NodeState::new(node, NodeReport::default())),
        json!({
            "speaker": {"pod": format!("speaker-{node}")},
            "network": {"interfaces": [eth0]},
            "gossip": {"heard": heard, "missing": missing},
        }),
    )
}

/// [`with`], after the node has lost its IPv4 address.
pub(crate) fn unreachable(node: &str, objects: &[Value]) -> Snapshot {
    let mut snapshot = with(objects);
    let lost = vec!["192.0.2.13".parse().unwrap()];
    snapshot.health.lost_addresses.insert(node.to_owned(), lost);
    snapshot
}

/// [`with`], after FerroLB's namespace was deleted.
pub(crate) fn stopped(objects: &[Value]) -> Snapshot {
    let mut snapshot = with(objects);
    snapshot.installation = Installation::default();
    snapshot.health = Health::of(&snapshot, &[]);
    snapshot
}

/// [`healthy`], with the control plane VIP [`API_VIP`] on all nodes, announced by `n1`.
pub(crate) fn with_control_plane() -> Snapshot {
    let mut snapshot = healthy();
    for name in ["n1", "n2", "n3"] {
        snapshot.add(&merged(
            node(name),
            json!({"metadata": {"labels": {ROLE_LABEL: ""}}}),
        ));
        snapshot.control_plane.pods.push(control_plane::Pod {
            name: format!("vip-{name}"),
            node: name.to_owned(),
            addresses: [API_VIP.parse().unwrap()].into(),
            is_ready: true,
            metrics_port: 7977,
            api_ports: [6443].into(),
            limits_host_ports: false,
            state: State::Read(Metrics {
                owned: (name == "n1").then_some(Family::V4).into_iter().collect(),
                is_api_server_healthy: true,
                peers: 2,
                faults: [].into(),
                conflicts: [].into(),
            }),
        });
    }
    snapshot
}

/// [`with_control_plane`], without the chart and the CRDs.
pub(crate) fn only_control_plane() -> Snapshot {
    let full = with_control_plane();
    Snapshot {
        lacks_crds: true,
        nodes: full.nodes,
        control_plane: full.control_plane,
        ..Snapshot::default()
    }
}

/// Merges `change` into `base` recursively.
pub(crate) fn merged(base: Value, change: Value) -> Value {
    match (base, change) {
        (Value::Object(mut base), Value::Object(change)) => {
            for (key, value) in change {
                let old = base.remove(&key).unwrap_or_default();
                base.insert(key, merged(old, value));
            }
            base.into()
        }
        (_, change) => change,
    }
}

pub(crate) fn annotated(object: Value, key: &str, value: &str) -> Value {
    merged(object, json!({"metadata": {"annotations": {key: value}}}))
}

/// An object whose only condition is this one.
pub(crate) fn conditioned(object: Value, type_: &str, status: &str, reason: &str) -> Value {
    let conditions = [condition(type_, status, reason)];
    merged(object, json!({"status": {"conditions": conditions}}))
}

/// `default/web` of [`healthy`], with a change.
pub(crate) fn web(change: Value) -> Value {
    merged(service("web", Some(VIP)), change)
}

/// Checks that a text has each part, or lacks one that starts with `!`.
#[track_caller]
pub(crate) fn assert_has(text: impl AsRef<str>, parts: &[&str]) {
    let text = text.as_ref();
    for part in parts {
        let is_met = part
            .strip_prefix('!')
            .map_or(text.contains(part), |it| !text.contains(it));
        assert!(is_met, "expected {part:?} in:\n{text}");
    }
}

pub(crate) fn node(name: &str) -> Value {
    json!({
        "kind": "Node",
        "metadata": {"name": name, "labels": {"name": name}},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    })
}

pub(crate) fn node_at(name: &str, address: &str) -> Value {
    let addresses = json!([{"type": "InternalIP", "address": address}]);
    merged(node(name), json!({"status": {"addresses": addresses}}))
}

pub(crate) fn pool(spec: Value) -> Value {
    let spec = merged(json!({"addresses": ["192.0.2.200-192.0.2.209"]}), spec);
    json!({"apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressPool", "metadata": {"name": "home"}, "spec": spec})
}

/// A Service that FerroLB gave an address, or has not seen yet.
pub(crate) fn service(name: &str, address: Option<&str>) -> Value {
    let status = address.map(|ip| {
        json!({
            "loadBalancer": {"ingress": [{"ip": ip, "ipMode": "VIP"}]},
            "conditions": [condition("ferrolb.io/AddressAssigned", "True", "Assigned")],
        })
    });
    json!({
        "kind": "Service",
        "metadata": {"namespace": "default", "name": name, "uid": name},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": [{"port": 80, "targetPort": 8080}]},
        "status": status,
    })
}

pub(crate) fn claim() -> Value {
    let holder = json!({"namespace": "default", "name": "web", "uid": "web", "advertisements": ["default"]});
    json!({
        "kind": "AddressClaim",
        "metadata": {"name": VIP},
        "spec": {"address": VIP, "pool": "home", "state": "Held", "holders": [holder]},
        "status": {"owner": {"node": "n1", "interfaces": ["eth0"]}, "subnet": "192.0.2.0/24"},
    })
}

/// [`claim`] with traffic policy Local.
pub(crate) fn local_claim() -> Value {
    let mut claim = claim();
    claim["spec"]["holders"][0]["externalTrafficPolicy"] = "Local".into();
    claim
}

pub(crate) fn slice(node: &str) -> Value {
    json!({
        "kind": "EndpointSlice",
        "metadata": {"namespace": "default", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "", "protocol": "TCP", "port": 8080}],
        "endpoints": [{"addresses": ["10.244.0.5"], "nodeName": node, "targetRef": {"name": "web-1"}}],
    })
}

pub(crate) fn condition(type_: &str, status: &str, reason: &str) -> Value {
    json!({
        "type": type_, "status": status, "reason": reason,
        "message": "as reported", "lastTransitionTime": "2026-01-01T00:00:00Z",
    })
}

/// Cilium in place of kube-proxy, with these `KEY=VALUE` words in its ConfigMap.
pub(crate) fn cilium(settings: &str) -> super::cilium::Cilium {
    let words = ["kube-proxy-replacement=true"]
        .into_iter()
        .chain(settings.split_whitespace());
    let pairs = words.map(|word| word.split_once('=').unwrap());
    super::cilium::Cilium {
        namespace: "kube-system".to_owned(),
        settings: pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        policies: Some(Vec::new()),
    }
}

/// A Deployment with one ready pod.
pub(crate) fn workload(name: &str, container: &Value) -> Workload {
    let object = json!({
        "metadata": {"namespace": "system", "name": name, "labels": {"app.kubernetes.io/component": name}},
        "spec": {"replicas": 1, "template": {"spec": {"containers": [container]}}},
        "status": {"replicas": 1, "readyReplicas": 1, "updatedReplicas": 1},
    });
    Workload::of_deployment(serde_json::from_value(object).unwrap())
}
