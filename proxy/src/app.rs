//! The proxy's startup and event loop.
//!
//! The loop drives one [`Datapath`] per IP family. It feeds watch events into the [`Cluster`], does periodic work on
//! every [`TICK`], and *syncs* after a change: it computes and installs the nftables rules, and updates the report in
//! the proxy's Lease.
//!
//! For example, n2 loses power. The [`Prober`], a thread that sends liveness probes to the other nodes, wakes the loop.
//! The loop syncs at once, so that new connections avoid n2's pods. When Kubernetes later removes those endpoints, the
//! watch event causes another sync.

mod args;
mod lease;
mod validation;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Details, RESTART_NOTICE, Report};
use ferrolb_runtime::admin::{self, Pages};
use ferrolb_runtime::readiness::{Guard, Readiness};
use ferrolb_runtime::supervisor::Supervisor;
use ferrolb_runtime::watch::WatchMetrics;
use ferrolb_runtime::{client, clock, logging, memory, rollout, shutdown};
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, sleep_until};
use tracing::{error, info};

pub(crate) use self::args::Args;
use self::lease::State;
pub(crate) use self::validation::validate;
use crate::cluster::uninstall::is_uninstalled;
use crate::cluster::{self, Cluster, Event};
use crate::datapath::Datapath;
use crate::datapath::Metrics;
use crate::health::TICK;
use crate::health::peers::{Prober, Targets};
use crate::kernel::{Bypass, Kernel, ReplyRouting};

/// After a sync, cluster changes wait for its duration times this factor, which limits the time spent in syncs.
/// A change of a peer's state never waits.
const PAUSE_FACTOR: u32 = 4;

/// The longest such wait. A sync can be slow for reasons that do not recur, as when the kernel loads its modules.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Runs until a signal arrives. The rules stay in the kernel for the next process.
pub(crate) async fn run(args: Args) -> Result<()> {
    logging::init(&args.log)?;
    // In a rolling update, wait for the pod that this one replaces. A signal ends the wait early.
    let has_old_pod_exited = rollout::standby(args.admin.admin_bind).await?;
    if !has_old_pod_exited {
        return Ok(());
    }
    info!(
        event = "starting",
        node = args.node_name,
        version = ferrolb_runtime::VERSION,
        "Starting"
    );
    // Keep the executable in memory, so that a failover does not wait for the disk.
    memory::lock_code();
    let shutdown = shutdown::on_signals().context("installing signal handlers")?;
    let client = client::connect(&args.client).await?;
    let readiness = Readiness::new();
    let mut registry = Registry::with_prefix("ferrolb_proxy");
    let metrics = Metrics::register(&mut registry);
    let (reports, reports_receiver) = watch::channel(None);
    let config = args.config();
    let watches_work = watch::Sender::new(false);
    let prober =
        Prober::start(args.probe_port, args.probe_interval(), config.grace).context("starting the prober")?;
    let datapath = |family| open_datapath(family, &args, metrics.clone(), &prober);
    let reply_routing = |family| ReplyRouting::open(family).context("cannot open a netlink socket");
    let mut proxy = Proxy {
        node: &args.node_name,
        events: cluster::watch::start(
            &client,
            &args.client.namespace,
            &readiness,
            &WatchMetrics::register(&mut registry),
            watches_work.subscribe(),
        ),
        watches_work,
        cluster: Cluster::default(),
        datapaths: [datapath(Family::V4)?, datapath(Family::V6)?],
        prober,
        reply_routing: [reply_routing(Family::V4)?, reply_routing(Family::V6)?],
        metrics: metrics.clone(),
        reports,
        readiness: readiness.clone(),
        rules_readiness: readiness.guard("first sync"),
        fallback_readiness: readiness.guard("fallback"),
    };
    // Even the first answer of `/readyz` needs the restart notice, or a starting speaker would take it for a fault.
    proxy.publish_health();
    let mut supervisor = serve(&args, registry, readiness).await?;
    let leases = kube::Api::namespaced(client.clone(), &args.client.namespace);
    supervisor.spawn(
        "report",
        lease::publish(leases, args.node_name.clone(), reports_receiver),
    );
    tokio::select! {
        result = supervisor.run(&shutdown) => result?,
        result = proxy.run() => result?,
    }
    remove_routes_if_uninstalled(&mut proxy.reply_routing, client, &args.client.namespace).await?;
    info!(event = "stopped", "Stopped");
    Ok(())
}

