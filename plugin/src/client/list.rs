//! Paged lists, which watches can keep up to date.
//!
//! Most commands list each resource once. `ui` asks for the same lists about once a second, so its client keeps a
//! watch open after the first list, and answers later calls from that watch's store.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::Result;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ObjectMeta};
use kube::runtime::reflector::{Store, reflector, store::Writer};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Client;

/// A watch is renewed this often, which bounds how long a dead connection goes unnoticed.
const WATCH_SECONDS: u32 = 30;

/// The running watches by resource and selector. `None` if the user may list but not watch.
pub(super) type Watches = Rc<RefCell<BTreeMap<String, Option<Store<DynamicObject>>>>>;

/// Which objects to list. An empty field does not restrict the list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selector<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) labels: &'a str,
    pub(crate) fields: &'a str,
}

impl<'a> Selector<'a> {
    pub(crate) const ALL: Self = Self {
        namespace: "",
        labels: "",
        fields: "",
    };
    pub(crate) const LOAD_BALANCERS: Self = Self::ALL.fields("spec.type=LoadBalancer");

    pub(crate) const fn within(namespace: &'a str) -> Self {
        Self {
            namespace,
            ..Self::ALL
        }
    }

    pub(crate) const fn labels(self, labels: &'a str) -> Self {
        Self { labels, ..self }
    }

    pub(crate) const fn fields(self, fields: &'a str) -> Self {
        Self { fields, ..self }
    }
}

pub(crate) type Parsed<K> = Result<K, Box<Unreadable>>;

/// An object that does not fit its type, for example because an older schema admitted it.
#[derive(Clone, Debug)]
pub(crate) struct Unreadable {
    pub(crate) kind: String,
    pub(crate) metadata: ObjectMeta,
    pub(crate) raw: Value,
    pub(crate) error: String,
}

impl Client {
    /// Serves repeated lists from watches. Must be used in a `LocalSet`.
    pub(crate) fn watching(self) -> Self {
        Self {
            watches: Some(Watches::default()),
            ..self
        }
    }

    /// Like [`Self::list_opt`], but a missing resource type has no objects.
    pub(crate) async fn list<K>(&self, selector: Selector<'_>) -> Result<Vec<Parsed<K>>>
    where
        K: Resource<DynamicType = ()> + DeserializeOwned,
    {
        Ok(self.list_opt(selector).await?.unwrap_or_default())
    }

    /// Like [`Self::list`], without the malformed objects.
    pub(crate) async fn readable<K>(&self, selector: Selector<'_>) -> Result<Vec<K>>
    where
        K: Resource<DynamicType = ()> + DeserializeOwned,
    {
        Ok(self.list(selector).await?.into_iter().flatten().collect())
    }

    /// Lists objects, or returns `None` if the API server lacks the resource type. Each object is parsed by itself,
    /// so that a malformed one does not hide the others.
    pub(crate) async fn list_opt<K>(&self, selector: Selector<'_>) -> Result<Option<Vec<Parsed<K>>>>
    where
        K: Resource<DynamicType = ()> + DeserializeOwned,
    {
        let objects = self.list_dynamic(&ApiResource::erase::<K>(&()), selector).await?;
        Ok(objects.map(|objects| objects.iter().map(|object| parse(object)).collect()))
    }

    /// Lists another product's resource in the first of these versions that the API server has.
    pub(crate) async fn list_foreign(
        &self,
        group: &str,
        kind: &str,
        versions: &[&str],
        selector: Selector<'_>,
    ) -> Result<Vec<DynamicObject>> {
        for version in versions {
            let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
            if let Some(objects) = self.list_dynamic(&resource, selector).await? {
                // The items of a list may lack their type.
                let types = DynamicObject::new("", &resource).types;
                let typed = |object| DynamicObject {
                    types: types.clone(),
                    ..Arc::unwrap_or_clone(object)
                };
                return Ok(objects.into_iter().map(typed).collect());
            }
        }
        Ok(Vec::new())
    }

    /// The objects in key order, or `None` if the API server does not have the resource type.
    pub(crate) async fn list_dynamic(
        &self,
        resource: &ApiResource,
        selector: Selector<'_>,
    ) -> Result<Option<Vec<Arc<DynamicObject>>>> {
        let key = format!("{resource:?} {selector:?}");
        if let Some(watches) = &self.watches
            && let Some(Some(store)) = watches.borrow().get(&key)
        {
            return Ok(Some(sorted(store)));
        }
        let api = Api::<DynamicObject>::all_with(self.kube.clone(), resource).constrain(selector.namespace);
        let config = watcher::Config::default()
            .labels(selector.labels)
            .fields(selector.fields);
        let writer = Writer::new(resource.clone());
        let store = writer.as_reader();
        let events = reflector(writer, watcher(api, config.timeout(WATCH_SECONDS)));
        let mut events = events.map_err(cause).boxed();
        // Wait until the initial list is in the store.
        loop {
            // `find` turns a 404 into `None`.
            let Some(event) = self.find(events.try_next()).await? else {
                return Ok(None);
            };
            if matches!(event, Some(Event::InitDone) | None) {
                break;
            }
        }
        if let Some(watches) = self.watches.clone()
            && !watches.borrow().contains_key(&key)
        {
            watches.borrow_mut().insert(key.clone(), Some(store.clone()));
            // A failed watch is forgotten, so the next caller lists again and gets either current objects or the
            // error. If watching is forbidden, the entry becomes `None`, so that no later caller starts another
            // watch.
            let on_error = move |error| match error {
                kube::Error::Api(status) if status.code == 403 => watches.borrow_mut().insert(key, None),
                _ => watches.borrow_mut().remove(&key),
            };
            tokio::task::spawn_local(events.try_for_each(async |_| Ok(())).map_err(on_error));
        }
        Ok(Some(sorted(&store)))
    }
}

fn sorted(store: &Store<DynamicObject>) -> Vec<Arc<DynamicObject>> {
    let mut objects = store.state();
    objects.sort_by_cached_key(|object| {
        format!("{}/{}", object.namespace().unwrap_or_default(), object.name_any())
    });
    objects
}

fn cause(error: watcher::Error) -> kube::Error {
    use watcher::Error::{InitialListFailed, NoResourceVersion, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error) => error,
        WatchError(status) => kube::Error::Api(status),
        NoResourceVersion => kube::Error::Service(error.into()),
    }
}

pub(crate) fn parse<K: Resource<DynamicType = ()> + DeserializeOwned>(object: &DynamicObject) -> Parsed<K> {
    K::deserialize(json!(object)).map_err(|error| Unreadable::new(&K::kind(&()), object, error))
}

impl Unreadable {
    pub(crate) fn new(
        kind: &str,
        object: &(impl Resource + Serialize),
        error: impl fmt::Display,
    ) -> Box<Self> {
        Box::new(Self {
            kind: kind.to_owned(),
            metadata: object.meta().clone(),
            raw: json!(object),
            error: error.to_string(),
        })
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.metadata.name.as_deref().unwrap_or_default();
        write!(f, "{} {name}: {}", self.kind, self.error)
    }
}

impl std::error::Error for Unreadable {}
