//! One BGP object before it is parsed, and the errors that name its fields.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::commands::migrate::config::BgpObject;
use crate::commands::migrate::fields::{self, Rest};
use crate::finding::{Finding, Reason, has_errors};
use crate::manifests::Manifest;
use crate::snapshot::target::is_name;

/// The known fields without an equivalent, each with the cause and the fix.
const UNSUPPORTED: [(&str, &str, &str); 4] = [
    (
        "vrf",
        "FerroLB has no sessions in a VRF",
        "Peer in the nodes' default VRF, and remove the field.",
    ),
    (
        "interface",
        "FerroLB has no unnumbered sessions",
        "Give the router an address, and set peerAddress instead.",
    ),
    (
        "dynamicASN",
        "FerroLB needs the router's AS number",
        "Set peerASN instead. For internal, it equals myASN.",
    ),
    (
        "asPathPrepend",
        "FerroLB does not prepend to the AS path",
        "Set a community instead, and have the router lower the preference of its routes.",
    ),
];

/// A resource's spec, or an item of a list in the older formats.
pub(super) struct Entry<'a> {
    pub(super) object: &'a Manifest,
    pub(super) name: String,
    /// The item's place in the object. `None` for a resource.
    path: Option<String>,
    value: Value,
}

impl<'a> Entry<'a> {
    pub(super) fn of_resource(object: &'a Manifest) -> Self {
        let spec = object.value.get("spec").filter(|spec| !spec.is_null());
        Self {
            object,
            name: object.name().to_owned(),
            path: None,
            value: spec.cloned().unwrap_or_else(|| json!({})),
        }
    }

    pub(super) fn nested(object: &'a Manifest, path: String, name: String, value: Value) -> Self {
        Self {
            object,
            name,
            path: Some(path),
            value,
        }
    }

    pub(super) const fn is_resource(&self) -> bool {
        self.path.is_none()
    }

    /// Where the entry is defined, for messages. Has the line of `field` if that can be found.
    pub(super) fn origin(&self, field: &str) -> String {
        match &self.path {
            Some(path) => format!("{}: {path}", self.object.describe()),
            None => self.object.describe_at(field),
        }
    }

    pub(super) fn error(&self, field: &str, message: impl Into<String>, fix: &str) -> Finding {
        Finding::new(Reason::NotCarriedOver, self.origin(field), message)
            .into_error()
            .with_fix(fix)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, findings: &mut Vec<Finding>) -> Option<T> {
        // Serde would quote a string, which can be a whole peer with its password.
        let parsed = if self.value.is_object() {
            serde_path_to_error::deserialize(fields::without_nulls(&self.value))
                .map_err(|error| format!("It is not valid: {error}."))
        } else {
            Err("It is not a mapping of fields.".to_owned())
        };
        match parsed {
            Ok(spec) => Some(spec),
            Err(message) => {
                findings.push(self.error("", message, "Correct it."));
                None
            }
        }
    }

    /// An error for each field in `rest` or beside the spec. Values are not quoted, because one can be a password.
    pub(super) fn refuse_other_fields(&self, rest: &Rest) -> Vec<Finding> {
        const BESIDE_SPEC: [&str; 6] = ["apiVersion", "kind", "metadata", "spec", "status", "sops"];
        let top = if self.is_resource() {
            self.object.value.as_object()
        } else {
            None
        };
        let misplaced = top.into_iter().flatten();
        let misplaced = misplaced.filter(|(field, _)| !BESIDE_SPEC.contains(&field.as_str()));
        let is_set = |(_, value): &(&String, &Value)| !fields::is_empty(value) && value.as_str() != Some("");
        let refuse = |(field, _): (&String, &Value)| match UNSUPPORTED
            .iter()
            .find(|(name, ..)| *name == field.as_str())
        {
            Some((_, cause, fix)) => self.error(
                field,
                format!("The field {field} cannot be carried over: {cause}."),
                fix,
            ),
            None => self.error(
                field,
                format!("The field {field} is unknown."),
                "Check its spelling and indentation, or remove it.",
            ),
        };
        rest.iter().chain(misplaced).filter(is_set).map(refuse).collect()
    }

    /// Builds the converted object from `spec`. `found` has this entry's findings, and is appended to `findings`.
    /// Returns `None` if one of them is an error.
    pub(super) fn finish(
        &self,
        spec: Value,
        mut found: Vec<Finding>,
        findings: &mut Vec<Finding>,
    ) -> Option<BgpObject> {
        if !is_name(&self.name) {
            let message = format!("The name {:?} is not valid.", self.name);
            found.push(self.error("name", message, "Use lowercase letters, digits, - and dots."));
        }
        let is_carried = !has_errors(&found);
        findings.extend(found);
        findings.extend(fields::placeholder(self.object, &spec));
        if !is_carried {
            return None;
        }
        Some(BgpObject {
            origin: self.origin(""),
            name: self.name.clone(),
            spec,
        })
    }
}
