//! Classifies failed API requests and formats errors for operators.

use std::error::Error;
use std::time::Duration;

use kube::core::Status;
use kube::runtime::watcher;

use crate::throttle::Throttled;

/// A failed API request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{sentence}")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ApiError {
    /// The category, used as a metric label and log field.
    pub reason: Reason,
    /// The message, with the fix if one is known.
    pub sentence: String,
    /// The retry delay that the API server requested.
    pub wait: Option<Duration>,
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Reason {
    /// No response: connection refused or reset, timeout, or TLS failure.
    Unreachable,
    /// 401.
    Unauthorized,
    /// 403.
    Forbidden,
    /// 404.
    NotFound,
    /// 409, also when the object exists already.
    Conflict,
    /// 410, or a resource version that the API server does not know. Requires a relist.
    Stale,
    /// 400 or 422: the object failed validation.
    Invalid,
    /// 429. The request had no effect.
    Throttled,
    /// 5xx: busy or starting.
    Busy,
    /// An invalid response, or any other status.
    Unexpected,
}

impl Reason {
    /// The stable reason code.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "Unreachable",
            Self::Unauthorized => "Unauthorized",
            Self::Forbidden => "Forbidden",
            Self::NotFound => "NotFound",
            Self::Conflict => "Conflict",
            Self::Stale => "Stale",
            Self::Invalid => "Invalid",
            Self::Throttled => "Throttled",
            Self::Busy => "Busy",
            Self::Unexpected => "Unexpected",
        }
    }

    /// Whether the request may have taken effect despite the error.
    pub const fn is_outcome_unknown(self) -> bool {
        matches!(self, Self::Unreachable | Self::Busy | Self::Unexpected)
    }
}

impl ApiError {
    /// Classifies a client error.
    pub fn of(error: &kube::Error) -> Self {
        if let kube::Error::Api(status) = error {
            return Self::of_status(status);
        }
        if let kube::Error::Service(inner) = error {
            if let Some(throttled) = inner.downcast_ref() {
                return Self::throttled(*throttled);
            }
            if let Some(classified) = inner.downcast_ref::<Self>() {
                return classified.clone();
            }
        }
        let cause = root_cause(error);
        match error {
            kube::Error::SerdeError(_) | kube::Error::FromUtf8(_) => Self::new(
                Reason::Unexpected,
                format!("invalid response from the API server: {cause}"),
            ),
            kube::Error::Auth(_) => Self::new(
                Reason::Unauthorized,
                format!(
                    "the credentials cannot be used: {cause}; check the kubeconfig or the ServiceAccount token"
                ),
            ),
            // The remaining variants are transport failures.
            _ => Self::new(
                Reason::Unreachable,
                format!("the API server cannot be reached: {cause}"),
            ),
        }
    }

    /// Classifies an error status from the API server.
    pub fn of_status(status: &Status) -> Self {
        let message = &status.message;
        // After an etcd restore, a resource version from before it causes a 504 with this message.
        let is_from_the_future = status.message.contains("Too large resource version");
        let (reason, sentence) = match status.code {
            401 => (
                Reason::Unauthorized,
                "the API server rejected the credentials; check the kubeconfig or the ServiceAccount token"
                    .to_owned(),
            ),
            403 => (
                Reason::Forbidden,
                format!(
                    "{message}; grant this permission to FerroLB's ServiceAccount, as the Helm chart does"
                ),
            ),
            404 => (Reason::NotFound, message.clone()),
            409 => (Reason::Conflict, message.clone()),
            410 => (Reason::Stale, message.clone()),
            504 if is_from_the_future => (Reason::Stale, message.clone()),
            400 | 422 => (Reason::Invalid, message.clone()),
            // Only in a watch event. The `throttle` middleware handles 429 responses.
            429 => return Self::throttled(retry_after(status)),
            500..=599 => (
                Reason::Busy,
                format!(
                    "the API server is busy or starting (HTTP {}): {message}",
                    status.code
                ),
            ),
            code => (
                Reason::Unexpected,
                format!("the API server returned HTTP {code}: {message}"),
            ),
        };
        Self::new(reason, sentence)
    }

    pub(crate) fn of_watcher(error: &watcher::Error) -> Self {
        match error {
            watcher::Error::InitialListFailed(error)
            | watcher::Error::WatchStartFailed(error)
            | watcher::Error::WatchFailed(error) => Self::of(error),
            watcher::Error::WatchError(status) => Self::of_status(status),
            watcher::Error::NoResourceVersion => Self::new(
                Reason::Unexpected,
                "the API server's response has no resource version".to_owned(),
            ),
        }
    }

    /// The error for a request that timed out.
    pub fn timed_out() -> Self {
        Self::new(
            Reason::Unreachable,
            "the request to the API server timed out".to_owned(),
        )
    }

    pub(crate) const fn new(reason: Reason, sentence: String) -> Self {
        Self {
            reason,
            sentence,
            wait: None,
        }
    }

    fn throttled(throttled: Throttled) -> Self {
        Self {
            reason: Reason::Throttled,
            sentence: format!("{throttled} (HTTP 429)"),
            wait: Some(throttled.wait()),
        }
    }
}

fn retry_after(status: &Status) -> Throttled {
    let details = status.details.as_ref();
    let seconds = details.map_or(0, |details| details.retry_after_seconds);
    Throttled {
        retry_after: (seconds > 0).then(|| Duration::from_secs(seconds.into())),
    }
}

/// Formats an error and its causes on one line, omitting repeated text.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}

/// The innermost error. Its wrappers add no information.
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Layer {
        text: &'static str,
        source: Option<Box<Layer>>,
    }

    fn mk_error(texts: &[&'static str]) -> Layer {
        let (text, rest) = texts.split_first().expect("at least one layer");
        let source = (!rest.is_empty()).then(|| Box::new(mk_error(rest)));
        Layer { text, source }
    }

    #[test]
    fn chain_omits_repeated_causes() {
        let error = mk_error(&["cannot listen: in use; choose another", "in use", "os error 98"]);
        assert_eq!(
            chain(&error),
            "cannot listen: in use; choose another: os error 98"
        );
    }

    fn mk_status(code: u16, message: &str) -> Status {
        serde_json::from_value(serde_json::json!({
            "status": "Failure", "message": message, "reason": "", "code": code,
        }))
        .expect("a status")
    }

    #[test]
    fn classifies_status_codes() {
        let cases = [
            (401, "Unauthorized", Reason::Unauthorized),
            (403, "services is forbidden", Reason::Forbidden),
            (404, "not found", Reason::NotFound),
            (409, "already exists", Reason::Conflict),
            (410, "too old resource version", Reason::Stale),
            (504, "Too large resource version: 9, current: 3", Reason::Stale),
            (504, "timeout", Reason::Busy),
            (422, "is invalid", Reason::Invalid),
            (429, "too many requests", Reason::Throttled),
            (503, "starting", Reason::Busy),
            (418, "teapot", Reason::Unexpected),
        ];
        for (code, message, reason) in cases {
            assert_eq!(
                ApiError::of_status(&mk_status(code, message)).reason,
                reason,
                "{code} {message}"
            );
        }
    }

    #[test]
    fn connection_error_includes_root_cause() {
        let cause = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "connection refused");
        let error = ApiError::of(&kube::Error::Service(Box::new(cause)));
        assert_eq!(error.reason, Reason::Unreachable);
        assert_eq!(
            error.sentence,
            "the API server cannot be reached: connection refused"
        );
    }
}
