//! The status, reason and message of the Datapath condition.

use ferrolb_core::reason::Reason;
use ferrolb_crds::datapath::{ANNOTATION, CONDITION, Cause, MASQUERADED_BY_DEFAULT, Step};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// Where a Service's new connections go, ordered from best to worst. A Service reports the worst path of its VIPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Path {
    Direct,
    Masquerade,
    /// The proxy's report was truncated, and may have omitted the Service.
    Unknown,
    KubeProxy,
}

impl Path {
    pub(super) const fn of(reason: Reason) -> Self {
        match reason {
            Reason::Direct => Self::Direct,
            Reason::Masqueraded => Self::Masquerade,
            Reason::ReportTruncated => Self::Unknown,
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

/// The Datapath condition that a Service should have.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) reason: Reason,
    /// The precise cause. It differs from `reason` only for traffic that an obstacle or a pin has masqueraded, whose
    /// reason is always `Masqueraded`.
    pub(super) cause: Reason,
    pub(super) message: String,
}

impl Verdict {
    /// The message ends with the fix for the cause.
    fn new(reason: Reason, cause: Reason, text: &str) -> Self {
        Self {
            reason,
            cause,
            message: format!("{text}. {}", cause.fix()).trim_end().to_owned(),
        }
    }

    pub(super) fn direct() -> Self {
        let text = "ferrolb-proxy steers connections to the nodes of the pods";
        Self::new(Reason::Direct, Reason::Direct, text)
    }

    /// The verdict for a Service that is masqueraded because of the proxy's settings, not because of an obstacle.
    pub(super) fn masqueraded_by_default() -> Self {
        Self {
            reason: Reason::Masqueraded,
            cause: Reason::Masqueraded,
            message: format!(
                "ferrolb-proxy steers and masquerades new connections, {MASQUERADED_BY_DEFAULT}. As with kube-proxy, \
                 pods see the client's address only under externalTrafficPolicy: Local"
            ),
        }
    }

    pub(super) fn truncated() -> Self {
        let text = "Too many Services are off the direct path for the proxy to list them all";
        Self::new(Reason::ReportTruncated, Reason::ReportTruncated, text)
    }

    pub(super) fn kube_proxy(reason: Reason, explanation: &str) -> Self {
        let handler = match reason {
            Reason::EbpfDatapath => "The network plugin",
            _ => "kube-proxy",
        };
        let text = format!("{handler} handles new connections because {explanation}");
        Self::new(reason, reason, &text)
    }

    /// Rewords a verdict for a node where Cilium replaces kube-proxy.
    pub(super) fn beside_cilium(mut self) -> Self {
        if self.reason == Reason::Pinned {
            let text = format!(
                "Cilium handles new connections because the annotation {ANNOTATION} is kube-proxy, or masquerade, which datapath.cilium rules out"
            );
            return Self::new(self.reason, self.cause, &text);
        }
        if let Some(rest) = self.message.strip_prefix("kube-proxy ") {
            self.message = format!("Cilium {rest}");
        }
        self
    }

    /// The verdict for the path that the proxy reports, which it calls a step.
    pub(super) fn at_step(step: Step, cause: Cause, explanation: &str) -> Self {
        let cause = cause.reason();
        match step {
            Step::Direct => Self::direct(),
            Step::Masquerade => Self::new(
                Reason::Masqueraded,
                cause,
                &format!(
                    "ferrolb-proxy steers and masquerades new connections ({cause}), which hides the client's address from pods, because {explanation}"
                ),
            ),
            _ => Self::kube_proxy(cause, explanation),
        }
    }

    pub(super) fn path(&self) -> Path {
        Path::of(self.reason)
    }

    /// Whether the Service's current condition, `written`, already says the same.
    pub(super) fn is_written(&self, written: Option<&Condition>) -> bool {
        written.is_some_and(|written| {
            written.status == self.path().status()
                && written.reason == self.reason.as_str()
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
            reason: self.reason.as_str().into(),
            message: self.message,
            last_transition_time: same_status
                .map_or(now, |written| &written.last_transition_time)
                .clone(),
            observed_generation: written.and_then(|written| written.observed_generation),
        })
    }
}
