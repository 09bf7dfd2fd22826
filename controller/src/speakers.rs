//! Warns when the speaker DaemonSet has no pods, in which case no allocated address is announced.
//!
//! The usual cause is a Pod Security level that forbids host networking. Kubernetes reports that only in an
//! Event on the DaemonSet, which is easy to miss when debugging a Service.
//!
//! Separately, this task tells the reconciler whether any speaker pod is ready. If none is, the owners that the
//! claims name may be stale.

use std::time::Duration;

use ferrolb_core::reason::Reason;
use ferrolb_runtime::index::Change;
use ferrolb_runtime::latest;
use ferrolb_runtime::lease::Leadership;
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, ListParams};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use crate::SPEAKER_LABELS;
use crate::events::{EventQueue, Report};
use crate::executor::CALL_TIMEOUT;
use crate::reconciler::update::Update;

/// The topic in `/readyz`, and the reason of the Event.
const TOPIC: &str = "speakers";
const REASON: &str = Reason::NoSpeakerPods.as_str();

/// Time allowed for a new DaemonSet to create its pods.
const GRACE: Duration = Duration::from_secs(10);

/// The pod counts of a DaemonSet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PodCounts {
    name: String,
    uid: Option<String>,
    wanted: i64,
    present: i64,
    ready: i64,
}

/// Monitors the speaker DaemonSet.
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Speakers {
    /// The API client.
    pub client: Client,
    /// Where FerroLB is installed.
    pub namespace: String,
    /// The watch metrics.
    pub metrics: WatchMetrics,
    /// Shows the warning in `/readyz`.
    pub readiness: Readiness,
    /// The queue for the Warning Event.
    pub notices: EventQueue,
    /// Only the leader publishes the Event.
    pub leadership: Leadership,
}

/// Decides when to warn about missing pods.
#[derive(Default)]
struct Monitor {
    missing: Option<Missing>,
}

/// A DaemonSet without pods.
struct Missing {
    pods: PodCounts,
    since: Instant,
    /// Whether this replica has published the Event.
    is_reported: bool,
}

impl Speakers {
    /// Runs until dropped. A missing RBAC permission is only logged.
    pub async fn run(self) {
        let (unused_updates, _) = mpsc::channel(1);
        let expects_daemon_set = false;
        self.run_with(unused_updates, expects_daemon_set).await;
    }

    /// Like [`Self::run`], and tells the reconciler whether any speaker pod is ready.
    /// With `expects_daemon_set`, a missing DaemonSet counts as an outage.
    pub(crate) async fn run_with(self, updates: mpsc::Sender<Update>, expects_daemon_set: bool) {
        let (sender, mut changes) = mpsc::channel(8);
        let kind = ApiResource::erase::<DaemonSet>(&());
        let daemon_sets = Api::namespaced_with(self.client.clone(), &self.namespace, &kind);
        // A watch normally keeps `/readyz` failing until its first list. This one is optional, because a controller
        // outside a cluster has no such DaemonSet. Its guard therefore comes from a `Readiness` that nothing reads.
        let guard = Readiness::new().guard("list of DaemonSets");
        let watch = Watch::new(daemon_sets, guard, &self.metrics).labels(SPEAKER_LABELS);
        let mut leadership = self.leadership.clone();
        let monitoring = async {
            let mut monitor = Monitor::default();
            let mut daemon_sets = Vec::new();
            loop {
                let due = monitor.due(Instant::now());
                tokio::select! {
                    change = changes.recv() => match change {
                        Some(change) => {
                            let is_down = all_down(&mut daemon_sets, &change, expects_daemon_set);
                            // Sending fails at shutdown, when the reconciler has already stopped.
                            let _ = updates.send(Update::SpeakersDown(is_down)).await;
                            monitor.apply(change, Instant::now());
                        }
                        None => return,
                    },
                    () = async { if let Some(due) = due { sleep_until(due).await } }, if due.is_some() => {}
                    () = latest::changed(&mut leadership) => {}
                }
                let now = Instant::now();
                let is_leading = leadership.borrow_and_update().is_some();
                self.set_warning(monitor.overdue(now));
                if let Some(pods) = monitor.take_unreported(now, is_leading) {
                    self.notices.report(report(&self.namespace, pods));
                }
            }
        };
        tokio::join!(
            follow_dynamic(watch, kind, pods, |change| change, sender),
            monitoring
        );
    }

    /// Sets or clears the warning in `/readyz`, and logs each change.
    fn set_warning(&self, missing: Option<&PodCounts>) {
        let namespace = &self.namespace;
        let message = missing.map(|pods| warning(namespace, pods));
        let has_changed = self.readiness.notice(TOPIC, message.clone());
        if !has_changed {
            return;
        }
        match message {
            Some(message) => warn!(
                event = "speaker_pods_missing",
                namespace,
                error = message,
                "Speaker DaemonSet has no pods"
            ),
            None => info!(
                event = "speaker_pods_present",
                namespace, "Speaker DaemonSet has pods"
            ),
        }
    }
}

