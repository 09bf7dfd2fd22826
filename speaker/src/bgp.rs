//! Advertises VIPs by BGP. The BGP thread has one task and connection per router. The `cluster` module runs on the API
//! thread and sends it snapshots.
//!
//! ```text
//!  API thread ------- Snapshot ---------------+
//!  protocol thread -- Members, Answering, ----+--> peer task <--> router
//!                     Interfaces                       |
//!  API thread <------ Statuses ------------------------+
//!  protocol thread <- Routing -------------------------+
//! ```
//!
//! All channels keep only their latest value, so no other thread ever waits for a router.
//!
//! For example, a new BGPPeer selects this node. The next snapshot lists it, so [`run`] starts a task, which
//! connects to the router and sends a route for each VIP. When a Service with policy Local loses its last pod here,
//! a later snapshot makes the task withdraw that route.
//!
//! A *snapshot* is the BGP configuration and the cluster state at one moment, and its *targets* are the routers that
//! select this node.

mod bfd;
mod cluster;
mod connection;
mod detector;
mod dial;
mod inputs;
mod metrics;
mod password;
mod peer;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::{io, panic, thread};

use ferrolb_core::time::Time;
use ferrolb_runtime::{clock, latest};
use tokio::runtime::Builder;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinSet, LocalSet};

use self::bfd::Bfd;
#[cfg(test)]
pub(crate) use self::cluster::HANDOVER_DELAY;
pub(crate) use self::cluster::{Bgp, Objects, Sessions};
pub(crate) use self::dial::PROBE_PORT;
pub(crate) use self::inputs::{Credentials, Inputs, Snapshot, Target};
pub(crate) use self::metrics::BgpMetrics;
pub(crate) use self::password::Password;
use self::status::Reporter;
#[cfg(test)]
pub(crate) use self::status::Status;
pub(crate) use self::status::{Statuses, error_of};

/// Starts the thread. It ends once [`Inputs::stopping`] is requested and the sessions are closed, which resolves the
/// returned receiver.
pub(crate) fn start(
    inputs: Inputs,
    statuses: watch::Sender<Statuses>,
    metrics: BgpMetrics,
) -> io::Result<oneshot::Receiver<()>> {
    let (ended, has_ended) = oneshot::channel();
    thread::Builder::new().name("bgp".to_owned()).spawn(move || {
        // The runtime is built on this thread, because dropping it inside the API thread's runtime would panic.
        match Builder::new_current_thread().enable_io().enable_time().build() {
            Ok(runtime) => LocalSet::new().block_on(&runtime, run(inputs, statuses, metrics)),
            Err(error) => log_failed_start(&error),
        }
        // The receiver is gone if the process is already exiting.
        let _closed = ended.send(());
    })?;
    Ok(has_ended)
}

pub(crate) fn log_failed_start(error: &io::Error) {
    tracing::error!(event = "bgp_start_failed", %error, "Failed to start the BGP thread; retrying");
}

/// Starts a task for each new peer. A task ends by itself when its peer is gone.
async fn run(mut inputs: Inputs, statuses: watch::Sender<Statuses>, metrics: BgpMetrics) {
    let stopping = inputs.stopping.clone();
    while !stopping.is_requested() && !inputs.is_complete() {
        inputs.changed().await;
    }
    let bfd = Bfd::new();
    let mut tasks = JoinSet::new();
    let mut running = BTreeSet::new();
    let mut status_changes = statuses.subscribe();
    while !stopping.is_requested() {
        // Summarize the sessions for the protocol thread, which tells the other speakers.
        inputs.publish_routing(&statuses.borrow().clone());
        let names: Vec<_> = inputs
            .snapshot
            .borrow_and_update()
            .targets
            .keys()
            .cloned()
            .collect();
        for name in names {
            if !running.insert(name.clone()) {
                continue;
            }
            let reporter = Reporter::new(name.clone(), statuses.clone(), metrics.clone());
            let inputs = inputs.clone();
            let bfd = bfd.clone();
            tasks.spawn_local(async move {
                peer::run(&name, inputs, reporter, &bfd).await;
                name
            });
        }
        tokio::select! {
            () = stopping.requested() => {}
            () = latest::changed(&mut inputs.snapshot) => {}
            () = latest::changed(&mut inputs.steered_services) => {}
            () = latest::changed(&mut status_changes) => {}
            Some(ended) = tasks.join_next() => {
                // No task is aborted, so an error is a panic.
                let name = ended.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()));
                running.remove(&name);
            }
        }
    }
    tasks.join_all().await;
}

fn now() -> Time {
    Time::from_origin(clock::boottime())
}
