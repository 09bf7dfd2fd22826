//! Formats a plan as a values file, and as steps for a terminal.

use std::collections::BTreeMap;

use serde_json::Value;

use super::plan::{Plan, Setting};
use crate::finding::has_errors;
use crate::output::{Report, Screen, escape};
use crate::release::link_pages;

/// `cargo xtask install` recognizes the file by this line.
const HEADER: &str = "# Written by kubectl ferrolb setup.\n";

const PARTIAL: &str = "\
# These are not all the values of an existing installation. Merge them with yours, or use Helm's --reset-then-reuse-values.
";

/// The number of columns at which the text of a step wraps.
const WIDTH: usize = 100;

pub(super) fn values(plan: &Plan) -> String {
    let mut text = HEADER.to_owned();
    if plan.partial {
        text += PARTIAL;
    }
    let mut sections = BTreeMap::<&str, Vec<&Setting>>::new();
    for setting in &plan.values {
        let section = setting.key.split('.').next().unwrap_or_default();
        sections.entry(section).or_default().push(setting);
    }
    for (section, settings) in sections {
        text.push('\n');
        if settings.iter().any(|setting| setting.key != section) {
            // An empty section would be null, for which Helm deletes all of the section's defaults.
            let is_empty = settings.iter().all(|setting| setting.optional);
            if is_empty {
                text += &format!("# {section}: # Uncomment this line together with any of its settings.\n");
            } else {
                text += &format!("{section}:\n");
            }
        }
        text.extend(settings.into_iter().map(entry));
    }
    text
}

fn entry(setting: &Setting) -> String {
    let (indent, key) = match setting.key.split_once('.') {
        Some((_, key)) => ("  ", key),
        None => ("", setting.key),
    };
    let start = format!("{indent}{}", comment_if(setting.optional));
    let reason = escape(&link_pages(&setting.reason));
    let mut text = format!("{indent}# {reason}\n{start}{key}:");
    match &setting.value {
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for fields in items.iter().filter_map(Value::as_object) {
                let mut fields = Vec::from_iter(fields);
                fields.sort_by_key(|(key, _)| *key != "name");
                for (index, (key, value)) in fields.into_iter().enumerate() {
                    let marker = if index == 0 { '-' } else { ' ' };
                    text += &format!("\n{start}{marker} {}: {}", field_name(key), inline(value));
                }
            }
        }
        value => text += &format!(" {}", inline(value)),
    }
    text + "\n"
}

const fn comment_if(is_comment: bool) -> &'static str {
    if is_comment { "# " } else { "" }
}

fn field_name(key: &str) -> String {
    if key.chars().all(|c| c.is_ascii_alphanumeric()) {
        key.to_owned()
    } else {
        inline(&Value::from(key))
    }
}

/// A value on one line. JSON is valid YAML, except that YAML rejects or folds some characters outside printable ASCII.
fn inline(value: &Value) -> String {
    let mut text = String::new();
    for c in value.to_string().chars() {
        match c {
            ' '..='~' => text.push(c),
            _ => text += &format!("\\U{:08x}", u32::from(c)),
        }
    }
    text
}

impl Report for Plan {
    fn render(&self, screen: &mut Screen) {
        screen.findings(&self.findings, usize::MAX);
        screen.heading("Nothing was changed. With the values saved as values.yaml, take these steps:");
        for (index, step) in self.steps.iter().enumerate() {
            screen.line("");
            let mut line = format!("{}.", index + 1);
            for word in link_pages(&step.text).split(' ') {
                if line.len() + word.len() >= WIDTH {
                    screen.line(&line);
                    line = "  ".to_owned();
                }
                line += &format!(" {word}");
            }
            screen.line(&line);
            if let Some((last, others)) = step.commands.split_last() {
                screen.line("");
                for command in others {
                    screen.line(&format!("     {command} &&"));
                }
                screen.line(&format!("     {last}"));
            }
        }
    }

    fn is_success(&self) -> bool {
        !has_errors(&self.findings)
    }
}
