//! Marks a dead node's pods not ready before Kubernetes does, so that every proxy and ingress stops using them.
//!
//! For example, node n3 loses power. The speakers on n1 and n2 report it silent in their NodeStates. The controller
//! then connects to all three kubelets every 100 ms. After 4 s in which only n1 and n2 answer, it marks n3's pods not
//! ready, which *withdraws* them from their EndpointSlices. It restores them when n3 is back.
//!
//! [`detector`] decides which nodes are dead, [`endpoints`] which of their pods the Services can spare, and [`pods`]
//! writes. This module runs the watches and the probes.
//!
//! Every replica does all of this, because the leader may have died with the node and its Lease can last minutes.
//! Each write names the pod's resource version, so only one replica succeeds and publishes the Event.
//!
//! A node that most speakers report silent is a *suspect*. A round of probes takes 100 ms.
//!
//! [Glossary](ferrolb_core::glossary): round.

mod detector;
mod endpoints;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use ferrolb_core::time::Time;
use ferrolb_crds::node_state::{NodeState, SILENT_PEERS};
use ferrolb_runtime::clock;
use ferrolb_runtime::index::{Change, Index, ObjectKey};
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::{Client, ResourceExt};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::warn;

use self::detector::{Action, Answer, Detector, Member, ROUND};
use self::pods::PodWriter;
use crate::events::EventQueue;
use crate::untyped::{is_true, items, text};

/// How long a probe waits for its TCP connection. This spans many rounds, so that a slow answer counts too.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

enum Update {
    Report(Change<BTreeSet<String>>),
    Node(Change<Option<SocketAddr>>),
    Lease(Change<Option<Value>>),
}

/// The watched objects, by node.
struct Cluster {
    /// The peers that each speaker reports silent.
    reports: Index<BTreeSet<String>>,
    /// The address of each kubelet, or `None` if its Node is not Ready.
    kubelets: Index<Option<SocketAddr>>,
    /// The `renewTime` of each kubelet's Lease. Only its changes matter.
    renewals: Index<Option<Value>>,
}

/// Runs until dropped. `namespaces` is the value of `--withdraw-endpoints`.
pub(crate) async fn run(client: Client, namespaces: Vec<String>, metrics: WatchMetrics, events: EventQueue) {
    let (sender, mut updates) = mpsc::channel(8);
    let _watches = start_watches(&client, &metrics, sender);
    let mut cluster = Cluster {
        reports: Index::new(),
        kubelets: Index::new(),
        renewals: Index::new(),
    };
    let mut writer = PodWriter::new(client, namespaces, events);
    let mut detector = Detector::default();
    let mut probes = JoinSet::<Option<(String, Answer)>>::new();
    let mut rounds = interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let now = || Time::from_origin(clock::boottime());
    loop {
        tokio::select! {
            // Handle probe answers and watch events first, so that a round never overlooks a queued sign of life.
            biased;
            Some(result) = probes.join_next() => if let Ok(Some((node, answer))) = result {
                detector.answered(node, answer);
            },
            update = updates.recv() => match update {
                Some(update) => cluster.apply(now(), update, &mut detector),
                None => return,
            },
            _ = rounds.tick(), if detector.is_active() && cluster.is_current() => {
                for action in detector.round(now()) {
                    match action {
                        Action::Probe(node) => {
                            probes.spawn(probe(cluster.kubelet(&node), node));
                        }
                        Action::Withdraw(node) => {
                            if let Err(error) = writer.withdraw(&node, &detector.suspects()).await {
                                warn!(event = "endpoint_list_failed", node, %error, "Failed to list endpoints");
                                detector.retry(&node);
                            }
                        }
                        Action::Warn(node) => {
                            warn!(
                                event = "kubelets_unreachable",
                                node,
                                "Cannot confirm that the node is dead; let the controller reach the kubelet port of every node"
                            );
                        }
                        Action::Restore(node) => writer.restore(&node).await,
                    }
                }
            }
        }
        // A node that is no longer a suspect is back or is left to Kubernetes, so its pods need no restoring.
        writer.retain(&detector.suspects());
    }
}

