//! Connects the components: channels, readiness, metrics and admin routes.
//!
//! There are three components:
//! - The cluster source supplies the cluster state, and stores the election's results. It runs on the API thread.
//! - The protocol task runs gossip and the election. Its output is the announcement plan.
//! - The announcer answers ARP and NDP according to the plan.
//!
//! A component's *ports* are its ends of the channels. For example, a new claim goes from the source through
//! `cluster` to the election. If this node wins, `plan` takes the VIP to the announcer, and `reports` takes the
//! claim's new status back to the source.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan, announcer, cluster source, protocol thread.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::membership::Keys;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::responder::plan::Plan;
use ferrolb_crds::control_plane;
use ferrolb_runtime::admin::{Pages, StateSource};
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::shutdown::Shutdown;
use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};

use crate::announcer::{self, Announcer, Watches};
use crate::mailbox::Mailbox;
use crate::netlink::Interfaces;
use crate::observations::Observations;
use crate::protocol::address::Addresses;
use crate::protocol::check_socket::CheckSocket;
use crate::protocol::guards::ProtocolGuards;
use crate::protocol::kernel_probes::KernelProbes;
use crate::protocol::metrics::ProtocolMetrics;
use crate::protocol::state_file::StateFile;
use crate::proxy_health::ProxyHealth;
use crate::settings::Settings;
use crate::socket::SocketPool;
use crate::source::{Ask, Role, Source, SourcePorts};
use crate::timer::Timer;
use crate::watchdog::Watchdog;
use crate::{entropy, protocol};

/// Capacity of the `/debug/state` request queues. Further requests wait in the admin server.
const STATE_REQUESTS: usize = 4;

/// Resources opened at startup.
pub(super) struct Parts {
    /// The local address of the gossip socket.
    pub(super) bound: SocketAddr,
    pub(super) keys: watch::Receiver<Keys>,
    pub(super) state_file: StateFile,
    pub(super) proxy_health: watch::Sender<ProxyHealth>,
    pub(super) sockets: SocketPool,
    pub(super) admin: TcpListener,
    pub(super) metrics: Option<TcpListener>,
    pub(super) timer: Timer,
    /// The first stage of a shutdown, requested by a signal. The source prepares for the handover, for example by
    /// closing its BGP sessions.
    pub(super) stopping: Shutdown,
    /// The time from the first stage to the second. The source may change it.
    pub(super) handover_delay: watch::Sender<Duration>,
    /// The second stage: the protocol task hands its VIPs over, and leaves the gossip group.
    pub(super) shutdown: Shutdown,
    /// The third stage, after the protocol task has ended: the source completes its writes and ends.
    pub(super) finish: Shutdown,
}

/// The connected components.
pub(super) struct Components {
    pub(super) protocol: protocol::Ports,
    pub(super) announcer: Announcer,
    /// Where the netlink task publishes the node's interfaces.
    pub(super) interfaces: watch::Sender<Option<Arc<Interfaces>>>,
    pub(super) api: ApiTask,
}

