//! Reads the state of a control plane VIP pod from its metrics, through the API server.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_crds::control_plane::{METRICS_PREFIX, NAMESPACE};
use futures::AsyncReadExt;
use http::Request;
use tokio::time::timeout;

use crate::client::Client;

/// The time limit for reading a pod's metrics. The API server itself would wait 30 s for an unreachable node.
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_BYTES: usize = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Metrics {
    /// The families of the addresses that the pod announces.
    pub(crate) owned: BTreeSet<Family>,
    pub(crate) is_api_server_healthy: bool,
    /// The number of peers that are up.
    pub(crate) peers: usize,
    /// Reason codes, which may be newer than this plugin.
    pub(crate) faults: BTreeSet<String>,
    /// For `AddressConflict`: each address, with the host or interface that has it.
    pub(crate) conflicts: BTreeSet<String>,
}

impl Metrics {
    pub(super) async fn read(client: &Client, pod: &str, port: i32) -> Result<Self> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}:{port}/proxy/metrics");
        let request = Request::get(path).body(Vec::new())?;
        let body = async {
            let response = client.kube.request_stream(request).await?;
            let mut text = String::new();
            let read = pin!(response)
                .take(MAX_BYTES as u64 + 1)
                .read_to_string(&mut text)
                .await;
            read.map(|_| text).map_err(kube::Error::ReadEvents)
        };
        let response = timeout(TIMEOUT, client.send(body)).await;
        let text: String = response.map_err(|_| anyhow!("no response within {TIMEOUT:?}"))??;
        ensure!(
            text.len() <= MAX_BYTES,
            "the response has more than {MAX_BYTES} bytes"
        );
        Self::parse(&text).context("the response lacks FerroLB's metrics")
    }

    fn parse(text: &str) -> Option<Self> {
        let owned = active_label_values(text, "owner", "family");
        let (_, api_server_healthy) = *samples(text, "api_server_healthy").first()?;
        let (_, members) = *samples(text, "members").first()?;
        let families = Family::ALL.into_iter();
        Some(Self {
            owned: families
                .filter(|family| owned.contains(family.as_str()))
                .collect(),
            is_api_server_healthy: api_server_healthy > 0,
            peers: members,
            faults: active_label_values(text, "fault", "reason"),
            conflicts: active_label_values(text, "conflict", "subject"),
        })
    }
}

/// The labels and the value of each series of a gauge.
fn samples<'a>(text: &'a str, name: &str) -> Vec<(&'a str, usize)> {
    let name = format!("{METRICS_PREFIX}_{name}");
    let sample = |line: &'a str| {
        let (labels, value) = line.strip_prefix(name.as_str())?.rsplit_once(' ')?;
        let value = value.parse::<f64>().ok()? as usize;
        (labels.is_empty() || labels.starts_with('{')).then_some((labels, value))
    };
    text.lines().filter_map(sample).collect()
}

/// The values of a label in the series that are not 0.
fn active_label_values(text: &str, name: &str, label: &str) -> BTreeSet<String> {
    let series = samples(text, name).into_iter().filter(|(_, value)| *value > 0);
    let pairs = series.flat_map(|(labels, _)| labels.split(['{', ',', '}']));
    let values = pairs.filter_map(|pair| pair.strip_prefix(label)?.strip_prefix('='));
    values.map(|value| value.trim_matches('"').to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"# HELP ferrolb_control_plane_members Peer speakers that are up.
ferrolb_control_plane_members_total 9
ferrolb_control_plane_members 2
ferrolb_control_plane_ownership_moves_total{family="IPv4"} 1
ferrolb_control_plane_owner{family="IPv4"} 0
ferrolb_control_plane_owner{family="IPv6"} 1
ferrolb_control_plane_api_server_healthy 0
ferrolb_control_plane_fault{reason="NoInterface"} 0
ferrolb_control_plane_fault{since="later",reason="Newer"} 1.0
ferrolb_control_plane_conflict{subject="192.0.2.10 is used by 02:00:00:00:00:09"} 1
# EOF
"#;

    #[test]
    fn reads_only_the_gauges_with_the_exact_names() {
        let expected = Metrics {
            owned: [Family::V6].into(),
            is_api_server_healthy: false,
            peers: 2,
            faults: ["Newer".to_owned()].into(),
            conflicts: ["192.0.2.10 is used by 02:00:00:00:00:09".to_owned()].into(),
        };
        assert_eq!(Metrics::parse(TEXT), Some(expected));
    }

    #[test]
    fn rejects_the_response_of_another_program() {
        assert_eq!(Metrics::parse(&TEXT.replace("control_plane", "speaker")), None);
        assert_eq!(Metrics::parse("<html>"), None);
    }
}
