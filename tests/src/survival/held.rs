//! A fixed group of TCP connections and UDP sessions that are in constant use and must stay with their pods.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::session::{Answer, Protocol, Session};
use crate::lab::host::Host;
use crate::lab::{clock, eventually};

/// With three nodes, chance leaves a given node without a session of a VIP and protocol once in 130 times.
const PER_VIP_AND_PROTOCOL: usize = 12;

const PAUSE: Duration = Duration::from_millis(300);

/// Running sessions. Dropping it closes them.
#[derive(Debug)]
pub struct Held {
    sessions: Vec<Arc<Mutex<Record>>>,
    _tasks: JoinSet<()>,
}

#[derive(Debug)]
struct Record {
    server: SocketAddr,
    protocol: Protocol,
    first: Option<Answer>,
    /// When the last answered request was sent.
    confirmed: Option<Instant>,
    broken: Option<String>,
}

impl Held {
    /// Opens sessions to port 80 in the background.
    pub fn start(host: &Host, vips: &[IpAddr], protocols: &[Protocol]) -> Self {
        let (mut sessions, mut tasks) = (Vec::new(), JoinSet::new());
        for vip in vips {
            for protocol in protocols.repeat(PER_VIP_AND_PROTOCOL) {
                let record = Arc::new(Mutex::new(Record {
                    server: SocketAddr::new(*vip, 80),
                    protocol,
                    first: None,
                    confirmed: None,
                    broken: None,
                }));
                sessions.push(Arc::clone(&record));
                let host = host.clone();
                tasks.spawn(async move {
                    if let Err(error) = keep_using(&host, &record).await {
                        record.lock().broken = Some(format!("{error:#}"));
                    }
                });
            }
        }
        Self {
            sessions,
            _tasks: tasks,
        }
    }

    /// Like [`Held::start`], and waits until every session works.
    pub async fn open(host: &Host, vips: &[IpAddr], protocols: &[Protocol]) -> Result<Self> {
        let held = Self::start(host, vips, protocols);
        let lost = held.lost(crate::timeouts::SETTLING).await;
        ensure!(lost.is_empty(), "sessions did not open: {lost:#?}");
        Ok(held)
    }

    /// The number of sessions.
    pub fn count(&self) -> usize {
        self.sessions.len()
    }

    /// Forgets the sessions with a pod on this node.
    pub fn forget_node(&mut self, node: &str) {
        self.sessions.retain(|record| {
            record
                .lock()
                .first
                .as_ref()
                .is_none_or(|first| first.node != node)
        });
    }

    /// Forgets the sessions that have not worked since this time.
    pub fn forget_silent(&mut self, since: Instant) {
        self.sessions
            .retain(|record| record.lock().confirmed >= Some(since));
    }

    /// Waits until each session has worked once more, and describes those that broke, changed their pod or stayed
    /// silent for `limit`.
    pub async fn lost(&self, limit: Duration) -> Vec<String> {
        let since = Some(clock::now());
        let is_pending = |record: &Record| record.broken.is_none() && record.confirmed < since;
        // The sessions that run into the limit are listed below.
        let _ = eventually(limit, "every session is answered", async || {
            ensure!(!self.sessions.iter().any(|record| is_pending(&record.lock())));
            Ok(())
        })
        .await;
        let describe = |record: &Record| {
            let silence = is_pending(record).then(|| format!("no answer for {limit:.0?}"));
            let problem = record.broken.clone().or(silence)?;
            let pod = record.first.as_ref().map_or("no pod", |first| &first.pod);
            Some(format!(
                "{:?} {} to {pod}: {problem}",
                record.protocol, record.server
            ))
        };
        let records = self.sessions.iter();
        records.filter_map(|record| describe(&record.lock())).collect()
    }
}

/// Returns only if the session breaks.
async fn keep_using(host: &Host, record: &Mutex<Record>) -> Result<()> {
    let (server, protocol) = {
        let record = record.lock();
        (record.server, record.protocol)
    };
    let mut session = Session::open(host, server, protocol).await?;
    loop {
        let sent = clock::now();
        let answer = match protocol {
            Protocol::Tcp => session.exchange(1).await?,
            // The client repeats a datagram that was lost or drew an ICMP error.
            Protocol::Udp => match timeout(PAUSE, session.exchange(1)).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) | Err(_) => {
                    sleep(PAUSE.saturating_sub(sent.elapsed())).await;
                    continue;
                }
            },
        };
        {
            let mut record = record.lock();
            let first = record.first.get_or_insert_with(|| answer.clone());
            ensure!(*first == answer, "{first:?} became {answer:?}");
            record.confirmed = Some(sent);
        }
        sleep(PAUSE).await;
    }
}