impl Monitor {
    fn apply(&mut self, change: Change<PodCounts>, now: Instant) {
        let daemon_sets = match change {
            Change::Apply(_, pods) => vec![pods],
            Change::Delete(_) => vec![],
            Change::Reset { objects, .. } => objects.into_values().collect(),
            Change::Following(_) => return,
        };
        let known = self.missing.take();
        self.missing = without_pods(daemon_sets).map(|pods| match known {
            Some(known) => Missing { pods, ..known },
            None => Missing {
                pods,
                since: now,
                is_reported: false,
            },
        });
    }

    /// The end of the grace period, if one is running.
    fn due(&self, now: Instant) -> Option<Instant> {
        let due = self.missing.as_ref()?.since + GRACE;
        (due > now).then_some(due)
    }

    /// The DaemonSet that has had no pods for the whole grace period.
    fn overdue(&self, now: Instant) -> Option<&PodCounts> {
        let missing = self.missing.as_ref()?;
        (missing.since + GRACE <= now).then_some(&missing.pods)
    }

    /// Returns the overdue DaemonSet once, as soon as this replica is the leader.
    fn take_unreported(&mut self, now: Instant, is_leading: bool) -> Option<&PodCounts> {
        self.overdue(now)?;
        let missing = self.missing.as_mut()?;
        if !is_leading || missing.is_reported {
            return None;
        }
        missing.is_reported = true;
        Some(&missing.pods)
    }
}

/// Whether a speaker pod is ready. False if the DaemonSets cannot be listed.
pub(crate) async fn any_ready(client: Client, namespace: &str) -> bool {
    let kind = ApiResource::erase::<DaemonSet>(&());
    let daemon_sets: Api<Parsed<DynamicObject>> = Api::namespaced_with(client, namespace, &kind);
    let params = ListParams::default().labels(SPEAKER_LABELS);
    match timeout(CALL_TIMEOUT, daemon_sets.list(&params)).await {
        Ok(Ok(list)) => list
            .items
            .iter()
            .any(|object| matches!(object, Parsed::Whole(object) if pods(object).ready > 0)),
        Ok(Err(_)) | Err(_) => false,
    }
}

/// Reads an untyped DaemonSet, because the typed one would link the deserializers of a whole pod template.
fn pods(object: &DynamicObject) -> PodCounts {
    let count = |field: &str| object.data.get("status")?.get(field)?.as_i64();
    PodCounts {
        name: object.metadata.name.clone().unwrap_or_default(),
        uid: object.metadata.uid.clone(),
        wanted: count("desiredNumberScheduled").unwrap_or_default(),
        present: count("currentNumberScheduled").unwrap_or_default(),
        ready: count("numberReady").unwrap_or_default(),
    }
}

/// Applies a change, and returns whether no DaemonSet has a ready pod; `None` while the watch fails.
///
/// Without `expects_daemon_set`, a missing DaemonSet means that speakers are deployed in another way.
fn all_down(
    known: &mut Vec<PodCounts>,
    change: &Change<PodCounts>,
    expects_daemon_set: bool,
) -> Option<bool> {
    match change {
        Change::Apply(key, pods) => {
            known.retain(|other| other.name != key.name);
            known.push(pods.clone());
        }
        Change::Delete(key) => known.retain(|other| other.name != key.name),
        Change::Reset { objects, .. } => *known = objects.values().cloned().collect(),
        // `Following` says whether the watch works.
        Change::Following(true) => {}
        Change::Following(false) => return None,
    }
    if known.is_empty() {
        return Some(expects_daemon_set);
    }
    Some(known.iter().all(|pods| pods.ready == 0))
}

/// The DaemonSet that should have pods and has none, if there is one.
fn without_pods(daemon_sets: Vec<PodCounts>) -> Option<PodCounts> {
    daemon_sets
        .into_iter()
        .find(|pods| pods.wanted > 0 && pods.present == 0)
}

fn warning(namespace: &str, pods: &PodCounts) -> String {
    let PodCounts { name, wanted, .. } = pods;
    format!(
        "DaemonSet {namespace}/{name} should have {wanted} pods and has none, so no address is announced; \
         `kubectl -n {namespace} describe daemonset {name}` shows the cause. \
         If Pod Security admission rejects them, run \
         `kubectl label --overwrite namespace {namespace} pod-security.kubernetes.io/enforce=privileged`. \
         On OpenShift, set the chart value openshift=true"
    )
}

