//! Watches the BGPPeers and, only while one exists, the objects that tell whether an address is advertised.
//!
//! Those objects are the BGPAdvertisements, the NodeStates, in which each node's speaker reports its BGP sessions,
//! and the speaker pods, which show whether such a report is still current.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::bgp::config::Advertisement;
use ferrolb_crds::bgp::{BGPAdvertisementSpec, BGPPeerSpec};
use ferrolb_crds::convert::selector::selector;
use ferrolb_crds::node_state::BgpSession;
use ferrolb_crds::{BGPAdvertisement, BGPPeer, NodeState, convert};
use ferrolb_runtime::index::{Change, Index};
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::SPEAKER_LABELS;
use crate::untyped::{is_true, items};

/// The advice to give when the CRDs are missing.
const NOT_INSTALLED: &str =
    "BGP is unavailable until you run `helm upgrade` or `kubectl apply -f charts/ferrolb/crds`";

/// A change from one of the watches.
#[derive(Debug, PartialEq)]
pub(crate) enum BgpChange {
    /// The addresses and next hops of all peers. While there are none, no other change follows.
    Peers(BTreeSet<IpAddr>),
    /// The pools and Services of each advertisement, or `None` for a malformed one.
    Advertisements(Change<Option<Advertisement>>),
    /// The NodeStates.
    Reports(Change<Report>),
    /// The speaker pods.
    Pods(Change<PodState>),
}

/// The state of a speaker pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PodState {
    Ready,
    /// The pod is not ready, but its container was running when the kubelet last reported.
    Unready,
    Stopped,
}

/// The part of a NodeState that concerns BGP.
#[derive(Debug, PartialEq)]
pub(crate) struct Report {
    /// The speaker's pod, if it runs in one.
    pub(crate) pod: Option<String>,
    /// The established sessions.
    pub(crate) sessions: Vec<BgpSession>,
    /// Whether any configured session is down. A new speaker may stay unready for that reason alone.
    pub(crate) lacks_session: bool,
}

impl Report {
    /// Whether the speaker that wrote this report still works. A NodeState outlives its speaker, so the state of
    /// the speaker's pod decides. A speaker that runs outside a pod is assumed to work.
    pub(crate) fn is_live(&self, pods: &BTreeMap<&str, PodState>, is_node_ready: bool) -> bool {
        let Some(pod) = self.pod.as_deref() else {
            return true;
        };
        match pods.get(pod) {
            Some(PodState::Ready) => true,
            // A new speaker may be unready only because one session is down, and then still serves its other
            // sessions. The Node must be Ready, because the pods of a dead node also look running and unready.
            Some(PodState::Unready) => self.lacks_session && is_node_ready,
            Some(PodState::Stopped) | None => false,
        }
    }
}

/// The dependencies of the watches.
pub(crate) struct BgpWatches {
    pub(crate) client: Client,
    /// The namespace of the speaker pods.
    pub(crate) namespace: String,
    pub(crate) metrics: WatchMetrics,
}

impl BgpWatches {
    /// Runs until dropped.
    pub(crate) async fn run(self, sink: mpsc::Sender<BgpChange>) {
        let (sender, mut changes) = mpsc::channel(8);
        let kind = ApiResource::erase::<BGPPeer>(&());
        let watch = self.watch_custom_resource(&kind).optional();
        let forward = async {
            let mut peers = Index::<BTreeSet<IpAddr>>::new();
            let mut other_watches = JoinSet::new();
            while let Some(change) = changes.recv().await {
                peers.absorb(change);
                // An outage before the first list does not mean that there are no peers.
                if !peers.is_listed() {
                    continue;
                }
                let addresses: BTreeSet<IpAddr> = peers
                    .iter()
                    .flat_map(|(_, addresses)| addresses)
                    .copied()
                    .collect();
                if addresses.is_empty() {
                    other_watches.shutdown().await;
                } else if other_watches.is_empty() {
                    self.spawn_other_watches(&mut other_watches, &sink);
                }
                // The reconciler stops first at shutdown.
                let _ = sink.send(BgpChange::Peers(addresses)).await;
            }
        };
        let watching = follow_dynamic(watch, kind, peer_addresses, |change| change, sender);
        tokio::join!(watching, forward);
    }

