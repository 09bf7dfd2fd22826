//! Lets a DaemonSet on the host network roll with `maxSurge`, which pulls each image while the old pod still
//! serves, and does not wait for nodes that are down.
//!
//! A new pod cannot bind its ports until the old one exits, and Kubernetes deletes the old one only once the new one
//! is ready. To break that deadlock, the new pod passes its readiness probe while it waits in [`standby`]. The probe
//! goes to the *admin port* on the host network, where the old pod still answers it. When that port closes, the
//! waiting pod knows that the old one has exited.
//!
//! Kubernetes thus goes on to the next node before the new pod has shown that it works, and a broken release would
//! reach every node. An init container, [`await_turn`], prevents that. It holds each new pod back until the pods
//! before it in the rollout work.
//!
//! For the same reason, a main container that exits on a bad setting can pass a probe before the kubelet notices the
//! exit. A second init container, `validate`, therefore rehearses the start with the main container's settings.
//!
//! For example:
//!
//! 1. n1's new pod waits, and counts as ready. Kubernetes deletes n1's old pod, and creates a new one on n2.
//! 2. The init container on n2 waits until n1's new pod has replaced the old one and stayed ready.
//! 3. If n1's new pod fails instead, it blocks the rollout, and n2 keeps its old pod.

mod old_pod;
mod turn;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, bail};
use clap::Parser;
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

pub use self::old_pod::OldPod;
use self::turn::{Pod, Pods, Turn, is_ready};
use crate::admin::{self, Pages};
use crate::args::{ClientArgs, LogArgs};
use crate::readiness::Readiness;
use crate::{client, error, logging, shutdown};

/// The first argument of the init container.
pub const COMMAND: &str = "await-turn";

/// The first arguments of the init container `validate`. An image that cannot validate prints its version and succeeds.
const VALIDATE: [&str; 2] = ["--version", "validate"];

/// The environment variable with the path of the file in which the init container describes the [`OldPod`].
const FILE_VARIABLE: &str = "FERROLB_OLD_POD_FILE";

const API_POLL_INTERVAL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PORT_POLL_INTERVAL: Duration = Duration::from_millis(100);

const NO_RESPONSE: &str = "the API server does not respond";

/// Time for an exiting process to close its other sockets after its admin port.
const EXIT_MARGIN: Duration = Duration::from_millis(200);

/// Waits until the pods on all other Ready nodes serve, if this pod replaces a running one
#[derive(Parser)]
struct Args {
    /// Label selector of the DaemonSet's pods
    #[arg(long)]
    selector: String,
    /// Admin port of this pod
    #[arg(long)]
    admin_port: u16,
    /// Name of this pod
    #[arg(long, env = "FERROLB_POD_NAME")]
    pod_name: String,
    /// File that tells the main container about the old pod
    #[arg(long, env = FILE_VARIABLE)]
    old_pod_file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    log: LogArgs,
}

/// What the init container does after one look at the DaemonSet's pods.
enum Decision {
    Proceed,
    Wait {
        /// The blocker or error to log. `None` while the updated pods only have to stay ready for longer.
        cause: Option<String>,
    },
}

