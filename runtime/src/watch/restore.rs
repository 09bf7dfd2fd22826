//! Detects that etcd was restored from a backup while a watch was disconnected.
//!
//! The API server accepts a watch from any resource version. After a restore, a resumed watch silently skips
//! all changes until the revision reaches that version again. The most recently changed object is therefore
//! fetched and compared before resuming. Resource versions of one kind are comparable (KEP-5504).
//!
//! A restore goes undetected only if the revision has already caught up and that object is unchanged, which
//! requires a backup that is minutes old.

use kube::Resource;
use kube::core::{ObjectList, ObjectMeta};

use crate::error::{ApiError, Reason};
use crate::index::ObjectKey;

/// The newest state that a watch has observed.
#[derive(Clone, Debug, Default)]
pub(super) struct RestoreDetector {
    latest: Option<Latest>,
}

/// The most recently changed object.
#[derive(Clone, Debug)]
struct Latest {
    key: ObjectKey,
    version: u64,
    is_deleted: bool,
}

impl RestoreDetector {
    /// Records an object if it is the newest so far.
    pub(super) fn observe(&mut self, object: &ObjectMeta, is_deleted: bool) {
        // Non-numeric versions cannot be compared.
        let Some(version) = parse_version(object.resource_version.as_deref()) else {
            return;
        };
        if self.latest.as_ref().is_none_or(|latest| version > latest.version) {
            self.latest = Some(Latest {
                key: ObjectKey::of(object),
                version,
                is_deleted,
            });
        }
    }

    /// Narrows a field selector to the most recently changed object.
    pub(super) fn selector(&self, fields: Option<&str>) -> Option<String> {
        let latest = self.latest.as_ref().map(|latest| {
            let ObjectKey { namespace, name } = &latest.key;
            if namespace.is_empty() {
                format!("metadata.name={name}")
            } else {
                format!("metadata.name={name},metadata.namespace={namespace}")
            }
        });
        match (fields, latest) {
            (Some(fields), Some(latest)) => Some(format!("{fields},{latest}")),
            (fields, latest) => latest.or_else(|| fields.map(str::to_owned)),
        }
    }

    /// Checks that a watch may resume from `version`. Fails with [`Reason::Stale`] if `list`, fetched with
    /// [`Self::selector`], may be older than what the watch has seen.
    pub(super) fn check<K: Resource + Clone>(
        &self,
        version: Option<&str>,
        list: &ObjectList<K>,
    ) -> Result<(), ApiError> {
        let object = list.items.first();
        let object = object.and_then(|object| object.meta().resource_version.as_deref());
        let object_version = parse_version(object);
        let watch_version = parse_version(version);
        let server_version = parse_version(list.metadata.resource_version.as_deref());
        let is_object_consistent = match (&self.latest, object_version) {
            (None, None) => true,
            // No object existed, so this one must have been created after the watch ended.
            (None, Some(_)) => object_version > watch_version,
            (Some(latest), Some(version)) if latest.is_deleted => version > latest.version,
            (Some(latest), Some(version)) => version >= latest.version,
            // Either deleted since or lost in a restore. Only a relist can tell.
            (Some(latest), None) => latest.is_deleted,
        };
        if server_version >= watch_version && is_object_consistent {
            return Ok(());
        }
        let message = "the last observed state is gone: etcd was restored from a backup, or the most \
                       recently changed object was deleted";
        Err(ApiError::new(Reason::Stale, message.to_owned()))
    }
}

fn parse_version(version: Option<&str>) -> Option<u64> {
    version?.parse().ok()
}
