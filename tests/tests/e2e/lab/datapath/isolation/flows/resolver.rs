//! A resolver reuses its source ports, so its new lookups look like the sessions of a node that has died.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::clock;
use ferrolb_tests::lab::traffic::{Log, Rate, Traffic};
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use super::{Run, with_port};
use crate::lab::datapath::isolation::bystanders;
use crate::lab::datapath::isolation::programs::DNS_PORT;
use crate::lab::datapath::networks::site::NODES;

/// Between two lookups at each VIP.
const INTERVAL: Duration = Duration::from_millis(5);

/// Each is reused after 2 s.
const PORTS: usize = 400;

/// How long the resolver runs before the node dies, and afterward.
const PERIOD: Duration = Duration::from_secs(5);

const RECOVERY: Duration = Duration::from_secs(1);
const MAX_FAILED_PERCENT: f64 = 2.0;

pub(super) async fn lose_node(run: &mut Run<'_>) -> Result<String> {
    let vips = run.create_twins(&NODES, with_port("UDP", DNS_PORT, 8080)).await?;
    run.wait_reached(&vips[1], &NODES, true).await?;
    let (host, mut resolvers) = (run.lab.remote_host()?, Vec::new());
    for (index, vip) in vips.concat().into_iter().enumerate() {
        let exchange = move |number: usize| async move {
            let port = (10_000 + index * PORTS + number % PORTS) as u16;
            matches!(
                timeout(Duration::from_secs(1), look_up(vip, port)).await,
                Ok(Ok(()))
            )
        };
        let log = Log::default();
        resolvers.push((
            Traffic::at_rate(host.netns(), Rate::every(INTERVAL), &log, exchange),
            log,
        ));
    }
    sleep(PERIOD).await;
    let death = clock::now();
    run.lab.node("n3")?.power_off().await?;
    sleep(PERIOD.saturating_sub(death.elapsed())).await;
    for (traffic, _) in &resolvers {
        traffic.halt();
    }
    let mut failed = Vec::new();
    for (traffic, log) in resolvers {
        traffic.finish()?;
        failed.push(failed_percent(&log, death + RECOVERY)?);
    }
    let (twin, steered) = failed.split_at(vips[0].len());
    let evidence = format!("lookups failed by IP family: kube-proxy {twin:.1?}%, datapath {steered:.1?}%");
    // kube-proxy uses the dead pod until its node is NotReady.
    ensure!(
        twin.iter().all(|percent| *percent > MAX_FAILED_PERCENT),
        "too few {evidence}"
    );
    ensure!(
        steered.iter().all(|percent| *percent < MAX_FAILED_PERCENT),
        "too many {evidence}"
    );
    Ok(evidence)
}

/// Two queries, like those for A and AAAA, which the pod echoes.
async fn look_up(vip: IpAddr, port: u16) -> Result<()> {
    let socket = UdpSocket::bind((bystanders::address(vip, 0), port)).await?;
    socket.connect((vip, DNS_PORT)).await?;
    for query in [b"4", b"6"] {
        socket.send(query).await?;
        let mut answer = [0];
        socket.recv(&mut answer).await?;
        ensure!(answer == *query, "a query was answered twice");
    }
    Ok(())
}

fn failed_percent(log: &Log<bool>, since: Instant) -> Result<f64> {
    let attempts = log.attempts();
    let late = Vec::from_iter(attempts.iter().filter(|attempt| attempt.started >= since));
    ensure!(
        late.len() >= PORTS,
        "the resolver made only {} lookups",
        late.len()
    );
    let failed = late.iter().filter(|attempt| attempt.outcome != Some(true));
    Ok(100.0 * failed.count() as f64 / late.len() as f64)
}
