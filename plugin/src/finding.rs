//! A problem, with the object that has it and the fix.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde::Serialize;

pub(crate) const UNREACHABLE: &str = "NodeUnreachable";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    /// A CamelCase code; that of the condition, if the finding comes from one.
    pub(crate) reason: String,
    /// Kind and name.
    pub(crate) object: String,
    pub(crate) message: String,
    /// Absent if the message includes it, as those of conditions do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fix: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Severity {
    /// Sets exit code 1.
    Error,
    Warning,
    /// Not a problem.
    Info,
}

impl Finding {
    pub(crate) fn error(reason: &str, object: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Error,
            reason: reason.to_owned(),
            object: object.into(),
            message: message.into(),
            fix: None,
        }
    }

    pub(crate) fn warning(reason: &str, object: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Warning,
            ..Self::error(reason, object, message)
        }
    }

    pub(crate) fn info(reason: &str, object: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Info,
            ..Self::error(reason, object, message)
        }
    }

    pub(crate) fn of_condition(severity: Severity, object: &str, condition: &Condition) -> Self {
        Self {
            severity,
            ..Self::error(&condition.reason, object, &condition.message)
        }
    }

    /// A check that could not run.
    pub(crate) fn skipped(check: &str, error: &anyhow::Error) -> Self {
        Self::warning("CheckSkipped", check, format!("{error:#}"))
    }

    pub(crate) fn with_fix(self, fix: impl Into<String>) -> Self {
        Self {
            fix: Some(fix.into()),
            ..self
        }
    }
}

/// Removes duplicates and puts errors first. Within a severity, the causes of many other findings come first, and
/// findings that lose no traffic last.
pub(crate) fn sort(findings: &mut Vec<Finding>) {
    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert(finding.clone()));
    findings.sort_by_key(|finding| {
        let rank = match (finding.severity, finding.reason.as_str()) {
            (Severity::Error, "CrdsMissing" | "NotInstalled" | "NodeUnreachable") | (_, "NodeNotReady") => 0,
            (_, "CrdOutdated" | "UnknownAnnotation" | "InvalidAnnotation" | "AnnotationIgnored") => 2,
            (_, "NotInstalled" | "CheckSkipped") => 3,
            _ => 1,
        };
        (finding.severity, rank)
    });
}

pub(crate) fn has_errors(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.severity == Severity::Error)
}

#[cfg(test)]
pub(crate) fn reasons(findings: &[Finding]) -> Vec<&str> {
    findings.iter().map(|finding| finding.reason.as_str()).collect()
}
