//! The clients that are in trouble, or cause it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ferrolb_tests::lab::traffic::{Log, Traffic};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{Protocol, Session};
use ferrolb_tests::timeouts::SETTLING;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::time::{sleep, timeout};

use super::trial::Twins;

/// Flows to each VIP of both Services.
#[derive(Clone, Copy)]
pub(super) struct Swarm {
    pub(super) addresses: usize,
    pub(super) flows: usize,
    /// The flows start evenly over this time.
    pub(super) period: Duration,
    pub(super) patience: Duration,
    pub(super) port: u16,
    /// So many datagrams, one per second, take the place of an HTTP request. Their length is 1 for the twin and 2 for
    /// the steered Service.
    pub(super) datagrams: Option<usize>,
}

/// What became of one Service's flows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fates {
    pub(super) completed: usize,
    pub(super) refused: usize,
    pub(super) failed: usize,
}

/// Gives the host behind the router the prefixes that the swarm's addresses are from.
pub(in crate::lab) fn add_addresses(lab: &Lab) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let host = lab.remote_host()?;
    host.netns().sysctl(&[("net/ipv6/ip_nonlocal_bind", "1")])?;
    host.netns().ip(&[
        "route add local 198.18.0.0/16 dev lo",
        "route add local 2001:db8:18::/64 dev lo",
    ])?;
    lab.router()?.netns().ip(&[
        "route add 198.18.0.0/16 via 198.51.100.100",
        "route add 2001:db8:18::/64 via 2001:db8:1::100",
    ])
}

/// An address from those prefixes, in the VIP's IP family.
pub(in crate::lab) fn address(vip: IpAddr, host: u16) -> IpAddr {
    match vip {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::new(198, 18, (host >> 8) as u8, host as u8)),
        IpAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0x18, 0, 0, 0, 0, host).into(),
    }
}

impl Swarm {
    pub(super) async fn run(self, lab: &Lab, vips: &Twins<Vec<IpAddr>>) -> Result<Twins<Fates>> {
        let (logs, mut clients) = (Twins::<Log<Result<(), ErrorKind>>>::default(), Vec::new());
        for number in 0..self.flows {
            let host = 1 + (number % self.addresses) as u16;
            let delay = self.period * number as u32 / self.flows as u32;
            for (length, (vips, log)) in (1..).zip(vips.iter().zip(&logs)) {
                for &vip in vips {
                    let source = address(vip, host);
                    let turn = async move || {
                        let result = timeout(self.patience, self.flow(source, vip, length)).await;
                        let kind = |error: anyhow::Error| {
                            error.downcast_ref().map_or(ErrorKind::Other, io::Error::kind)
                        };
                        (
                            result.map_or(Err(ErrorKind::TimedOut), |result| result.map_err(kind)),
                            None,
                        )
                    };
                    clients.push((delay, log.clone(), turn));
                }
            }
        }
        let _traffic = Traffic::in_turn(lab.remote_host()?.netns(), clients);
        let outcomes = eventually(SETTLING, "the swarm's flows have ended", async || {
            let outcomes = logs
                .each_ref()
                .map(|log| Vec::from_iter(log.attempts().iter().filter_map(|attempt| attempt.outcome)));
            ensure!(
                outcomes
                    .iter()
                    .zip(vips)
                    .all(|(ended, vips)| ended.len() == self.flows * vips.len())
            );
            Ok(outcomes)
        });
        let mut fates = Twins::<Fates>::default();
        for (fates, outcomes) in fates.iter_mut().zip(outcomes.await?) {
            for outcome in outcomes {
                match outcome {
                    Ok(()) => fates.completed += 1,
                    Err(ErrorKind::ConnectionRefused) => fates.refused += 1,
                    Err(ErrorKind::TimedOut | ErrorKind::ConnectionReset) => fates.failed += 1,
                    Err(other) => bail!("a flow of the swarm failed unexpectedly: {other}"),
                }
            }
        }
        Ok(fates)
    }

    async fn flow(self, source: IpAddr, vip: IpAddr, length: usize) -> Result<()> {
        let protocol = self.datagrams.map_or(Protocol::Tcp, |_| Protocol::Udp);
        match Session::connect_from(source, SocketAddr::new(vip, self.port), protocol).await? {
            Session::Udp(socket) => {
                for _ in 0..self.datagrams.unwrap_or_default() {
                    socket.send(&b"xx"[..length]).await?;
                    sleep(Duration::from_secs(1)).await;
                }
                Ok(())
            }
            mut connection @ Session::Tcp(_) => connection.exchange(1).await.map(drop),
        }
    }
}