/// Removes the routes that send a pool's replies through its own gateway, if FerroLB is being uninstalled. Unlike the
/// steering rules, these routes do not expire.
async fn remove_routes_if_uninstalled(
    reply_routing: &mut [ReplyRouting],
    client: kube::Client,
    namespace: &str,
) -> Result<()> {
    if reply_routing.iter().any(ReplyRouting::is_installed) {
        if is_uninstalled(client, namespace).await {
            return reply_routing.iter_mut().try_for_each(ReplyRouting::remove);
        }
        info!(
            event = "routes_kept",
            "Keeping the routes to the pools' gateways for the next process"
        );
    }
    Ok(())
}

fn open_datapath(family: Family, args: &Args, metrics: Metrics, prober: &Prober) -> Result<Datapath<Kernel>> {
    let bypass = args
        .bypass_directory()
        .map(|directory| Bypass::new(family, directory, args.probe_port));
    let kernel = Kernel::open(family, prober.peers.clone(), bypass)
        .context("cannot open a netfilter socket; the kernel needs nf_tables")?;
    Ok(Datapath::new(
        family,
        args.config(),
        kernel,
        metrics,
        clock::boottime(),
    ))
}

/// Starts the HTTP servers for `/readyz` and `/metrics`.
async fn serve(args: &Args, registry: Registry, readiness: Readiness) -> Result<Supervisor> {
    let mut supervisor = Supervisor::new();
    let metrics = Pages {
        registry: Arc::new(registry),
        readiness: None,
        state: None,
    };
    let all = Pages {
        readiness: Some(readiness),
        ..metrics.clone()
    };
    let listener = admin::bind(args.admin.admin_bind, "--admin-bind").await?;
    supervisor.spawn("admin server", admin::serve(listener, all));
    if let Some(address) = args.metrics_bind {
        match admin::bind(address, "--metrics-bind").await {
            Ok(listener) => supervisor.spawn("metrics server", admin::serve(listener, metrics)),
            Err(error) => {
                error!(event = "metrics_bind_failed", %error, "Running without the metrics listener");
            }
        }
    }
    Ok(supervisor)
}

struct Proxy<'a> {
    node: &'a str,
    events: mpsc::Receiver<Event>,
    cluster: Cluster,
    /// Publishes whether the watches work, for the task that tests the API server while they fail.
    watches_work: watch::Sender<bool>,
    prober: Prober,
    /// The state machines of IPv4 and IPv6.
    datapaths: [Datapath<Kernel>; 2],
    /// The routes to the pools' gateways, for IPv4 and IPv6.
    reply_routing: [ReplyRouting; 2],
    metrics: Metrics,
    /// The contents of the Lease, for the task that writes it.
    reports: watch::Sender<Option<State>>,
    readiness: Readiness,
    /// The `/readyz` check that passes while the rules are up to date.
    rules_readiness: Guard,
    /// The `/readyz` check that fails if even kube-proxy cannot serve clients through this node. The kubelet's probe
    /// excludes it, because a fault of the node must not hold up a rollout.
    fallback_readiness: Guard,
}

