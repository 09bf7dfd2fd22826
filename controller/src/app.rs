//! Starts the controller's tasks and stops them in order.
//!
//! Startup binds the admin port, loads credentials and spawns all tasks at once; each waits for its own
//! prerequisites. On SIGTERM the reconciler finishes its in-flight requests, and only then is the Lease
//! released.
//!
//! The central task is the reconciler, which allocates addresses. For example, when a user creates a Service, the
//! watch of Services sends it to the reconciler as an update. If this replica holds the Lease, the reconciler creates
//! a claim and writes the Service's status. Other tasks report problems, publish Events and keep the Secret with the
//! speakers' gossip key in existence. The supervisor ends the process if any task exits early.

use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::allocator::Options;
use ferrolb_crds::annotation::{check_keys, check_service};
use ferrolb_crds::control_plane;
use ferrolb_crds::convert::claim::NamedClaim;
use ferrolb_crds::pool::AddressPool;
use ferrolb_runtime::admin::{self, Pages, StateSource};
use ferrolb_runtime::lease::{self, Elector, Leadership};
use ferrolb_runtime::parsed::Unreadable;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::shutdown::{self, Shutdown, ShutdownTrigger};
use ferrolb_runtime::supervisor::Supervisor;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow, follow_partly};
use ferrolb_runtime::{VERSION, client, clock};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Service};
use kube::api::Api;
use kube::core::PartialObjectMeta;
use kube::{Client, Resource, ResourceExt};
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::annotations::Reporter;
use crate::args::{Args, CommandLine};
use crate::bgp::{BgpChange, BgpWatches};
use crate::datapath::{DatapathReporter, LeftoverConditions};
use crate::events::{self, EventQueue};
use crate::executor::Executor;
use crate::gossip_secret::Keeper;
use crate::metrics::Metrics;
use crate::project::Classes;
use crate::reconciler::update::{CachedClaim, CachedNode, CachedPool, CachedService, Update};
use crate::reconciler::{INBOX, PodChange, PrefixFollower, Reconciler, StateRequest, UnannouncedReporter};
use crate::rollouts::Rollouts;
use crate::speakers::Speakers;
use crate::{checks, withdrawal};

/// The Lease's name.
const LEASE: &str = "ferrolb-controller";

/// The advice to give when the CRDs are missing.
const NOT_INSTALLED: &str =
    "install the CustomResourceDefinitions with `helm install` or `kubectl apply -f charts/ferrolb/crds`";

/// Total time allowed for stopping the reconciler and releasing the Lease.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops a task and waits for it to exit.
struct StopHandle {
    trigger: ShutdownTrigger,
    ended: oneshot::Receiver<()>,
}

/// Like [`run_with`], with the defaults of the flags that are not in [`Args`].
///
/// # Errors
/// If startup fails in a way that retrying cannot fix, or a supervised task exits.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let command_line = CommandLine {
        args,
        watch_control_plane: true,
        withdraw_endpoints: Vec::new(),
    };
    run_with(command_line).await
}

