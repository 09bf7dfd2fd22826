//! Clients that open TCP connections at a steady rate, hold others open, and log what happens to each.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::log::{Attempt, Connection, Flow, FlowLog, Pod};
use super::session::request;
use super::{GRACE, RECOVERY};
use crate::lab::host::{Host, Served};
use crate::lab::traffic::{Log, Rate, Traffic};
use crate::lab::{as_soon_as, clock};
use crate::timeouts::SETTLING;

const PORT: u16 = 80;

/// Shorter than the kernel's 1 s SYN retransmission timeout, so one lost SYN fails an attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(900);

/// The kernel's minimum retransmission timeout.
const RTO: Duration = Duration::from_millis(200);

/// A held connection without a response for this long counts as broken. It works again or is reset at the client's
/// first retransmission after the grace. The intervals double, so that one comes within twice the time waited.
const REQUEST_TIMEOUT: Duration = GRACE
    .saturating_add(RECOVERY)
    .saturating_mul(2)
    .saturating_add(RTO);

/// A client whose request was acknowledged just before the node failed has nothing to retransmit, and only a
/// segment can draw a reset. The probes outlast [`REQUEST_TIMEOUT`].
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(2))
    .with_interval(Duration::from_secs(2));

/// A flow works if its attempts have been served for this long.
const STEADY: Duration = Duration::from_millis(400);

/// If two nodes got connections, one would get so many in a row once in 30,000 tries.
const ONLY_NODE_ATTEMPTS: usize = 15;

/// The traffic of each flow.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The time between two new connections.
    pub interval: Duration,
    /// The number of held connections. The first is replaced after 16 requests, each further one after twice as
    /// many.
    pub held: u32,
    /// The pause between the requests of a held connection.
    pub pause: Duration,
}

/// Running clients. Dropping it stops them.
#[derive(Debug)]
pub struct Flows {
    clients: Vec<Arc<Client>>,
    /// The number of attempts in [`STEADY`].
    steady_attempts: usize,
    _traffic: Vec<Traffic>,
}

#[derive(Debug)]
struct Client {
    flow: Flow,
    log: Log<Result<Arc<Pod>, ErrorKind>>,
    connections: Mutex<Vec<Connection>>,
    /// Each pod once, to keep the log small.
    pods: Mutex<BTreeSet<Arc<Pod>>>,
    /// The pod whose held connections are closed after their next response.
    draining: Mutex<Option<String>>,
}

/// A held connection that is in use.
struct Open {
    stream: TcpStream,
    /// Its position among the client's connections.
    index: usize,
    remaining_requests: u64,
}

impl Flows {
    /// Starts the flows, each in its host's namespace.
    pub fn start(flows: impl IntoIterator<Item = (Host, Flow)>, load: Load) -> Self {
        let (mut clients, mut traffic) = (Vec::new(), Vec::new());
        for (host, flow) in flows {
            let client = Arc::new(Client {
                flow,
                log: Log::default(),
                connections: Mutex::default(),
                pods: Mutex::default(),
                draining: Mutex::default(),
            });
            traffic.extend([client.hold(&host, load), client.attempt(&host, load)]);
            clients.push(client);
        }
        Self {
            clients,
            steady_attempts: STEADY.div_duration_f64(load.interval).max(5.0) as usize,
            _traffic: traffic,
        }
    }

    /// Waits until new connections succeed, and every held one has been answered or has broken.
    pub async fn settle(&self) -> Result<()> {
        let since = clock::now();
        self.wait("the traffic is steady", |client| {
            client.is_steady(since, self.steady_attempts, |_| true)
        })
        .await
    }

    /// Waits until every flow has made so many attempts.
    pub async fn wait_attempts(&self, count: usize) -> Result<()> {
        self.wait("enough connections were made", |client| {
            client.log.attempts().len() >= count
        })
        .await
    }

    /// Waits until every flow's new connections reach this pod.
    pub async fn wait_reached(&self, pod: &str) -> Result<()> {
        let since = clock::now();
        self.wait(&format!("{pod} gets connections"), |client| {
            let attempts = client.log.attempts();
            let mut served = newest(&attempts, since).filter_map(Attempt::pod);
            served.any(|served| served.name == pod)
        })
        .await
    }

    /// Waits until this node's pods have served so many new connections in a row that no other node gets any.
    pub async fn wait_only(&self, node: &str) -> Result<()> {
        let since = clock::now();
        self.wait(&format!("only {node} gets connections"), |client| {
            let attempts = client.log.attempts();
            let ended = newest(&attempts, since).filter(|attempt| attempt.outcome.is_some());
            let served = ended.take(ONLY_NODE_ATTEMPTS).filter_map(Attempt::pod);
            served.filter(|pod| pod.node == node).count() == ONLY_NODE_ATTEMPTS
        })
        .await
    }

    /// Keeps using a terminating pod's connections until it gets no new ones, then closes them.
    pub async fn drain(&self, pod: &str) -> Result<()> {
        let since = clock::now();
        self.wait(&format!("{pod} gets no new connections"), |client| {
            client.is_steady(since, self.steady_attempts, |served| served.name != pod)
        })
        .await?;
        self.set_draining(Some(pod));
        self.wait(&format!("{pod} has no connections"), |client| {
            client.all_open(|connection| connection.pod.name != pod)
        })
        .await?;
        self.set_draining(None);
        Ok(())
    }

