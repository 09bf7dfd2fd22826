//! Reads the control plane VIP's pods and their metrics.

use serde_json::{Value, json};

use super::{Server, page, status};
use crate::snapshot::Snapshot;
use crate::snapshot::control_plane::State;
use crate::snapshot::fixture::{API_VIP, merged, node};

const METRICS: &str = "ferrolb_control_plane_owner{family=\"IPv4\"} 1\n\
                       ferrolb_control_plane_api_server_healthy 1\n\
                       ferrolb_control_plane_members 2\n";

/// Each node's name tells how its pod behaves.
const NODES: [&str; 8] = [
    "crashed",
    "dead",
    "forbidden",
    "huge",
    "moved",
    "new",
    "silent",
    "stalled",
];

fn server(name: &str) -> Value {
    let (status, message) = match name {
        "dead" => ("Unknown", "Kubelet stopped posting node status."),
        "new" => ("False", "container runtime network not ready: NetworkReady=false"),
        _ => ("True", ""),
    };
    let ready = json!({"type": "Ready", "status": status, "message": message});
    merged(node(name), json!({"status": {"conditions": [ready]}}))
}

fn pod(node: &str) -> Value {
    let annotations = json!({"ferrolb.io/control-plane-addresses": API_VIP});
    let ports = (node == "moved").then(|| json!([{"name": "metrics", "containerPort": 9000}]));
    let args = (node == "moved").then(|| json!(["--api-server-port=443", "--endpoint-port", "8443,9443"]));
    let env = (node == "moved").then(|| json!([{"name": "FERROLB_HOST_PORT", "value": "9345"}]));
    let waiting = (node == "crashed").then(|| json!({"reason": "CrashLoopBackOff"}));
    json!({
        "metadata": {"namespace": "kube-system", "name": node, "annotations": annotations},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": ports, "args": args, "env": env}]},
        "status": {"phase": "Running", "containerStatuses": [{"state": {"waiting": waiting}}]},
    })
}

fn kube_vip(owner: &str) -> Value {
    let env = json!([{"name": "cp_enable", "value": "true"}, {"name": "address", "value": API_VIP}]);
    json!({
        "metadata": {"namespace": "kube-system", "name": owner, "ownerReferences": [{"kind": owner}]},
        "spec": {"containers": [{"name": "c", "image": "kube-vip", "env": env}]},
    })
}

fn respond(url: &str) -> Value {
    let proxied = url.strip_prefix("/api/v1/namespaces/kube-system/pods/");
    match proxied.and_then(|rest| rest.strip_suffix("/proxy/metrics")) {
        Some("new:7977" | "moved:9000") => METRICS.into(),
        Some("huge:7977") => METRICS.repeat(10_000).into(),
        Some("forbidden:7977") => status(403, "no proxy"),
        Some(_) => Value::Null,
        None if url.contains("ferrolb-control-plane") => page(&NODES.map(pod), ""),
        None if url.contains("kube-system/pods?") => page(&["Node", "DaemonSet"].map(kube_vip), ""),
        None if url.contains("/cilium-config") => json!({"data": {"enable-host-firewall": "true"}}),
        None if url.contains("/nodes?") => page(&NODES.map(server), ""),
        None => page(&[], ""),
    }
}

#[tokio::test]
async fn reads_each_pod_within_bounds_and_spares_dead_nodes() {
    let (server, client) = Server::start(respond);
    let control_plane = Snapshot::read_all(&client).await.unwrap().control_plane;
    let states = control_plane.pods.iter().map(|pod| match &pod.state {
        State::Read(metrics) => format!("{} peers", metrics.peers),
        other => format!("{other:?}"),
    });
    let expected = [
        r#"NotRunning("CrashLoopBackOff")"#,
        "NodeNotReady",
        "Forbidden",
        r#"Unreadable("the response has more than 262144 bytes")"#,
        "2 peers",
        "2 peers",
        r#"Unreadable("no response within 2s")"#,
        r#"Unreadable("no response within 2s")"#,
    ];
    assert_eq!(states.collect::<Vec<_>>(), expected);
    let address = API_VIP.parse().unwrap();
    assert_eq!(control_plane.owners(address).unwrap(), ["moved", "new"]);
    let kube_vips = control_plane.kube_vips[&address].iter().map(|it| &it.object);
    assert_eq!(kube_vips.collect::<Vec<_>>(), ["Pod kube-system/Node"]);
    assert!(control_plane.has_cilium_host_firewall);
    let [moved, new] = [4, 5].map(|index| &control_plane.pods[index]);
    assert_eq!(
        [&moved.api_ports, &new.api_ports],
        [&[443, 8443, 9443].into(), &[6443].into()]
    );
    assert!(moved.limits_host_ports && !new.limits_host_ports);
    let requests = server.requests.lock();
    assert_eq!(requests.iter().filter(|url| url.contains("/proxy/")).count(), 6);
}

#[tokio::test]
async fn a_cluster_without_visible_pods_costs_two_requests_and_no_warning() {
    let responses: [fn(&str) -> Value; 2] = [
        |_| page(&[], ""),
        |url| match url.contains("kube-system") {
            true => status(403, "no pods"),
            false => page(&[], ""),
        },
    ];
    for respond in responses {
        let (server, client) = Server::start(respond);
        let snapshot = Snapshot::read_all(&client).await.unwrap();
        assert!(!snapshot.control_plane.is_installed() && snapshot.skipped.is_empty());
        let requests = server.requests.lock().clone();
        assert_eq!(
            requests.iter().filter(|url| url.contains("kube-system")).count(),
            2
        );
    }
}

#[tokio::test]
async fn reads_a_daemon_set_only_if_it_has_no_pods() {
    fn daemon_set(url: &str, current: i32) -> Value {
        let status =
            json!({"observedGeneration": 1, "desiredNumberScheduled": 3, "currentNumberScheduled": current});
        let object = json!({"metadata": {"namespace": "kube-system", "name": "vip"}, "status": status});
        match url.contains("kube-system/daemonsets") {
            true => page(&[object], ""),
            false => page(&[], ""),
        }
    }
    let (_, client) = Server::start(|url| daemon_set(url, 0));
    let control_plane = Snapshot::read_all(&client).await.unwrap().control_plane;
    assert_eq!(control_plane.empty_daemon_set.unwrap().desired, Some(3));
    let (_, client) = Server::start(|url| daemon_set(url, 3));
    let control_plane = Snapshot::read_all(&client).await.unwrap().control_plane;
    assert!(control_plane.empty_daemon_set.is_none());
}
