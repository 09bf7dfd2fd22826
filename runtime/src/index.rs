//! A cache of the Kubernetes objects of one kind, each reduced to the fields that the caller uses.
//!
//! Updates return only actual differences, so an edit to an unused field or an unchanged relist causes no
//! work.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kube::core::ObjectMeta;

/// Namespace (empty for cluster-scoped objects) and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ObjectKey {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// The name.
    pub name: String,
}

/// One change as a watch reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Change<V> {
    /// The object is new or has changed.
    Apply(ObjectKey, V),
    /// The object was deleted.
    Delete(ObjectKey),
    /// A complete list, which replaces the cache.
    Reset {
        /// The listed objects.
        objects: BTreeMap<ObjectKey, V>,
        /// Objects that exist but failed to parse. They keep their cached values.
        unreadable: BTreeSet<ObjectKey>,
    },
    /// Whether the watch is current: false after it has failed for a few seconds, true once it has caught up.
    Following(bool),
}

/// An object that was added, changed or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Difference<V> {
    /// The object's key. The index holds the new value.
    pub key: ObjectKey,
    /// The previous value, or `None` for a new object.
    pub before: Option<V>,
}

/// The last known objects of one kind.
#[derive(Debug)]
pub struct Index<V> {
    objects: BTreeMap<ObjectKey, V>,
    is_listed: bool,
    is_outdated: bool,
}

impl<V> Change<V> {
    /// The watch has been failing, so changes may be missing.
    pub(crate) const OUTDATED: Self = Self::Following(false);
    /// The watch works again, and has delivered the missed changes.
    pub(crate) const CAUGHT_UP: Self = Self::Following(true);
}

impl ObjectKey {
    /// The key of an object.
    pub fn of(meta: &ObjectMeta) -> Self {
        Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
        }
    }

    /// The key of a cluster-scoped object.
    pub fn cluster(name: impl Into<String>) -> Self {
        Self {
            namespace: String::new(),
            name: name.into(),
        }
    }

    /// The key of an object in a namespace.
    pub fn namespaced(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

impl<V: PartialEq> Index<V> {
    /// Creates an empty index.
    pub fn new() -> Self {
        Self {
            objects: BTreeMap::new(),
            is_listed: false,
            is_outdated: false,
        }
    }

    /// Whether a complete list has been seen.
    pub fn is_listed(&self) -> bool {
        self.is_listed
    }

    /// Whether the watch is down, so that changes may be missing.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Applies a change and returns the differences in key order.
    pub fn absorb(&mut self, change: Change<V>) -> Vec<Difference<V>> {
        match change {
            Change::Apply(key, value) => self.apply(key, value).into_iter().collect(),
            Change::Delete(key) => self.delete(key).into_iter().collect(),
            Change::Reset { objects, unreadable } => self.reset(objects, &unreadable),
            Change::Following(is_following) => {
                self.is_outdated = !is_following;
                Vec::new()
            }
        }
    }

    /// Inserts or updates an object.
    pub fn apply(&mut self, key: ObjectKey, value: V) -> Option<Difference<V>> {
        if self.objects.get(&key) == Some(&value) {
            return None;
        }
        let before = self.objects.insert(key.clone(), value);
        Some(Difference { key, before })
    }

    /// Removes an object.
    pub fn delete(&mut self, key: ObjectKey) -> Option<Difference<V>> {
        let before = self.objects.remove(&key)?;
        Some(Difference {
            key,
            before: Some(before),
        })
    }

    /// Replaces the contents with a complete list.
    pub fn reset(
        &mut self,
        objects: BTreeMap<ObjectKey, V>,
        unreadable: &BTreeSet<ObjectKey>,
    ) -> Vec<Difference<V>> {
        self.is_listed = true;
        self.is_outdated = false;
        let known = std::mem::replace(&mut self.objects, objects);
        let mut different: BTreeMap<ObjectKey, Option<V>> = BTreeMap::new();
        let mut unchanged = BTreeSet::new();
        for (key, before) in known {
            match self.objects.get_mut(&key) {
                Some(now) if *now == before => {
                    // Keep the old value, whose allocations may be shared.
                    *now = before;
                    unchanged.insert(key);
                }
                None if unreadable.contains(&key) => {
                    self.objects.insert(key.clone(), before);
                    unchanged.insert(key);
                }
                Some(_) | None => {
                    different.insert(key, Some(before));
                }
            }
        }
        for key in self.objects.keys() {
            if !unchanged.contains(key) && !different.contains_key(key) {
                different.insert(key.clone(), None);
            }
        }
        let difference = |(key, before)| Difference { key, before };
        different.into_iter().map(difference).collect()
    }

    /// Looks up an object.
    pub fn get(&self, key: &ObjectKey) -> Option<&V> {
        self.objects.get(key)
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &V)> {
        self.objects.iter()
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether the index is empty.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }
}

impl<V: PartialEq> Default for Index<V> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_key(name: &str) -> ObjectKey {
        ObjectKey::namespaced("default", name)
    }

    fn mk_reset(objects: &[(&str, u32)], unreadable: &[&str]) -> Change<u32> {
        Change::Reset {
            objects: objects
                .iter()
                .map(|(name, value)| (mk_key(name), *value))
                .collect(),
            unreadable: unreadable.iter().map(|name| mk_key(name)).collect(),
        }
    }

    fn mk_difference(name: &str, before: Option<u32>) -> Difference<u32> {
        Difference {
            key: mk_key(name),
            before,
        }
    }

    #[test]
    fn returns_only_differences() {
        let mut index = Index::new();
        let apply = |value| Change::Apply(mk_key("a"), value);
        assert_eq!(index.absorb(apply(1)), [mk_difference("a", None)]);
        assert_eq!(index.absorb(apply(1)), []);
        assert_eq!(index.absorb(apply(2)), [mk_difference("a", Some(1))]);
        assert_eq!(
            index.absorb(Change::Delete(mk_key("a"))),
            [mk_difference("a", Some(2))]
        );
        assert_eq!(index.absorb(Change::Delete(mk_key("a"))), []);
        assert!(!index.is_listed());
    }

    #[test]
    fn relist_returns_added_changed_and_deleted_objects() {
        let mut index = Index::new();
        index.absorb(mk_reset(&[("same", 1), ("changed", 1), ("gone", 1)], &[]));
        let different = index.absorb(mk_reset(&[("same", 1), ("changed", 2), ("new", 1)], &[]));
        let expected = [
            mk_difference("changed", Some(1)),
            mk_difference("gone", Some(1)),
            mk_difference("new", None),
        ];
        assert_eq!(different, expected);
        assert!(index.is_listed());
        assert_eq!(index.len(), 3);
    }

    #[test]
    fn is_outdated_until_watch_catches_up_or_relists() {
        let mut index = Index::new();
        for renewal in [Change::Following(true), mk_reset(&[("a", 1)], &[])] {
            index.absorb(mk_reset(&[("a", 1)], &[]));
            assert_eq!(index.absorb(Change::Following(false)), []);
            assert!(index.is_outdated());
            assert_eq!(index.absorb(renewal), []);
            assert!(!index.is_outdated());
        }
    }

    #[test]
    fn an_object_that_became_unreadable_keeps_its_last_good_value() {
        let mut index = Index::new();
        index.absorb(mk_reset(&[("a", 1), ("b", 1)], &[]));
        let different = index.absorb(mk_reset(&[("b", 1)], &["a", "never-known"]));
        assert_eq!(different, []);
        assert_eq!(index.get(&mk_key("a")), Some(&1));
        assert_eq!(index.get(&mk_key("never-known")), None);
    }
}
