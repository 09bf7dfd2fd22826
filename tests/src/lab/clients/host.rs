//! Drives a client host: sends requests, and reads or changes its neighbor table.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use super::caller::Caller;
use super::http;
use super::prober::{Prober, ProberOptions};
use crate::lab::netns::Netns;

/// The discard port (RFC 863).
const DISCARD: u16 = 9;

/// A host on the LAN or behind the router.
#[derive(Clone, Debug)]
pub struct Host {
    netns: Netns,
}

/// The test server's response.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Served {
    /// The pod that answered.
    pub pod: String,
    /// Its node.
    pub node: String,
    /// The client's address as the server saw it.
    pub client: SocketAddr,
    /// The server's own address.
    pub local: SocketAddr,
}

impl Host {
    /// The host in a namespace.
    pub fn new(netns: &Netns) -> Self {
        Self { netns: netns.clone() }
    }

    /// Its namespace.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Runs a command on the host and returns stdout. A non-zero exit is an error.
    pub fn exec(&self, program: &str, arguments: &[&str]) -> Result<String> {
        self.netns.exec(program, arguments)
    }

    /// Fetches a test server's page over a new connection.
    pub async fn http_get(&self, address: IpAddr, port: u16) -> Result<Served> {
        let server = SocketAddr::new(address, port);
        let answer = http::request(&self.netns, "GET", server, "/").await?;
        if answer.status != 200 {
            bail!("http://{server}/ returned {}: {}", answer.status, answer.body);
        }
        serde_json::from_str(&answer.body)
            .with_context(|| format!("not a test server response: {}", answer.body))
    }

    /// Starts probing a UDP echo server.
    pub fn probe(&self, address: IpAddr, port: u16, options: ProberOptions) -> Result<Prober> {
        Prober::start(&self.netns, SocketAddr::new(address, port), options)
    }

    /// Starts opening TCP connections to a test server in a loop.
    pub fn call(&self, address: IpAddr, port: u16) -> Caller {
        Caller::start(&self.netns, SocketAddr::new(address, port))
    }

    /// Adds a permanent neighbor entry, bypassing ARP and NDP.
    pub fn set_neighbor(&self, address: IpAddr, mac: &str) -> Result<()> {
        self.netns.ip(&[&format!(
            "neigh replace {address} lladdr {mac} dev eth0 nud permanent"
        )])
    }

    /// Triggers ARP or NDP for an uncached address by sending a datagram to its discard port.
    pub fn ask_for(&self, address: IpAddr) -> Result<()> {
        let own: IpAddr = match address {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        self.netns.run(|| {
            let socket = UdpSocket::bind((own, 0))?;
            socket.send_to(b"?", (address, DISCARD))?;
            Ok(())
        })
    }

    /// Flushes the address's neighbor entry.
    pub fn forget_neighbor(&self, address: IpAddr) -> Result<()> {
        self.netns.ip(&[&format!("neigh flush to {address} dev eth0")])
    }

    /// The address's cached MAC address, if any.
    pub fn neighbor(&self, address: IpAddr) -> Result<Option<String>> {
        let entry = self
            .netns
            .exec("ip", &["neigh", "show", &address.to_string(), "dev", "eth0"])?;
        let mut words = entry.split_whitespace();
        words.find(|word| *word == "lladdr");
        Ok(words.next().map(str::to_owned))
    }
}
