//! The metrics, from the source text. A running program omits a labeled metric until it has a value.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::read;

const CONTROLLER: &str = "ferrolb_controller_";
const SPEAKER: &str = "ferrolb_speaker_";
const PROXY: &str = "ferrolb_proxy_";

/// The files that register metrics, and the prefixes of their registries.
const SOURCES: [(&str, &[&str]); 11] = [
    ("controller/src/metrics.rs", &[CONTROLLER]),
    ("controller/src/metrics/services.rs", &[CONTROLLER]),
    ("controller/src/events.rs", &[CONTROLLER]),
    ("controller/src/rollouts.rs", &[CONTROLLER]),
    ("proxy/src/datapath/metrics.rs", &[PROXY]),
    ("speaker/src/protocol/metrics.rs", &[SPEAKER]),
    ("speaker/src/api/metrics.rs", &[SPEAKER]),
    ("speaker/src/bgp/metrics.rs", &[SPEAKER]),
    ("speaker/src/announcer/metrics.rs", &[""]),
    ("speaker/src/control_plane/status.rs", &["ferrolb_control_plane_"]),
    ("runtime/src/watch/health.rs", &[CONTROLLER, SPEAKER, PROXY]),
];

pub(super) fn table() -> Result<String> {
    let mut metrics = BTreeMap::new();
    for (path, prefixes) in SOURCES {
        let found = registered(&read(path)?);
        ensure!(!found.is_empty(), "{path} registers no metric");
        for (name, help) in found {
            metrics.extend(
                prefixes
                    .iter()
                    .map(|prefix| (format!("{prefix}{name}"), help.clone())),
            );
        }
    }
    let rows: Vec<_> = metrics
        .iter()
        .map(|(name, help)| format!("| `{name}` | {help} |\n"))
        .collect();
    Ok(format!("| Metric | Meaning |\n|---|---|\n{}", rows.concat()))
}

/// The exported name and the help text of each metric in a file.
fn registered(source: &str) -> Vec<(String, String)> {
    let is_counter = |variable: &str| {
        let declares = |line: &&str| {
            [':', ' ']
                .iter()
                .any(|next| line.contains(&format!(" {variable}{next}")))
        };
        source
            .lines()
            .filter(declares)
            .any(|line| line.contains("Counter"))
    };
    // Code and string literals alternate.
    let pieces: Vec<_> = source.split('"').collect();
    let calls = pieces.windows(5).step_by(2).filter_map(|call| {
        let &[before, name, _, help, after] = call else {
            return None;
        };
        let before = before.trim_end();
        let is_counter = if before.ends_with("registry.register(") {
            // registry.register("name", "help", metrics.VARIABLE.clone())
            is_counter(last_word(after.split(')').next()?.trim_end_matches(".clone("))?)
        } else if before.ends_with("registry,") {
            // VARIABLE: add(registry, "name", "help")
            is_counter(last_word(before.rsplit_once(" add")?.0)?)
        } else if before.ends_with(" encode(") {
            true
        } else if before.ends_with("let help =") {
            // let help = "help"; encoder.encode_descriptor("name", help, None, MetricType::Gauge)
            return Some((help.to_owned(), name.trim_end_matches('.').to_owned()));
        } else {
            return None;
        };
        let suffix = if is_counter { "_total" } else { "" };
        Some((format!("{name}{suffix}"), help.to_owned()))
    });
    calls.collect()
}

fn last_word(code: &str) -> Option<&str> {
    code.rsplit(|c: char| !c.is_alphanumeric() && c != '_')
        .find(|word| !word.is_empty())
}