/// Runs the controller until SIGTERM or SIGINT.
///
/// # Errors
/// If startup fails in a way that retrying cannot fix, or a supervised task exits.
pub async fn run_with(command_line: CommandLine) -> anyhow::Result<()> {
    let args = command_line.args;
    let shutdown = shutdown::on_signals()?;
    warn_of_repeated_classes(&args);
    let listener = admin::bind(args.admin.admin_bind, "--admin-bind").await?;
    let client = client::connect(&args.client).await?;
    let identity = identity();
    log_start(&args, &identity);

    let mut registry = Registry::with_prefix("ferrolb_controller");
    let watch_metrics = WatchMetrics::register(&mut registry);
    let metrics = Metrics::register(&mut registry);
    let (events, publisher) = events::channel(identity.clone(), &mut registry);
    let readiness = Readiness::new();
    let mut supervisor = Supervisor::new();

    let (leadership, lease_task) = start_election(&args, &client, identity, &mut supervisor);
    let (updates, inbox) = mpsc::channel(INBOX);
    let (state_sender, state_requests) = mpsc::channel(1);
    let classes = handled_classes(&args);
    // Writes each Service's Datapath condition or, with the datapath disabled, removes leftover ones.
    let datapath = DatapathReporter {
        client: client.clone(),
        namespace: args.client.namespace.clone(),
        leadership: leadership.clone(),
        events: events.clone(),
        is_enabled: args.datapath,
        leftovers: LeftoverConditions::default(),
    };
    let mut watches = Watches {
        supervisor: &mut supervisor,
        client: &client,
        readiness: &readiness,
        metrics: &watch_metrics,
        updates: &updates,
        leadership: &leadership,
        events: &events,
    };
    watches.start(classes.clone(), datapath.leftovers.clone());
    let pods = if command_line.watch_control_plane {
        Some(watch_control_plane(watches.supervisor, &client, &watch_metrics))
    } else {
        None
    };
    let bgp = watch_bgp(watches.supervisor, &client, &args, &watch_metrics);
    watches.start_monitoring(&args.client.namespace, &mut registry);
    watches.start_withdrawal(command_line.withdraw_endpoints);

    // Keeps the Secret with the speakers' gossip key in existence.
    let keeper = Keeper {
        client: client.clone(),
        namespace: args.client.namespace.clone(),
        name: args.gossip_secret.clone(),
        watch_metrics: watch_metrics.clone(),
        metrics: metrics.clone(),
        events: events.clone(),
    };
    let keeper_task = spawn_stoppable(&mut supervisor, "gossip secret", |stop| {
        keep_gossip_secret(keeper, stop)
    });
    let reconciler = Reconciler {
        options: Options {
            service_finalizer: args.service_finalizer,
        },
        inbox,
        questions: state_requests,
        leadership: leadership.clone(),
        executor: Executor::new(client.clone(), classes),
        notices: events.clone(),
        metrics,
    };
    let announce_timeout = Duration::from_secs(args.announce_timeout);
    // The reconciler polls these two: one reports VIPs that no node announces, and the other updates the IPv6
    // prefixes of the pools with `followPrefix`.
    let unannounced = UnannouncedReporter::new(client.clone(), announce_timeout);
    let prefixes = PrefixFollower::new(client.clone(), watch_metrics.clone());
    let reconciler_task = spawn_stoppable(&mut supervisor, "reconciler", |stop| {
        infallible(reconciler.run_with(Some(unannounced), Some(prefixes), pods, Some(bgp), stop))
    });

    supervisor.spawn("datapath conditions", infallible(datapath.run()));
    supervisor.spawn("events", infallible(publisher.run(client.clone())));
    let speakers = Speakers {
        client: client.clone(),
        namespace: args.client.namespace.clone(),
        metrics: watch_metrics,
        readiness: readiness.clone(),
        notices: events,
        leadership,
    };
    supervisor.spawn(
        "watch of the speakers' DaemonSet",
        infallible(speakers.run_with(updates, args.expect_daemonset)),
    );
    let pages = Pages {
        readiness: Some(readiness),
        registry: Arc::new(registry),
        state: Some(debug_state_handler(state_sender)),
    };
    supervisor.spawn("admin server", admin::serve(listener, pages));

    supervisor.run(&shutdown).await?;
    stop_tasks(reconciler_task, lease_task, keeper_task).await;
    info!(event = "stopped", "Stopped");
    Ok(())
}

fn handled_classes(args: &Args) -> Classes {
    Classes {
        handled: args.load_balancer_classes.iter().cloned().collect(),
        handle_unset: args.handle_unset_class,
    }
}

fn warn_of_repeated_classes(args: &Args) {
    for class in args.repeated_classes() {
        warn!(
            event = "duplicate_class",
            class, "Class is given more than once in --load-balancer-class"
        );
    }
}

fn log_start(args: &Args, identity: &str) {
    info!(
        event = "starting",
        version = VERSION,
        identity,
        namespace = args.client.namespace,
        classes = args.load_balancer_classes.join(","),
        handle_unset_class = args.handle_unset_class,
        "Starting"
    );
}

/// Stops the reconciler and then releases the Lease, while the keeper of the gossip Secret stops in parallel.
async fn stop_tasks(reconciler_task: StopHandle, lease_task: StopHandle, keeper_task: StopHandle) {
    let stop = async {
        reconciler_task.stop().await;
        lease_task.stop().await;
    };
    // The kubelet would kill a hung process anyway. The Lease then expires.
    let _ = timeout(SHUTDOWN_TIMEOUT, async { tokio::join!(keeper_task.stop(), stop) }).await;
}

/// The dependencies that the watch tasks share.
struct Watches<'a> {
    supervisor: &'a mut Supervisor,
    client: &'a Client,
    readiness: &'a Readiness,
    metrics: &'a WatchMetrics,
    /// The channel to the reconciler.
    updates: &'a mpsc::Sender<Update>,
    leadership: &'a Leadership,
    events: &'a EventQueue,
}

