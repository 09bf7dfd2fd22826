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

/// Longer than the 3 s after which Linux reports unanswered ARP requests.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 256;
/// Per port. This notices one failure in three with a probability of 99%.
const ATTEMPTS: u32 = 12;
/// Servers such as sshd limit simultaneous handshakes.
const SPACING: Duration = Duration::from_millis(20);
/// Ports, each with a socket per attempt. macOS allows a process 256 open files by default.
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
    /// See [`node_ports::first_working`].
    #[serde(skip)]
    working_node: Option<String>,
    /// The operating system's message.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// A port of a Service, and whether it is UDP.
type Target = (ServiceKey, SocketAddr, bool);

/// A namespace limits the Services.
pub(super) async fn run(snapshot: &Snapshot, namespace: Option<&str>) -> (Tried, Vec<Finding>) {
    let mut targets = targets(snapshot, namespace);
    let omitted = targets.len().saturating_sub(MAX_CONNECTIONS);
    targets.truncate(MAX_CONNECTIONS);
    let attempts = stream::iter(targets).map(|target| try_port(snapshot, target));
    let mut connections: Vec<_> = attempts.buffer_unordered(CONCURRENT).collect().await;
    connections.sort_by_key(|it| (it.service.clone(), it.address, it.port));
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
    let (udp_ports, connections) = connections.into_iter().partition(|it| it.is_udp);
    (
        Tried {
            connections,
            udp_ports,
        },
        findings,
    )
}

async fn try_port(snapshot: &Snapshot, (service, target, is_udp): Target) -> Connection {
    let attempts = (0..ATTEMPTS).map(async |index| {
        tokio::time::sleep(SPACING * index).await;
        match is_udp {
            true => udp::send(target).await,
            false => dial(target, TIMEOUT).await,
        }
    });
    let mut connection = Connection::new((service, target, is_udp), &join_all(attempts).await);
    if !is_udp && connection.result == Outcome::Timeout && connection.successes == 0 {
        connection.working_node = node_ports::first_working(snapshot, &connection).await;
    }
    connection
}

impl Connection {
    fn new((service, target, is_udp): Target, attempts: &[Attempt]) -> Self {
        // ICMP errors are rate limited, so one of them explains the timeouts beside it.
        let worst = attempts.iter().min_by_key(|it| {
            (
                !it.outcome.is_failure(),
                it.outcome == Outcome::Timeout,
                it.outcome,
            )
        });
        Self {
            service,
            address: target.ip(),
            port: target.port(),
            is_udp,
            source: worst.and_then(|it| it.source),
            result: worst.map_or(Outcome::LocalError, |it| it.outcome),
            attempts: attempts.len(),
            successes: attempts
                .iter()
                .filter(|it| it.outcome == Outcome::Connected)
                .count(),
            working_node: None,
            error: worst.and_then(|it| it.error.clone()),
        }
    }

    /// Whether some attempts failed, and others succeeded.
    fn is_partial(&self) -> bool {
        self.result.is_failure() && self.successes > 0
    }
}

/// The first port of every address, then the second, and so on.
///
/// Only allocated addresses count, so that a Service's author cannot direct the connections to another host.
fn targets(snapshot: &Snapshot, namespace: Option<&str>) -> Vec<Target> {
    let mut targets = Vec::new();
    for (address, claim) in &snapshot.claims {
        for key in snapshot::holders(claim).filter(|key| namespace.is_none_or(|it| it == key.namespace())) {
            let service = snapshot.services.get(&key).into_iter();
            let ports = service.flat_map(ports).filter(|port| protocol(port) != "SCTP");
            let ports = ports.filter_map(|port| {
                let target = SocketAddr::new(*address, u16::try_from(port.port).ok()?);
                Some((key.clone(), target, protocol(port) == "UDP"))
            });
            targets.extend(ports.enumerate());
        }
    }
    targets.sort_by_key(|(index, _)| *index);
    targets.into_iter().map(|(_, target)| target).collect()
}

pub(super) fn render(tried: &Tried, screen: &mut Screen) {
    let mut connections = Vec::from_iter(tried.connections.iter().chain(&tried.udp_ports));
    connections.sort_by_key(|it| !it.result.is_failure());
    if connections.is_empty() {
        screen.line(
            "No connection was tried, because no Service has an allocated address and a TCP or UDP port.",
        );
    }
    let row = |it: &Connection| {
        let mut target = SocketAddr::new(it.address, it.port).to_string();
        target.extend(it.is_udp.then_some("/UDP"));
        let mut result = format!("{:?}", it.result);
        result.extend(
            it.is_partial()
                .then(|| format!(" ({} of {})", it.attempts - it.successes, it.attempts)),
        );
        vec![it.service.to_string(), target, list(it.source), result]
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
            (ServiceKey::new("default", "web"), target, false),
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
            .map(|(_, it, _)| it.to_string())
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
