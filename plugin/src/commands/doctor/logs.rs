//! Finds the faults of speakers that have no NodeState, such as speakers of older releases, in their logs.
//!
//! Lines are matched by the stable `event` field.
//!
//! A NodeState is the object in which a speaker normally reports its faults and the peers that it does not hear.

use std::pin::pin;
use std::time::Duration;

use anyhow::anyhow;

use futures::{AsyncReadExt, StreamExt, stream};
use k8s_openapi::api::core::v1 as core;
use kube::api::LogParams;
use serde_json::Value;
use tokio::time::timeout;

use crate::client::Client;
use crate::finding::{Finding, Reason};
use crate::output::list;
use crate::problems::nodes;
use crate::snapshot::installation::Pod;
use crate::snapshot::{Snapshot, internal_ips};

/// How far back a log line counts as recent. Speakers log a lasting fault once a minute.
const RECENT_SECONDS: i64 = 90;
const MAX_LINES: i64 = 5000;

/// How long to wait for a log's response to begin. The API server would wait 30 s for an unreachable kubelet.
const LOG_TIMEOUT: Duration = Duration::from_millis(1500);
const CONCURRENT_PODS: usize = 32;

enum Log {
    Read {
        recent: String,
        history: String,
    },
    /// The kubelet does not answer the API server.
    KubeletUnreachable,
    Failed(anyhow::Error),
}

pub(super) async fn check(client: &Client, snapshot: &Snapshot) -> Vec<Finding> {
    let pods = snapshot.installation.speakers();
    let pods =
        pods.filter(|pod| is_working(snapshot, pod) && !snapshot.node_states.current.contains_key(&pod.node));
    let logs: Vec<_> = stream::iter(pods)
        .map(async |pod| (pod, read_log(client, pod).await))
        .buffer_unordered(CONCURRENT_PODS)
        .collect()
        .await;
    of_logs(snapshot, logs)
}

fn is_working(snapshot: &Snapshot, pod: &Pod) -> bool {
    pod.is_ready && snapshot.is_reachable(&pod.node)
}

/// Reads a speaker's log twice: the last [`RECENT_SECONDS`] for current faults, and the last [`MAX_LINES`] as its
/// history.
async fn read_log(client: &Client, pod: &Pod) -> Log {
    let api = client.api::<core::Pod>().constrain(&pod.namespace);
    // Returns `None` on a timeout. A pod that no longer exists has an empty log.
    let read = async |since_seconds| {
        let params = LogParams {
            container: Some("speaker".to_owned()),
            tail_lines: Some(MAX_LINES),
            since_seconds,
            ..LogParams::default()
        };
        let response = timeout(LOG_TIMEOUT, api.log_stream(&pod.name, &params))
            .await
            .ok()?;
        let body = async {
            let mut text = String::new();
            let read = pin!(response?).read_to_string(&mut text).await;
            read.map(|_| text).map_err(kube::Error::ReadEvents)
        };
        Some(client.find(body).await.map(Option::unwrap_or_default))
    };
    match tokio::join!(read(Some(RECENT_SECONDS)), read(None)) {
        (Some(Ok(recent)), Some(Ok(history))) => Log::Read { recent, history },
        (None, None) => Log::KubeletUnreachable,
        // The API server passes on the error of Go's dialer.
        (Some(Err(error)), _) | (_, Some(Err(error))) if error.to_string().contains("dial") => {
            Log::KubeletUnreachable
        }
        (Some(Err(error)), _) | (_, Some(Err(error))) => Log::Failed(error),
        _ => Log::Failed(anyhow!("the log did not arrive within {LOG_TIMEOUT:?}")),
    }
}

