//! A client that starts HTTP requests at a fixed rate, however long the earlier ones take.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Socket, Type};

use crate::lab::host::{Host, Served};
use crate::lab::traffic::{Log, Rate, Traffic};

const INTERVAL: Duration = Duration::from_millis(50);

/// A lost SYN is a failure.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// Allows all of the example's retries.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The example's three applications.
const ROUTES: [(&str, &str); 3] = [("shop", "/"), ("shop", "/orders"), ("blog", "/")];

/// No port is used twice, because conntrack sends a reused one to the pod of its failed connection.
static NEXT_PORT: AtomicU16 = AtomicU16::new(11_000);

/// A running client. Dropping it stops it.
pub struct Requests {
    traffic: Traffic,
    log: Log<Result<Served>>,
}

/// What a client saw.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of requests without a 200 response.
    pub failed: u32,
    /// When the last of them started.
    pub last_failure: Duration,
    /// Its error.
    pub last_error: Option<String>,
    /// The longest successful request.
    pub slowest: Duration,
    /// The pods that answered.
    pub pods: BTreeSet<String>,
}

impl Requests {
    /// Starts sending to an IPv4 address.
    pub fn start(client: &Host, server: SocketAddr) -> Self {
        let (log, rate) = (
            Log::default(),
            Rate {
                delay: INTERVAL,
                ..Rate::every(INTERVAL)
            },
        );
        let traffic =
            Traffic::at_rate_blocking(client.netns(), rate, &log, move |number| fetch(server, number));
        Self { traffic, log }
    }

    /// Waits for the open requests. Times count from `since`.
    pub fn stop(self, since: Instant) -> Result<Outcome> {
        self.traffic.finish()?;
        let mut outcome = Outcome::default();
        for request in self.log.attempts().drain(..) {
            match request.outcome.context("a request did not end")? {
                Ok(served) => {
                    outcome.slowest = outcome.slowest.max(request.took);
                    outcome.pods.insert(served.pod);
                }
                Err(error) => {
                    outcome.failed += 1;
                    outcome.last_failure = request.started.saturating_duration_since(since);
                    outcome.last_error = Some(format!("{error:#}"));
                }
            }
        }
        ensure!(!outcome.pods.is_empty(), "no request succeeded: {outcome:?}");
        Ok(outcome)
    }

    /// Stops several clients at the same moment.
    pub(super) fn stop_all(clients: Vec<Self>, since: Instant) -> Result<Vec<Outcome>> {
        clients.iter().for_each(|client| client.traffic.halt());
        clients.into_iter().map(|client| client.stop(since)).collect()
    }
}

fn fetch(server: SocketAddr, number: usize) -> Result<Served> {
    let (site, path) = ROUTES.get(number % ROUTES.len()).context("no routes")?;
    let mut socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
    socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
    socket.connect_timeout(&server.into(), CONNECT_TIMEOUT)?;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    socket.write_all(format!("GET {path} HTTP/1.0\r\nHost: {site}.home.arpa\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response).context("no response")?;
    let (head, body) = response.split_once("\r\n\r\n").context("invalid response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{head}");
    Ok(serde_json::from_str(body)?)
}
