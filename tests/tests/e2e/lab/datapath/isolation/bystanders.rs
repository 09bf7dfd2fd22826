//! The uninvolved clients of one Service, and the harm that they come to.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::traffic::{Attempt, Log, Traffic};
use ferrolb_tests::survival::{Answer, Protocol, Session};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use super::programs::{DNS_PORT, PORT};
use super::table::Row;

/// The number of clients of each kind in each IP family.
pub(super) const PER_FAMILY: usize = 15;

const PAUSE: Duration = Duration::from_millis(400);

/// One of three pods misses so many connections in a row by chance with a probability of 2e-9.
const STARVED_AFTER: usize = 50;

/// How long a lookup listens for further answers.
const LINGER: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An HTTP request on a new connection.
    Request,
    /// An HTTP request on a connection that stays open.
    Connection,
    /// Two DNS queries from a new socket, like those for A and AAAA.
    Lookup,
    /// A datagram of a UDP session.
    Session,
}

pub(super) struct Bystanders {
    clients: Vec<Client>,
    traffic: Traffic,
}

#[derive(Clone)]
struct Client {
    kind: Kind,
    source: IpAddr,
    log: Log<Result<Reply, String>>,
}

#[derive(Clone)]
struct Reply {
    node: String,
    /// Whether the pod saw the client's address. dnsmasq does not tell.
    sees_client: Option<bool>,
    is_duplicated: bool,
}

/// An example of each case of each kind of harm.
#[derive(Default)]
pub(super) struct Harm {
    attempts: usize,
    pub(super) cases: BTreeMap<&'static str, Vec<String>>,
}

/// The address of a bystander. The first is the host's own.
pub(super) fn address(vip: IpAddr, number: usize) -> IpAddr {
    let number = 100 + number as u8;
    match vip {
        IpAddr::V4(_) => Ipv4Addr::new(198, 51, 100, number).into(),
        IpAddr::V6(_) => format!("2001:db8:1::{number}").parse().expect("an address"),
    }
}

pub(super) fn add_addresses(lab: &Lab) -> Result<()> {
    let script = format!(
        "for n in $(seq 101 {}); do
            ip address add 198.51.100.$n/24 dev eth0; ip address add 2001:db8:1::$n/64 dev eth0 nodad
        done",
        99 + PER_FAMILY
    );
    lab.remote_host()?.exec("sh", &["-ec", &script]).map(drop)
}

impl Bystanders {
    pub(super) fn start(lab: &Lab, vips: &[IpAddr], row: &Row) -> Result<Self> {
        let (mut clients, mut turns, patience) = (Vec::new(), Vec::new(), row.patience);
        for number in 0..PER_FAMILY {
            for kind in [Kind::Request, Kind::Connection, Kind::Lookup, Kind::Session] {
                for &vip in vips {
                    let (source, log) = (address(vip, number % row.bystanders), Log::default());
                    let mut session = None;
                    let turn = async move || {
                        let reply = timeout(patience, exchange(kind, source, vip, &mut session)).await;
                        let reply = reply.unwrap_or_else(|_| Err(anyhow!("no answer")));
                        if kind == Kind::Request || kind == Kind::Connection && reply.is_err() {
                            session = None;
                        }
                        (reply.map_err(|error| format!("{error:#}")), Some(PAUSE))
                    };
                    turns.push((PAUSE * number as u32 / PER_FAMILY as u32, log.clone(), turn));
                    clients.push(Client { kind, source, log });
                }
            }
        }
        let traffic = Traffic::in_turn(lab.remote_host()?.netns(), turns);
        Ok(Self { clients, traffic })
    }

    /// Checks that every client has finished so many attempts that started after `since`.
    pub(super) fn check_attempts(&self, since: Instant, count: usize) -> Result<()> {
        let counts = |attempt: &&Attempt<_>| attempt.started >= since && attempt.outcome.is_some();
        for client in &self.clients {
            let finished = client.log.attempts().iter().filter(counts).count();
            ensure!(finished >= count, "{client} has finished {finished} attempts");
        }
        Ok(())
    }

    /// The node that served each address's first HTTP request.
    pub(super) fn nodes(&self) -> BTreeMap<IpAddr, String> {
        let requests = self.clients.iter().filter(|client| client.kind == Kind::Request);
        requests
            .filter_map(|client| Some((client.source, client.replies().first()?.1.node.clone())))
            .collect()
    }

