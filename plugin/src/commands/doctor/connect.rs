//! `doctor --connect`: tests the Services' TCP and UDP ports from this machine.

mod cause;
mod dial;
mod neighbors;
mod node_ports;
mod udp;

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::k8s::service::ServiceKey;
use futures::future::join_all;
use futures::{StreamExt, stream};
use serde::Serialize;

use self::dial::{Attempt, Outcome, dial};
use crate::finding::{Finding, Reason};
use crate::output::{Screen, list};
use crate::snapshot::service::{ports, protocol};
use crate::snapshot::{self, Snapshot};

/// The time limit for one attempt. It exceeds the 3 s after which Linux reports unanswered ARP requests.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 256;
/// The number of attempts per port. If one connection in three fails, they notice that with a probability of 99%.
const ATTEMPTS: u32 = 12;
/// The delay between the starts of two attempts, because servers such as sshd limit simultaneous handshakes.
const SPACING: Duration = Duration::from_millis(20);
/// The number of ports that are tried at once. Each attempt needs a socket, and macOS allows a process 256 open
/// files by default.
const CONCURRENT: usize = 16;
const ROWS: usize = 30;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Tried {
    /// The TCP ports.
    connections: Vec<Connection>,
    udp_ports: Vec<Connection>,
}

/// The attempts to reach one port.
#[derive(Clone, Debug, Serialize)]
struct Connection {
    #[serde(serialize_with = "as_text")]
    service: ServiceKey,
    address: IpAddr,
    port: u16,
    #[serde(skip)]
    is_udp: bool,
    /// This machine's address on the route, if there is one.
    source: Option<IpAddr>,
    /// A failure, if any attempt failed.
    result: Outcome,
    attempts: usize,
    /// The attempts that connected, or got a UDP reply.
    successes: usize,
    /// After a timeout, a node whose node port connects. See [`node_ports::first_working`].
    #[serde(skip)]
    working_node: Option<String>,
    /// The operating system's message.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// A port of a Service to connect to.
#[derive(Debug, PartialEq)]
struct Target {
    service: ServiceKey,
    address: SocketAddr,
    is_udp: bool,
}

/// Tries the ports of all Services, or of those in `namespace`, and diagnoses the failures.
pub(super) async fn run(snapshot: &Snapshot, namespace: Option<&str>) -> (Tried, Vec<Finding>) {
    let mut targets = targets(snapshot, namespace);
    let omitted = targets.len().saturating_sub(MAX_CONNECTIONS);
    targets.truncate(MAX_CONNECTIONS);
    let attempts = stream::iter(targets).map(|target| try_port(snapshot, target));
    let mut connections: Vec<_> = attempts.buffer_unordered(CONCURRENT).collect().await;
    connections.sort_by_key(|tried| (tried.service.clone(), tried.address, tried.port));
    // If this machine's ARP table resolves an address to a host other than its owner, report only that. The
    // failures of the remaining addresses get a likely cause each.
    let table = fs::read_to_string(neighbors::TABLE).ok();
    let foreign = neighbors::check(snapshot, &connections, table.as_deref().unwrap_or_default());
    let ours = connections
        .iter()
        .filter(|tried| !foreign.contains_key(&tried.address));
    let ours: Vec<_> = ours.cloned().collect();
    let mut findings: Vec<_> = foreign.into_values().collect();
    findings.extend(cause::findings(snapshot, &ours));
    if table.is_none() && connections.iter().any(|tried| tried.address.is_ipv4()) {
        findings.push(neighbors::skipped());
    }
    if omitted > 0 {
        let message = format!("Only {MAX_CONNECTIONS} ports were tried, and {omitted} were not.");
        let finding = Finding::new(Reason::CheckSkipped, "Connections", message);
        findings.push(finding.with_fix("Choose a namespace with -n."));
    }
    let (udp_ports, connections) = connections.into_iter().partition(|tried| tried.is_udp);
    (
        Tried {
            connections,
            udp_ports,
        },
        findings,
    )
}

async fn try_port(snapshot: &Snapshot, target: Target) -> Connection {
    let attempts = (0..ATTEMPTS).map(async |index| {
        tokio::time::sleep(SPACING * index).await;
        if target.is_udp {
            udp::send(target.address).await
        } else {
            dial(target.address, TIMEOUT).await
        }
    });
    let attempts = join_all(attempts).await;
    let mut connection = Connection::new(target, &attempts);
    if !connection.is_udp && connection.result == Outcome::Timeout && connection.successes == 0 {
        connection.working_node = node_ports::first_working(snapshot, &connection).await;
    }
    connection
}

impl Connection {
    /// Summarizes the attempts by the most informative one.
    fn new(target: Target, attempts: &[Attempt]) -> Self {
        // ICMP errors are rate limited, so one explicit failure also explains the timeouts.
        let worst = attempts.iter().min_by_key(|attempt| {
            let rank = match attempt.outcome {
                outcome if !outcome.is_failure() => 2,
                Outcome::Timeout => 1,
                _ => 0,
            };
            (rank, attempt.outcome)
        });
        Self {
            service: target.service,
            address: target.address.ip(),
            port: target.address.port(),
            is_udp: target.is_udp,
            source: worst.and_then(|attempt| attempt.source),
            result: worst.map_or(Outcome::LocalError, |attempt| attempt.outcome),
            attempts: attempts.len(),
            successes: attempts
                .iter()
                .filter(|attempt| attempt.outcome == Outcome::Connected)
                .count(),
            working_node: None,
            error: worst.and_then(|attempt| attempt.error.clone()),
        }
    }