fn of_logs(snapshot: &Snapshot, mut logs: Vec<(&Pod, Log)>) -> Vec<Finding> {
    logs.sort_by_key(|(pod, _)| &pod.node);
    let is_silent = |pod: &Pod| {
        logs.iter()
            .any(|(other, log)| other.node == pod.node && matches!(log, Log::KubeletUnreachable))
    };
    let answering = snapshot
        .installation
        .speakers()
        .filter(|pod| is_working(snapshot, pod) && !is_silent(pod));
    let nodes: Vec<&str> = answering.map(|pod| pod.node.as_str()).collect();
    // Whether another speaker gets no gossip from this node, according to its NodeState or its log.
    let is_missed = |node: &str| {
        let mut reports = snapshot.node_states.current.values();
        reports.any(|report| report.gossip.missing.iter().any(|peer| peer == node))
            || logs.iter().any(|(pod, log)| {
                let Log::Read { recent, history } = log else {
                    return false;
                };
                blocked_gossip(&pod.node, &[node], recent, history).is_some()
            })
    };
    let mut findings = Vec::new();
    for (pod, log) in &logs {
        match log {
            Log::Read { recent, history } => findings.extend(diagnose(&pod.node, &nodes, recent, history)),
            Log::KubeletUnreachable => {
                findings.push(unreachable_kubelet(snapshot, &pod.node, is_missed(&pod.node)));
            }
            Log::Failed(error) => findings.push(Finding::skipped(&format!("Log of {}", pod.name), error)),
        }
    }
    findings
}

/// Reports a kubelet that does not answer. This is an error only if other speakers also miss the node's gossip.
/// Otherwise only the path to the kubelet may be blocked.
fn unreachable_kubelet(snapshot: &Snapshot, node: &str, is_missed: bool) -> Finding {
    let addresses = list(snapshot.nodes.get(node).into_iter().flat_map(internal_ips));
    let message = if is_missed {
        format!(
            "It cannot be reached at its InternalIP {addresses}: its kubelet does not answer, and other speakers miss its gossip. Connections to its pods may time out."
        )
    } else {
        format!(
            "Its kubelet at {addresses} did not answer within {LOG_TIMEOUT:?}, so its speaker's log was not checked."
        )
    };
    Finding::new(Reason::NodeUnreachable, format!("Node {node}"), message).error_if(is_missed)
}

/// The faults in the log of the speaker on `node`. `nodes` are the nodes with a ready speaker.
fn diagnose(node: &str, nodes: &[&str], recent: &str, history: &str) -> Vec<Finding> {
    let object = format!("Node {node}");
    let mut findings = Vec::new();
    if let Some(peer) = last(recent, "gossip_decrypt_failed", "peer") {
        let message = format!("Its speaker cannot decrypt gossip from {peer}.");
        findings.push(Finding::new(Reason::GossipKeyMismatch, &object, message));
    } else {
        findings.extend(blocked_gossip(node, nodes, recent, history));
    }
    // These are logged once, so they may have been fixed since.
    if let Some(link) = last(history, "kernel_answers_vip", "link") {
        let message = format!("Its speaker logged that the kernel answers ARP for addresses on {link}.");
        findings.push(Finding::new(Reason::KernelAnswers, &object, message));
    }
    if let Some(address) = last(history, "dhcp_conflict", "address") {
        let message = format!("Its speaker logged that a DHCP server leased the pool address {address}.");
        findings.push(Finding::new(Reason::DhcpConflict, &object, message));
    }
    findings
}

/// Describes the gossip from `nodes` that does not reach a speaker.
fn blocked_gossip(node: &str, nodes: &[&str], recent: &str, history: &str) -> Option<Finding> {
    let missing = missing_peers(node, nodes, history);
    if !missing.is_empty() {
        return Some(nodes::blocked_gossip(node, &list(missing)));
    }
    let peer = last(recent, "gossip_udp_blocked", "member").filter(|peer| nodes.contains(&peer.as_str()))?;
    let message =
        format!("Its speaker receives no UDP gossip from {peer}, and falls back to Ethernet frames.");
    Some(Finding::new(
        Reason::GossipBlocked,
        format!("Node {node}"),
        message,
    ))
}

/// A field of the last line with this event.
fn last(log: &str, event: &str, key: &str) -> Option<String> {
    let line = log.lines().rev().find(|line| is_event(line, event))?;
    Some(field(line, key).unwrap_or_default())
}

