//! A steady stream of requests to one Service, each in a new flow.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use ferrolb_crds::datapath::Step;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::traffic::{Attempt, Log, Rate, Traffic};
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::survival::{Answer, Protocol, Session};
use ferrolb_tests::timeouts::SETTLING;
use tokio::time::timeout;

use super::row::Row;
use super::site::OWNER;
use crate::suite::sized;

/// The time between two requests of each IP family and protocol.
const INTERVAL: Duration = Duration::from_millis(100);

/// The addresses that the owner masquerades with toward other nodes, on the LAN and on the overlay.
const OWNER_ADDRESSES: [&str; 4] = ["192.0.2.11", "2001:db8::11", "10.244.255.1", "fd00:10:244:ff::1"];

/// Running requests. Dropping it stops them.
pub(super) struct Requests {
    log: Log<Reply>,
    /// The number of combinations of IP family and protocol.
    kinds: usize,
    _traffic: Traffic,
}

type Request = Attempt<Reply>;

#[derive(Clone, Debug)]
struct Reply {
    vip: IpAddr,
    protocol: Protocol,
    answer: Result<Answer, String>,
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
        let (log, count) = (Log::default(), kinds.len());
        let rate = Rate {
            burst: count,
            ..Rate::every(INTERVAL)
        };
        let traffic = Traffic::at_rate(host.netns(), rate, &log, move |number| {
            let (vip, protocol, payloads) = &kinds[number % count];
            send(
                *vip,
                *protocol,
                payloads.start() + number / count % payloads.clone().count(),
            )
        });
        Self {
            log,
            kinds: count,
            _traffic: traffic,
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
        let first = self.log.attempts().len();
        self.wait(|log| log.get(first..first + rounds * self.kinds).map(<[_]>::to_vec))
            .await
    }

    /// The latest requests up to the last one that has ended, if none of them is still in progress.
    pub(super) fn latest(&self, rounds: usize) -> Result<Sample> {
        let log = self.log.attempts();
        let recent = log.iter().rev().skip_while(|request| request.outcome.is_none());
        let sample: Vec<_> = recent.take(rounds * self.kinds).cloned().collect();
        ensure!(sample.len() == rounds * self.kinds, "too few requests have ended");
        let pending = sample.iter().find(|request| request.outcome.is_none());
        ensure!(pending.is_none(), "no answer yet: {pending:?}");
        Ok(Sample(sample))
    }

    async fn wait(&self, select: impl Fn(&[Request]) -> Option<Vec<Request>>) -> Result<Sample> {
        eventually(SETTLING, "the requests have ended", async || {
            let sample = select(&self.log.attempts()).ok_or_else(|| anyhow!("too few requests"))?;
            ensure!(sample.iter().all(|request| request.outcome.is_some()));
            Ok(Sample(sample))
        })
        .await
    }
}

async fn send(vip: IpAddr, protocol: Protocol, bytes: usize) -> Reply {
    let request = async {
        let mut session = Session::connect(SocketAddr::new(vip, 80), protocol).await?;
        session.exchange(bytes).await
    };
    let answer = timeout(request_timeout(), request)
        .await
        .unwrap_or_else(|_| Err(anyhow!("no answer")))
        .map_err(|error| format!("{error:#}"));
    Reply {
        vip,
        protocol,
        answer,
    }
}

impl Sample {
    /// Each with the start of its request.
    fn replies(&self) -> impl Iterator<Item = (Instant, &Reply)> {
        self.0
            .iter()
            .map(|request| (request.started, request.outcome.as_ref().expect("it has ended")))
    }

    fn failed(&self) -> impl Iterator<Item = (Instant, &Reply)> {
        self.replies().filter(|(_, reply)| reply.answer.is_err())
    }

    fn answers(&self) -> impl Iterator<Item = (&Reply, &Answer)> {
        self.replies()
            .filter_map(|(_, reply)| Some((reply, reply.answer.as_ref().ok()?)))
    }

    /// When the last failed request started.
    pub(super) fn last_failure(&self) -> Option<Instant> {
        self.failed().map(|(started, _)| started).max()
    }

    pub(super) fn check_served(&self) -> Result<()> {
        let describe = |(_, reply): (_, &Reply)| format!("{:?} {}", reply.protocol, reply.vip);
        let kinds: BTreeSet<_> = self.failed().map(describe).collect();
        match self.failed().last() {
            Some((started, last)) => bail!(
                "served {self}; failures for {kinds:?}, the last {:.1?} ago: {:?}",
                started.elapsed(),
                last.answer
            ),
            None => Ok(()),
        }
    }

    /// Checks that every request was served, and that the pod saw the source address that belongs to the step.
    pub(super) fn check_step(&self, step: Step, policy: &str) -> Result<()> {
        self.check_served()?;
        for (reply, answer) in self.answers() {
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
                reply.protocol,
                reply.vip,
                step.as_str()
            );
        }
        Ok(())
    }

    /// The nodes that answered, for IPv4 and IPv6.
    pub(super) fn nodes(&self) -> [BTreeSet<&str>; 2] {
        [true, false].map(|is_ipv4| {
            let answers = self.answers().filter(|(reply, _)| reply.vip.is_ipv4() == is_ipv4);
            answers.map(|(_, answer)| answer.node.as_str()).collect()
        })
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.answers().count(), self.0.len())
    }
}