impl Watches<'_> {
    /// Starts the watches that allocation and readiness wait for.
    ///
    /// Each watch reduces its objects to the needed fields with `project`, turns each change into an [`Update`] with
    /// `wrap`, and sends it to the reconciler. On the way, `reporter` collects warnings about ignored annotations,
    /// and `pruning` makes it forget deleted objects.
    fn start(&mut self, classes: Classes, leftovers: LeftoverConditions) {
        let watch = self.watch("list of Services").fields("spec.type=LoadBalancer");
        let reporter = self.start_annotation_reporter();
        let wrap = reporter.clone().pruning(Update::Service);
        let project = move |object: Service| {
            // With the datapath disabled, an old Datapath condition wakes the task that removes it.
            leftovers.note_service(&object);
            let cached = CachedService::new(&object, &classes);
            reporter.set(&object, check_service(&object, &cached.known.service));
            cached
        };
        let task = follow(watch, project, wrap, self.updates.clone());
        self.supervisor.spawn("watch of Services", infallible(task));

        let watch = self.watch("list of Namespaces");
        let project = |object: Namespace| object.metadata.labels.unwrap_or_default();
        let task = follow(watch, project, Update::Namespace, self.updates.clone());
        self.supervisor.spawn("watch of Namespaces", infallible(task));

        let watch = self.watch("list of Nodes");
        let reporter = self.start_annotation_reporter();
        let wrap = reporter.clone().pruning(Update::Node);
        let project = move |object: Node| {
            reporter.set(&object, check_keys(&object));
            CachedNode::new(&object)
        };
        let task = follow(watch, project, wrap, self.updates.clone());
        self.supervisor.spawn("watch of Nodes", infallible(task));

        // A pool or claim that fails to parse must not look absent, which could free its addresses. So
        // `follow_partly` passes it to `project_unreadable`, which keeps the readable fields.
        let watch = self.watch("list of AddressPools").when_unknown(NOT_INSTALLED);
        let reporter = self.start_annotation_reporter();
        let wrap = reporter.clone().pruning(Update::Pool);
        let project = move |object: AddressPool| {
            reporter.set(&object, check_keys(&object));
            CachedPool::new(&object)
        };
        let project_unreadable = |object: &Unreadable| Some(CachedPool::unreadable(object));
        let task = follow_partly(watch, project, project_unreadable, wrap, self.updates.clone());
        self.supervisor.spawn("watch of AddressPools", infallible(task));

        let watch = self.watch("list of AddressClaims").when_unknown(NOT_INSTALLED);
        let reporter = self.start_annotation_reporter();
        let wrap = reporter.clone().pruning(Update::Claim);
        let project = move |NamedClaim(object)| {
            reporter.set(&object, check_keys(&object));
            CachedClaim::new(&object)
        };
        let project_unreadable = |object: &Unreadable| Some(CachedClaim::unreadable(object));
        let task = follow_partly(watch, project, project_unreadable, wrap, self.updates.clone());
        self.supervisor.spawn("watch of AddressClaims", infallible(task));
    }

    /// Starts the watches that report failed address checks and unfinished rollouts.
    fn start_monitoring(&mut self, namespace: &str, registry: &mut Registry) {
        let task = checks::watch(self.client.clone(), namespace.to_owned(), self.updates.clone());
        self.supervisor
            .spawn("watch of the address checks", infallible(task));
        let task = Rollouts::register(registry).run(self.client.clone(), namespace.to_owned());
        self.supervisor.spawn("watch of the rollouts", infallible(task));
    }

    /// Starts the task that marks a dead node's pods not ready, if it is enabled for any namespace.
    fn start_withdrawal(&mut self, namespaces: Vec<String>) {
        if namespaces.is_empty() {
            return;
        }
        let task = withdrawal::run(
            self.client.clone(),
            namespaces,
            self.metrics.clone(),
            self.events.clone(),
        );
        self.supervisor.spawn("endpoint withdrawal", infallible(task));
    }

    /// A cluster-wide watch. Until its first list is complete, `/readyz` fails and names `prerequisite`.
    fn watch<K: Resource<DynamicType = ()>>(&self, prerequisite: &'static str) -> Watch<K> {
        let guard = self.readiness.guard(prerequisite);
        Watch::new(Api::all(self.client.clone()), guard, self.metrics)
    }

    /// Starts the task that reports annotation warnings for one kind.
    fn start_annotation_reporter(&mut self) -> Reporter {
        let reporter = Reporter::default();
        let task = reporter.clone().run(self.leadership.clone(), self.events.clone());
        self.supervisor.spawn("annotation warnings", infallible(task));
        reporter
    }
}

