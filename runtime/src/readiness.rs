//! Tracks the prerequisites that `/readyz` reports.
//!
//! Each prerequisite has a guard, which blocks readiness until it is marked ready. The page can also show
//! informational messages, on lines that start with `notice:`, which do not affect readiness.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;

/// The process's readiness. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Readiness {
    state: Arc<Mutex<State>>,
}

/// Blocks readiness until [`Guard::ready`]. Dropping it has no effect, so a task that dies early never counts
/// as ready.
#[derive(Debug)]
pub struct Guard {
    readiness: Readiness,
    what: &'static str,
}

#[derive(Debug, Default)]
struct State {
    /// Unmet prerequisites, each with its latest error.
    missing: BTreeMap<&'static str, Option<String>>,
    messages: BTreeMap<&'static str, String>,
}

impl Readiness {
    /// Creates a state without prerequisites.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a prerequisite.
    pub fn guard(&self, what: &'static str) -> Guard {
        self.state.lock().missing.insert(what, None);
        Guard {
            readiness: self.clone(),
            what,
        }
    }

    /// Whether all prerequisites are met.
    pub fn is_ready(&self) -> bool {
        self.state.lock().missing.is_empty()
    }

    /// Whether all prerequisites are met, except perhaps the named one.
    pub(crate) fn is_ready_except(&self, excluded: Option<&str>) -> bool {
        self.state
            .lock()
            .missing
            .keys()
            .all(|what| Some(*what) == excluded)
    }

    /// Sets or clears the informational message about a topic, and returns whether it changed.
    pub fn notice(&self, topic: &'static str, text: Option<String>) -> bool {
        let mut state = self.state.lock();
        match text {
            Some(text) => state.messages.insert(topic, text.clone()) != Some(text),
            None => state.messages.remove(topic).is_some(),
        }
    }

    /// The text of `/readyz`.
    pub fn report(&self) -> String {
        let state = self.state.lock();
        let mut report = String::new();
        if state.missing.is_empty() {
            report.push_str("ok\n");
        }
        for (what, why) in &state.missing {
            // Writing into a String cannot fail.
            let _ = match why {
                Some(why) => writeln!(report, "missing: {what} ({why})"),
                None => writeln!(report, "missing: {what}"),
            };
        }
        for (topic, text) in &state.messages {
            let _ = writeln!(report, "notice: {topic}: {text}");
        }
        report
    }
}

impl Guard {
    /// Marks the prerequisite as met. Idempotent.
    pub fn ready(&self) {
        self.readiness.state.lock().missing.remove(self.what);
    }

    /// Marks the prerequisite as unmet, with a reason.
    pub fn missing(&self, why: impl Into<String>) {
        self.readiness
            .state
            .lock()
            .missing
            .insert(self.what, Some(why.into()));
    }

    /// Another handle on the same guard.
    pub fn again(&self) -> Self {
        Self {
            readiness: self.readiness.clone(),
            what: self.what,
        }
    }

    /// Updates the reason if the prerequisite is still unmet.
    pub fn explain(&self, why: &str) {
        if let Some(reason) = self.readiness.state.lock().missing.get_mut(self.what) {
            *reason = Some(why.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_ready_once_all_guards_are() {
        let readiness = Readiness::new();
        let services = readiness.guard("list of Services");
        let pools = readiness.guard("list of AddressPools");
        services.ready();
        pools.explain("not installed");
        assert!(!readiness.is_ready());
        assert_eq!(
            readiness.report(),
            "missing: list of AddressPools (not installed)\n"
        );
        pools.ready();
        pools.explain("too late to matter");
        assert!(readiness.is_ready());
        assert_eq!(readiness.report(), "ok\n");
    }

    #[test]
    fn a_guard_that_is_dropped_stays_missing() {
        let readiness = Readiness::new();
        drop(readiness.guard("list of Services"));
        assert!(!readiness.is_ready());
    }

    #[test]
    fn notice_reports_changes_and_does_not_block_readiness() {
        let readiness = Readiness::new();
        let text = || Some("0 of 3 pods".to_owned());
        assert!(readiness.notice("speakers", text()));
        assert!(!readiness.notice("speakers", text()));
        assert!(readiness.is_ready());
        assert_eq!(readiness.report(), "ok\nnotice: speakers: 0 of 3 pods\n");
        assert!(readiness.notice("speakers", None));
        assert!(!readiness.notice("speakers", None));
    }
}
