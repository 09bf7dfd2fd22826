//! A port is open at the VIP exactly if the owner's firewall admits the client to it.

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::control_plane::API_SERVER_PORT;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::ha::VIPS;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::timeouts::REACTION;

use super::site::{Access, Site};

/// RKE2's supervisor port.
const OPEN: u16 = 9345;
const CLOSED: u16 = 2222;
/// Open only to the LAN, like the API server's port.
const RESTRICTED: u16 = 10250;
/// Open until the last step.
const REVOKED: u16 = 8080;

/// How long a probe waits. It covers two retransmissions, because the first packet only tests the firewall.
const PROBE: Duration = Duration::from_millis(2_500);

const LAN: [(&str, &str); 2] = [("ipv4", "192.0.2.0/24"), ("ipv6", "2001:db8::/64")];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Filter {
    Firewalld,
    Ufw,
    /// No firewall, but `--host-port`.
    HostPortFlag,
}

pub(super) async fn match_the_filter(site: &mut Site<'_>, filter: Filter) -> Result<()> {
    let flag = format!("--host-port={OPEN}");
    let flags = (filter == Filter::HostPortFlag).then_some(flag.as_str());
    site.settle(Access::Token, flags.as_slice()).await?;
    let (lab, services) = (site.lab, &site.services[0]);
    let (client, remote, mut servers) = (lab.client_host(), lab.remote_host(), Vec::new());
    let (near, far) = (client.netns(), remote.netns());
    let own: [IpAddr; 2] = [site.first.lan().ipv4().into(), site.first.lan().ipv6().into()];
    for port in [OPEN, CLOSED, RESTRICTED, REVOKED] {
        servers.push(site.first.start_server(port)?);
        eventually(REACTION, "the server listens", async || {
            remote.http_get(own[0], port).await
        })
        .await?;
    }
    let (daemon, revoke, undo) = match filter {
        Filter::Firewalld => {
            services.run(&format!("echo '{}' > /etc/firewalld/zones/public.xml", zone()))?;
            let daemon = services.start("firewalld", &["--nofork", "--nopid", "--log-target=console"])?;
            eventually(REACTION, "firewalld runs", async || {
                services.run("firewall-cmd --state")
            })
            .await?;
            let revoke = format!("firewall-cmd --remove-port={REVOKED}/tcp --remove-port={REVOKED}/udp");
            (Some(daemon), revoke, "nft delete table inet firewalld")
        }
        Filter::Ufw => {
            let restricted = LAN.map(|(_, lan)| format!("ufw allow from {lan} to any port {API_SERVER_PORT},{RESTRICTED} proto tcp; ufw allow from {lan} to any port 7975,{RESTRICTED} proto udp")).join("\n");
            services.run(&format!("{restricted}\nufw allow 2380,7977/tcp; ufw allow {OPEN}; ufw allow {REVOKED}; ufw --force enable"))?;
            (None, format!("ufw delete allow {REVOKED}"), "ufw --force reset")
        }
        Filter::HostPortFlag => {
            probe(
                &VIPS,
                &[
                    (far, API_SERVER_PORT, true),
                    (far, OPEN, true),
                    (far, CLOSED, false),
                ],
            )?;
            return Ok(());
        }
    };
    site.wait_owns(site.first).await?;
    // The node's own addresses show what the firewall does. The LAN client comes first, so that admitting it could
    // open a port to the remote one.
    let addresses = [own, VIPS].concat();
    let admitted = [API_SERVER_PORT, OPEN, RESTRICTED, REVOKED].map(|port| (near, port, true));
    probe(&addresses, &admitted)?;
    let rest = [
        (near, CLOSED, false),
        (far, OPEN, true),
        (far, RESTRICTED, false),
        (far, API_SERVER_PORT, false),
    ];
    probe(&addresses, &rest)?;
    for vip in VIPS {
        let served = client.http_get(vip, OPEN).await?;
        let source = served.client.ip();
        ensure!(
            source == LanHost::CLIENT.ipv4() || source == LanHost::CLIENT.ipv6(),
            "{served:?}"
        );
    }
    services.run(&revoke)?;
    eventually(3 * PROBE, "the revoked port is closed", async || {
        probe(&addresses, &[(near, REVOKED, false)])
    })
    .await?;
    drop(daemon);
    services.run(undo)
}

/// firewalld's default zone. Ports 2380, 7975 and 7977 are for etcd and the program.
fn zone() -> String {
    let port = |port, protocol| format!(r#"<port port="{port}" protocol="{protocol}"/>"#);
    let mut zone = String::new();
    for protocol in ["tcp", "udp"] {
        zone.extend([2380, 7975, 7977, OPEN, REVOKED].map(|number| port(number, protocol)));
        for (family, lan) in LAN {
            zone.extend([API_SERVER_PORT, RESTRICTED].map(|number| {
                let port = port(number, protocol);
                format!(r#"<rule family="{family}"><source address="{lan}"/>{port}<accept/></rule>"#)
            }));
        }
    }
    format!("<zone>{zone}</zone>")
}

/// Tries each client and port at all addresses at once, over TCP and UDP, and compares with whether it should be open.
fn probe(addresses: &[IpAddr], cases: &[(&Netns, u16, bool)]) -> Result<()> {
    let wrong = thread::scope(|scope| {
        let mut probes = Vec::new();
        for &(client, port, should_be_open) in cases {
            for server in addresses.iter().map(|address| SocketAddr::new(*address, port)) {
                let protocols = [("TCP", tcp as fn(_) -> _), ("UDP", udp)].into_iter();
                for (protocol, is_open) in protocols.take(if port == API_SERVER_PORT { 1 } else { 2 }) {
                    probes.push(scope.spawn(move || {
                        let is_open = client.run(|| is_open(server)).unwrap();
                        let state = if is_open { "open" } else { "closed" };
                        (is_open != should_be_open)
                            .then(|| format!("{protocol} {server} is {state} to {}", client.name()))
                    }));
                }
            }
        }
        Vec::from_iter(probes.into_iter().filter_map(|probe| probe.join().unwrap()))
    });
    ensure!(wrong.is_empty(), "{}", wrong.join("; "));
    Ok(())
}

fn tcp(server: SocketAddr) -> Result<bool> {
    Ok(TcpStream::connect_timeout(&server, PROBE).is_ok())
}

fn udp(server: SocketAddr) -> Result<bool> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(PROBE / 5))?;
    Ok((0..5).any(|_| socket.send(b"?").and_then(|_| socket.recv(&mut [0; 512])).is_ok()))
}
