//! Reports timed-out peers at once, so that the controller can mark the pods of a dead node as not ready.
//!
//! The NodeState's field `gossip.missing` is too slow for that: it is delayed, and shares a rate limit with the
//! other fields. This list is therefore an annotation on the NodeState, with a writer of its own.

use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_crds::node_state::{NodeState, SILENT_PEERS};
use ferrolb_runtime::backoff::Backoff;
use ferrolb_runtime::error::{ApiError, Reason};
use ferrolb_runtime::latest;
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::writer::{RESYNC_INTERVAL, warn};
use crate::observations::SilentPeers;
use crate::wait::with_timeout;

/// Minimum time between writes, which limits those that a flapping peer causes.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps the annotation equal to `peers`. Runs until dropped.
pub(super) async fn publish(api: Api<NodeState>, node: String, mut peers: watch::Receiver<SilentPeers>) {
    let mut backoff = Backoff::new();
    let mut logged = None;
    loop {
        match sync(&api, &node, &mut peers).await {
            Ok(()) => {
                backoff.reset();
                logged = None;
                sleep(MIN_INTERVAL).await;
                let _due = timeout(RESYNC_INTERVAL, latest::changed(&mut peers)).await;
            }
            Err(error) => {
                // The main writer may not have created the NodeState yet, or may have just changed it.
                let is_expected = matches!(error.reason, Reason::NotFound | Reason::Conflict);
                if !is_expected && logged != Some(error.reason) {
                    logged = Some(error.reason);
                    warn(&error);
                }
                sleep(error.wait.unwrap_or_default() + backoff.next_wait()).await;
            }
        }
    }
}

async fn sync(
    api: &Api<NodeState>,
    node: &str,
    peers: &mut watch::Receiver<SilentPeers>,
) -> Result<(), ApiError> {
    let mut object = with_timeout(api.get(node)).await?;
    // The list is read only now, because a silent peer may have returned during a slow request.
    let names = Vec::from_iter(peers.borrow_and_update().iter().map(NodeName::as_str)).join(",");
    let stored = object
        .annotations_mut()
        .insert(SILENT_PEERS.to_owned(), names.clone());
    if stored.unwrap_or_default() != names {
        with_timeout(api.replace(node, &PostParams::default(), &object)).await?;
    }
    Ok(())
}
