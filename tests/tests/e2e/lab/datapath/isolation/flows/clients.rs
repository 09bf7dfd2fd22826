//! Clients that each have an address and a flow of their own, and send only on request.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::{Lab, clock};
use ferrolb_tests::survival::{Answer, Protocol, Session};
use futures::future::{join_all, try_join_all};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use crate::lab::datapath::isolation::programs::PORT;
use crate::lab::datapath::isolation::swarm;

/// The number of clients for each VIP and protocol.
const COUNT: usize = 20;

const PATIENCE: Duration = Duration::from_secs(2);

/// No address is used twice, so a new client has no affinity yet.
static NEXT_HOST: AtomicU16 = AtomicU16::new(1);

pub(super) struct Clients {
    netns: Netns,
    all: Vec<Client>,
}

struct Client {
    source: IpAddr,
    vip: IpAddr,
    protocol: Protocol,
    session: Session,
    first: Answer,
}

impl Clients {
    /// Opens TCP connections and UDP sessions from behind the router, with one exchange on each.
    pub(super) fn open(lab: &Lab, vips: &[IpAddr]) -> Result<Self> {
        let (netns, mut opening) = (lab.remote_host()?.netns().clone(), Vec::new());
        for &vip in vips {
            for protocol in [Protocol::Tcp, Protocol::Udp].repeat(COUNT) {
                let source = swarm::address(vip, NEXT_HOST.fetch_add(1, Ordering::Relaxed));
                opening.push(Client::open(source, vip, protocol));
            }
        }
        let all = block_on(&netns, try_join_all(opening))?;
        Ok(Self { netns, all })
    }

    /// Opens a second flow from each address, and describes those that reach another pod than the first.
    pub(super) fn reconnect(&self) -> Result<Vec<String>> {
        let opening = self
            .all
            .iter()
            .map(|old| Client::open(old.source, old.vip, old.protocol));
        let new = block_on(&self.netns, try_join_all(Vec::from_iter(opening)))?;
        let errors = self
            .all
            .iter()
            .zip(new)
            .filter_map(|(old, new)| old.check(Ok(new.first)).err());
        Ok(errors.map(|error| format!("{error:#}")).collect())
    }

    /// Makes one exchange on each flow. Describes and closes those that their first pod does not answer.
    pub(super) async fn exchange(&mut self) -> Vec<String> {
        let exchanges = self.all.drain(..).map(async |mut client| {
            let answer = patiently(client.session.exchange(1)).await;
            client.check(answer).map(|()| client)
        });
        let mut failures = Vec::new();
        for result in join_all(exchanges).await {
            match result {
                Ok(client) => self.all.push(client),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        failures
    }

    /// Repeats [`Self::exchange`] ten times a second.
    pub(super) async fn exchange_for(&mut self, period: Duration) -> Vec<String> {
        let (mut failures, started) = (self.exchange().await, clock::now());
        while started.elapsed() < period {
            sleep(Duration::from_millis(100)).await;
            failures.extend(self.exchange().await);
        }
        failures
    }

    /// The first answer of each open flow.
    pub(super) fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.all.iter().map(|client| &client.first)
    }

    pub(super) fn has(&self, source: IpAddr) -> bool {
        self.all.iter().any(|client| client.source == source)
    }

    /// Closes the flows to a node's pod.
    pub(super) fn leave(&mut self, node: &str) {
        self.all.retain(|client| client.first.node != node);
    }
}

impl Client {
    async fn open(source: IpAddr, vip: IpAddr, protocol: Protocol) -> Result<Self> {
        let opened = patiently(async {
            let mut session = Session::connect_from(source, (vip, PORT).into(), protocol).await?;
            let first = session.exchange(1).await?;
            Ok(Self {
                source,
                vip,
                protocol,
                session,
                first,
            })
        });
        opened
            .await
            .with_context(|| format!("a new {protocol:?} flow from {source}"))
    }

    fn check(&self, answer: Result<Answer>) -> Result<()> {
        let flow = format!("{:?} from {} to {}", self.protocol, self.source, self.first.pod);
        let pod = answer.context(flow.clone())?.pod;
        ensure!(pod == self.first.pod, "{flow}: answered by {pod}");
        Ok(())
    }
}

async fn patiently<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, work).await.context("no answer")?
}

/// Runs a future whose sockets belong to the namespace, and remain usable in the caller's runtime.
pub(in crate::lab) fn block_on<T: Send>(
    netns: &Netns,
    work: impl Future<Output = Result<T>> + Send,
) -> Result<T> {
    let runtime = Handle::current();
    netns.run(|| runtime.block_on(work))
}
