//! The status, reason and message of the Datapath condition.

use ferrolb_core::reason::Reason;
use ferrolb_crds::datapath::{CONDITION, Cause, MASQUERADED, Step};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

pub(super) const DIRECT: &str = Reason::Direct.as_str();
pub(super) const DISABLED: &str = Reason::Disabled.as_str();
pub(super) const NO_ENDPOINTS: &str = Reason::NoEndpoints.as_str();
pub(super) const PROXY_NOT_RUNNING: &str = Reason::ProxyNotRunning.as_str();
pub(super) const REPORT_TRUNCATED: &str = Reason::ReportTruncated.as_str();

/// Where a Service's new connections go. Of a Service's VIPs, the one with the greatest path decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    Direct,
    Masquerade,
    Unknown,
    KubeProxy,
}

impl Path {
    pub(super) fn of(reason: &str) -> Self {
        match reason {
            DIRECT => Self::Direct,
            MASQUERADED => Self::Masquerade,
            REPORT_TRUNCATED => Self::Unknown,
            _ => Self::KubeProxy,
        }
    }

    const fn status(self) -> &'static str {
        match self {
            Self::Direct | Self::Masquerade => "True",
            Self::Unknown => "Unknown",
            Self::KubeProxy => "False",
        }
    }
}

#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) reason: &'static str,
    /// The same as `reason`, except on the masquerade step, whose causes share one reason.
    pub(super) cause: &'static str,
    pub(super) message: String,
}

impl Verdict {
    fn new(reason: &'static str, message: String) -> Self {
        Self {
            reason,
            cause: reason,
            message,
        }
    }

    pub(super) fn direct() -> Self {
        let message = "ferrolb-proxy steers connections to the nodes of the pods.";
        Self::new(DIRECT, message.into())
    }

    pub(super) fn truncated() -> Self {
        let message = "Too many Services are off the direct path for the proxy to list them all.";
        Self::new(REPORT_TRUNCATED, message.into())
    }

    pub(super) fn kube_proxy(reason: &'static str, explanation: &str) -> Self {
        let message = format!("kube-proxy handles new connections because {explanation}.");
        Self::new(reason, message)
    }

    pub(super) fn at_step(step: Step, cause: Cause, explanation: &str) -> Self {
        let cause = cause.as_str();
        match step {
            Step::Direct => Self::direct(),
            Step::Masquerade => Self {
                reason: MASQUERADED,
                cause,
                message: format!(
                    "ferrolb-proxy steers and masquerades new connections ({cause}), which hides the client's address from pods, because {explanation}."
                ),
            },
            _ => Self::kube_proxy(cause, explanation),
        }
    }

    pub(super) fn path(&self) -> Path {
        Path::of(self.reason)
    }

    pub(super) fn is_written(&self, written: Option<&Condition>) -> bool {
        written.is_some_and(|written| {
            written.status == self.path().status()
                && written.reason == self.reason
                && written.message == self.message
        })
    }

    /// The condition to write, unless it is written already.
    pub(super) fn update(self, written: Option<&Condition>, now: &Time) -> Option<Condition> {
        if self.is_written(written) {
            return None;
        }
        let status = self.path().status();
        let same_status = written.filter(|written| written.status == status);
        Some(Condition {
            type_: CONDITION.into(),
            status: status.into(),
            reason: self.reason.into(),
            message: self.message,
            last_transition_time: same_status
                .map_or(now, |written| &written.last_transition_time)
                .clone(),
            observed_generation: written.and_then(|written| written.observed_generation),
        })
    }
}