    /// Waits for the outcome of the attempts so far, and stops the clients.
    pub async fn stop(self) -> Result<Vec<FlowLog>> {
        let now = clock::now();
        self.wait("all attempts have ended", |client| {
            let attempts = client.log.attempts();
            attempts
                .iter()
                .all(|attempt| attempt.started > now || attempt.outcome.is_some())
        })
        .await?;
        let logs = self.clients.iter().map(|client| FlowLog {
            flow: client.flow.clone(),
            attempts: client.log.attempts().clone(),
            connections: client.connections.lock().clone(),
        });
        Ok(logs.collect())
    }

    fn set_draining(&self, pod: Option<&str>) {
        for client in &self.clients {
            *client.draining.lock() = pod.map(str::to_owned);
        }
    }

    async fn wait(&self, what: &str, holds: impl Fn(&Client) -> bool) -> Result<()> {
        as_soon_as(SETTLING, what, async || {
            for client in &self.clients {
                ensure!(holds(client), "not yet for {}", client.flow);
            }
            Ok(())
        })
        .await
    }
}

impl Client {
    fn attempt(self: &Arc<Self>, host: &Host, load: Load) -> Traffic {
        let client = Arc::clone(self);
        Traffic::at_rate(host.netns(), Rate::every(load.interval), &self.log, move |_| {
            let client = Arc::clone(&client);
            async move { client.connect().await.map(|(_, pod)| pod) }
        })
    }

    /// Keeps a connection open in each slot, and replaces it when it ends. The attempts measure failures to connect.
    fn hold(self: &Arc<Self>, host: &Host, load: Load) -> Traffic {
        let slots = (0..load.held).map(|slot| {
            // Spreads the slots' requests over time.
            let delay = load.pause * (slot % 10) / 10;
            let (client, mut open) = (Arc::clone(self), None);
            let exchange = async move || {
                open = match open.take() {
                    None => client.open(2_u64.saturating_pow(slot + 4)).await,
                    Some(open) => client.reuse(open).await,
                };
                ((), Some(if open.is_some() { load.pause } else { delay }))
            };
            (delay, Log::default(), exchange)
        });
        Traffic::in_turn(host.netns(), slots)
    }

    async fn open(&self, requests: u64) -> Option<Open> {
        let sent = clock::now();
        let (stream, pod) = self.connect().await.ok()?;
        let mut connections = self.connections.lock();
        connections.push(Connection {
            pod,
            port: stream.local_addr().map_or(0, |local| local.port()),
            opened: clock::now(),
            confirmed: sent,
            ended: None,
        });
        Some(Open {
            stream,
            index: connections.len() - 1,
            remaining_requests: requests,
        })
    }

    /// Makes one request, and returns the connection unless that was its last.
    async fn reuse(&self, mut open: Open) -> Option<Open> {
        let sent = clock::now();
        let error = within(REQUEST_TIMEOUT, request(&mut open.stream)).await.err();
        open.remaining_requests -= 1;
        let mut connections = self.connections.lock();
        let connection = connections.get_mut(open.index)?;
        let is_draining = self.draining.lock().as_ref() == Some(&connection.pod.name);
        let is_last = error.is_some() || is_draining || open.remaining_requests == 0;
        if error.is_none() {
            connection.confirmed = sent;
        }
        connection.ended = is_last.then(|| (clock::now(), error));
        (!is_last).then_some(open)
    }

    fn all_open(&self, holds: impl Fn(&Connection) -> bool) -> bool {
        let connections = self.connections.lock();
        connections.iter().filter(|it| it.ended.is_none()).all(holds)
    }

    /// Whether, since that time, wanted pods served the last `count` attempts and all held connections worked.
    fn is_steady(&self, since: Instant, count: usize, is_wanted: impl Fn(&Pod) -> bool) -> bool {
        let attempts = self.log.attempts();
        let ended = newest(&attempts, since).skip_while(|attempt| attempt.outcome.is_none());
        let served = ended.take(count).filter_map(Attempt::pod);
        served.filter(|pod| is_wanted(pod)).count() == count
            && self.all_open(|connection| connection.confirmed >= since)
    }

    /// Opens a connection and makes one request.
    async fn connect(&self) -> Result<(TcpStream, Arc<Pod>), ErrorKind> {
        let started = clock::now();
        let mut stream = within(ATTEMPT_TIMEOUT, TcpStream::connect((self.flow.vip, PORT))).await?;
        let limit = ATTEMPT_TIMEOUT.saturating_sub(started.elapsed());
        let pod = within(limit, async {
            SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
            let served = request(&mut stream).await?;
            Ok(self.intern(served, stream.local_addr()?.ip()))
        })
        .await?;
        Ok((stream, pod))
    }

    fn intern(&self, served: Served, own: IpAddr) -> Arc<Pod> {
        let pod = Arc::new(Pod {
            name: served.pod,
            node: served.node,
            sees_client: served.client.ip().to_canonical() == own,
        });
        let mut pods = self.pods.lock();
        pods.insert(Arc::clone(&pod));
        pods.get(&pod).cloned().unwrap_or(pod)
    }
}

/// The attempts since that time, the newest first.
fn newest(attempts: &[Attempt], since: Instant) -> impl Iterator<Item = &Attempt> {
    let attempts = attempts.iter().rev();
    attempts.take_while(move |attempt| attempt.started >= since)
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> Result<T, ErrorKind> {
    let result = timeout(limit, work).await.map_err(|_| ErrorKind::TimedOut)?;
    result.map_err(|error| error.kind())
}
