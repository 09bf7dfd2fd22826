//! The chart's values, from the comments in `values.yaml`.

use std::mem;

use anyhow::{Context, Result, ensure};

use super::{read, sentences};

/// Has a row for every value but those that the README describes under "Pod settings".
pub(super) fn table(readme: &str) -> Result<String> {
    let (_, pod_settings) = readme.split_once("## Pod settings").context("no pod settings")?;
    let values = read("charts/ferrolb/values.yaml")?;
    let mut table = "| Value | Default | Purpose |\n|---|---|---|\n".to_owned();
    let (mut path, mut comment) = (Vec::new(), String::new());
    for line in values.lines() {
        let text = line.trim_start();
        // A value that is unset by default is commented out. Examples are indented further.
        let entry = text.trim_start_matches("# ").split_once(':');
        let is_key =
            |key: &str| key.starts_with(char::is_lowercase) && key.chars().all(char::is_alphanumeric);
        let Some((key, default)) = entry.filter(|(key, rest)| is_key(key) && !rest.starts_with('/')) else {
            match text.strip_prefix('#') {
                Some(example) if example.starts_with("  ") => {}
                Some(words) => comment += words,
                None => comment.clear(),
            }
            continue;
        };
        path.truncate((line.len() - text.len()) / 2);
        path.push(key);
        let (name, comment) = (path.join("."), mem::take(&mut comment));
        let is_pod_setting = matches!(path[..], ["controller" | "speaker" | "datapath", setting, ..] if pod_settings.contains(&format!("`{setting}`")));
        if !default.is_empty() && !is_pod_setting {
            ensure!(!comment.is_empty(), "{name} has no comment in values.yaml");
            let purpose = sentences(&comment)
                .enumerate()
                .filter(|(index, text)| *index == 0 || text.starts_with("Defaults to"));
            let purpose: Vec<_> = purpose.map(|(_, sentence)| sentence).collect();
            table += &format!("| `{name}` | `{}` | {} |\n", default.trim(), purpose.join(". "));
        }
    }
    Ok(table)
}
