//! `doctor --connect`: opens TCP connections from this machine to the Services, and closes them without sending data.

mod cause;
mod dial;
mod neighbors;

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::k8s::service::ServiceKey;
use futures::{StreamExt, stream};
use serde::Serialize;

use self::dial::{Outcome, dial};
use crate::finding::{Finding, Reason};
use crate::output::{Screen, list};
use crate::snapshot::service::{ports, protocol};
use crate::snapshot::{self, Snapshot};

/// Longer than the 3 s after which Linux reports unanswered ARP requests.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 256;
/// macOS allows a process 256 open files by default.
const CONCURRENT: usize = 64;
const ROWS: usize = 30;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Connection {
    #[serde(serialize_with = "as_text")]
    service: ServiceKey,
    address: IpAddr,
    port: u16,
    /// This machine's address on the route, if there is one.
    source: Option<IpAddr>,
    result: Outcome,
    /// The operating system's message.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// A namespace limits the Services.
pub(super) async fn run(snapshot: &Snapshot, namespace: Option<&str>) -> (Vec<Connection>, Vec<Finding>) {
    let mut targets = targets(snapshot, namespace);
    let omitted = targets.len().saturating_sub(MAX_CONNECTIONS);
    targets.truncate(MAX_CONNECTIONS);
    let attempts = stream::iter(targets).map(async |(service, target)| {
        let attempt = dial(target, TIMEOUT).await;
        Connection {
            service,
            address: target.ip(),
            port: target.port(),
            source: attempt.source,
            result: attempt.outcome,
            error: attempt.error,
        }
    });
    let mut connections: Vec<_> = attempts.buffer_unordered(CONCURRENT).collect().await;
    connections.sort_by_key(|it| {
        (
            it.result == Outcome::Connected,
            it.service.clone(),
            it.address,
            it.port,
        )
    });
    let table = fs::read_to_string(neighbors::TABLE).ok();
    let foreign = neighbors::check(snapshot, &connections, table.as_deref().unwrap_or_default());
    let ours = connections.iter().filter(|it| !foreign.contains_key(&it.address));
    let ours: Vec<_> = ours.cloned().collect();
    let mut findings: Vec<_> = foreign.into_values().collect();
    findings.extend(cause::findings(snapshot, &ours));
    if table.is_none() && connections.iter().any(|it| it.address.is_ipv4()) {
        findings.push(neighbors::skipped());
    }
    if omitted > 0 {
        let message = format!("Only {MAX_CONNECTIONS} ports were tried, and {omitted} were not.");
        let finding = Finding::new(Reason::CheckSkipped, "Connections", message);
        findings.push(finding.with_fix("Choose a namespace with -n."));
    }
    (connections, findings)
}

/// The first TCP port of every address, then the second, and so on.
///
/// Only allocated addresses count, so that a Service's author cannot direct the connections to another host.
fn targets(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<(ServiceKey, SocketAddr)> {
    let mut targets = Vec::new();
    for (address, claim) in &snapshot.claims {
        for key in snapshot::holders(claim).filter(|key| namespace.is_none_or(|it| it == key.namespace())) {
            let service = snapshot.services.get(&key).into_iter();
            let ports = service.flat_map(ports).filter(|port| protocol(port) == "TCP");
            let ports = ports.filter_map(|port| u16::try_from(port.port).ok()).enumerate();
            targets.extend(ports.map(|(index, port)| (index, key.clone(), SocketAddr::new(*address, port))));
        }
    }
    targets.sort_by_key(|(index, _, _)| *index);
    targets
        .into_iter()
        .map(|(_, key, target)| (key, target))
        .collect()
}

pub(super) fn render(connections: &[Connection], screen: &mut Screen) {
    if connections.is_empty() {
        screen.line(
            "No connection was tried, because no Service has both an allocated address and a TCP port.",
        );
    }
    let row = |it: &Connection| {
        let target = SocketAddr::new(it.address, it.port).to_string();
        vec![
            it.service.to_string(),
            target,
            list(it.source),
            format!("{:?}", it.result),
        ]
    };
    let rows: Vec<_> = connections.iter().map(row).collect();
    screen.table(&["SERVICE", "ADDRESS", "FROM", "RESULT"], &rows, ROWS);
}

fn as_text<S: serde::Serializer>(key: &ServiceKey, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(key)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::snapshot::fixture::{VIP, claim, merged, service, with};

    #[test]
    fn tries_the_first_tcp_port_of_every_allocated_address_first() {
        let ports = |ports: Value| json!({"spec": {"ports": ports, "externalIPs": ["203.0.113.5"]}});
        let web = ports(json!([{"port": 53, "protocol": "UDP"}, {"port": 80}, {"port": 443}]));
        let mut second = merged(
            claim(),
            json!({"metadata": {"name": "192.0.2.201"}, "spec": {"address": "192.0.2.201"}}),
        );
        second["spec"]["holders"][0]["name"] = "db".into();
        let snapshot = with(&[
            merged(service("web", Some(VIP)), web),
            merged(service("db", Some("192.0.2.201")), ports(json!([{"port": 5432}]))),
            service("unclaimed", Some("203.0.113.6")),
            second,
        ]);
        let found: Vec<_> = targets(&snapshot, None)
            .iter()
            .map(|(_, it)| it.to_string())
            .collect();
        assert_eq!(found, ["192.0.2.200:80", "192.0.2.201:5432", "192.0.2.200:443"]);
        assert_eq!(targets(&snapshot, Some("other")), []);
    }
}
