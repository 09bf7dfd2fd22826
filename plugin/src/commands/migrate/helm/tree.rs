//! Helm's rules for combining values.

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// The maximum number of steps in a path. Like [`MAX_GAP`], it keeps a short path from building a huge value.
const MAX_DEPTH: usize = 32;
/// How far beyond the end of a list an index may be.
const MAX_GAP: usize = 256;

/// Mappings are merged, and everything else is replaced.
pub(super) fn merge(base: &mut Value, overlay: &Value) {
    match (base, overlay) {
        (Value::Object(base), Value::Object(overlay)) => {
            for (key, field) in overlay {
                merge(base.entry(key).or_insert(Value::Null), field);
            }
        }
        (base, _) => overlay.clone_into(base),
    }
}

/// Assigns a path in the notation of `helm --set`, such as `a.b[0].c\.d`.
pub(super) fn set(tree: &mut Value, path: &str, value: Value) -> Result<()> {
    let place = locate(tree, path).with_context(|| {
        format!("the parameter {path:?} is not a path such as a.b[0].c. Correct it, or list indexes in order")
    })?;
    *place = value;
    Ok(())
}

/// The value of a text in `helm --set`.
pub(super) fn typed(text: &str) -> Value {
    match text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
        Some(list) if !list.starts_with('{') => list.split(',').map(typed).collect(),
        _ => serde_json::from_str(text)
            .ok()
            .filter(|value: &Value| value.is_boolean() || value.is_null() || value.is_i64())
            .unwrap_or_else(|| text.into()),
    }
}

/// The value at a path, which is created if necessary. `None` if the path is invalid.
fn locate<'a>(mut place: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    if path.matches(['.', '[']).count() > MAX_DEPTH {
        return None;
    }
    // NUL stands in for an escaped dot while the path is split.
    for segment in path.replace("\\.", "\0").split('.') {
        let mut parts = segment.split('[');
        let key = parts.next().filter(|key| !key.is_empty())?.replace('\0', ".");
        if !place.is_object() {
            *place = json!({});
        }
        place = place.as_object_mut()?.entry(key).or_insert(Value::Null);
        for index in parts {
            let index: usize = index.strip_suffix(']')?.parse().ok()?;
            if !place.is_array() {
                *place = json!([]);
            }
            let items = place
                .as_array_mut()
                .filter(|items| index <= items.len() + MAX_GAP)?;
            items.resize(items.len().max(index + 1), Value::Null);
            place = items.get_mut(index)?;
        }
    }
    Some(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_paths_as_helm_does() {
        let mut tree = json!({"a": {"kept": 1, "b": "replaced"}});
        for (path, text) in [("a.b[1].c\\.d", "true"), ("a.b[0]", "{10.0.0.1,7}"), ("e", "007")] {
            set(&mut tree, path, typed(text)).unwrap();
        }
        assert_eq!(
            tree,
            json!({"a": {"kept": 1, "b": [["10.0.0.1", 7], {"c.d": true}]}, "e": "007"})
        );
        for path in ["", "a..b", "a[x]", "a[0", "a[4000000000]", &"a.".repeat(100)] {
            assert!(set(&mut tree, path, Value::Null).is_err(), "{path}");
        }
    }
}
