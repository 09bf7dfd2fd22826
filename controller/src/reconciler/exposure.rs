//! Reads the annotations with which Cilium serves a Service on some nodes only.

use std::collections::BTreeSet;

use ferrolb_core::k8s::selector::{Requirement, Selector};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

/// A label selector for the nodes. It takes precedence over [`NODE`].
const NODE_SELECTOR: &str = "service.cilium.io/node-selector";

/// The nodes must have a label with this key and the annotation's value.
const NODE: &str = "service.cilium.io/node";

/// The selector of the nodes that serve a Service. `None` if all do, as Cilium also decides for an invalid selector.
pub(super) fn node_selector(service: &Service) -> Option<Selector> {
    let annotations = service.annotations();
    if let Some(text) = annotations.get(NODE_SELECTOR) {
        return parse_selector(text);
    }
    let value = annotations.get(NODE)?;
    let requirement = Requirement::In(NODE.to_owned(), [value.clone()].into());
    Some(Selector {
        requirements: vec![requirement],
    })
}

/// Parses the syntax of `kubectl --selector`, except the numeric comparisons.
fn parse_selector(text: &str) -> Option<Selector> {
    // A comma separates requirements, unless it is in a list of values.
    let mut is_in_list = false;
    let parts = text.split(|c| {
        match c {
            '(' => is_in_list = true,
            ')' => is_in_list = false,
            _ => {}
        }
        c == ',' && !is_in_list
    });
    let requirements = parts.map(parse_requirement).collect::<Option<_>>()?;
    Some(Selector { requirements })
}

fn parse_requirement(text: &str) -> Option<Requirement> {
    let text = text.trim();
    if let Some((start, list)) = text.split_once('(') {
        let values: BTreeSet<String> = list
            .strip_suffix(')')?
            .split(',')
            .map(word)
            .collect::<Option<_>>()?;
        let (name, operator) = start.trim().rsplit_once(char::is_whitespace)?;
        return match operator {
            "in" => Some(Requirement::In(key(name)?, values)),
            "notin" => Some(Requirement::NotIn(key(name)?, values)),
            _ => None,
        };
    }
    if let Some((name, value)) = text.split_once("!=") {
        return Some(Requirement::NotIn(key(name)?, [word(value)?].into()));
    }
    if let Some((name, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
        return Some(Requirement::In(key(name)?, [word(value)?].into()));
    }
    match text.strip_prefix('!') {
        Some(name) => Some(Requirement::DoesNotExist(key(name)?)),
        None => Some(Requirement::Exists(key(text)?)),
    }
}

fn key(text: &str) -> Option<String> {
    word(text).filter(|key| !key.is_empty())
}

/// A label's key or value, without the spaces around it.
fn word(text: &str) -> Option<String> {
    let text = text.trim();
    let is_valid = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    is_valid.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn selects(annotations: &Value) -> Option<bool> {
        let service = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
        let labels = serde_json::from_value(json!({NODE: "edge", "rack": "a"})).unwrap();
        node_selector(&service).map(|selector| selector.matches(&labels))
    }

    #[test]
    fn the_selector_takes_precedence_over_the_label() {
        assert_eq!(selects(&json!({})), None);
        assert_eq!(selects(&json!({NODE: "edge"})), Some(true));
        assert_eq!(selects(&json!({NODE: "core"})), Some(false));
        assert_eq!(
            selects(&json!({NODE: "core", NODE_SELECTOR: "rack=a"})),
            Some(true)
        );
    }

    #[test]
    fn reads_each_operator_and_ignores_an_invalid_selector() {
        for (text, expected) in [
            ("rack == a", Some(true)),
            ("rack=b", Some(false)),
            ("rack!=a", Some(false)),
            ("service.cilium.io/node in ( beefy , edge ), rack", Some(true)),
            ("rack notin (a,b)", Some(false)),
            ("!gpu", Some(true)),
            ("rack,gpu", Some(false)),
            ("", None),
            ("rack in (a", None),
            ("rack within (a)", None),
            ("rack=a b", None),
            ("=a", None),
        ] {
            assert_eq!(selects(&json!({NODE_SELECTOR: text})), expected, "{text}");
        }
    }
}