    /// Watches the BGPAdvertisements, the NodeStates and the speaker pods.
    fn spawn_other_watches(&self, tasks: &mut JoinSet<()>, sink: &mpsc::Sender<BgpChange>) {
        let kind = ApiResource::erase::<BGPAdvertisement>(&());
        let watch = self.watch_custom_resource(&kind).optional();
        tasks.spawn(follow_dynamic(
            watch,
            kind,
            scope,
            BgpChange::Advertisements,
            sink.clone(),
        ));

        let kind = ApiResource::erase::<NodeState>(&());
        let watch = self.watch_custom_resource(&kind);
        tasks.spawn(follow_dynamic(
            watch,
            kind,
            report,
            BgpChange::Reports,
            sink.clone(),
        ));

        let kind = ApiResource::erase::<Pod>(&());
        let api = Api::namespaced_with(self.client.clone(), &self.namespace, &kind);
        let watch = self.watch(api).labels(SPEAKER_LABELS);
        tasks.spawn(follow_dynamic(
            watch,
            kind,
            pod_state,
            BgpChange::Pods,
            sink.clone(),
        ));
    }

    fn watch_custom_resource(&self, kind: &ApiResource) -> Watch<DynamicObject> {
        let api = Api::all_with(self.client.clone(), kind);
        self.watch(api).when_unknown(NOT_INSTALLED)
    }

    fn watch(&self, api: Api<Parsed<DynamicObject>>) -> Watch<DynamicObject> {
        // Must not block readiness, because older manifests have neither the CRDs nor the permissions.
        Watch::new(api, Readiness::new().guard("list of BGP objects"), &self.metrics)
    }
}

/// Reads only the two fields that hold addresses, so that a peer counts even if it fails to parse.
fn peer_addresses(object: &DynamicObject) -> BTreeSet<IpAddr> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let mut peer = BGPPeer::new("", BGPPeerSpec::default());
    peer.spec.next_hops = items(object, "/spec/nextHops").filter_map(text).collect();
    peer.spec.address = object
        .data
        .pointer("/spec/address")
        .and_then(text)
        .unwrap_or_default();
    convert::bgp::peer_addresses(&peer)
}

/// Reads which pools and Services a BGPAdvertisement selects. Mistakes in its other fields are ignored, because
/// the speakers then keep using the last valid version.
fn scope(advertisement: &DynamicObject) -> Option<Advertisement> {
    let spec: BGPAdvertisementSpec = serde_json::from_value(advertisement.data.get("spec")?.clone()).ok()?;
    let mut scope = Advertisement::new(advertisement.metadata.name.as_deref()?);
    scope.pools.names.extend(spec.pools);
    scope.pools.selectors = spec.pool_selectors.iter().map(selector).collect();
    scope.service_selectors = spec.service_selectors.iter().map(selector).collect();
    Some(scope)
}

/// Reads a NodeState's BGP sessions and the name of its speaker's pod.
pub(crate) fn report(state: &DynamicObject) -> Report {
    let sessions = items(state, "/bgp").filter_map(|session| serde_json::from_value(session.clone()).ok());
    let (sessions, down): (Vec<_>, Vec<_>) = sessions.partition(BgpSession::is_established);
    let pod = state.data.pointer("/speaker/pod").and_then(Value::as_str);
    Report {
        pod: pod.map(str::to_owned),
        sessions,
        lacks_session: !down.is_empty(),
    }
}

pub(crate) fn pod_state(pod: &DynamicObject) -> PodState {
    if is_true(pod, "Ready") {
        PodState::Ready
    } else if pod
        .data
        .pointer("/status/containerStatuses/0/state/running")
        .is_some()
    {
        PodState::Unready
    } else {
        PodState::Stopped
    }
}
