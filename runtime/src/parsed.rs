//! Deserializes API objects without failing on malformed ones.
//!
//! The API server keeps objects that an older schema admitted. One of them must not fail a whole list. Unlike
//! kube's `DeserializeGuard`, [`Parsed`] keeps the raw JSON, so that callers can recover the valid fields.

use std::borrow::Cow;

use kube::Resource;
use kube::core::ObjectMeta;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The result of parsing one object.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Parsed<K> {
    /// The object is valid.
    Whole(Box<K>),
    /// The object failed to parse.
    Unreadable(Box<Unreadable>),
}

/// An object that failed to parse.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Unreadable {
    /// The readable part of the metadata.
    pub metadata: ObjectMeta,
    /// The original JSON.
    pub raw: Value,
    /// The parse error.
    pub error: String,
}

impl<'de, K: DeserializeOwned> Deserialize<'de> for Parsed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Value::deserialize(deserializer)?;
        let error = match K::deserialize(&raw) {
            Ok(object) => return Ok(Self::Whole(Box::new(object))),
            Err(error) => error,
        };
        let unreadable = Unreadable::new(raw, error.to_string());
        if unreadable.metadata.name.is_none() {
            // Not a Kubernetes object, so the response itself is invalid.
            return Err(D::Error::custom(error));
        }
        Ok(Self::Unreadable(Box::new(unreadable)))
    }
}

impl<K: Resource> Resource for Parsed<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn kind(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        match self {
            Self::Whole(object) => object.meta(),
            Self::Unreadable(unreadable) => &unreadable.metadata,
        }
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        match self {
            Self::Whole(object) => object.meta_mut(),
            Self::Unreadable(unreadable) => &mut unreadable.metadata,
        }
    }
}

impl Unreadable {
    fn new(raw: Value, error: String) -> Self {
        let stored = raw.get("metadata");
        let text = |field: &str| Some(stored?.get(field)?.as_str()?.to_owned());
        let metadata = stored
            .and_then(|stored| ObjectMeta::deserialize(stored).ok())
            .unwrap_or_else(|| ObjectMeta {
                namespace: text("namespace"),
                name: text("name"),
                uid: text("uid"),
                resource_version: text("resourceVersion"),
                ..ObjectMeta::default()
            });
        Self { metadata, raw, error }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;
    use serde_json::json;

    use super::*;

    fn read(object: Value) -> Parsed<Node> {
        serde_json::from_value(object).expect("a named object always deserializes")
    }

    #[test]
    fn parses_valid_object() {
        let parsed = read(json!({"metadata": {"name": "n1"}}));
        assert!(matches!(parsed, Parsed::Whole(_)), "{parsed:?}");
        assert_eq!(parsed.meta().name.as_deref(), Some("n1"));
    }

    #[test]
    fn requests_only_metadata_if_the_kind_does() {
        assert!(Parsed::<kube::core::PartialObjectMeta<Node>>::metadata_api());
        assert!(!Parsed::<Node>::metadata_api());
    }

    #[test]
    fn unreadable_object_keeps_its_metadata() {
        for metadata in [
            json!({"name": "n1", "resourceVersion": "7"}),
            json!({"name": "n1", "resourceVersion": "7", "labels": 7}),
        ] {
            let parsed = read(json!({"metadata": metadata, "spec": {"podCIDRs": 7}}));
            let Parsed::Unreadable(unreadable) = &parsed else {
                panic!("{parsed:?}");
            };
            assert_eq!(unreadable.raw["spec"]["podCIDRs"], 7);
            assert!(unreadable.error.contains("invalid type"), "{unreadable:?}");
            assert_eq!(parsed.meta().name.as_deref(), Some("n1"));
            assert_eq!(parsed.meta().resource_version.as_deref(), Some("7"));
        }
    }

    #[test]
    fn rejects_invalid_json_without_a_name() {
        for answer in [json!("no object"), json!(7), json!({"spec": {"podCIDRs": 7}})] {
            let read = serde_json::from_value::<Parsed<Node>>(answer);
            assert!(read.is_err(), "{read:?}");
        }
    }
}