    /// Whether some attempts failed, and others succeeded.
    fn is_partial(&self) -> bool {
        self.result.is_failure() && self.successes > 0
    }
}

/// The ports to try: the first port of every address, then the second, and so on. A truncated list thus still covers
/// as many addresses as possible.
///
/// Only allocated addresses count, so that a Service's author cannot direct the connections to another host.
fn targets(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Target> {
    let mut targets = Vec::new();
    for (address, claim) in &snapshot.claims {
        for key in
            snapshot::holders(claim).filter(|key| namespace.is_none_or(|wanted| wanted == key.namespace()))
        {
            let service = snapshot.services.get(&key).into_iter();
            let ports = service.flat_map(ports).filter(|port| protocol(port) != "SCTP");
            let ports = ports.filter_map(|port| {
                let number = u16::try_from(port.port).ok()?;
                Some(Target {
                    service: key.clone(),
                    address: SocketAddr::new(*address, number),
                    is_udp: protocol(port) == "UDP",
                })
            });
            targets.extend(ports.enumerate());
        }
    }
    targets.sort_by_key(|(index, _)| *index);
    targets.into_iter().map(|(_, target)| target).collect()
}

pub(super) fn render(tried: &Tried, screen: &mut Screen) {
    let mut connections = Vec::from_iter(tried.connections.iter().chain(&tried.udp_ports));
    // Failures go first.
    connections.sort_by_key(|connection| !connection.result.is_failure());
    if connections.is_empty() {
        screen.line(
            "No connection was tried, because no Service has an allocated address and a TCP or UDP port.",
        );
    }
    let row = |connection: &Connection| {
        let mut target = SocketAddr::new(connection.address, connection.port).to_string();
        if connection.is_udp {
            target += "/UDP";
        }
        let mut result = format!("{:?}", connection.result);
        if connection.is_partial() {
            result += &format!(
                " ({} of {})",
                connection.attempts - connection.successes,
                connection.attempts
            );
        }
        vec![
            connection.service.to_string(),
            target,
            list(connection.source),
            result,
        ]
    };
    let rows: Vec<_> = connections.into_iter().map(row).collect();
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

    /// Attempts from `source` to a TCP port of `default/web`.
    pub(super) fn connection(source: &str, port: u16, outcomes: &[Outcome]) -> Connection {
        let attempts = outcomes.iter().map(|&outcome| Attempt {
            source: source.parse().ok(),
            outcome,
            error: None,
        });
        let target = SocketAddr::new(VIP.parse().unwrap(), port);
        Connection::new(
            Target {
                service: ServiceKey::new("default", "web"),
                address: target,
                is_udp: false,
            },
            &Vec::from_iter(attempts),
        )
    }

    #[test]
    fn the_most_specific_failure_is_the_result() {
        use Outcome::{Connected, NotRefused, Refused, Timeout};
        for (outcomes, expected) in [
            ([Connected, Timeout], Timeout),
            ([Timeout, Refused], Refused),
            ([NotRefused, Refused], Refused),
            ([NotRefused, Connected], Connected),
        ] {
            assert_eq!(connection("", 80, &outcomes).result, expected);
        }
    }

    #[test]
    fn tries_the_first_port_of_every_allocated_address_first() {
        let ports = |ports: Value| json!({"spec": {"ports": ports, "externalIPs": ["203.0.113.5"]}});
        let web = ports(
            json!([{"port": 53, "protocol": "UDP"}, {"port": 80}, {"port": 9, "protocol": "SCTP"}, {"port": 443}]),
        );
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
            .map(|target| target.address.to_string())
            .collect();
        assert_eq!(
            found,
            [
                "192.0.2.200:53",
                "192.0.2.201:5432",
                "192.0.2.200:80",
                "192.0.2.200:443"
            ]
        );
        assert_eq!(targets(&snapshot, Some("other")), []);
    }
}