/// Watches the metadata of the pods that announce the control plane VIP.
fn watch_control_plane(
    supervisor: &mut Supervisor,
    client: &Client,
    metrics: &WatchMetrics,
) -> mpsc::Receiver<PodChange> {
    let (sender, changes) = mpsc::channel(8);
    let api = Api::namespaced(client.clone(), control_plane::NAMESPACE);
    // The permission is optional, so this watch gets a throwaway `Readiness`, which `/readyz` does not read.
    let guard = Readiness::new().guard("list of Pods");
    let pods = Watch::new(api, guard, metrics).labels(control_plane::SELECTOR);
    let project = |pod: PartialObjectMeta<Pod>| {
        control_plane::annotated_addresses(pod.annotations()).collect::<Vec<_>>()
    };
    supervisor.spawn(
        "watch of the control plane pods",
        infallible(follow(pods, project, |change| change, sender)),
    );
    changes
}

fn watch_bgp(
    supervisor: &mut Supervisor,
    client: &Client,
    args: &Args,
    metrics: &WatchMetrics,
) -> mpsc::Receiver<BgpChange> {
    let (sender, changes) = mpsc::channel(8);
    let watches = BgpWatches {
        client: client.clone(),
        namespace: args.client.namespace.clone(),
        metrics: metrics.clone(),
    };
    supervisor.spawn("BGP watches", infallible(watches.run(sender)));
    changes
}

/// Starts leader election. If that is disabled, this replica always leads.
fn start_election(
    args: &Args,
    client: &Client,
    identity: String,
    supervisor: &mut Supervisor,
) -> (Leadership, StopHandle) {
    if args.leader_elect {
        let (elector, leadership) = Elector::new(client.clone(), &args.client.namespace, LEASE, identity);
        let elector = elector.with_duration(Duration::from_secs(args.lease_duration));
        (
            leadership,
            spawn_stoppable(supervisor, "lease", |stop| infallible(elector.run(stop))),
        )
    } else {
        let idle = |stop: Shutdown| infallible(async move { stop.requested().await });
        (lease::always(), spawn_stoppable(supervisor, "lease", idle))
    }
}

async fn keep_gossip_secret(keeper: Keeper, stop: Shutdown) -> anyhow::Result<()> {
    // An empty `--gossip-secret` means that the user supplies the Secret, which is then neither read nor written.
    if keeper.name.is_empty() {
        stop.requested().await;
    } else {
        keeper.run(stop).await?;
    }
    Ok(())
}

/// Gives a task that cannot fail the result type that the supervisor expects.
async fn infallible(task: impl Future<Output = ()>) -> anyhow::Result<()> {
    task.await;
    Ok(())
}

/// Spawns a supervised task that can be stopped gracefully.
fn spawn_stoppable<F>(
    supervisor: &mut Supervisor,
    name: &'static str,
    task: impl FnOnce(Shutdown) -> F,
) -> StopHandle
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    let (trigger, stop) = shutdown::channel();
    let (done, ended) = oneshot::channel();
    let task = task(stop);
    supervisor.spawn(name, async move {
        let result = task.await;
        let _ = done.send(());
        result
    });
    StopHandle { trigger, ended }
}

/// Serves `/debug/state` by asking the reconciler.
fn debug_state_handler(state_sender: mpsc::Sender<StateRequest>) -> StateSource {
    Arc::new(move || {
        let state_sender = state_sender.clone();
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            if state_sender.send(sender).await.is_err() {
                return json!({"error": "the reconciler has stopped"});
            }
            receiver.await.unwrap_or(Value::Null)
        })
    })
}

/// A unique, readable Lease holder identity: hostname, PID and start time.
fn identity() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!(
        "{}_{}_{:x}",
        host.trim(),
        std::process::id(),
        clock::wall().as_micros()
    )
}

impl StopHandle {
    async fn stop(self) {
        self.trigger.request();
        // A dropped sender also means that the task has exited.
        let _ended = self.ended.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEPLOYMENT: &str = include_str!("../../charts/ferrolb/templates/controller/deployment.yaml");

    #[test]
    fn chart_grace_period_is_twice_the_shutdown_timeout() {
        let mut words = DEPLOYMENT.split_whitespace();
        words.find(|word| *word == "terminationGracePeriodSeconds:");
        let seconds = words.next().expect("the chart says how long the kubelet waits");
        let grace = Duration::from_secs(seconds.parse().expect("a number of seconds"));
        // Shutdown starts late on a node that is stopping all its pods.
        assert!(
            grace >= 2 * SHUTDOWN_TIMEOUT,
            "the kubelet kills after {grace:?}, shutdown takes {SHUTDOWN_TIMEOUT:?}"
        );
    }
}