impl Proxy<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut maintenance = interval(TICK);
        let mut needs_sync = false;
        let mut paused_until = Instant::now();
        loop {
            // The first two branches go on to the sync below.
            tokio::select! {
                biased;
                changed = self.prober.peers.changed() => changed.context("the prober exited")?,
                () = sleep_until(paused_until), if needs_sync => {}
                _ = maintenance.tick() => {
                    needs_sync |= self.maintain();
                    // On a starved node this can outlast the interval, and would then block everything else.
                    maintenance.reset();
                    continue;
                }
                event = self.events.recv() => {
                    needs_sync |= self.cluster.absorb(event.context("the watches exited")?);
                    continue;
                }
            }
            let started = Instant::now();
            self.sync();
            let pause = MAX_PAUSE.min(started.elapsed() * PAUSE_FACTOR);
            needs_sync = false;
            paused_until = Instant::now() + pause;
        }
    }

    /// Does the periodic work, and returns whether a sync is needed.
    fn maintain(&mut self) -> bool {
        let mut needs_sync = false;
        for ((datapath, reply_routing), family) in self
            .datapaths
            .iter_mut()
            .zip(&mut self.reply_routing)
            .zip(Family::ALL)
        {
            needs_sync |= datapath.tick(&self.cluster, clock::boottime());
            if let Some(wanted) = self.cluster.gateways(family) {
                needs_sync |= reply_routing.update(clock::boottime(), datapath.host(), &wanted);
            } else {
                // The pools are not listed yet, so keep the routes of the previous process.
                reply_routing.repair_inherited();
            }
        }
        self.publish_health();
        needs_sync
    }

    /// Tells the prober, and through `/readyz` the speaker, whether this node can serve.
    fn publish_health(&self) {
        let cluster = &self.cluster;
        let datapaths = || self.datapaths.iter();
        self.prober.targets.send_replace(Targets {
            nodes: datapaths().flat_map(|datapath| datapath.peers(cluster)).collect(),
            // The rules outlive the proxy. Proxy heartbeats show them, here and on the peers, that it still runs.
            heartbeats: datapaths()
                .filter_map(|datapath| datapath.heartbeat(cluster))
                .collect(),
            watches_work: cluster.watches_work(),
            at: clock::boottime(),
        });
        self.watches_work.send_replace(cluster.watches_work());
        let fallback_fault = datapaths().find_map(Datapath::fallback_fault);
        // A restart fails `/readyz`, which paces the rollout. The notice keeps the speaker from moving the VIPs.
        let is_restarting = fallback_fault.is_none() && datapaths().any(Datapath::is_restarting);
        self.readiness
            .notice("restart", is_restarting.then(|| RESTART_NOTICE.to_owned()));
        match fallback_fault {
            Some(reason) => self.fallback_readiness.missing(reason),
            None => self.fallback_readiness.ready(),
        }
        match datapaths().find_map(Datapath::unready) {
            Some(reason) => self.rules_readiness.missing(reason),
            // The report for the Lease exists only once both IP families have synced.
            None if self.reports.borrow().is_some() => self.rules_readiness.ready(),
            None => {}
        }
    }

    fn sync(&mut self) {
        let peers = self.prober.peers.borrow_and_update().clone();
        for (datapath, family) in self.datapaths.iter_mut().zip(Family::ALL) {
            let started = Instant::now();
            let has_applied_rules = datapath.sync(&self.cluster, peers.clone(), clock::boottime());
            if has_applied_rules {
                let elapsed = started.elapsed();
                info!(
                    event = "rules_applied",
                    family = family.as_str(),
                    services = self.cluster.count_services(family),
                    elapsed_ms = elapsed.as_micros() as f64 / 1e3,
                    "Applied rules"
                );
                self.metrics.applied(elapsed);
            }
        }
        self.publish_report();
        self.publish_health();
    }

    /// Passes the reports on to the Lease, once both IP families have one.
    fn publish_report(&self) {
        let [
            Some((ipv4_report, mut ipv4_details)),
            Some((ipv6_report, mut ipv6_details)),
        ] = self.datapaths.each_ref().map(Datapath::report)
        else {
            return;
        };
        let [ipv4_routing, ipv6_routing] = &self.reply_routing;
        ipv4_details.unused_gateways = ipv4_routing.unused();
        ipv6_details.unused_gateways = ipv6_routing.unused();
        let state = State {
            report: Report::new(ipv4_report, ipv6_report),
            details: Details::new(ipv4_details, ipv6_details),
            node_uid: self.cluster.node_uid(self.node).map(str::to_owned),
        };
        self.reports.send_if_modified(|published| {
            let has_changed = published.as_ref() != Some(&state);
            *published = Some(state);
            has_changed
        });
    }
}
