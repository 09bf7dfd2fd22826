//! Selects lines from FerroLB's JSON logs by their stable `event` field.

use anyhow::{Result, ensure};
use serde_json::Value;

/// The events that tests, benchmarks and the oracle match. A unit test checks them against the product's source.
const EVENTS: &[&str] = &[
    "address_check_failed",
    "address_conflict",
    "bgp_session_not_restored",
    "bgp_session_up",
    "boot_superseded",
    "class_ignored",
    "client_step_changed",
    "connections_failing",
    "control_plane_fault",
    "dhcp_conflict",
    "duplicate_class",
    "endpoint_changed",
    "gossip_decrypt_failed",
    "gossip_joining",
    "gossip_keys_reload_failed",
    "gossip_keys_reloaded",
    "gossip_secret_create_failed",
    "interface_failed",
    "kernel_answers_vip",
    "lease_update_failed",
    "member_down",
    "member_up",
    "multicast_join_failed",
    "netlink_decode_failed",
    "netlink_dump",
    "netlink_overrun",
    "node_state_write_failed",
    "owner_changed",
    "peer_changed",
    "rules_applied",
    "stall_detected",
    "stall_recovered",
    "standing_changed",
    "state_synced",
    "step_changed",
    "unset_class_ignored",
    "vip_announced",
    "vip_reserved_in_subnet",
    "vip_withdrawn",
];

/// Parses a log, skipping lines that are not JSON, such as a partly written last line.
pub fn parse(log: &str) -> impl Iterator<Item = Value> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// The lines with this event, oldest first. An unknown name is an error, so a typo cannot pass as an absent event.
pub fn select(log: &str, event: &str) -> Result<Vec<Value>> {
    ensure!(
        EVENTS.contains(&event),
        "unknown log event {event:?}: correct it, or add it to EVENTS in {}",
        file!()
    );
    let lines = parse(log).filter(|line| line.get("event").and_then(Value::as_str) == Some(event));
    Ok(lines.collect())
}

/// The number of lines that [`select`] returns.
pub fn count(log: &str, event: &str) -> Result<usize> {
    Ok(select(log, event)?.len())
}

/// Whether a string field contains a token, such as the flag that an error must name.
pub fn mentions(line: &Value, field: &str, token: &str) -> bool {
    let text = line.get(field).and_then(Value::as_str);
    text.is_some_and(|text| text.contains(token))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::chart;

    fn read_tree(path: &Path) -> String {
        if path.is_file() {
            return String::from_utf8_lossy(&fs::read(path).expect("a source file")).into_owned();
        }
        let entries = fs::read_dir(path).expect("a source directory");
        entries
            .map(|entry| read_tree(&entry.expect("an entry").path()))
            .collect()
    }

    #[test]
    fn every_listed_event_exists_in_the_product() {
        let directories = ["runtime/src", "controller/src", "speaker/src", "proxy/src"];
        let source = directories
            .map(|path| read_tree(&chart::source().join(path)))
            .concat();
        for event in EVENTS {
            assert!(
                source.contains(&format!("event = {event:?}")),
                "{event} is never logged"
            );
        }
    }

    /// The JSON keys of a log statement, given the source text after its opening parenthesis.
    fn keys(source: &str) -> Vec<&str> {
        let mut keys = vec!["timestamp", "level", "target", "message"];
        let (mut depth, mut start, mut in_string) = (0, 0, false);
        let mut chars = source.char_indices();
        while let Some((at, char)) = chars.next() {
            match char {
                '\\' => {
                    chars.next();
                }
                '"' => in_string = !in_string,
                _ if in_string => {}
                ',' | ')' if depth == 0 => {
                    let argument = source[start..at].trim();
                    let is_message = argument.starts_with('"') && !argument.contains("\" =");
                    if is_message {
                        break;
                    }
                    let name = argument.split('=').next().unwrap_or_default();
                    keys.push(name.trim_matches([' ', '"', '%', '?']));
                    if char == ')' {
                        break;
                    }
                    start = at + 1;
                }
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth -= 1,
                _ => {}
            }
        }
        keys
    }

    /// Scans the source, which also covers statements that no test executes.
    #[test]
    fn no_log_statement_has_a_duplicate_key() {
        let has_duplicate = |keys: &[&str]| (1..keys.len()).any(|at| keys[..at].contains(&keys[at]));
        for bad in [
            r#"kind, message, "Text")"#,
            r#"a = f(1, ")"), %a, "Text")"#,
            "level = 1)",
        ] {
            assert!(has_duplicate(&keys(bad)), "{bad}");
        }
        for directory in ["runtime/src", "controller/src", "speaker/src"] {
            let source = read_tree(&chart::source().join(directory));
            let macros = ["error!(", "warn!(", "info!(", "debug!(", "trace!(", "event!("];
            let statements: Vec<_> = macros
                .iter()
                .flat_map(|name| source.split(name).skip(1))
                .collect();
            assert!(!statements.is_empty(), "{directory} has no log statement");
            for keys in statements.into_iter().map(keys) {
                assert!(!has_duplicate(&keys), "duplicate key in {directory}: {keys:?}");
            }
        }
    }

    #[test]
    fn selects_by_event_and_rejects_unknown_names() {
        let log = r#"{"event":"vip_announced","message":"vip_withdrawn"}
            {"event":"vip_withdrawn","#;
        assert_eq!(count(log, "vip_announced").ok(), Some(1));
        assert_eq!(count(log, "vip_withdrawn").ok(), Some(0));
        assert!(count(log, "vip_withdrew").is_err());
    }
}
