//! Starts the proxy's watches.

use ferrolb_crds::datapath::LEASE_LABEL;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow, follow_dynamic};
use kube::api::ApiResource;
use kube::{Api, Client};
use tokio::sync::mpsc;

use super::{Event, view};

/// When the queue is full, backpressure leaves further events with the API server.
const QUEUE: usize = 256;

/// The watches end when the receiver is dropped.
pub(crate) fn start(
    client: &Client,
    namespace: &str,
    readiness: &Readiness,
    metrics: &WatchMetrics,
) -> mpsc::Receiver<Event> {
    let (sink, events) = mpsc::channel(QUEUE);
    let guard = |what| readiness.guard(what);

    let nodes = Watch::new(Api::all(client.clone()), guard("list of Nodes"), metrics);
    tokio::spawn(follow(nodes, view::node, Event::Node, sink.clone()));

    let claims = Watch::new(Api::all(client.clone()), guard("list of AddressClaims"), metrics);
    tokio::spawn(follow(claims, view::holders, Event::Claim, sink.clone()));

    let services = Watch::new(Api::all(client.clone()), guard("list of Services"), metrics)
        .fields("spec.type=LoadBalancer");
    tokio::spawn(follow(services, view::service, Event::Service, sink.clone()));

    let slices = Watch::new(Api::all(client.clone()), guard("list of EndpointSlices"), metrics)
        .labels("!service.kubernetes.io/headless");
    tokio::spawn(follow(slices, view::slice, Event::Slice, sink.clone()));

    // Older manifests have neither these CRDs nor the permissions.
    let bgp = |kind| {
        let optional = Readiness::new().guard("list of BGP objects");
        Watch::new(Api::all_with(client.clone(), kind), optional, metrics).optional()
    };
    let (peer, advertisement) = (
        ApiResource::erase::<BGPPeer>(&()),
        ApiResource::erase::<BGPAdvertisement>(&()),
    );
    let (peers, advertisements) = (bgp(&peer), bgp(&advertisement));
    tokio::spawn(follow_dynamic(
        peers,
        peer,
        view::router,
        Event::Router,
        sink.clone(),
    ));
    tokio::spawn(follow_dynamic(
        advertisements,
        advertisement,
        view::aggregation,
        Event::Aggregation,
        sink.clone(),
    ));

    // Without the peers' reports, the proxy still steers.
    let optional = Readiness::new().guard("list of Leases");
    let leases =
        Watch::new(Api::namespaced(client.clone(), namespace), optional, metrics).labels(LEASE_LABEL);
    tokio::spawn(follow(leases, view::report, Event::Report, sink));
    events
}