/// What the API thread runs.
pub(super) struct ApiTask {
    pub(super) source: BoxFuture<'static, ()>,
    pub(super) servers: Vec<(&'static str, TcpListener, Pages)>,
}

/// Connects everything. Nothing runs yet.
pub(super) fn connect<S: Source>(settings: &Settings, parts: Parts, source: S) -> Components {
    let cluster = Mailbox::new();
    let reports = Mailbox::new();
    // This node's peers, links and faults, which the source publishes.
    let observations = Mailbox::new();
    // The addresses of all pools, so that the announcer can notice a DHCP server leasing one.
    let pools = watch::Sender::default();
    let (interfaces, interfaces_watch) = watch::channel(None);
    let plan = watch::Sender::default();
    // Silences the announcer if the protocol task stalls, because peers may then have taken over.
    let watchdog = Watchdog::new(settings.detection);
    // Three users take their sockets before the announcer gets the rest: the ARP and NDP probes of silent peers,
    // the check of peers' VIPs, and IPv6 router discovery.
    let kernel_probes = KernelProbes::new(&parts.sockets);
    let check_socket = open_check_socket(settings, &parts.sockets);
    let watches = announcer_watches(&plan, &interfaces, &pools, check_socket.as_ref(), &observations);
    let router_socket = parts.sockets.reserve_one();
    let announcer = Announcer::new(
        announcer_settings(settings),
        watchdog.clone(),
        watches,
        parts.sockets,
    );

    let readiness = Readiness::new();
    let mut registry = Registry::default();
    let prefixed_registry = role_registry(&mut registry, S::ROLE, &announcer);
    let proxy_health = parts.proxy_health.subscribe();
    let (ask_api, api_asks) = mpsc::channel(STATE_REQUESTS);
    // From the protocol task to the source: the live peers, and those that timed out.
    let members = watch::Sender::default();
    let silent_peers = watch::Sender::default();
    // From the source to the protocol task. `routing` is the state of the BGP sessions, and `stances` says whether
    // this node would keep, yield or refuse each control plane VIP.
    let (steered_services, steered_services_watch) = watch::channel(Arc::default());
    let (routing, routing_watch) = watch::channel(None);
    let (stances, stances_watch) = watch::channel(Default::default());
    let (gateways, gateways_watch) = watch::channel(Default::default());
    let (pods, pods_watch) = watch::channel(Arc::default());
    // Both sides write these two, which the source stores across restarts: when the node last froze, and its BGP
    // MED.
    let last_pause = watch::Sender::default();
    let route_metric = watch::Sender::default();
    let ports = SourcePorts {
        steered_services,
        routing,
        stances,
        gateways,
        pods,
        last_pause: last_pause.clone(),
        route_metric: route_metric.clone(),
        cluster: cluster.clone(),
        pool_addresses: pools,
        reports: reports.clone(),
        observations: observations.clone(),
        state_requests: api_asks,
        interfaces: interfaces_watch.clone(),
        router_socket,
        plan: plan.subscribe(),
        answering: announcer.answering(),
        members: members.clone(),
        silent_peers: silent_peers.clone(),
        handover_delay: parts.handover_delay,
        proxy_health: parts.proxy_health,
        stopping: parts.stopping,
        finish: parts.finish,
    };
    let source = source.start(ports, &readiness, prefixed_registry);

    let (ask_protocol, protocol_asks) = mpsc::channel(STATE_REQUESTS);
    let protocol = protocol::Ports {
        keys: parts.keys,
        state_file: parts.state_file,
        detection: settings.detection,
        role: S::ROLE,
        watchdog,
        timer: parts.timer,
        addresses: gossip_addresses(settings, parts.bound),
        cluster,
        interfaces: interfaces_watch,
        plan,
        answering: announcer.answering(),
        unserved: announcer.unserved(),
        observed_hosts: announcer.observed_hosts(),
        handovers: announcer.handovers(),
        proxy_health,
        kernel_probes,
        check_socket,
        steered_services: steered_services_watch,
        routing: routing_watch,
        stances: stances_watch,
        gateways: gateways_watch,
        pods: pods_watch,
        last_pause,
        route_metric,
        reports,
        observations,
        members,
        silent_peers,
        state_requests: protocol_asks,
        guards: ProtocolGuards::new(&readiness),
        metrics: ProtocolMetrics::register(prefixed_registry),
        shutdown: parts.shutdown,
    };

    let state = debug_state_handler(settings, ask_protocol, ask_api);
    let servers = http_servers(parts.admin, parts.metrics, readiness, registry, state);
    Components {
        protocol,
        announcer,
        interfaces,
        api: ApiTask { source, servers },
    }
}

fn gossip_addresses(settings: &Settings, bound: SocketAddr) -> Addresses {
    Addresses {
        node: settings.node.clone(),
        bound,
        advertise: settings.gossip_advertise,
        node_ip: settings.node_ip,
        seeds: settings.seeds.clone(),
    }
}

fn open_check_socket(settings: &Settings, sockets: &SocketPool) -> Option<CheckSocket> {
    if settings.checks_addresses {
        CheckSocket::open(sockets)
    } else {
        None
    }
}

fn announcer_watches(
    plan: &watch::Sender<Arc<Plan>>,
    interfaces: &watch::Sender<Option<Arc<Interfaces>>>,
    pool_addresses: &watch::Sender<Arc<AddressSet>>,
    check_socket: Option<&CheckSocket>,
    observations: &Mailbox<Observations>,
) -> Watches {
    Watches {
        plan: plan.subscribe(),
        interfaces: interfaces.subscribe(),
        pool_addresses: pool_addresses.subscribe(),
        dhcp: check_socket.map(CheckSocket::dhcp),
        unresolved: check_socket
            .map_or_else(|| watch::Sender::default().subscribe(), CheckSocket::unresolved),
        observations: observations.clone(),
    }
}

fn announcer_settings(settings: &Settings) -> announcer::Settings {
    announcer::Settings {
        pacing: settings.pacing,
        answers_pings: settings.answers_pings,
        seed: entropy::random(),
    }
}

/// Returns the sub-registry with the role's metric prefix. For Services, also registers the announcer's counters.
fn role_registry<'a>(registry: &'a mut Registry, role: Role, announcer: &Announcer) -> &'a mut Registry {
    match role {
        Role::Services => {
            registry.register_collector(Box::new(announcer.metrics()));
            registry.sub_registry_with_prefix("ferrolb_speaker")
        }
        Role::ControlPlane => registry.sub_registry_with_prefix(control_plane::METRICS_PREFIX),
    }
}

/// The admin server with all pages, and the optional server that has only the metrics.
fn http_servers(
    admin: TcpListener,
    metrics: Option<TcpListener>,
    readiness: Readiness,
    registry: Registry,
    state: StateSource,
) -> Vec<(&'static str, TcpListener, Pages)> {
    let pages = Pages {
        readiness: Some(readiness),
        registry: Arc::new(registry),
        state: Some(state),
    };
    let metrics_only = Pages {
        readiness: None,
        registry: Arc::clone(&pages.registry),
        state: None,
    };
    let mut servers = vec![("admin server", admin, pages)];
    if let Some(listener) = metrics {
        servers.push(("metrics server", listener, metrics_only));
    }
    servers
}

/// Builds `/debug/state` from the replies of both threads.
fn debug_state_handler(
    settings: &Settings,
    protocol: mpsc::Sender<Ask>,
    api: mpsc::Sender<Ask>,
) -> StateSource {
    let node = settings.node.clone();
    Arc::new(move || {
        let node = node.clone();
        let protocol = protocol.clone();
        let api = api.clone();
        Box::pin(async move {
            let (mut state, api) = tokio::join!(ask(protocol), ask(api));
            if let Some(state) = state.as_object_mut() {
                state.insert("node".to_owned(), json!(node));
                state.insert("version".to_owned(), json!(ferrolb_runtime::VERSION));
                state.insert("api".to_owned(), api);
            }
            state
        })
    })
}

async fn ask(thread: mpsc::Sender<Ask>) -> Value {
    let (sender, answer) = oneshot::channel();
    // A thread that has exited is shown as null.
    if thread.send(sender).await.is_err() {
        return Value::Null;
    }
    answer.await.unwrap_or_default()
}

#[cfg(test)]
mod tests;
