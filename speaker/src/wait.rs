//! Waiting with a deadline.

use std::time::Duration;

use ferrolb_runtime::error::ApiError;
use tokio::time::{Instant, sleep_until, timeout};

/// The time limit of a whole request, which bounds a slowly streamed response. The client's own timeout covers an
/// unresponsive server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes a request to the API server.
pub(crate) async fn with_timeout<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
    match timeout(REQUEST_TIMEOUT, call).await {
        Ok(answer) => answer.map_err(|error| ApiError::of(&error)),
        Err(_) => Err(ApiError::timed_out()),
    }
}

/// Sleeps until `instant`, or forever if it is `None`.
pub(crate) async fn until(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}