    /// Stops the clients. Only the pods on `nodes` are due a share, and `sees_client` tells what they should see.
    pub(super) fn finish(self, row: &Row, onset: Instant, nodes: &[&str], sees_client: bool) -> Result<Harm> {
        self.traffic.finish()?;
        let mut harm = Harm::default();
        for client in &self.clients {
            let (excused, period) = row.excused;
            for attempt in client.log.attempts().iter() {
                harm.attempts += 1;
                let after = attempt.started.saturating_duration_since(onset);
                let is_excused = excused.contains(&client.kind) && attempt.ended() > onset && after < period;
                if let (Some(Err(error)), false) = (&attempt.outcome, is_excused) {
                    harm.add("failed", format!("{client} after {after:.1?}: {error}"));
                }
            }
            let replies = client.replies();
            let describe = |(started, reply): &(Instant, Reply)| {
                let after = started.saturating_duration_since(onset);
                format!("{client} after {after:.1?} on {}", reply.node)
            };
            let is_sticky = row.has_affinity || matches!(client.kind, Kind::Connection | Kind::Session);
            let moved = replies.iter().find(|(_, reply)| reply.node != replies[0].1.node);
            if let Some(reply) = moved.filter(|_| is_sticky) {
                harm.add("changed pod", describe(reply));
            }
            if let Some(reply) = replies
                .iter()
                .find(|(_, reply)| reply.sees_client == Some(!sees_client))
            {
                harm.add("changed source", describe(reply));
            }
            for reply in replies.iter().filter(|(_, reply)| reply.is_duplicated) {
                harm.add("answered twice", describe(reply));
            }
        }
        for (family, is_ipv4) in [("IPv4", true), ("IPv6", false)] {
            let clients = self.clients.iter();
            let requests =
                clients.filter(|client| client.kind == Kind::Request && client.source.is_ipv4() == is_ipv4);
            let mut replies: Vec<_> = requests.flat_map(Client::replies).collect();
            replies.sort_by_key(|(started, _)| *started);
            for node in nodes.iter().filter(|_| !row.has_affinity) {
                let gap = replies
                    .split(|(_, reply)| reply.node == *node)
                    .map(<[_]>::len)
                    .max();
                if let Some(gap) = gap.filter(|gap| *gap >= STARVED_AFTER) {
                    harm.add(
                        "pods starved",
                        format!("{node} got none of {gap} {family} connections"),
                    );
                }
            }
        }
        Ok(harm)
    }
}

impl Client {
    /// Each with the start of its attempt.
    fn replies(&self) -> Vec<(Instant, Reply)> {
        let attempts = self.log.attempts();
        let replies = attempts
            .iter()
            .filter_map(|attempt| Some((attempt.started, attempt.outcome.clone()?.ok()?)));
        replies.collect()
    }
}

async fn exchange(kind: Kind, source: IpAddr, vip: IpAddr, session: &mut Option<Session>) -> Result<Reply> {
    let protocol = match kind {
        Kind::Lookup => return look_up(source, vip).await,
        Kind::Request | Kind::Connection => Protocol::Tcp,
        Kind::Session => Protocol::Udp,
    };
    let session = match session {
        Some(session) => session,
        None => session.insert(Session::connect_from(source, (vip, PORT).into(), protocol).await?),
    };
    let Answer {
        node, sees_client, ..
    } = session.exchange(1).await?;
    Ok(Reply {
        node,
        sees_client: Some(sees_client),
        is_duplicated: false,
    })
}

/// Asks twice for the TXT record `node`, which ends in the name of the pod's node.
async fn look_up(source: IpAddr, vip: IpAddr) -> Result<Reply> {
    let socket = UdpSocket::bind((source, 0)).await?;
    socket.connect(SocketAddr::new(vip, DNS_PORT)).await?;
    for id in [0, 1] {
        let query = [
            &[0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0],
            &b"\x04node\0\0\x10\0\x01"[..],
        ]
        .concat();
        socket.send(&query).await?;
        sleep(Duration::from_millis(10)).await;
    }
    let (mut ids, mut nodes, mut buffer) = (BTreeSet::new(), Vec::new(), [0; 512]);
    loop {
        let limit = if ids.len() < 2 { Duration::MAX } else { LINGER };
        let Ok(length) = timeout(limit, socket.recv(&mut buffer)).await else {
            break;
        };
        let [_, id, .., b'n', digit] = buffer[..length?] else {
            bail!("the answer names no node");
        };
        ids.insert(id);
        nodes.push(format!("n{}", char::from(digit)));
    }
    Ok(Reply {
        is_duplicated: nodes.len() > ids.len(),
        node: nodes.into_iter().next().context("no answer")?,
        sees_client: None,
    })
}

impl Harm {
    pub(super) fn add(&mut self, kind: &'static str, case: String) {
        self.cases.entry(kind).or_default().push(case);
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} from {}", self.kind, self.source)
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} attempts", self.attempts)?;
        let mut cases = self.cases.iter();
        cases.try_for_each(|(kind, cases)| write!(f, ", {} {kind}", cases.len()))
    }
}
