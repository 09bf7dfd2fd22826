//! The API thread, which connects the speaker to the API server.
//!
//! This thread supplies the protocol thread with the cluster state, and writes its two kinds of output. A *report* is
//! the status that a claim should have. Observations go into the NodeState object.
//!
//! ```text
//!  claims, pools, nodes (, endpoints) --> ApiIndex --> ApiState (mailbox) --> protocol thread
//!                                           |
//!  protocol thread --> Reports (mailbox) --> Writer --> patches of addressclaims/status
//!                  \-> Observations (mailbox) --> Publisher --> this node's NodeState
//! ```
//!
//! A *snapshot* is the cluster state that is built from the cached objects. `crate::bgp` adapts each snapshot and
//! runs the BGP sessions.
//!
//! During an API server outage the thread only marks the state as outdated. Announcements are unaffected.
//!
//! A report about a VIP without an owner has a diagnosis, which gives the reason.
//!
//! For example, the controller creates a claim. The watch event updates the index, and the next snapshot takes the
//! VIP to the election. If this node wins, a report comes back, and the writer sets the owner in the claim's
//! status.
//!
//! [Glossary](ferrolb_core::glossary): diagnosis, floating next hop, observations, protocol thread.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::membership::Detection;
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::pods::Pods;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::convert::node::{NodeRules, node_info};
use ferrolb_runtime::client;
use ferrolb_runtime::readiness::{Guard, Readiness};
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow};
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Client;
use kube::api::Api;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

mod health;
pub(crate) mod index;
mod kernel;
pub mod metrics;
mod node_state;
mod router_socket;
mod routing;
pub(crate) mod status;
mod writer;

use crate::args::Args;
use crate::bgp::{Bgp, BgpMetrics, Objects, Sessions};
use crate::source::{Source, SourcePorts};
use crate::wait::until;
use health::NodeAddress;
use index::{ApiEvent, ApiIndex, claim_view, pool_view, slice_view};
use kernel::KernelView;
use metrics::{UnreadyServices, WriteMetrics};
use node_state::{Cluster, Publisher};
use router_socket::RouterSocket;
use writer::Writer;

pub use crate::source::{ApiState, Ask};

/// Capacity of the watch event queue. When it is full, backpressure leaves further events with the API server.
const EVENT_QUEUE_LENGTH: usize = 256;

/// Minimum time between snapshots. An isolated change is published immediately.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);

/// Limits the building of snapshots to a tenth of the thread's time. Each is rebuilt from all objects, which is slow
/// with 10,000.
const PUBLISH_SHARE: u32 = 10;

/// How often to check whether the kernel also answers for VIPs.
const KERNEL_INTERVAL: Duration = Duration::from_secs(10);

/// Time allowed for the final status writes at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The advice shown when the CRDs are missing.
const CRDS_HINT: &str = "install FerroLB's CustomResourceDefinitions (kubectl apply -f charts/ferrolb/crds)";

/// The API server as the source of cluster state.
pub(crate) struct ApiSource {
    client: Client,
    namespace: String,
    node_rules: NodeRules,
    node_state: Publisher,
}

/// The event loop of the API thread.
struct ApiLoop {
    node_rules: NodeRules,
    client: Client,
    readiness: Readiness,
    watch_metrics: WatchMetrics,
    /// The channels to and from the protocol thread.
    ports: SourcePorts,
    index: ApiIndex,
    /// The metric of the Services whose pods are all unready.
    unready: UnreadyServices,
    writer: Writer,
    bgp: Bgp,
    /// Each watch gets a clone, including the EndpointSlice watch, which starts on demand.
    event_sender: mpsc::Sender<ApiEvent>,
    events: mpsc::Receiver<ApiEvent>,
    /// The task and the readiness guard of the EndpointSlice watch, while it runs.
    slices: Option<(JoinHandle<()>, Guard)>,
    /// Learns IPv6 prefixes from router advertisements.
    routers: RouterSocket,
    kernel: KernelView,
    check_kernel_at: Instant,
    /// Notices when the node loses its InternalIP.
    address: NodeAddress,
    /// Whether the node cannot pass connections on to pods.
    cannot_forward: bool,
    /// Whether the address check, in which speakers test each other's VIPs, may send TCP SYNs through this node,
    /// besides ARP and NDP requests.
    checks_ports: bool,
    node_state: Publisher,
    /// When [`Self::diagnose`] is next due.
    diagnose_at: Instant,
    /// When the next snapshot is due; `None` if nothing changed.
    publish_at: Option<Instant>,
    /// The earliest time for the next snapshot.
    publish_after: Instant,
}

