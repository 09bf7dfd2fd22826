//! Parses YAML and JSON as kubectl does, within limits.

use std::fmt;

use anyhow::{Result, anyhow, bail};
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use serde_saphyr::{DuplicateKeyPolicy, Spanned};

use super::placeholder::Placeholder;
use super::text;
use crate::finding::{Finding, Reason};

/// The maximum size of a file, in MiB.
pub(super) const MAX_MIB: usize = 16;

/// An object and its first line.
type Object = (Value, u64);

/// The positions of a List's items.
#[derive(Deserialize)]
struct ItemLines {
    #[serde(default)]
    items: Vec<Spanned<IgnoredAny>>,
}

/// A parsed YAML value that remembers duplicate keys. As in kubectl, the last value of such a key wins.
#[derive(Default)]
struct Node {
    value: Value,
    /// One of the duplicate keys and its line.
    duplicate: Option<(String, u64)>,
    /// The line of a second `kind` key directly in this mapping, which suggests a missing `---`.
    second_kind: Option<u64>,
}

/// The objects in a file, and a warning for each document with duplicate keys.
pub(super) fn objects(name: &str, file: &str) -> Result<(Vec<Object>, Vec<Finding>)> {
    let separated = separate_json(file);
    let file = separated.as_deref().unwrap_or(file);
    let documents: Vec<Spanned<Node>> = yaml(file).map_err(|(line, error)| {
        let (line, error) = explain(file, line, error);
        anyhow!("{name}:{line}: {error}")
    })?;
    let is_list = |value: &Value| {
        value.get("items").is_some_and(Value::is_array) && text(value, "/kind").ends_with("List")
    };
    let mut positions: Vec<ItemLines> = Vec::new();
    if documents.iter().any(|document| is_list(&document.value.value)) {
        // Parse again to get the line of each List item. That fails if any document is not a mapping, and the items
        // then get the line of their List.
        positions = yaml(file).unwrap_or_default();
    }
    let mut objects = Vec::new();
    let mut findings = Vec::new();
    for (index, document) in documents.into_iter().enumerate() {
        let node = document.value;
        let line = document.referenced.line();
        if let Some(line) = node.second_kind {
            bail!("{name}:{line}: the key \"kind\" occurs twice. Separate objects with a line of ---");
        }
        findings.extend(node.duplicate.map(|(key, line)| {
            let message = format!("The key {key:?} occurs twice, and its last value is used.");
            Finding::new(Reason::DuplicateKey, format!("{name}:{line}"), message)
        }));
        if is_list(&node.value) {
            let mut lines = positions.get(index).into_iter().flat_map(|list| &list.items);
            let with_line = |item| {
                (
                    item,
                    lines.next().map_or(line, |position| position.referenced.line()),
                )
            };
            objects.extend(list_items(node.value).into_iter().map(with_line));
        } else {
            objects.push((node.value, line));
        }
    }
    Ok((objects, findings))
}

/// Turns a stream of JSON objects, as `jq` prints it, into YAML documents. `None` for any other text.
fn separate_json(file: &str) -> Option<String> {
    let comments = file
        .split_inclusive('\n')
        .take_while(|line| line.starts_with('#'));
    let mut documents: String = comments.collect();
    let mut rest = file.get(documents.len()..)?;
    while !rest.trim().is_empty() {
        let mut stream = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        stream.next()?.ok()?;
        let (object, after) = rest.split_at_checked(stream.byte_offset())?;
        documents += &format!("--- {object}\n");
        rest = after.trim_start_matches('\r').strip_prefix('\n').unwrap_or(after);
    }
    Some(documents)
}

/// The items of a List. Items of a typed list, such as a ServiceList, may omit their type, and then get it from the
/// list.
fn list_items(mut list: Value) -> Vec<Value> {
    let Some(Value::Array(mut items)) = list.get_mut("items").map(Value::take) else {
        return Vec::new();
    };
    let api_version = text(&list, "/apiVersion");
    let kind = text(&list, "/kind").trim_end_matches("List");
    for fields in items.iter_mut().filter_map(Value::as_object_mut) {
        fields.entry("apiVersion").or_insert_with(|| api_version.into());
        fields.entry("kind").or_insert_with(|| kind.into());
    }
    items
}

/// Attributes a syntax error to a template's placeholder, such as `{{ name }}`, on its line, or to an unquoted one
/// earlier in its document. Returns the line and the message to show.
pub(super) fn explain(file: &str, error_line: u64, error: String) -> (u64, String) {
    let mut found = None;
    for (number, line) in (1..=error_line).zip(file.lines()) {
        let start = line.trim_start();
        let is_unquoted = start.starts_with("{%")
            || start.starts_with("{{")
            || [": {{", "- {{"].iter().any(|marker| line.contains(marker));
        // The message shows the placeholder. Part of a password can look like one, and must not be printed.
        let may_show_error_line = number == error_line && !line.contains("password");
        if line.starts_with("---") && number < error_line {
            found = None;
        } else if !start.starts_with('#') && (is_unquoted || may_show_error_line) {
            found = Placeholder::find(line)
                .map(|placeholder| (number, placeholder))
                .or(found);
        }
    }
    match found {
        Some((line, placeholder)) => (line, format!("{placeholder} is not valid YAML ({error})")),
        None => (error_line, error),
    }
}

/// Parses all documents. An error has the line and the cause.
pub(crate) fn yaml<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, (u64, String)> {
    let options = serde_saphyr::options! {
        with_snippet: false,
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        // The file size already bounds these counts. The default limits on depth and on alias expansion still
        // apply.
        budget: serde_saphyr::budget! {
            max_documents: MAX_MIB << 20,
            max_nodes: MAX_MIB << 18,
            max_events: MAX_MIB << 19,
            max_merge_keys: MAX_MIB << 18,
            max_aliases: MAX_MIB << 18,
            enforce_alias_anchor_ratio: false,
        },
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
        let line = error.location().map_or(1, |location| location.line());
        (
            line,
            error.render_with_formatter(&serde_saphyr::UserMessageFormatter),
        )
    })
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl Node {
    fn with<E>(self, value: impl Into<Value>) -> Result<Self, E> {
        let value = value.into();
        Ok(Self { value, ..self })
    }
}

impl<'de> Visitor<'de> for Node {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON can represent")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_none<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self, E> {
        self.with(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self, E> {
        self.with(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self, E> {
        self.with(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self, E> {
        self.with(value)
    }

    fn visit_str<E>(self, value: &str) -> Result<Self, E> {
        self.with(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut sequence: A) -> Result<Self, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element::<Self>()? {
            self.duplicate = self.duplicate.or(item.duplicate);
            items.push(item.value);
        }
        self.with(items)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut mapping: A) -> Result<Self, A::Error> {
        let mut fields = Map::new();
        while let Some((key, field)) = mapping.next_entry::<Spanned<String>, Self>()? {
            if fields.contains_key(&key.value) {
                let line = key.referenced.line();
                if key.value == "kind" {
                    self.second_kind.get_or_insert(line);
                }
                self.duplicate.get_or_insert_with(|| (key.value.clone(), line));
            }
            self.duplicate = self.duplicate.or(field.duplicate);
            fields.insert(key.value, field.value);
        }
        self.with(fields)
    }
}