fn report(namespace: &str, pods: &PodCounts) -> Report {
    Report {
        regarding: ObjectReference {
            api_version: Some("apps/v1".to_owned()),
            kind: Some("DaemonSet".to_owned()),
            namespace: Some(namespace.to_owned()),
            name: Some(pods.name.clone()),
            uid: pods.uid.clone(),
            ..ObjectReference::default()
        },
        is_warning: true,
        reason: REASON.to_owned(),
        message: warning(namespace, pods),
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_runtime::index::ObjectKey;
    use serde_json::json;

    use super::*;

    fn mk_pods(wanted: i32, present: i32) -> Vec<PodCounts> {
        let object: DynamicObject = serde_json::from_value(json!({
            "metadata": {"name": "ferrolb-speaker", "namespace": "ferrolb-system", "uid": "u1"},
            "status": {
                "desiredNumberScheduled": wanted, "currentNumberScheduled": present,
                "numberMisscheduled": 0, "numberReady": 0,
            },
        }))
        .expect("a DaemonSet");
        vec![pods(&object)]
    }

    fn mk_change(wanted: i32, present: i32) -> Change<PodCounts> {
        let key = ObjectKey::namespaced("ferrolb-system", "ferrolb-speaker");
        Change::Apply(key, mk_pods(wanted, present).remove(0))
    }

    #[test]
    fn warns_only_if_pods_are_desired_and_none_exist() {
        assert!(without_pods(mk_pods(3, 0)).is_some());
        assert_eq!(without_pods(mk_pods(3, 1)), None);
        assert_eq!(without_pods(mk_pods(0, 0)), None);
        assert_eq!(without_pods(vec![]), None);
    }

    #[test]
    fn speakers_are_down_only_if_no_daemon_set_has_a_ready_pod() {
        let key = |name| ObjectKey::namespaced("ferrolb-system", name);
        let other = PodCounts {
            name: "other".to_owned(),
            ready: 1,
            ..mk_pods(3, 3).remove(0)
        };
        let mut known = Vec::new();
        for (change, expected) in [
            (mk_change(3, 3), Some(true)),
            (Change::Apply(key("other"), other), Some(false)),
            (Change::Delete(key("other")), Some(true)),
            (Change::Following(false), None),
            (Change::Delete(key("ferrolb-speaker")), Some(false)),
        ] {
            assert_eq!(all_down(&mut known, &change, false), expected, "{change:?}");
        }
    }

    #[test]
    fn speakers_are_down_if_the_expected_daemon_set_is_deleted() {
        let mut known = mk_pods(3, 3);
        known[0].ready = 3;
        assert_eq!(all_down(&mut known, &Change::Following(true), true), Some(false));
        let deletion = Change::Delete(ObjectKey::namespaced("ferrolb-system", "ferrolb-speaker"));
        assert_eq!(all_down(&mut known, &deletion, true), Some(true));
    }

    #[test]
    fn warning_includes_the_fix() {
        let text = warning(
            "ferrolb-system",
            &without_pods(mk_pods(3, 0)).expect("missing pods"),
        );
        assert!(text.contains("should have 3 pods and has none"), "{text}");
        assert!(
            text.contains("kubectl label --overwrite namespace ferrolb-system pod-security"),
            "{text}"
        );
    }

    #[test]
    fn reports_once_after_grace_period() {
        let start = Instant::now();
        let mut monitor = Monitor::default();
        monitor.apply(mk_change(3, 0), start);
        monitor.apply(mk_change(4, 0), start + GRACE / 2);
        let early = start + GRACE * 3 / 4;
        assert_eq!(monitor.overdue(early), None);
        assert_eq!(monitor.take_unreported(early, true), None);
        let due = start + GRACE;
        assert_eq!(
            monitor.due(early),
            Some(due),
            "a new pod count does not restart the grace period"
        );
        assert_eq!(monitor.due(due), None);
        assert_eq!(
            monitor.take_unreported(due, true).map(|pods| pods.wanted),
            Some(4)
        );
        monitor.apply(mk_change(3, 0), due + GRACE);
        assert!(monitor.overdue(due + GRACE).is_some());
        assert_eq!(monitor.take_unreported(due + GRACE, true), None);
        monitor.apply(mk_change(3, 1), due + GRACE * 2);
        assert_eq!(monitor.overdue(due + GRACE * 2), None);
    }

    #[test]
    fn reports_after_becoming_leader() {
        let start = Instant::now();
        let mut monitor = Monitor::default();
        monitor.apply(mk_change(3, 0), start);
        assert_eq!(monitor.take_unreported(start + GRACE, false), None);
        assert!(monitor.take_unreported(start + GRACE * 2, true).is_some());
        assert_eq!(monitor.take_unreported(start + GRACE * 3, true), None);
    }
}
