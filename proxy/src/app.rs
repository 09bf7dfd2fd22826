//! Startup and the event loop.

mod args;
mod lease;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Details, Report};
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
use crate::cluster::uninstall::is_uninstalled;
use crate::cluster::{self, Cluster, Event};
use crate::datapath::Metrics;
use crate::datapath::{Config, Datapath};
use crate::health::TICK;
use crate::health::peers::{Prober, Targets};
use crate::kernel::{Kernel, ReplyRouting};

/// After a sync, changes in the cluster wait so many times as long as it took. Changes of peers never wait.
const PAUSE_FACTOR: u32 = 4;

/// A sync can be slow for reasons that do not recur, as when the kernel loads its modules.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Runs until a signal arrives. The rules stay in the kernel for the next process.
pub(crate) async fn run(args: Args) -> Result<()> {
    logging::init(&args.log)?;
    if !rollout::standby(args.admin.admin_bind).await? {
        return Ok(());
    }
    info!(
        event = "starting",
        node = args.node_name,
        version = ferrolb_runtime::VERSION,
        "Starting"
    );
    memory::lock_code();
    let shutdown = shutdown::on_signals().context("installing signal handlers")?;
    let client = client::connect(&args.client).await?;
    let readiness = Readiness::new();
    let mut registry = Registry::with_prefix("ferrolb_proxy");
    let metrics = Metrics::register(&mut registry);
    let (reports, reported) = watch::channel(None);
    let (config, is_current) = (args.config(), watch::Sender::new(false));
    let prober =
        Prober::start(args.probe_port, args.probe_interval(), config.grace).context("starting the prober")?;
    let datapath = |family| open_datapath(family, config.clone(), metrics.clone(), &prober);
    let replies = |family| ReplyRouting::open(family).context("cannot open a netlink socket");
    let mut proxy = Proxy {
        node: &args.node_name,
        events: cluster::watch::start(
            &client,
            &args.client.namespace,
            &readiness,
            &WatchMetrics::register(&mut registry),
            is_current.subscribe(),
        ),
        is_current,
        cluster: Cluster::default(),
        datapaths: [datapath(Family::V4)?, datapath(Family::V6)?],
        prober,
        replies: [replies(Family::V4)?, replies(Family::V6)?],
        metrics: metrics.clone(),
        reports,
        rules: readiness.guard("first sync"),
        fallback: readiness.guard("fallback"),
    };
    let mut supervisor = serve(&args, registry, readiness).await?;
    let leases = kube::Api::namespaced(client.clone(), &args.client.namespace);
    supervisor.spawn("report", lease::publish(leases, args.node_name.clone(), reported));
    tokio::select! {
        result = supervisor.run(&shutdown) => result?,
        result = proxy.run() => result?,
    }
    leave_routes(&mut proxy.replies, client, &args.client.namespace).await?;
    info!(event = "stopped", "Stopped");
    Ok(())
}

/// Unlike the steering rules, routes cannot expire.
async fn leave_routes(replies: &mut [ReplyRouting], client: kube::Client, namespace: &str) -> Result<()> {
    if replies.iter().any(ReplyRouting::is_installed) {
        if is_uninstalled(client, namespace).await {
            return replies.iter_mut().try_for_each(ReplyRouting::remove);
        }
        info!(
            event = "routes_kept",
            "Keeping the routes to the pools' gateways for the next process"
        );
    }
    Ok(())
}

fn open_datapath(
    family: Family,
    config: Config,
    metrics: Metrics,
    prober: &Prober,
) -> Result<Datapath<Kernel>> {
    let kernel = Kernel::open(family, prober.peers.clone())
        .context("cannot open a netfilter socket; the kernel needs nf_tables")?;
    Ok(Datapath::new(family, config, kernel, metrics, clock::boottime()))
}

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
    is_current: watch::Sender<bool>,
    prober: Prober,
    datapaths: [Datapath<Kernel>; 2],
    replies: [ReplyRouting; 2],
    metrics: Metrics,
    reports: watch::Sender<Option<State>>,
    rules: Guard,
    /// The kubelet's probe excludes this one, because a fault of the node must not hold up a rollout.
    fallback: Guard,
}

impl Proxy<'_> {
    async fn run(&mut self) -> Result<()> {
        let mut maintenance = interval(TICK);
        let (mut needs_sync, mut paused_until) = (false, Instant::now());
        loop {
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
            (needs_sync, paused_until) = (false, Instant::now() + pause);
        }
    }

    fn maintain(&mut self) -> bool {
        let mut needs_sync = false;
        for ((datapath, replies), family) in self.datapaths.iter_mut().zip(&mut self.replies).zip(Family::ALL)
        {
            needs_sync |= datapath.tick(&self.cluster, clock::boottime());
            if let Some(wanted) = self.cluster.gateways(family) {
                needs_sync |= replies.update(clock::boottime(), datapath.host(), &wanted);
            } else {
                replies.repair_inherited();
            }
        }
        self.publish_health();
        needs_sync
    }

    /// Tells the prober, and through `/readyz` the speaker, whether this node can serve.
    fn publish_health(&self) {
        let (cluster, datapaths) = (&self.cluster, || self.datapaths.iter());
        self.prober.targets.send_replace(Targets {
            nodes: datapaths().flat_map(|datapath| datapath.peers(cluster)).collect(),
            heartbeats: datapaths()
                .filter_map(|datapath| datapath.heartbeat(cluster))
                .collect(),
            is_api_current: cluster.is_current(),
            at: clock::boottime(),
        });
        self.is_current.send_replace(cluster.is_current());
        match datapaths().find_map(Datapath::fallback_fault) {
            Some(reason) => self.fallback.missing(reason),
            None => self.fallback.ready(),
        }
        match datapaths().find_map(Datapath::unready) {
            Some(reason) => self.rules.missing(reason),
            None if self.reports.borrow().is_some() => self.rules.ready(),
            None => {}
        }
    }

    fn sync(&mut self) {
        let peers = self.prober.peers.borrow_and_update().clone();
        for (datapath, family) in self.datapaths.iter_mut().zip(Family::ALL) {
            let started = Instant::now();
            if datapath.sync(&self.cluster, peers.clone(), clock::boottime()) {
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
        if let [Some(mut ipv4), Some(mut ipv6)] = self.datapaths.each_ref().map(Datapath::report) {
            [ipv4.1.unused_gateways, ipv6.1.unused_gateways] =
                self.replies.each_ref().map(ReplyRouting::unused);
            let state = State {
                report: Report::new(ipv4.0, ipv6.0),
                details: Details::new(ipv4.1, ipv6.1),
                node_uid: self.cluster.node_uid(self.node).map(str::to_owned),
            };
            self.reports
                .send_if_modified(|known| known.replace(state) != *known);
        }
        self.publish_health();
    }
}
