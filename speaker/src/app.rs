//! Startup and shutdown: opens privileged resources, drops privileges and runs two threads.
//!
//! ```text
//!  main thread: protocol runtime   gossip, membership, ownership, netlink, announcer, signals
//!  "api" thread: api runtime       source of cluster state, admin server
//! ```
//!
//! The API thread starts a third thread once there is a BGP peer. If the protocol or the API thread ends
//! unexpectedly, the process exits: a partly failed speaker that still answers is worse than a restart.
//!
//! The cluster source supplies the VIPs and nodes: from the API server for Services, or from flags for the control
//! plane VIP.
//!
//! Shutdown uses three signals in sequence. SIGTERM triggers `stopping`. `shutdown` follows after the *handover
//! delay*, in which a control plane VIP's requests can finish, and makes the protocol thread hand its VIPs over. Then
//! `finish` tells the source to complete its writes and end.
//!
//! [Glossary](ferrolb_core::glossary): cluster source.

use std::ffi::OsString;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ferrolb_core::membership::Keys;
use ferrolb_core::wire::gossip::{ETHER_TYPE_CONTROL_PLANE, ETHER_TYPE_GOSSIP};
use ferrolb_runtime::admin;
use ferrolb_runtime::latest;
use ferrolb_runtime::logging;
use ferrolb_runtime::rollout::{self, OldPod};
use ferrolb_runtime::shutdown::{self, Shutdown};
use ferrolb_runtime::supervisor::Supervisor;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

mod wiring;

use crate::api::ApiSource;
use crate::args::Args;
use crate::command_line::CommandLine;
use crate::frames::Frames;
use crate::gossip::BoundGossip;
use crate::key_file::KeyFile;
use crate::protocol::state_file::StateFile;
use crate::settings::Settings;
use crate::socket::{Listen, SocketPool};
use crate::source::{Role, Source};
use crate::timer::Timer;
use crate::{netlink, privileges, protocol};
use wiring::{ApiTask, Components, Parts, connect};

/// How long to wait for the API thread at shutdown: its flush timeout plus a margin.
const API_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Resources opened before privileges are dropped.
struct Prepared<S> {
    settings: Settings,
    key_file: KeyFile,
    keys: Keys,
    state_file: StateFile,
    gossip: BoundGossip,
    sockets: SocketPool,
    api_runtime: Runtime,
    source: S,
    admin: TcpListener,
    metrics: Option<TcpListener>,
}

/// Runs the speaker until shutdown is requested and its VIPs are handed over.
///
/// # Errors
/// If startup or a vital task fails. The message tells the operator what to fix.
pub fn run(args: Args) -> anyhow::Result<()> {
    run_with(args.into())
}

/// Like [`run`], with the settings that `Args` cannot express: further failover profiles, the state file and the
/// address check.
///
/// # Errors
/// As for [`run`].
pub fn run_with(command_line: CommandLine) -> anyhow::Result<()> {
    let CommandLine {
        args,
        detection,
        state_file,
        checks_addresses,
    } = command_line;
    logging::init(&args.log)?;
    let settings = Settings {
        state_file,
        checks_addresses,
        ..Settings::new(&args, detection)
    };
    // In a rollout, wait until the pod that this one replaces has exited. A signal cancels the start.
    let should_start = runtime()?.block_on(rollout::standby(settings.admin_bind))?;
    if !should_start {
        return Ok(());
    }
    run_source(settings, ApiSource::new(&args, detection, checks_addresses))
}

/// Rehearses the start with this command line, while the pod that this one replaces still serves. Sends no packet to
/// the network.
///
/// # Errors
/// If the speaker could not start once the old pod has exited.
pub fn validate(arguments: Vec<OsString>) -> anyhow::Result<()> {
    let Some(old_pod) = runtime()?.block_on(rollout::running_old_pod()) else {
        return Ok(());
    };
    let CommandLine {
        args,
        detection,
        checks_addresses,
        ..
    } = CommandLine::parse(arguments)?;
    logging::init(&args.log)?;
    let mut settings = Settings {
        // The kernel takes many milliseconds to close each packet socket.
        max_interfaces: 1,
        // The speaker also starts without this listener.
        metrics_bind: None,
        ..Settings::new(&args, detection)
    };
    avoid_ports_of(&old_pod, &mut settings);
    prepare(settings, ApiSource::new(&args, detection, checks_addresses))?;
    privileges::drop_all()?;
    Ok(())
}

/// Replaces each port that the old pod will release with 0, so that the kernel picks a free one.
fn avoid_ports_of(old_pod: &OldPod, settings: &mut Settings) {
    if settings.admin_bind.port() == old_pod.admin_port() {
        settings.admin_bind.set_port(0);
    }
    let gossip = settings.gossip_bind;
    let is_taken = BoundGossip::bind(gossip).is_err_and(|error| error.is_taken());
    let has_changed = old_pod
        .port_of("--gossip-bind")
        .is_some_and(|port| port != gossip.port());
    if is_taken && !has_changed {
        settings.gossip_bind.set_port(0);
    }
}

