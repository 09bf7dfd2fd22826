//! Reports Services by load balancer class.
//!
//! The controller must not write to a Service of another class, so only the log and `/debug/state` can
//! explain why it is ignored.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::k8s::service::ServiceKey;
use serde_json::{Value, json};
use tracing::info;

use crate::project::{Classes, KnownService};

/// The most classes that are logged, because users can invent any number of them. `/debug/state` lists all.
const MAX_LOGGED: usize = 64;

/// The ignored classes that have been logged. `None` stands for Services without a class.
#[derive(Debug, Default)]
pub(super) struct IgnoredClasses {
    classes: BTreeSet<Option<String>>,
}

impl IgnoredClasses {
    /// Logs the first Service of each ignored class.
    pub(super) fn log_once(&mut self, key: &ServiceKey, class: Option<&String>) {
        if self.classes.len() >= MAX_LOGGED || !self.classes.insert(class.cloned()) {
            return;
        }
        match class {
            Some(class) => info!(
                event = "class_ignored",
                service = %key,
                class,
                "Ignoring Services of a class that is not in --load-balancer-class"
            ),
            None => info!(
                event = "unset_class_ignored",
                service = %key,
                "Ignoring Services without a class because of --handle-unset-class=false"
            ),
        }
    }
}

/// Counts Services per class. Includes handled classes without Services, which may be misspelled.
pub(super) fn by_class<'a>(
    classes: &Classes,
    services: impl Iterator<Item = &'a KnownService>,
) -> Vec<Value> {
    let mut counts = BTreeMap::<Option<&str>, usize>::new();
    for class in &classes.handled {
        counts.insert(Some(class.as_str()), 0);
    }
    if classes.handle_unset {
        counts.insert(None, 0);
    }
    for known in services {
        *counts.entry(known.class.as_deref()).or_default() += 1;
    }
    let line = |(class, services): (Option<&str>, usize)| json!({"class": class, "isHandled": classes.handles(class), "services": services});
    counts.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_known(classes: &Classes, class: Option<&str>) -> KnownService {
        let object = json!({
            "metadata": {"namespace": "default", "name": "web"},
            "spec": {"type": "LoadBalancer", "loadBalancerClass": class},
        });
        classes.know(&serde_json::from_value(object).expect("a Service"))
    }

    #[test]
    fn counts_handled_and_used_classes() {
        let classes = Classes {
            handled: ["a/b", "a/typo"].map(str::to_owned).into(),
            handle_unset: false,
        };
        let services = [Some("a/b"), Some("x/y"), None, Some("a/b")];
        let services = services.map(|class| mk_known(&classes, class));
        let line = |class: Option<&str>, is_handled: bool, services: usize| json!({"class": class, "isHandled": is_handled, "services": services});
        assert_eq!(
            by_class(&classes, services.iter()),
            [
                line(None, false, 1),
                line(Some("a/b"), true, 2),
                line(Some("a/typo"), true, 0),
                line(Some("x/y"), false, 1),
            ]
        );
    }

    #[test]
    fn limits_logged_classes() {
        let mut ignored_classes = IgnoredClasses::default();
        for number in 0..MAX_LOGGED + 3 {
            ignored_classes.log_once(&ServiceKey::new("default", "web"), Some(&format!("x/{number}")));
        }
        assert_eq!(ignored_classes.classes.len(), MAX_LOGGED);
    }
}
