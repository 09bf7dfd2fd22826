//! A steady stream of requests to one Service, each in a new flow.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use ferrolb_crds::datapath::Step;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::survival::{Answer, Protocol, Session};
use ferrolb_tests::timeouts::SETTLING;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::row::Row;
use super::site::OWNER;
use crate::suite::sized;

/// The time between two requests of each IP family and protocol.
const INTERVAL: Duration = Duration::from_millis(100);

/// The addresses that the owner masquerades with toward other nodes, on the LAN and on the overlay.
const OWNER_ADDRESSES: [&str; 4] = ["192.0.2.11", "2001:db8::11", "10.244.255.1", "fd00:10:244:ff::1"];

/// Running requests. Dropping it stops them.
pub(super) struct Requests {
    /// In the order of their start.
    log: Arc<Mutex<Vec<Request>>>,
    /// The number of combinations of IP family and protocol.
    kinds: usize,
    _task: JoinSet<()>,
}

#[derive(Clone, Debug)]
struct Request {
    started: Instant,
    vip: IpAddr,
    protocol: Protocol,
    /// `None` while it is in progress.
    outcome: Option<Result<Answer, String>>,
}

/// Requests that have ended.
pub(super) struct Sample(Vec<Request>);

/// A datagram is sent only once, so its loss shows however long this is.
fn request_timeout() -> Duration {
    Duration::from_secs(sized(10, 3))
}

impl Requests {
    pub(super) fn start(host: &Host, vips: &[IpAddr], row: &Row) -> Self {
        let mut kinds = Vec::new();
        for (vip, payloads) in vips.iter().zip(&row.payloads) {
            kinds.extend(
                row.protocols
                    .iter()
                    .map(|protocol| (*vip, *protocol, payloads.clone())),
            );
        }
        let (log, count, mut task) = (Arc::default(), kinds.len(), JoinSet::new());
        task.spawn(send(host.clone(), kinds, Arc::clone(&log)));
        Self {
            log,
            kinds: count,
            _task: task,
        }
    }

    /// Waits for the outcome of the requests from `since` until now.
    pub(super) async fn since(&self, since: Instant) -> Result<Sample> {
        let period = since..clock::now();
        self.wait(|log| {
            Some(
                log.iter()
                    .filter(|request| period.contains(&request.started))
                    .cloned()
                    .collect(),
            )
        })
        .await
    }

    /// Waits for the outcome of so many further requests of each kind.
    pub(super) async fn next(&self, rounds: usize) -> Result<Sample> {
        let first = self.log.lock().len();
        self.wait(|log| log.get(first..first + rounds * self.kinds).map(<[_]>::to_vec))
            .await
    }

    /// The latest requests up to the last one that has ended, if none of them is still in progress.
    pub(super) fn latest(&self, rounds: usize) -> Result<Sample> {
        let log = self.log.lock();
        let recent = log.iter().rev().skip_while(|request| request.outcome.is_none());
        let sample: Vec<_> = recent.take(rounds * self.kinds).cloned().collect();
        ensure!(sample.len() == rounds * self.kinds, "too few requests have ended");
        let pending = sample.iter().find(|request| request.outcome.is_none());
        ensure!(pending.is_none(), "no answer yet: {pending:?}");
        Ok(Sample(sample))
    }

    async fn wait(&self, select: impl Fn(&[Request]) -> Option<Vec<Request>>) -> Result<Sample> {
        eventually(SETTLING, "the requests have ended", async || {
            let sample = select(&self.log.lock()).ok_or_else(|| anyhow!("too few requests"))?;
            ensure!(sample.iter().all(|request| request.outcome.is_some()));
            Ok(Sample(sample))
        })
        .await
    }
}

async fn send(
    host: Host,
    kinds: Vec<(IpAddr, Protocol, RangeInclusive<usize>)>,
    log: Arc<Mutex<Vec<Request>>>,
) {
    let (mut ticks, mut running) = (interval(INTERVAL), JoinSet::new());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for round in 0.. {
        ticks.tick().await;
        while running.try_join_next().is_some() {}
        for (vip, protocol, payloads) in kinds.iter().cloned() {
            let bytes = payloads.start() + round % payloads.clone().count();
            let index = log.lock().len();
            log.lock().push(Request {
                started: clock::now(),
                vip,
                protocol,
                outcome: None,
            });
            let (host, log) = (host.clone(), Arc::clone(&log));
            running.spawn(async move {
                let request = async {
                    let mut session = Session::open(&host, SocketAddr::new(vip, 80), protocol).await?;
                    session.exchange(bytes).await
                };
                let outcome = timeout(request_timeout(), request)
                    .await
                    .unwrap_or_else(|_| Err(anyhow!("no answer")));
                log.lock()[index].outcome = Some(outcome.map_err(|error| format!("{error:#}")));
            });
        }
    }
}

impl Sample {
    fn failed(&self) -> impl Iterator<Item = &Request> {
        self.0
            .iter()
            .filter(|request| !matches!(request.outcome, Some(Ok(_))))
    }

    fn answers(&self) -> impl Iterator<Item = (&Request, &Answer)> {
        self.0
            .iter()
            .filter_map(|request| Some((request, request.outcome.as_ref()?.as_ref().ok()?)))
    }

    /// When the last failed request started.
    pub(super) fn last_failure(&self) -> Option<Instant> {
        self.failed().map(|request| request.started).max()
    }

    pub(super) fn check_served(&self) -> Result<()> {
        let describe = |request: &Request| format!("{:?} {}", request.protocol, request.vip);
        let kinds: BTreeSet<_> = self.failed().map(describe).collect();
        match self.failed().last() {
            Some(last) => bail!(
                "served {self}; failures for {kinds:?}, the last {:.1?} ago: {:?}",
                last.started.elapsed(),
                last.outcome
            ),
            None => Ok(()),
        }
    }

    /// Checks that every request was served, and that the pod saw the source address that belongs to the step.
    pub(super) fn check_step(&self, step: Step, policy: &str) -> Result<()> {
        self.check_served()?;
        for (request, answer) in self.answers() {
            let is_from_owner = OWNER_ADDRESSES.contains(&answer.source.to_string().as_str());
            let fits = match step {
                Step::Direct => answer.sees_client,
                Step::Masquerade => !answer.sees_client && !is_from_owner,
                _ if policy == "Local" => answer.sees_client && answer.node == OWNER,
                _ => !answer.sees_client && (is_from_owner || answer.node == OWNER),
            };
            ensure!(
                fits,
                "{:?} {} is not at step {}: {answer:?}",
                request.protocol,
                request.vip,
                step.as_str()
            );
        }
        Ok(())
    }

    /// The nodes that answered, for IPv4 and IPv6.
    pub(super) fn nodes(&self) -> [BTreeSet<&str>; 2] {
        [true, false].map(|is_ipv4| {
            let answers = self
                .answers()
                .filter(|(request, _)| request.vip.is_ipv4() == is_ipv4);
            answers.map(|(_, answer)| answer.node.as_str()).collect()
        })
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.answers().count(), self.0.len())
    }
}
