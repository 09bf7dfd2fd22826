//! Decides when a new pod may replace the old one on its node.
//!
//! During a DaemonSet's rollout with `maxSurge`, a node has an old pod that holds the host ports and a new pod that
//! waits for them. The new pod proceeds only while the pods on the other nodes serve, so that a broken version stops
//! at the first node.
//!
//! For example, the new pod on n2 waits while n1's old pod terminates (`TakingOver`), and while n1's new pod is not
//! ready (`Unavailable`). It proceeds 9 s after the last such blocker.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::old_pod::OldPod;

/// How long the other nodes must be free of blockers. A new pod that fails on taking over still counts as ready for
/// three of the chart's readiness probes, or 8 s.
const SETTLE_TIME: Duration = Duration::from_secs(9);

/// The fields of a pod that the decision needs.
#[derive(Debug)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) node: String,
    admin_port: Option<u16>,
    arguments: Vec<String>,
    pub(super) is_terminating: bool,
    is_ready: bool,
    /// The pod is Running, so its init container has stopped waiting.
    has_started: bool,
    /// The creation time in RFC 3339, which sorts chronologically.
    created: String,
    /// The hash of the DaemonSet's template that the pod was created from.
    revision: String,
}

impl Pod {
    pub(super) fn new(pod: &Value) -> Self {
        let text = |pointer| {
            pod.pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let port = pod.pointer("/spec/containers/0/readinessProbe/httpGet/port");
        let arguments = pod.pointer("/spec/containers/0/args").and_then(Value::as_array);
        let arguments = arguments.into_iter().flatten().filter_map(Value::as_str);
        Self {
            name: text("/metadata/name"),
            node: text("/spec/nodeName"),
            admin_port: port.and_then(|port| port.as_u64()?.try_into().ok()),
            arguments: arguments.map(str::to_owned).collect(),
            is_terminating: !text("/metadata/deletionTimestamp").is_empty(),
            is_ready: is_ready(pod),
            has_started: text("/status/phase") == "Running",
            created: text("/metadata/creationTimestamp"),
            revision: text("/metadata/labels/controller-revision-hash"),
        }
    }

    /// `None` if the pod's admin port is unknown.
    pub(super) fn to_old_pod(&self) -> Option<OldPod> {
        Some(OldPod {
            admin_port: self.admin_port?,
            arguments: self.arguments.clone(),
        })
    }

    /// The sort key: started pods first, then the oldest, then by name.
    fn order(&self) -> (bool, &str, &str) {
        (!self.has_started, &self.created, &self.name)
    }
}

/// Whether a pod or a Node is Ready.
pub(super) fn is_ready(object: &Value) -> bool {
    let conditions = object.pointer("/status/conditions").and_then(Value::as_array);
    let has = |condition: &Value, key, value| condition.get(key).and_then(Value::as_str) == Some(value);
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|condition| has(condition, "type", "Ready") && has(condition, "status", "True"))
}

/// Why a pod on another node holds up the rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocker {
    /// The pod that should serve the node is terminating or not ready.
    Unavailable,
    /// Another new pod is earlier in line. Several can wait at once, because Kubernetes exceeds `maxSurge` for old
    /// pods that have only just become ready.
    Ahead,
    /// The node's new pod has started, and its old pod is still terminating.
    TakingOver,
}

impl Blocker {
    /// Whether the blocker counts on a NotReady node too. If a node goes silent just as the new version starts
    /// there, that version may be the cause.
    pub(super) fn applies_on_unready_node(self) -> bool {
        self == Self::TakingOver
    }

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "is terminating or not ready",
            Self::Ahead => "goes first",
            Self::TakingOver => "is taking over; if that node is down for another reason, delete that pod",
        }
    }
}

/// The pods of a DaemonSet, as one of them sees them.
pub(super) struct Pods {
    own: Pod,
    /// All other pods, by node and in [`Pod::order`]. Each node's first pod is the one that holds the ports.
    others: BTreeMap<String, Vec<Pod>>,
}

impl Pods {
    /// Groups the pods by node. `None` if none has the name `own`.
    pub(super) fn new(own: &str, pods: impl Iterator<Item = Pod>) -> Option<Self> {
        let (mut own, mut rest): (Vec<_>, Vec<_>) = pods.partition(|pod| pod.name == own);
        rest.sort_by(|a, b| a.order().cmp(&b.order()));
        let mut others = BTreeMap::<_, Vec<_>>::new();
        for pod in rest.into_iter().filter(|pod| !pod.node.is_empty()) {
            others.entry(pod.node.clone()).or_default().push(pod);
        }
        Some(Self {
            own: own.pop()?,
            others,
        })
    }

    /// The old pod on this pod's node.
    pub(super) fn predecessor(&self) -> Option<&Pod> {
        self.others.get(&self.own.node)?.first()
    }

