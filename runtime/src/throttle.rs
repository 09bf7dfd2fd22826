//! Client middleware that preserves the `Retry-After` header of HTTP 429 responses.
//!
//! kube discards the headers of error responses, so a 429 is converted to [`Throttled`] before kube sees it.

use std::time::Duration;

use hyper::{Response, StatusCode, header};
use thiserror::Error;
use tower::BoxError;

/// The delay without a `Retry-After` header, as in other Kubernetes clients.
const DEFAULT_DELAY: Duration = Duration::from_secs(1);

/// Caps the delay, so that a proxy cannot stall FerroLB for an hour.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// The API server throttled the request, which had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("throttled by the API server")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Throttled {
    /// The `Retry-After` header, if present.
    pub retry_after: Option<Duration>,
}

/// Converts a 429 response to a [`Throttled`] error.
pub(crate) fn intercept<B>(response: Result<Response<B>, BoxError>) -> Result<Response<B>, BoxError> {
    let response = response?;
    if response.status() != StatusCode::TOO_MANY_REQUESTS {
        return Ok(response);
    }
    let value = response.headers().get(header::RETRY_AFTER);
    // Ignore the date form: Kubernetes never sends it, and clocks may differ.
    let seconds = value.and_then(|value| value.to_str().ok()?.trim().parse().ok());
    Err(Throttled {
        retry_after: seconds.map(Duration::from_secs),
    }
    .into())
}

impl Throttled {
    /// The delay before a retry, with the default and the cap applied.
    pub fn wait(self) -> Duration {
        self.retry_after.unwrap_or(DEFAULT_DELAY).min(MAX_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intercepted(code: u16, retry_after: Option<&str>) -> Option<Throttled> {
        let mut response = Response::builder().status(code);
        if let Some(text) = retry_after {
            response = response.header("Retry-After", text);
        }
        let error = intercept(Ok(response.body(()).expect("an answer"))).err()?;
        Some(*error.downcast_ref().expect("the error of this module"))
    }

    #[test]
    fn converts_only_429_and_parses_retry_after() {
        let after = |seconds| Throttled {
            retry_after: Some(Duration::from_secs(seconds)),
        };
        let unstated = Throttled { retry_after: None };
        assert_eq!(intercepted(429, Some("7")), Some(after(7)));
        assert_eq!(intercepted(429, Some(" 0 ")), Some(after(0)));
        assert_eq!(
            intercepted(429, Some("Wed, 21 Oct 2026 07:28:00 GMT")),
            Some(unstated)
        );
        assert_eq!(intercepted(429, None), Some(unstated));
        assert_eq!(intercepted(503, Some("7")), None, "a 503 has an unknown outcome");
        assert_eq!(intercepted(200, None), None);
    }

    #[test]
    fn retry_after_has_a_default_and_a_cap() {
        let wait = |retry_after: Option<u64>| {
            let retry_after = retry_after.map(Duration::from_secs);
            Throttled { retry_after }.wait().as_secs()
        };
        assert_eq!([wait(None), wait(Some(7)), wait(Some(3600))], [1, 7, 10]);
    }
}
