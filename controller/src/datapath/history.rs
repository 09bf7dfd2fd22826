//! Decides which changes of a Service's Datapath condition deserve an Event.
//!
//! An Event is due when a Service's step or its cause changes.
//!
//! A [`Verdict`] is the condition's content. For example, a change from `Direct` to `Masqueraded` causes a Warning.
//! If the Service then loses its endpoints and regains them, still masqueraded, there is no Event. The return to
//! `Direct` causes a Normal Event.
//!
//! [Glossary](ferrolb_core::glossary): step.

use std::time::Duration;

use ferrolb_core::reason::Reason;

use super::verdict::{Path, Verdict};

/// How long a proxy may be missing without an Event. It may still be starting after an installation, or after a
/// VIP has moved to a node that just booted.
pub(super) const STARTUP: Duration = Duration::from_secs(60);

/// The reasons that say nothing about which step works. They cause no Event and leave the history as it is.
const NEUTRAL: [Reason; 2] = [Reason::NoEndpoints, Reason::ReportTruncated];

/// The causes that the user has configured. Their Events are not warnings.
const CHOSEN: [Reason; 4] = [
    Reason::Disabled,
    Reason::Masqueraded,
    Reason::Pinned,
    Reason::TopologyHints,
];

/// The last step and cause of one Service. Standby replicas track it too, so a new leader repeats no Event.
pub(super) struct History {
    /// The condition's reason, which determines the step.
    reason: Reason,
    /// Tells apart the causes of masquerading, which share one reason. `None` until the first verdict.
    cause: Option<Reason>,
    no_proxy_since: Option<Duration>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Severity {
    Normal,
    Warning,
}

impl History {
    /// Starts from the reason of the condition that a Service has when it is first seen.
    pub(super) fn new(written: Option<&str>) -> Self {
        let reason = written.map(|code| Reason::from_code(code).unwrap_or(Reason::Unknown));
        let reason = reason.filter(|reason| !NEUTRAL.contains(reason));
        Self {
            reason: reason.unwrap_or(Reason::Direct),
            cause: None,
            no_proxy_since: None,
        }
    }

    /// Takes a verdict that is in the Service's status. Returns the type of the Event, if one is due.
    pub(super) fn record(&mut self, verdict: &Verdict, now: Duration) -> Option<Severity> {
        if verdict.reason == Reason::ProxyNotRunning {
            let since = *self.no_proxy_since.get_or_insert(now);
            if now < since + STARTUP {
                return None;
            }
        } else {
            self.no_proxy_since = None;
        }
        if NEUTRAL.contains(&verdict.reason) {
            return None;
        }
        let has_new_cause = self.cause.is_some_and(|cause| cause != verdict.cause);
        self.cause = Some(verdict.cause);
        if self.reason == verdict.reason && !has_new_cause {
            return None;
        }
        let has_improved = verdict.path() < Path::of(self.reason);
        self.reason = verdict.reason;
        Some(if has_improved || CHOSEN.contains(&verdict.cause) {
            Severity::Normal
        } else {
            Severity::Warning
        })
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::datapath::{Cause, Step};

    use super::Severity::{Normal, Warning};
    use super::*;

    fn masquerade(cause: Cause) -> Verdict {
        Verdict::at_step(Step::Masquerade, cause, "")
    }

    fn kube_proxy(reason: Reason) -> Verdict {
        Verdict::kube_proxy(reason, "")
    }

    #[test]
    fn reports_each_change_of_step_or_cause_once() {
        let mut history = History::new(None);
        for (verdict, expected) in [
            (kube_proxy(Reason::NoEndpoints), None),
            (Verdict::direct(), None),
            (masquerade(Cause::ForwardFilter), Some(Warning)),
            (kube_proxy(Reason::NoEndpoints), None),
            (Verdict::truncated(), None),
            (masquerade(Cause::ForwardFilter), None),
            (masquerade(Cause::PodRoute), Some(Warning)),
            (kube_proxy(Reason::SourceFilter), Some(Warning)),
            (
                Verdict::kube_proxy(Reason::SourceFilter, "of another owner"),
                None,
            ),
            (kube_proxy(Reason::StatefulFirewall), Some(Warning)),
            (masquerade(Cause::PodRoute), Some(Normal)),
            (Verdict::direct(), Some(Normal)),
            (Verdict::masqueraded_by_default(), Some(Normal)),
            (masquerade(Cause::Pinned), Some(Normal)),
            (kube_proxy(Reason::Pinned), Some(Normal)),
            (kube_proxy(Reason::TopologyHints), Some(Normal)),
            (kube_proxy(Reason::Disabled), Some(Normal)),
            (kube_proxy(Reason::RulesRejected), Some(Warning)),
        ] {
            assert_eq!(history.record(&verdict, Duration::ZERO), expected, "{verdict:?}");
            assert_eq!(history.record(&verdict, Duration::ZERO), None, "{verdict:?}");
        }
    }

    #[test]
    fn a_restart_reports_only_what_changed_meanwhile() {
        for (written, verdict, expected) in [
            ("Masqueraded", masquerade(Cause::PodRoute), None),
            ("SourceFilter", kube_proxy(Reason::SourceFilter), None),
            ("NoEndpoints", Verdict::direct(), None),
            ("NoEndpoints", kube_proxy(Reason::SourceFilter), Some(Warning)),
            ("SourceFilter", Verdict::direct(), Some(Normal)),
        ] {
            let found = History::new(Some(written)).record(&verdict, Duration::ZERO);
            assert_eq!(found, expected, "{written} to {verdict:?}");
        }
    }

    #[test]
    fn waits_for_a_proxy_to_start() {
        let (mut history, missing) = (History::new(None), kube_proxy(Reason::ProxyNotRunning));
        assert_eq!(history.record(&missing, Duration::ZERO), None);
        assert_eq!(history.record(&Verdict::direct(), STARTUP / 2), None);
        assert_eq!(history.record(&missing, STARTUP), None);
        assert_eq!(history.record(&missing, STARTUP * 2), Some(Warning));
        assert_eq!(history.record(&Verdict::direct(), STARTUP * 2), Some(Normal));
    }
}