    /// The pods that hold up the rollout, at most one for each other node.
    pub(super) fn blockers(&self) -> impl Iterator<Item = (&Pod, Blocker)> {
        let elsewhere = self.others.iter().filter(|(node, _)| **node != self.own.node);
        elsewhere.filter_map(|(_, pods)| {
            let (serving, newer) = pods.split_first()?;
            match newer.iter().find(|pod| self.is_updated(pod)) {
                Some(new) if new.has_started && serving.is_terminating => Some((new, Blocker::TakingOver)),
                _ if serving.is_terminating || !serving.is_ready => Some((serving, Blocker::Unavailable)),
                Some(new) if new.order() < self.own.order() => Some((new, Blocker::Ahead)),
                _ => None,
            }
        })
    }

    /// Whether a pod has the same revision as this one, and is not being deleted.
    fn is_updated(&self, pod: &Pod) -> bool {
        pod.revision == self.own.revision && !pod.is_terminating
    }
}

/// Tracks how long the rollout has been free of blockers.
#[derive(Default)]
pub(super) struct Turn {
    unblocked_since: Option<Instant>,
}

impl Turn {
    /// Records whether there is a blocker now, and returns whether this pod may proceed. The first pod of a
    /// revision skips [`SETTLE_TIME`], because there is no updated pod that could still fail.
    pub(super) fn has_come(&mut self, now: Instant, pods: &Pods, is_blocked: bool) -> bool {
        if is_blocked {
            self.unblocked_since = None;
            return false;
        }
        let unblocked_since = *self.unblocked_since.get_or_insert(now);
        let is_first = !pods
            .others
            .values()
            .flatten()
            .any(|pod| pod.has_started && pods.is_updated(pod));
        is_first || unblocked_since + SETTLE_TIME <= now
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// As the new pod on n1 sees them. Each is `NODE REVISION STATE`, and revisions sort by age.
    fn pods(others: &[&str]) -> Pods {
        let all = ["n1 2 pending"].iter().chain(others).map(|name| {
            let words = Vec::from_iter(name.split(' '));
            let is_ready = ["ready", "terminating"].contains(&words[2]);
            Pod::new(&json!({
                "metadata": {
                    "name": name, "creationTimestamp": words[1], "labels": {"controller-revision-hash": words[1]},
                    "deletionTimestamp": (words[2] == "terminating").then_some("9"),
                },
                "spec": {"nodeName": words[0], "containers": [{"readinessProbe": {"httpGet": {"port": 81}}}]},
                "status": {
                    "phase": if words[2] == "pending" { "Pending" } else { "Running" },
                    "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}],
                },
            }))
        });
        Pods::new("n1 2 pending", all).unwrap()
    }

    #[test]
    fn one_node_changes_at_a_time() {
        for (others, expected) in [
            (&["n1 1 unready", "n2 1 ready"][..], None),
            (&["n2 2 pending", "n2 1 ready"], None),
            (&["n2 0 pending", "n2 1 ready"], None),
            (&[" 2 pending"], None),
            (&["n0 2 pending", "n0 1 ready"], Some(Blocker::Ahead)),
            (&["n2 2 ready", "n2 1 ready"], Some(Blocker::Ahead)),
            (&["n2 2 ready", "n2 1 terminating"], Some(Blocker::TakingOver)),
            (&["n2 2 pending", "n2 1 terminating"], Some(Blocker::Unavailable)),
            (&["n2 2 unready"], Some(Blocker::Unavailable)),
            (&["n2 2 pending"], Some(Blocker::Unavailable)),
        ] {
            assert_eq!(
                pods(others).blockers().next().map(|it| it.1),
                expected,
                "{others:?}"
            );
        }
    }

    #[test]
    fn the_predecessor_is_the_oldest_started_pod_of_the_node() {
        assert!(pods(&["n2 1 ready"]).predecessor().is_none());
        let pods = pods(&["n1 1 terminating", "n1 0 ready"]);
        let old = pods.predecessor().unwrap();
        assert_eq!((old.name.as_str(), old.admin_port), ("n1 0 ready", Some(81)));
    }

    #[test]
    fn each_node_but_the_first_waits_until_the_others_have_stayed_ready() {
        let start = Instant::now();
        let first = pods(&["n1 1 ready", "n2 1 ready"]);
        assert!(Turn::default().has_come(start, &first, false));
        assert!(!Turn::default().has_come(start, &first, true));
        let (mut turn, second) = (Turn::default(), pods(&["n1 1 ready", "n2 2 ready"]));
        for (seconds, is_blocked, has_come) in [
            (0, false, false),
            (8, true, false),
            (10, false, false),
            (18, false, false),
            (20, false, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(turn.has_come(now, &second, is_blocked), has_come, "{seconds}");
        }
    }
}