/// Readiness guards for the initial lists.
#[derive(Debug)]
struct ListGuards {
    claims: Guard,
    pools: Guard,
    nodes: Guard,
}

impl ApiSource {
    /// Reads the credentials, without sending a request.
    pub(crate) async fn new(
        args: &Args,
        detection: Detection,
        checks_addresses: bool,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            client: client::connect(&args.client).await?,
            namespace: args.client.namespace.clone(),
            node_rules: args.node_rules(),
            node_state: Publisher::new(args, detection, checks_addresses),
        })
    }
}

impl Source for ApiSource {
    fn start(
        self,
        ports: SourcePorts,
        readiness: &Readiness,
        registry: &mut Registry,
    ) -> BoxFuture<'static, ()> {
        let guards = ListGuards {
            claims: readiness.guard("list of AddressClaims"),
            pools: readiness.guard("list of AddressPools"),
            nodes: readiness.guard("list of Nodes"),
        };
        let node = NodeName::from(self.node_state.node());
        let watch_metrics = WatchMetrics::register(registry);
        let (event_sender, events) = mpsc::channel(EVENT_QUEUE_LENGTH);
        let objects = Objects::new(self.client.clone(), self.namespace, watch_metrics.clone());
        let sessions = Sessions::new(node.clone(), &ports, BgpMetrics::register(registry));
        // No pods are known yet, which the election must not mistake for Services without pods.
        ports.pods.send_replace(Pods::default().outdated(true).into());
        let api = ApiLoop {
            node_rules: self.node_rules,
            watch_metrics,
            bgp: Bgp::new(node, objects, sessions, readiness.guard("BGP sessions")),
            writer: Writer::new(self.client.clone(), WriteMetrics::register(registry)),
            client: self.client,
            readiness: readiness.clone(),
            routers: RouterSocket::new(ports.router_socket.clone()),
            ports,
            index: ApiIndex::default(),
            unready: UnreadyServices::register(registry),
            event_sender,
            events,
            slices: None,
            kernel: KernelView::default(),
            check_kernel_at: Instant::now(),
            address: NodeAddress::default(),
            cannot_forward: false,
            checks_ports: self.node_state.checks_ports(),
            node_state: self.node_state,
            diagnose_at: Instant::now() + node_state::INTERVAL,
            publish_at: None,
            publish_after: Instant::now(),
        };
        Box::pin(api.run(guards))
    }
}

impl ApiLoop {
    /// Starts the claim, pool and Node watches. Runs until `finish` is requested and the final writes complete or
    /// time out. The watches end when their channel is dropped.
    async fn run(mut self, guards: ListGuards) {
        self.start_watches(guards);
        self.node_state
            .start(&self.client, &self.watch_metrics, &self.ports);
        let mut finish_at = None;
        loop {
            if finish_at.is_some() && self.writer.is_idle() {
                break;
            }
            tokio::select! {
                () = self.ports.finish.requested(), if finish_at.is_none() => {
                    finish_at = Some(Instant::now() + FLUSH_TIMEOUT);
                }
                () = until(finish_at) => break,
                Some(event) = self.events.recv() => self.handle_event(event),
                () = self.bgp.changed() => self.publish_soon(),
                mut reports = self.ports.reports.take() => {
                    // The election treats floating next hops (see `publish`) as VIPs. They have no claim, so drop
                    // their reports. Its diagnoses cover only layer 2, so adjust them for VIPs that also use BGP.
                    self.bgp.filter_reports(&mut reports);
                    self.writer.report(reports);
                }
                Some(ask) = self.ports.state_requests.recv() => {
                    // The HTTP client may have disconnected.
                    let _gone = ask.send(self.state());
                }
                () = until(self.publish_at) => self.publish(),
                () = sleep_until(self.diagnose_at), if finish_at.is_none() => self.diagnose(),
                () = self.routers.receive() => {}
                () = self.writer.advance() => {}
            }
        }
        self.bgp.stopped().await;
    }

