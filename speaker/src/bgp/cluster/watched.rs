//! Watches a kind of object whose CRD or permission may be missing. Dropping the [`Watched`] ends the watch.

use std::collections::BTreeMap;

use ferrolb_runtime::index::{Change, Index};
use ferrolb_runtime::watch::{Watch, follow_dynamic};
use kube::api::{ApiResource, DynamicObject};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The objects of one kind.
pub(super) struct Watched<T> {
    index: Index<Result<T, String>>,
    /// The last valid version of each object, so that a mistake interrupts no traffic.
    valid: BTreeMap<String, T>,
    changes: mpsc::Receiver<Change<Result<T, String>>>,
    task: JoinHandle<()>,
}

impl<T: Clone + PartialEq + Send + Sync + 'static> Watched<T> {
    /// Starts the watch. Without its CRD or permission, the kind counts as having no objects.
    pub(super) fn start(
        watch: Watch<DynamicObject>,
        kind: ApiResource,
        convert: fn(&DynamicObject) -> Result<T, String>,
    ) -> Self {
        let (sink, changes) = mpsc::channel(1);
        let task = tokio::spawn(follow_dynamic(
            watch.optional(),
            kind,
            convert,
            |change| change,
            sink,
        ));
        Self {
            index: Index::new(),
            valid: BTreeMap::new(),
            changes,
            task,
        }
    }

    /// Waits for the first list or a changed object. Cancel safe.
    pub(super) async fn changed(&mut self) {
        while let Some(change) = self.changes.recv().await {
            if self.absorb(change) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Applies a watch event. Returns whether an object changed or the first list arrived.
    fn absorb(&mut self, change: Change<Result<T, String>>) -> bool {
        let was_listed = self.index.is_listed();
        let differences = self.index.absorb(change);
        for key in differences.iter().map(|difference| &difference.key) {
            match self.index.get(key) {
                Some(Ok(object)) => {
                    self.valid.insert(key.name.clone(), object.clone());
                }
                Some(Err(error)) => tracing::warn!(
                    event = "bgp_config_invalid",
                    %error,
                    "Invalid BGP configuration; using the object's last valid version, if any"
                ),
                None => {
                    self.valid.remove(&key.name);
                }
            }
        }
        !differences.is_empty() || was_listed != self.index.is_listed()
    }

    /// The objects by name; `None` until they are listed.
    pub(super) fn valid(&self) -> Option<&BTreeMap<String, T>> {
        self.index.is_listed().then_some(&self.valid)
    }

    /// The names and errors of the objects that are invalid now.
    pub(super) fn invalid(&self) -> impl Iterator<Item = (&str, &String)> {
        let objects = self.index.iter();
        objects.filter_map(|(key, object)| Some((key.name.as_str(), object.as_ref().err()?)))
    }
}

impl<T> Drop for Watched<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}