impl Cluster {
    fn apply(&mut self, now: Time, update: Update, detector: &mut Detector) {
        let changes = match update {
            Update::Report(change) => self.reports.absorb(change).len(),
            Update::Node(change) => self.kubelets.absorb(change).len(),
            Update::Lease(change) => {
                for lease in self.renewals.absorb(change) {
                    detector.renewed(now, &lease.key.name);
                }
                return;
            }
        };
        if changes > 0 {
            let members = self.reports.iter().map(|(key, silent)| {
                let is_ready = self.kubelet(&key.name).is_some();
                (key.name.as_str(), Member { is_ready, silent })
            });
            detector.update(now, &BTreeMap::from_iter(members));
        }
    }

    /// Whether all watches work. A failing watch could hide a sign of life.
    fn is_current(&self) -> bool {
        self.renewals.is_listed()
            && !self.reports.is_outdated()
            && !self.kubelets.is_outdated()
            && !self.renewals.is_outdated()
    }

    fn kubelet(&self, node: &str) -> Option<SocketAddr> {
        *self.kubelets.get(&ObjectKey::cluster(node))?
    }
}

fn start_watches(client: &Client, metrics: &WatchMetrics, sink: mpsc::Sender<Update>) -> JoinSet<()> {
    // These watches must not block readiness, because allocation does not need them.
    // Each therefore gets its guard from a throwaway `Readiness`.
    let watch = |api| {
        Watch::new(
            api,
            Readiness::new().guard("lists for endpoint withdrawal"),
            metrics,
        )
    };
    let mut tasks = JoinSet::new();

    let kind = ApiResource::erase::<NodeState>(&());
    let states = watch(Api::all_with(client.clone(), &kind));
    tasks.spawn(follow_dynamic(
        states,
        kind,
        silent_peers,
        Update::Report,
        sink.clone(),
    ));

    let kind = ApiResource::erase::<Node>(&());
    let nodes = watch(Api::all_with(client.clone(), &kind));
    tasks.spawn(follow_dynamic(
        nodes,
        kind,
        ready_kubelet,
        Update::Node,
        sink.clone(),
    ));

    let kind = ApiResource::erase::<Lease>(&());
    let leases = watch(Api::namespaced_with(client.clone(), "kube-node-lease", &kind));
    let renewal = |lease: &DynamicObject| lease.data.pointer("/spec/renewTime").cloned();
    tasks.spawn(follow_dynamic(leases, kind, renewal, Update::Lease, sink));
    tasks
}

fn silent_peers(state: &DynamicObject) -> BTreeSet<String> {
    let names = state.annotations().get(SILENT_PEERS).map_or("", String::as_str);
    names.split_terminator(',').map(str::to_owned).collect()
}

fn ready_kubelet(node: &DynamicObject) -> Option<SocketAddr> {
    let internal =
        items(node, "/status/addresses").find(|entry| text(entry, "/type") == Some("InternalIP"))?;
    let port = node
        .data
        .pointer("/status/daemonEndpoints/kubeletEndpoint/Port")?
        .as_u64()?;
    let port = u16::try_from(port).ok()?;
    let ip = text(internal, "/address")?.parse().ok()?;
    is_true(node, "Ready").then_some(SocketAddr::new(ip, port))
}

/// Connects to a node's kubelet, and returns the node with its answer, if any. The probe uses this port because
/// firewalls usually open it to pods, for metrics.
async fn probe(kubelet: Option<SocketAddr>, node: String) -> Option<(String, Answer)> {
    let kubelet = kubelet?;
    match timeout(PROBE_TIMEOUT, TcpStream::connect(kubelet)).await {
        Ok(Ok(_)) => Some((node, Answer::Accepted)),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Some((node, Answer::Refused)),
        Ok(Err(_)) | Err(_) => None,
    }
}