    fn start_watches(&self, guards: ListGuards) {
        let ListGuards { claims, pools, nodes } = guards;
        let sink = || self.event_sender.clone();
        let claims = Watch::<AddressClaim>::new(Api::all(self.client.clone()), claims, &self.watch_metrics)
            .when_unknown(CRDS_HINT);
        tokio::spawn(follow(
            claims,
            |claim| claim_view(&claim),
            ApiEvent::Claims,
            sink(),
        ));
        let pools =
            Watch::new(Api::all(self.client.clone()), pools, &self.watch_metrics).when_unknown(CRDS_HINT);
        tokio::spawn(follow(pools, |pool| pool_view(&pool), ApiEvent::Pools, sink()));
        let nodes = Watch::<Node>::new(Api::all(self.client.clone()), nodes, &self.watch_metrics);
        let rules = self.node_rules;
        // The NodeState's publisher needs this Node's UID, which the index does not keep.
        let record_uid = self.node_state.uid_recorder();
        tokio::spawn(follow(
            nodes,
            move |node| {
                record_uid(&node);
                node_info(&node, rules)
            },
            ApiEvent::Nodes,
            sink(),
        ));
    }

    fn handle_event(&mut self, event: ApiEvent) {
        if matches!(event, ApiEvent::Slices(_)) && self.slices.is_none() {
            // A late event from a stopped watch.
            return;
        }
        let is_about_pools = matches!(event, ApiEvent::Pools(_));
        let absorbed = self.index.absorb(event);
        // Tell the writer which status the changed claims now have.
        self.writer.observe(absorbed.claims);
        if !absorbed.has_changed {
            return;
        }
        if is_about_pools {
            self.ports
                .pool_addresses
                .send_replace(self.index.pool_addresses().into());
            self.ports.gateways.send_replace(self.index.gateways());
        }
        self.publish_soon();
    }

    fn publish_soon(&mut self) {
        self.publish_at
            .get_or_insert(self.publish_after.max(Instant::now()));
    }

    /// Endpoints are watched only while they are needed: there are many of them.
    fn watch_slices_if_needed(&mut self) {
        match (self.index.needs_slices(), &self.slices) {
            (true, None) => {
                let guard = self.readiness.guard("list of EndpointSlices");
                let watch = Watch::<EndpointSlice>::new(
                    Api::all(self.client.clone()),
                    // The watch gets a second handle on the same guard.
                    guard.again(),
                    &self.watch_metrics,
                );
                let sink = self.event_sender.clone();
                let task = tokio::spawn(follow(watch, slice_view, ApiEvent::Slices, sink));
                self.slices = Some((task, guard));
            }
            (false, Some((task, guard))) => {
                task.abort();
                // A stopped watch must not keep the speaker unready.
                guard.ready();
                self.slices = None;
                self.index.forget_slices();
            }
            (true, Some(_)) | (false, None) => {}
        }
    }

    /// Builds a snapshot, and passes it to the BGP sessions and the protocol thread.
    fn publish(&mut self) {
        self.watch_slices_if_needed();
        self.publish_at = None;
        let began = Instant::now();
        let mut cluster = self.index.cluster_state();
        // A node that counted as healthy until its first periodic check would draw the VIPs of peers with the same fault.
        self.check_health(began);
        cluster.is_proxy_unhealthy = self.cannot_forward;
        // This updates the sessions, and adapts `cluster` for the election. It removes the BGP-only VIPs, which need no
        // owner. It adds the floating next hops, each of which needs an owner that answers the router's ARP or NDP
        // requests.
        self.bgp.apply(&mut cluster, self.index.pools());
        let mut pods = self.index.pods(&cluster);
        self.checks_ports = self.node_state.checks_ports();
        if self.node_state.checks_addresses() {
            self.index.add_check_targets(&mut pods, self.checks_ports);
        }
        let node = NodeName::from(self.node_state.node());
        self.unready.set(self.index.unready_services(&cluster, &node));
        self.ports.pods.send_replace(pods.into());
        self.ports.cluster.put(ApiState {
            facts: cluster,
            // The owner that each claim's status names.
            named_owners: self.index.named_owners(),
        });
        self.node_state
            .set_services_without_ports(self.index.services_without_ports());
        self.publish_after = began + PUBLISH_INTERVAL.max(began.elapsed() * PUBLISH_SHARE);
    }

