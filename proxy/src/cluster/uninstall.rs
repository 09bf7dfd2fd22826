//! Finds out whether the exiting proxy is being uninstalled or only restarted.

use std::time::Duration;

use ferrolb_runtime::error::{ApiError, Reason};
use k8s_openapi::api::apps::v1::DaemonSet;
use kube::api::{ApiResource, DynamicObject};
use kube::{Api, Client};
use tokio::time::timeout;

const DAEMON_SET: &str = "ferrolb-proxy";

/// The timeout of the request, well within the pod's termination grace period.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the proxy's DaemonSet is gone or being deleted. A denied request counts too, because an uninstall may
/// delete the proxy's ServiceAccount and permissions first.
pub(crate) async fn is_uninstalled(client: Client, namespace: &str) -> bool {
    let kind = ApiResource::erase::<DaemonSet>(&());
    let daemon_sets = Api::<DynamicObject>::namespaced_with(client, namespace, &kind);
    match timeout(TIMEOUT, daemon_sets.get(DAEMON_SET)).await {
        Ok(Ok(object)) => object.metadata.deletion_timestamp.is_some(),
        Ok(Err(error)) => matches!(
            ApiError::of(&error).reason,
            Reason::NotFound | Reason::Unauthorized | Reason::Forbidden
        ),
        Err(_) => false,
    }
}
