//! The traffic of a port scanner, which leaves many flows without a reply or a finished handshake.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::survival::{Protocol, Session};
use futures::future::join_all;
use tokio::time::timeout;

/// The Service's port whose pods refuse connections and ignore datagrams.
pub(super) const DEAD_PORT: u16 = 81;

/// A scanner gives up before the kernel would repeat its SYN.
const WAIT: Duration = Duration::from_millis(500);

/// Enough for the flows of each kind to reach every node.
const FLOWS: usize = 12;

const ROUNDS: usize = 4;

/// Scans the VIPs, and checks that each kind of scan had its intended result.
pub(super) async fn scan(host: &Host, vips: &[IpAddr]) -> Result<()> {
    let closed: Vec<_> = (1..80).collect();
    for _ in 0..ROUNDS {
        let open = try_ports(host, vips, Protocol::Tcp, &[80; FLOWS]).await;
        ensure!(open.contains(&Some(true)), "the scan found no open port");
        let refused = try_ports(host, vips, Protocol::Tcp, &[DEAD_PORT; FLOWS]).await;
        ensure!(refused.contains(&Some(false)), "no pod refused a connection");
        let ignored = try_ports(host, vips, Protocol::Udp, &[DEAD_PORT; FLOWS]).await;
        ensure!(
            ignored.iter().all(Option::is_none),
            "a pod did not ignore a datagram"
        );

        // Without the SYN-ACK, the kernel sends neither an ACK nor a reset.
        let deaf =
            "table inet scan { chain input { type filter hook input priority 0; tcp sport 80 drop; }; }";
        host.exec("nft", &[deaf])?;
        let half_open = try_ports(host, vips, Protocol::Tcp, &[80; FLOWS]).await;
        ensure!(half_open.iter().all(Option::is_none), "a handshake finished");
        try_ports(host, vips, Protocol::Udp, &[DEAD_PORT; FLOWS]).await;
        host.exec("nft", &["delete table inet scan"])?;
    }
    let others = try_ports(host, vips, Protocol::Tcp, &closed).await;
    ensure!(!others.contains(&Some(true)), "a port without a Service is open");
    Ok(())
}

/// Whether each port is open or refused; `None` without a reply.
async fn try_ports(host: &Host, vips: &[IpAddr], protocol: Protocol, ports: &[u16]) -> Vec<Option<bool>> {
    let servers = vips
        .iter()
        .flat_map(|vip| ports.iter().map(|port| SocketAddr::new(*vip, *port)));
    let try_port = async |server| -> Result<()> {
        let mut session = Session::open(host, server, protocol).await?;
        if protocol == Protocol::Udp {
            session.exchange(1).await?;
        }
        Ok(())
    };
    let results = join_all(servers.map(|server| timeout(WAIT, try_port(server)))).await;
    results
        .into_iter()
        .map(|result| Some(result.ok()?.is_ok()))
        .collect()
}