/// Runs the init container. `arguments` start with [`COMMAND`].
///
/// # Errors
/// If the pod lacks credentials or is deleted.
pub async fn await_turn(arguments: impl Iterator<Item = OsString>) -> Result<()> {
    let args = Args::parse_from(arguments);
    logging::init(&args.log)?;
    let shutdown = shutdown::on_signals()?;
    let client = client::connect(&args.client).await?;
    let old_pod = tokio::select! {
        old_pod = poll_until_turn(&client, &args) => old_pod,
        () = shutdown.requested() => bail!("stopped before this pod's turn"),
    };
    if let Some(old_pod) = old_pod {
        let path = &args.old_pod_file;
        old_pod
            .write(path)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Waits until this pod may replace the old one, or no old pod listens on this node. Returns the old pod,
/// if there is one.
async fn poll_until_turn(client: &Client, args: &Args) -> Option<OldPod> {
    let mut turn = Turn::default();
    let mut old_pod = None;
    let old_port = |old_pod: Option<&OldPod>| old_pod.map_or(args.admin_port, OldPod::admin_port);
    let mut logged = None;
    loop {
        let has_old_pod = is_listening(old_port(old_pod.as_ref())).await;
        let round = async {
            let pods = list_pods(client, args).await?;
            old_pod = pods.predecessor().and_then(Pod::to_old_pod);
            decide(client, &pods, &mut turn).await
        };
        let result = if has_old_pod {
            round.await
        } else {
            // A node without a running pod must not wait long for the API server.
            timeout(API_POLL_INTERVAL, round)
                .await
                .context(NO_RESPONSE)
                .flatten()
        };
        let blocker = match result {
            Ok(Decision::Proceed) => return old_pod,
            Ok(Decision::Wait { cause }) => cause,
            Err(error) => {
                // The other pods may fail unseen during the error, so their time of being ready starts over.
                turn = Turn::default();
                Some(error::chain(error.as_ref()))
            }
        };
        // If no old pod serves this node, waiting would only prolong the node's outage.
        if !is_listening(old_port(old_pod.as_ref())).await {
            return old_pod;
        }
        if let Some(cause) = &blocker
            && blocker != logged
        {
            info!(
                event = "rollout_waiting",
                cause, "Leaving this node to its old pod"
            );
        }
        logged = blocker;
        sleep(API_POLL_INTERVAL).await;
    }
}

async fn decide(client: &Client, pods: &Pods, turn: &mut Turn) -> Result<Decision> {
    // Waiting is useful only while an old pod keeps serving this node.
    if pods.predecessor().is_none_or(|old| old.is_terminating) {
        return Ok(Decision::Proceed);
    }
    let blocker = find_blocker(client, pods).await?;
    // Proceed once there has been no blocker for a while. The first updated pod skips that wait.
    if turn.has_come(Instant::now(), pods, blocker.is_some()) {
        return Ok(Decision::Proceed);
    }
    Ok(Decision::Wait { cause: blocker })
}

async fn list_pods(client: &Client, args: &Args) -> Result<Pods> {
    let path = format!("/api/v1/namespaces/{}/pods", args.client.namespace);
    let listed = list(client, &path, &ListParams::default().labels(&args.selector)).await?;
    Pods::new(&args.pod_name, listed.iter().map(Pod::new)).context("--selector does not match this pod")
}

/// Describes a pod that holds up the rollout.
async fn find_blocker(client: &Client, pods: &Pods) -> Result<Option<String>> {
    for (pod, blocker) in pods.blockers() {
        // Ignore a pod on a NotReady node, unless it was just taking over: the new version may have broken the
        // node.
        if blocker.applies_on_unready_node() || is_node_ready(client, &pod.node).await? {
            return Ok(Some(format!(
                "pod {} on node {} {}",
                pod.name,
                pod.node,
                blocker.as_str()
            )));
        }
    }
    Ok(None)
}

async fn is_node_ready(client: &Client, node: &str) -> Result<bool> {
    let named = ListParams::default().fields(&format!("metadata.name={node}"));
    let nodes = list(client, "/api/v1/nodes", &named).await?;
    Ok(nodes.iter().any(is_ready))
}

/// Lists objects as plain JSON, because typed pods would link the deserializers of a whole pod spec.
async fn list(client: &Client, path: &str, params: &ListParams) -> Result<Vec<Value>> {
    let response = client.request(Request::new(path).list(params)?);
    let mut list: Value = timeout(REQUEST_TIMEOUT, response).await.context(NO_RESPONSE)??;
    match list.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => Ok(items),
        _ => Ok(Vec::new()),
    }
}

/// The command line of the main container, if this process is the init container `validate`.
pub fn arguments_to_validate() -> Option<Vec<OsString>> {
    let mut arguments = env::args_os();
    let program = arguments.next()?;
    if !arguments.by_ref().take(VALIDATE.len()).eq(VALIDATE) {
        return None;
    }
    Some([program].into_iter().chain(arguments).collect())
}

/// The pod that this one replaces, if it still runs. Otherwise validation protects nothing, and the main container
/// reports its own errors.
pub async fn running_old_pod() -> Option<OldPod> {
    let path = env::var_os(FILE_VARIABLE)?;
    let old_pod = OldPod::read(path.as_ref())?;
    is_listening(old_pod.admin_port).await.then_some(old_pod)
}

/// Waits until the pod that this one replaces has exited. Returns false if a signal came first.
///
/// # Errors
/// If `admin_bind` is a new address, and unavailable.
pub async fn standby(admin_bind: SocketAddr) -> Result<bool> {
    let Some(path) = env::var_os(FILE_VARIABLE) else {
        return Ok(true);
    };
    let Some(OldPod { admin_port: port, .. }) = OldPod::read(path.as_ref()) else {
        return Ok(true);
    };
    if is_listening(port).await {
        info!(event = "standby", port, "Waiting for this node's old pod to exit");
        let shutdown = shutdown::on_signals()?;
        tokio::select! {
            result = await_exit(port, admin_bind) => result?,
            () = shutdown.requested() => return Ok(false),
        }
    }
    // The file survives a restart of this container, which would then wait for the old port again. If the update
    // changed the admin port, an unrelated program may have the old one by then, so remove the file. Otherwise keep
    // it, because a listener on that port is another pod of this DaemonSet.
    if port != admin_bind.port()
        && let Err(error) = fs::remove_file(path)
    {
        warn!(event = "old_pod_file_kept", %error, "Cannot remove the old pod's file");
    }
    Ok(true)
}

/// Waits until the old pod has closed its ports, and meanwhile makes sure that this pod's probes succeed.
async fn await_exit(old_port: u16, admin_bind: SocketAddr) -> Result<()> {
    // The old pod answers the kubelet's probes, unless the update changes their port.
    let mut server = JoinSet::new();
    if old_port != admin_bind.port() {
        let pages = Pages {
            readiness: Some(Readiness::new()),
            registry: Arc::default(),
            state: None,
        };
        server.spawn(admin::serve(
            admin::bind(admin_bind, "--admin-bind").await?,
            pages,
        ));
    }
    while is_listening(old_port).await {
        sleep(PORT_POLL_INTERVAL).await;
    }
    server.shutdown().await;
    sleep(EXIT_MARGIN).await;
    Ok(())
}

/// Whether a process listens on a loopback port. Only a refused connection means no, because connecting to a stalled
/// process with a full backlog times out.
async fn is_listening(port: u16) -> bool {
    let result = timeout(
        PORT_POLL_INTERVAL,
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)),
    )
    .await;
    !matches!(result, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