    /// Does the periodic work: checks the node's health and kernel, writes why VIPs that use BGP are not
    /// advertised, and updates the NodeState.
    fn diagnose(&mut self) {
        let now = Instant::now();
        self.diagnose_at = now + node_state::INTERVAL;
        self.check_health(now);
        let checks_ports = self.node_state.checks_ports();
        if self.checks_ports != checks_ports {
            self.checks_ports = checks_ports;
            self.publish_soon();
        }
        if !self.index.is_complete() {
            return;
        }
        if now >= self.check_kernel_at {
            self.check_kernel_at = now + KERNEL_INTERVAL;
            self.check_kernel();
        }
        // Retry the BGP thread if it failed to start.
        self.bgp.tick();
        // A diagnosis covers both layer 2 and BGP, but the election does not notice changes in BGP. Rewrite the
        // diagnoses that such changes have outdated.
        self.writer.report(self.bgp.revised_diagnoses());
        // Write why VIPs have no BGP route. A condition from earlier may no longer apply, so the callback lists the
        // ownerless claims on which a speaker has written one.
        let conditions = self
            .bgp
            .conditions(|is_wanted| self.index.with_speaker_conditions(is_wanted));
        self.writer.set_conditions(conditions);
        self.update_node_state();
    }

    fn update_node_state(&mut self) {
        self.node_state
            .set_skips_tcp(!self.checks_ports || self.index.lacks_endpoints());
        let pool_addresses = Arc::clone(&self.ports.pool_addresses.borrow());
        let nodes = self.index.nodes();
        let links = self.ports.interfaces.borrow().clone();
        let prefixes = match (nodes.get(self.node_state.node()), links) {
            (Some(node), Some(links)) => self.routers.poll(&self.index, node, &links.usable),
            _ => None,
        };
        let cluster = Cluster {
            nodes,
            patterns: self.index.interface_patterns(),
            pool_addresses: &pool_addresses,
            prefixes,
            kernel: &self.kernel,
            bgp: &self.bgp.report(),
        };
        let observations = self.ports.observations.try_take().unwrap_or_default();
        // A shutdown freezes the NodeState, so that the next speaker can read which BGP sessions were up before.
        if !self.ports.stopping.is_requested() {
            self.node_state.update(observations, &cluster);
        }
    }

    fn node_ip(&self) -> Option<IpAddr> {
        self.index.nodes().get(self.node_state.node())?.internal_ip
    }

    /// Checks that the node has its InternalIP and forwards IP packets, and tells the election of a change.
    fn check_health(&mut self, now: Instant) {
        let node_ip = self.node_ip();
        let interfaces = self.ports.interfaces.borrow().clone();
        let usable = &interfaces.unwrap_or_default().usable;
        let families = Family::ALL
            .into_iter()
            .filter(|family| self.index.has_vip(*family));
        let disabled = health::disabled_forwarding(families, node_ip, usable);
        let is_lost = self.address.is_lost(now, node_ip, usable, kernel::is_assigned);
        let cannot_forward = is_lost || !disabled.is_empty();
        if self.cannot_forward != cannot_forward {
            self.cannot_forward = cannot_forward;
            tracing::warn!(
                event = "node_health_changed",
                lacks_internal_ip = is_lost,
                disabled_forwarding = ?disabled,
                "The node's ability to forward connections changed"
            );
            self.publish_soon();
        }
        self.kernel.disabled_forwarding = disabled;
    }

    /// Reads the kernel's routes and addresses. Returns the VIPs that the kernel itself answers for, each with its
    /// link.
    fn check_kernel(&mut self) -> BTreeMap<IpAddr, String> {
        let node_ip = self.node_ip();
        let vips = self.index.vips(|claim| !self.bgp.is_bgp_only(claim));
        let nodes = self.index.nodes();
        let links = self.ports.interfaces.borrow().clone().unwrap_or_default();
        // The NodeState shows three routing facts: default routes through a tunnel or policy routing, which of
        // several default routes the kernel uses, and the subnets to which replies bypass the router.
        self.kernel.other_default_routes = routing::other_default_routes(&links.usable);
        self.kernel.preferred_default_routes = routing::preferred_default_routes(&links.usable);
        if let Some(node) = nodes.get(self.node_state.node()) {
            self.kernel.direct_replies = routing::direct_replies(&node.addresses, &links.usable, &vips);
        }
        self.kernel.check(&vips, node_ip)
    }

    /// This thread's part of `/debug/state`.
    fn state(&mut self) -> Value {
        let counts: serde_json::Map<_, _> = self
            .index
            .counts()
            .into_iter()
            .map(|(kind, count)| (kind.to_owned(), json!(count)))
            .collect();
        json!({
            "objects": counts,
            "writesPending": !self.writer.is_idle(),
            "answeredByKernel": self.check_kernel(),
            "bgp": self.bgp.report(),
        })
    }
}

/// Renamed to [`ApiState`].
#[deprecated(note = "use `ApiState`")]
pub type ApiFacts = ApiState;
