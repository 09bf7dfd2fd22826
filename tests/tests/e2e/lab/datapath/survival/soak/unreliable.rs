//! Clients on the LAN that vanish in mid-handshake or lose half of their packets, for the background of the soak test.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::traffic::{Log, Rate, Traffic};
use ferrolb_tests::survival::Stage;
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

/// Their host numbers. The first half gets no reply at all.
const HOSTS: std::ops::Range<u8> = 128..136;

const FILTER: &str = "table inet unreliable { chain input { type filter hook input priority 0
    meta l4proto != { tcp, udp } accept
    ip daddr 192.0.2.128/30 drop
    ip6 daddr 2001:db8::1:80/126 drop
    ip daddr 192.0.2.132/30 numgen random mod 2 == 0 drop
    ip6 daddr 2001:db8::1:84/126 numgen random mod 2 == 0 drop
}; }";

/// Long enough for a client to repeat its SYN several times.
const PATIENCE: Duration = Duration::from_secs(10);

const RATE: Rate = Rate {
    delay: Duration::ZERO,
    interval: Duration::from_millis(50),
    burst: 1,
};

pub(super) struct UnreliableClients {
    /// Whether each connection was established.
    log: Log<bool>,
    _traffic: Traffic,
}

impl UnreliableClients {
    pub(super) fn start(stage: &Stage) -> Result<Self> {
        let (host, vips, log) = (stage.lab().client_host()?, stage.vips(), Log::default());
        for number in HOSTS {
            // The host's other clients keep their source address.
            host.netns().ip(&[
                &format!("address add {}/24 dev eth0", address(number, true)),
                &format!(
                    "address add {}/64 dev eth0 nodad preferred_lft 0",
                    address(number, false)
                ),
            ])?;
        }
        host.exec("nft", &[FILTER])?;
        let _traffic = Traffic::at_rate(host.netns(), RATE, &log, move |attempt| {
            let vip = vips[attempt % vips.len()];
            let number = HOSTS.start + (attempt / vips.len() % HOSTS.len()) as u8;
            let request = request(address(number, vip.is_ipv4()), SocketAddr::new(vip, 80));
            async { matches!(timeout(PATIENCE, request).await, Ok(Ok(()))) }
        });
        Ok(Self { log, _traffic })
    }

    /// Fails unless they were at work, and in trouble.
    pub(super) fn finish(self) -> Result<()> {
        let attempts = self.log.attempts();
        let count = |outcome| attempts.iter().filter(|it| it.outcome == Some(outcome)).count();
        let summary = format!(
            "Unreliable clients: {} connected, {} gave up",
            count(true),
            count(false)
        );
        println!("{summary}");
        ensure!(count(true) > 0 && count(false) > count(true) / 2, summary);
        Ok(())
    }
}

fn address(number: u8, is_ipv4: bool) -> IpAddr {
    match is_ipv4 {
        true => Ipv4Addr::new(192, 0, 2, number).into(),
        false => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 1, number.into()).into(),
    }
}

/// Sends a datagram whose answer it does not read, and connects.
async fn request(source: IpAddr, server: SocketAddr) -> Result<()> {
    UdpSocket::bind((source, 0)).await?.send_to(b"?", server).await?;
    let socket = match source {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind((source, 0).into())?;
    Ok(socket.connect(server).await.map(drop)?)
}
