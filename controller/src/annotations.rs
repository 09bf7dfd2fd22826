//! Logs a warning and publishes an Event for each annotation that FerroLB ignores, such as a misspelled one.
//!
//! The watches of every replica collect the warnings. Only the leader reports them, once each.

use std::collections::BTreeMap;

use ferrolb_crds::annotation::Warning;
use ferrolb_runtime::index::{Change, ObjectKey};
use ferrolb_runtime::latest;
use ferrolb_runtime::lease::Leadership;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Resource;
use tokio::sync::watch;
use tracing::warn;

use crate::events::{EventQueue, Report};

/// The current warnings for the objects of one kind. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reporter {
    /// A watch channel serves as the lock. Returning true from `send_if_modified` wakes [`Self::run`].
    objects: watch::Sender<BTreeMap<ObjectKey, Entry>>,
}

#[derive(Debug)]
struct Entry {
    object: ObjectReference,
    /// The warnings that the object's latest version causes.
    current: Vec<Warning>,
    /// The value of `current` when this replica last published Events for the object.
    reported: Vec<Warning>,
}

impl Reporter {
    /// Replaces the warnings for an object.
    pub(crate) fn set<K: Resource<DynamicType = ()>>(&self, object: &K, current: Vec<Warning>) {
        let key = ObjectKey::of(object.meta());
        self.objects.send_if_modified(|objects| {
            let previous = objects
                .remove(&key)
                .filter(|entry| entry.object.uid == object.meta().uid);
            if current.is_empty() {
                return false;
            }
            let reported = previous.map(|entry| entry.reported).unwrap_or_default();
            let has_changed = current != reported;
            let object = object.object_ref(&());
            objects.insert(
                key,
                Entry {
                    object,
                    current,
                    reported,
                },
            );
            has_changed
        });
    }

    /// Wraps a handler of watch changes so that deleted objects are forgotten.
    pub(crate) fn pruning<V, M>(self, next: impl Fn(Change<V>) -> M) -> impl Fn(Change<V>) -> M {
        move |change| {
            self.objects.send_if_modified(|known| {
                match &change {
                    Change::Delete(key) => drop(known.remove(key)),
                    Change::Reset { objects, .. } => known.retain(|key, _| objects.contains_key(key)),
                    Change::Apply(..) | Change::Following(_) => {}
                }
                false
            });
            next(change)
        }
    }

    /// Publishes new warnings while this replica leads. Never returns.
    pub(crate) async fn run(self, mut leadership: Leadership, events: EventQueue) {
        let mut changes = self.objects.subscribe();
        loop {
            // The value is `Some` while this replica is the leader.
            if leadership.borrow_and_update().is_some() {
                for (regarding, Warning { reason, message }) in self.take_unreported() {
                    warn!(
                        event = "annotation_warning",
                        kind = regarding.kind,
                        namespace = regarding.namespace,
                        object = regarding.name,
                        reason,
                        detail = message,
                        "Annotation ignored"
                    );
                    events.report(Report {
                        regarding,
                        is_warning: true,
                        reason: reason.to_owned(),
                        message,
                    });
                }
            }
            tokio::select! {
                () = latest::changed(&mut leadership) => {}
                () = latest::changed(&mut changes) => {}
            }
        }
    }

    fn take_unreported(&self) -> Vec<(ObjectReference, Warning)> {
        let mut unreported = Vec::new();
        self.objects.send_if_modified(|objects| {
            for entry in objects
                .values_mut()
                .filter(|entry| entry.current != entry.reported)
            {
                let new = entry
                    .current
                    .iter()
                    .filter(|warning| !entry.reported.contains(warning));
                unreported.extend(new.map(|warning| (entry.object.clone(), warning.clone())));
                entry.reported.clone_from(&entry.current);
            }
            false
        });
        unreported
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ferrolb_crds::annotation::check_keys;
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    use super::*;

    fn observe(reporter: &Reporter, uid: &str, key: &str) {
        let node = json!({"metadata": {"name": "n1", "uid": uid, "annotations": {key: ""}}});
        let node: Node = serde_json::from_value(node).expect("a Node");
        reporter.set(&node, check_keys(&node));
    }

    #[test]
    fn reports_once_per_object_and_mistake() {
        let reporter = Reporter::default();
        for (step, uid, key, expected) in [
            ("new", "1", "ferrolb.io/drian", 1),
            ("unchanged", "1", "ferrolb.io/drian", 0),
            ("corrected", "1", "ferrolb.io/drain", 0),
            ("reverted", "1", "ferrolb.io/drian", 1),
            ("recreated", "2", "ferrolb.io/drian", 1),
        ] {
            observe(&reporter, uid, key);
            assert_eq!(reporter.take_unreported().len(), expected, "{step}");
        }
    }

    #[test]
    fn forgets_deleted_objects() {
        let relist = Change::<()>::Reset {
            objects: BTreeMap::new(),
            unreadable: BTreeSet::new(),
        };
        for change in [Change::Delete(ObjectKey::cluster("n1")), relist] {
            let reporter = Reporter::default();
            observe(&reporter, "1", "ferrolb.io/drian");
            reporter.clone().pruning(drop)(change);
            assert_eq!(reporter.take_unreported(), []);
        }
    }
}
