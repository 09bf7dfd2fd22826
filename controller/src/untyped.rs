//! Reads fields of untyped objects. Typed ones would link the deserializers of whole pod specs.

use kube::api::DynamicObject;
use serde_json::Value;

/// The items of the list at a JSON pointer.
pub(crate) fn items<'a>(object: &'a DynamicObject, pointer: &str) -> std::slice::Iter<'a, Value> {
    let list = object.data.pointer(pointer).and_then(Value::as_array);
    list.map(|list| list.iter()).unwrap_or_default()
}

/// The string at a JSON pointer.
pub(crate) fn text<'a>(value: &'a Value, pointer: &str) -> Option<&'a str> {
    value.pointer(pointer)?.as_str()
}

pub(crate) fn condition<'a>(object: &'a DynamicObject, kind: &str) -> Option<&'a Value> {
    items(object, "/status/conditions").find(|condition| text(condition, "/type") == Some(kind))
}

/// Whether a condition has the status True.
pub(crate) fn is_true(object: &DynamicObject, kind: &str) -> bool {
    condition(object, kind).is_some_and(|condition| text(condition, "/status") == Some("True"))
}