/// The peers that last went down, or that never came up since the speaker started.
fn missing_peers<'a>(node: &str, nodes: &[&'a str], history: &str) -> Vec<&'a str> {
    let covers_startup = history.lines().any(|line| is_event(line, "starting"));
    let changes = history
        .lines()
        .filter(|line| is_event(line, "member_up") || is_event(line, "member_down"));
    let changes: Vec<_> = changes
        .map(|line| (field(line, "member"), is_event(line, "member_up")))
        .collect();
    let is_missing = |peer: &&str| {
        let last = changes
            .iter()
            .rfind(|(member, _)| member.as_deref() == Some(*peer));
        let is_down = match last {
            Some((_, is_up)) => !is_up,
            // The log never mentions the peer. That is conclusive only if it reaches back to the speaker's start.
            None => covers_startup,
        };
        *peer != node && is_down
    };
    nodes.iter().copied().filter(is_missing).collect()
}

fn is_event(line: &str, event: &str) -> bool {
    line.contains(event) && field(line, "event").as_deref() == Some(event)
}

/// A field of a log line in JSON or text format.
fn field(line: &str, key: &str) -> Option<String> {
    if let Ok(fields) = serde_json::from_str::<Value>(line) {
        return fields.get(key)?.as_str().map(str::to_owned);
    }
    let value = line
        .split(' ')
        .find_map(|word| word.strip_prefix(key)?.strip_prefix('='))?;
    Some(value.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::{Severity, reasons};
    use crate::snapshot::fixture::{node_at, with};

    const START: &str = r#"{"event":"starting"}"#;
    const UP: &str = r#"{"event":"member_up","member":"n2"}"#;
    const DOWN: &str =
        r#"2026-01-01T00:00:00Z  INFO ferrolb_speaker: Member down event="member_down" member=n2"#;
    const UDP: &str = r#"{"event":"gossip_udp_blocked","member":"n2"}"#;

    #[test]
    fn blames_a_silent_node_instead_of_the_peers_that_miss_it() {
        let snapshot = with(&[node_at("n2", "192.0.2.12")]);
        let pods = &snapshot.installation.pods;
        for (recent, history, severity) in [
            ("", UP, Severity::Warning),
            ("", DOWN, Severity::Error),
            (UDP, UP, Severity::Error),
        ] {
            let (recent, history) = (recent.to_owned(), history.to_owned());
            let logs = vec![
                (&pods[1], Log::KubeletUnreachable),
                (&pods[0], Log::Read { recent, history }),
            ];
            let findings = of_logs(&snapshot, logs);
            assert_eq!(reasons(&findings), ["NodeUnreachable"]);
            assert_eq!(
                (findings[0].object.as_str(), findings[0].severity),
                ("Node n2", severity)
            );
            assert!(findings[0].message.contains("192.0.2.12"));
        }
    }

    #[test]
    fn reads_faults_from_json_and_text_logs() {
        let cases: [(&str, &[&str], &[&str]); 9] = [
            ("", &[START, UP], &[]),
            ("", &[], &[]),
            ("", &[START, UP, DOWN, UP, UDP], &[]),
            ("", &[START], &["GossipBlocked"]),
            ("", &[UP, DOWN], &["GossipBlocked"]),
            (UDP, &[START, UP], &["GossipBlocked"]),
            (
                r#"{"event":"gossip_decrypt_failed"}"#,
                &[START],
                &["GossipKeyMismatch"],
            ),
            (
                "",
                &[r#"{"event":"kernel_answers_vip","link":"kube-ipvs0"}"#],
                &["KernelAnswers"],
            ),
            (
                "",
                &[r#"{"event":"dhcp_conflict","address":"192.0.2.200"}"#],
                &["DhcpConflict"],
            ),
        ];
        for (recent, history, expected) in cases {
            let findings = diagnose("n1", &["n1", "n2"], recent, &history.join("\n"));
            assert_eq!(reasons(&findings), expected, "{recent} {history:?}");
        }
    }
}