/// Like [`run`], with any source of cluster state. `open_source` runs before privileges are dropped.
pub(crate) fn run_source<S: Source>(
    settings: Settings,
    open_source: impl Future<Output = anyhow::Result<S>>,
) -> anyhow::Result<()> {
    let prepared = prepare(settings, open_source)?;
    // Lock the program's code in RAM. This needs `IPC_LOCK`, which is dropped next.
    ferrolb_runtime::memory::lock_code();
    // Must precede the first thread, which would keep its privileges.
    let dropped = match S::ROLE {
        Role::Services => privileges::drop_all()?,
        Role::ControlPlane => privileges::keep_net_admin()?,
    };
    tracing::info!(
        event = "starting",
        node = %prepared.settings.node,
        version = ferrolb_runtime::VERSION,
        privileges = ?dropped,
        "Starting"
    );
    let protocol_runtime = runtime()?;
    // Descriptors opened from here on register with this runtime.
    let _context = protocol_runtime.enter();
    let stopping = shutdown::on_signals().context("installing signal handlers")?;
    protocol_runtime.block_on(start(prepared, stopping)?)
}

fn prepare<S: Source>(
    settings: Settings,
    open_source: impl Future<Output = anyhow::Result<S>>,
) -> anyhow::Result<Prepared<S>> {
    let (key_file, keys) = KeyFile::read(settings.key_file.clone(), &settings.key_advice)?;
    // Open the packet sockets for all future interfaces now, while the process has the privilege. `listens` are the
    // kinds of socket that each interface needs.
    let listens = Listen::needed(settings.answers_pings, settings.checks_addresses);
    let sockets = SocketPool::open_for(settings.max_interfaces, listens.count())?;
    let gossip = BoundGossip::bind(settings.gossip_bind)?;
    // This runtime starts no threads, so it can exist before privileges are dropped. Credentials are read now
    // because they may be readable only by root.
    let api_runtime = runtime()?;
    let (source, admin, metrics) = api_runtime.block_on(async {
        let admin = admin::bind(settings.admin_bind, "--admin-bind").await?;
        let metrics = bind_metrics(&settings).await?;
        let source = open_source.await?;
        anyhow::Ok((source, admin, metrics))
    })?;
    Ok(Prepared {
        state_file: settings
            .state_file
            .as_deref()
            .map(StateFile::open)
            .unwrap_or_default(),
        settings,
        key_file,
        keys,
        gossip,
        sockets,
        api_runtime,
        source,
        admin,
        metrics,
    })
}

/// Binds the optional metrics listener. Whether its address is available differs from node to node,
/// which is no reason to stop announcing. Only a clash with `--admin-bind` is fatal.
async fn bind_metrics(settings: &Settings) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = settings.metrics_bind else {
        return Ok(None);
    };
    match admin::bind(address, "--metrics-bind").await {
        Err(error) if address != settings.admin_bind => {
            tracing::error!(event = "metrics_bind_failed", %error, "Running without the metrics listener");
            Ok(None)
        }
        result => Ok(Some(result?)),
    }
}

fn runtime() -> anyhow::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .context("starting the asynchronous runtime")
}

