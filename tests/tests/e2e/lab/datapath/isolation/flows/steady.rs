//! Clients that keep sending while a row goes on.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::traffic::{Log, Traffic};
use ferrolb_tests::lab::{Lab, clock, eventually};
use ferrolb_tests::survival::{Protocol, Session};
use ferrolb_tests::timeouts::REACTION;
use tokio::time::timeout;

use crate::lab::datapath::isolation::programs::PORT;
use crate::lab::datapath::isolation::swarm;

const PAUSE: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(1);

/// One client for each VIP, with either one UDP flow or a new TCP connection for each request.
pub(super) struct Steady {
    /// Each client's address, and the source that the pod saw in each request. Over TCP, its port is left out.
    logs: Vec<(IpAddr, Log<Option<SocketAddr>>)>,
    _traffic: Traffic,
}

impl Steady {
    pub(super) fn start(lab: &Lab, vips: &[IpAddr], host: u16, protocol: Protocol) -> Result<Self> {
        let (mut logs, mut clients) = (Vec::new(), Vec::new());
        for &vip in vips {
            let (source, log, mut flow) = (swarm::address(vip, host), Log::default(), None);
            let turn = async move || {
                let seen = timeout(PATIENCE, request(&mut flow, source, vip, protocol)).await;
                (seen.ok().and_then(Result::ok), Some(PAUSE))
            };
            logs.push((source, log.clone()));
            clients.push((Duration::ZERO, log, turn));
        }
        let _traffic = Traffic::in_turn(lab.remote_host()?.netns(), clients);
        Ok(Self { logs, _traffic })
    }

    /// Waits until five further requests in a row are answered, with or without the client's address.
    pub(super) async fn wait_served(&self, is_direct: bool) -> Result<()> {
        let since = clock::now();
        let what = if is_direct {
            "the pod sees its clients"
        } else {
            "the clients are served at a lower step"
        };
        eventually(REACTION, what, async || {
            for (client, sources) in self.sources(since) {
                let latest = sources.last_chunk::<5>().context("too few requests")?;
                let fits =
                    |seen: &Option<SocketAddr>| seen.is_some_and(|it| (it.ip() == client) == is_direct);
                ensure!(latest.iter().all(fits), "the pod saw {client} as {latest:?}");
            }
            Ok(())
        })
        .await
    }

    /// Fails unless the pod has answered every request since then, and seen one source for each client.
    pub(super) fn check_unchanged(&self, since: Instant) -> Result<()> {
        for (client, sources) in self.sources(since) {
            let sources = BTreeSet::from_iter(sources);
            ensure!(
                sources.len() == 1 && !sources.contains(&None),
                "the pod saw {client} as {sources:?}"
            );
        }
        Ok(())
    }

    fn sources(&self, since: Instant) -> impl Iterator<Item = (IpAddr, Vec<Option<SocketAddr>>)> {
        self.logs.iter().map(move |(client, log)| {
            let attempts = log.attempts();
            let recent = attempts.iter().filter(|attempt| attempt.started >= since);
            (*client, recent.filter_map(|attempt| attempt.outcome).collect())
        })
    }
}

async fn request(
    flow: &mut Option<Session>,
    source: IpAddr,
    vip: IpAddr,
    protocol: Protocol,
) -> Result<SocketAddr> {
    let session = match flow.take() {
        Some(session @ Session::Udp(_)) => session,
        _ => Session::connect_from(source, (vip, PORT).into(), protocol).await?,
    };
    match flow.insert(session) {
        Session::Udp(socket) => {
            let mut echo = Vec::with_capacity(256);
            socket.send(b"x").await?;
            socket.recv_buf(&mut echo).await?;
            let seen: SocketAddr = str::from_utf8(&echo)?
                .rsplit(' ')
                .next()
                .context("no source")?
                .parse()?;
            Ok((seen.ip().to_canonical(), seen.port()).into())
        }
        connection @ Session::Tcp(_) => Ok((connection.exchange(1).await?.source, 0).into()),
    }
}
