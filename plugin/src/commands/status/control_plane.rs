//! The control plane VIP's section of `status`, `explain` and `ui`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::Serialize;

use crate::output::{Screen, list};
use crate::snapshot::Snapshot;
use crate::snapshot::control_plane::{Pod, State};

const UNKNOWN: &str = "<unknown>";

#[derive(Debug, Serialize)]
pub(crate) struct ControlPlaneReport {
    addresses: Vec<Address>,
    nodes: Vec<Node>,
}

#[derive(Debug, Serialize)]
struct Address {
    address: IpAddr,
    /// The nodes that announce the address: exactly one, unless there is a fault. `None` if they are unknown.
    owners: Option<Vec<String>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    name: String,
    pod: Option<String>,
    pod_state: &'static str,
    /// This and the next field are `None` without the pod's metrics.
    api_server_healthy: Option<bool>,
    peers: Option<usize>,
}

impl ControlPlaneReport {
    /// Shows these addresses and all nodes. `None` unless the cluster uses the control plane VIP.
    pub(crate) fn of(snapshot: &Snapshot, addresses: &BTreeSet<IpAddr>) -> Option<Self> {
        let control_plane = &snapshot.control_plane;
        if control_plane.pods.is_empty() {
            return None;
        }
        let addresses = addresses.iter().map(|&address| Address {
            address,
            owners: control_plane
                .owners(address)
                .map(|nodes| nodes.into_iter().map(str::to_owned).collect()),
        });
        let missing = control_plane.nodes_without_pod(&snapshot.nodes).into_iter();
        let missing = missing.map(|name| Node {
            name: name.to_owned(),
            pod: None,
            pod_state: "Missing",
            api_server_healthy: None,
            peers: None,
        });
        Some(Self {
            addresses: addresses.collect(),
            nodes: control_plane.pods.iter().map(Node::of).chain(missing).collect(),
        })
    }

    pub(crate) fn render(&self, screen: &mut Screen) {
        let addresses: Vec<_> = self.addresses.iter().map(Address::row).collect();
        screen.table(&["CONTROL-PLANE-VIP", "OWNER"], &addresses, usize::MAX);
        let nodes: Vec<_> = self.nodes.iter().map(Node::row).collect();
        screen.table(
            &["CONTROL-PLANE-NODE", "POD", "API-SERVER", "PEERS"],
            &nodes,
            usize::MAX,
        );
    }
}

impl Address {
    fn row(&self) -> Vec<String> {
        let owners = self.owners.as_ref().map_or_else(|| UNKNOWN.to_owned(), list);
        vec![self.address.to_string(), owners]
    }
}

impl Node {
    fn of(pod: &Pod) -> Self {
        Self {
            name: pod.node.clone(),
            pod: Some(pod.name.clone()),
            pod_state: match pod.state {
                State::NotRunning(_) => "NotRunning",
                State::NodeNotReady => "NodeNotReady",
                _ if pod.is_ready => "Ready",
                _ => "NotReady",
            },
            api_server_healthy: pod.metrics().map(|metrics| metrics.is_api_server_healthy),
            peers: pod.metrics().map(|metrics| metrics.peers),
        }
    }

    fn row(&self) -> Vec<String> {
        let api_server = match self.api_server_healthy {
            Some(true) => "Healthy",
            Some(false) => "Unhealthy",
            None => UNKNOWN,
        };
        vec![
            list((!self.name.is_empty()).then_some(&self.name)),
            self.pod_state.to_owned(),
            api_server.to_owned(),
            self.peers
                .map_or_else(|| UNKNOWN.to_owned(), |peers| peers.to_string()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::status::Status;
    use crate::output::{Report, plain};
    use crate::snapshot::fixture::{API_VIP, healthy, only_control_plane, with_control_plane};

    #[test]
    fn is_shown_with_and_without_the_chart() {
        let expected = "
CONTROL-PLANE-VIP   OWNER
192.0.2.10          n1

CONTROL-PLANE-NODE   POD     API-SERVER   PEERS
n1                   Ready   Healthy      2
n2                   Ready   Healthy      2
n3                   Ready   Healthy      2
";
        for snapshot in [with_control_plane(), only_control_plane()] {
            let status = Status::of(&snapshot, None);
            assert!(plain(&status).contains(expected), "{}", plain(&status));
            assert!(status.is_success());
        }
        assert_eq!(json!(Status::of(&healthy(), None)).get("controlPlane"), None);
    }

    #[test]
    fn shows_what_is_unknown_as_null() {
        let mut snapshot = with_control_plane();
        snapshot.control_plane.pods[0].state = State::NodeNotReady;
        snapshot.control_plane.pods.pop();
        let status = Status::of(&snapshot, None);
        let nodes = json!([
            {"name": "n1", "pod": "vip-n1", "podState": "NodeNotReady", "apiServerHealthy": null, "peers": null},
            {"name": "n2", "pod": "vip-n2", "podState": "Ready", "apiServerHealthy": true, "peers": 2},
            {"name": "n3", "pod": null, "podState": "Missing", "apiServerHealthy": null, "peers": null},
        ]);
        assert_eq!(
            json!(status)["controlPlane"],
            json!({"addresses": [{"address": API_VIP, "owners": null}], "nodes": nodes})
        );
        assert!(plain(&status).contains("192.0.2.10          <unknown>\n"));
    }
}