/// Opens the remaining resources and starts the API thread. Returns the future for the protocol thread.
fn start<S: Source>(
    prepared: Prepared<S>,
    stopping: Shutdown,
) -> anyhow::Result<impl Future<Output = anyhow::Result<()>>> {
    let Prepared {
        state_file,
        settings,
        key_file,
        keys,
        gossip,
        sockets,
        api_runtime,
        source,
        admin,
        metrics,
    } = prepared;
    let bound = gossip
        .local_address()
        .context("reading the gossip socket's address")?;
    let gossip = gossip.listen().context("registering the gossip socket")?;
    let ether_type = match S::ROLE {
        Role::Services => ETHER_TYPE_GOSSIP,
        Role::ControlPlane => ETHER_TYPE_CONTROL_PLANE,
    };
    let handover_delay = watch::Sender::new(S::ROLE.handover_delay());
    let frames = Frames::listen_as(ether_type, &sockets).context("binding the Ethernet gossip socket")?;
    let (key_sender, keys) = watch::channel(keys);
    let proxy_health = watch::Sender::default();
    let (finish, finish_requested) = shutdown::channel();
    let parts = Parts {
        bound,
        keys,
        state_file,
        proxy_health: proxy_health.clone(),
        sockets,
        admin,
        metrics,
        timer: Timer::new().context("registering the timer")?,
        shutdown: delayed(stopping.clone(), handover_delay.subscribe()),
        stopping,
        handover_delay,
        finish: finish_requested,
    };
    // Create the components and the channels between them.
    let Components {
        protocol,
        announcer,
        interfaces,
        api,
    } = connect(&settings, parts, source);

    let (ended, mut api_ended) = oneshot::channel();
    thread::Builder::new()
        .name("api".to_owned())
        .spawn(move || {
            let result = api_runtime.block_on(run_api_thread(api));
            // The receiver is gone if the process is already exiting.
            let _closed = ended.send(result);
        })
        .context("starting the API thread")?;

    Ok(async move {
        // These tasks must keep running through the handover, so their supervisor gets no shutdown request.
        let (_never, unrequested) = shutdown::channel();
        let mut supervisor = Supervisor::new();
        // An empty `match` marks a task that never returns.
        supervisor.spawn(
            "key file",
            async move { match key_file.follow(key_sender).await {} },
        );
        let checks_health = settings.proxy_health_url.is_some();
        let mut health = proxy_health.subscribe();
        if let Some(url) = settings.proxy_health_url {
            supervisor.spawn(
                "proxy health",
                async move { match url.follow(proxy_health).await {} },
            );
        }
        supervisor.spawn("netlink", async move {
            // The election starts once it has the interfaces, so withhold them until the first health result. A node
            // that has just booted would otherwise count as healthy, and could take VIPs that it cannot serve. Gossip
            // runs meanwhile, so that the peers keep waiting for this speaker.
            if checks_health {
                latest::changed(&mut health).await;
            }
            match netlink::run(interfaces).await {}
        });
        supervisor.spawn("announcer", async move { match announcer.run().await {} });
        // A separate task, so that each datagram does not also poll the futures below.
        let protocol = tokio::spawn(protocol::run(gossip, frames, protocol));
        tokio::select! {
            ended = protocol => ended?,
            ended = supervisor.run(&unrequested) => ended?,
            result = &mut api_ended => return Err(api_failure(result)),
        }
        finish.request();
        if timeout(API_STOP_TIMEOUT, api_ended).await.is_err() {
            tracing::warn!(
                event = "api_shutdown_timed_out",
                "Timed out waiting for the API thread to stop"
            );
        }
        tracing::info!(event = "stopped", "Stopped");
        Ok(())
    })
}

/// Returns a shutdown signal that follows `request` after a delay. The delay is read when the request arrives.
fn delayed(request: Shutdown, delay: watch::Receiver<Duration>) -> Shutdown {
    let (trigger, later) = shutdown::channel();
    tokio::spawn(async move {
        request.requested().await;
        let delay = *delay.borrow();
        if !delay.is_zero() {
            sleep(delay).await;
        }
        trigger.request();
    });
    later
}

/// Runs the API thread until the source ends or a server fails.
async fn run_api_thread(task: ApiTask) -> anyhow::Result<()> {
    let ApiTask { source, servers } = task;
    let (_never, unrequested) = shutdown::channel();
    let mut supervisor = Supervisor::new();
    for (name, listener, pages) in servers {
        supervisor.spawn(name, admin::serve(listener, pages));
    }
    tokio::select! {
        () = source => Ok(()),
        ended = supervisor.run(&unrequested) => Ok(ended?),
    }
}

fn api_failure(result: Result<anyhow::Result<()>, oneshot::error::RecvError>) -> anyhow::Error {
    match result {
        Ok(Err(error)) => error,
        Ok(Ok(())) | Err(_) => anyhow!("the API thread exited unexpectedly; this is a bug in FerroLB"),
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_core::membership::Detection;
    use ferrolb_core::ownership::Timing;

    use super::*;

    const DAEMON_SET: &str = include_str!("../../charts/ferrolb/templates/speaker/daemonset.yaml");

    #[tokio::test]
    async fn occupied_metrics_port_is_not_fatal() {
        let other = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let flag = format!("--metrics-bind={}", other.local_addr().expect("an address"));
        let args = clap::Parser::parse_from(["speaker", "--node-name=n1", "--gossip-key-file=key", &flag]);
        let settings = Settings::new(&args, Detection::default());
        assert!(bind_metrics(&settings).await.expect("no fatal error").is_none());
    }

    #[test]
    fn chart_grace_period_is_twice_the_shutdown_time() {
        let mut words = DAEMON_SET.split_whitespace();
        words.find(|word| *word == "terminationGracePeriodSeconds:");
        let seconds = words.next().expect("the chart says how long the kubelet waits");
        let grace = Duration::from_secs(seconds.parse().expect("a number of seconds"));
        let end = crate::bgp::HANDOVER_DELAY + Timing::default().drain + API_STOP_TIMEOUT;
        // Twice, because a drain begins late on a node where everything is being stopped.
        assert!(
            grace >= 2 * end,
            "the kubelet kills after {grace:?}, the end takes {end:?}"
        );
    }
}
