//! A TCP connection or a UDP session with the test server.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};

use crate::lab::host::{Host, Served};

/// Client ports are taken in turn from below the ephemeral range, so that no flow meets the conntrack entry of an
/// earlier one.
const FIRST_PORT: usize = 2_000;
const PORTS: usize = 30_000;

static OPENED: AtomicUsize = AtomicUsize::new(0);

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP.
    Tcp,
    /// The echo service.
    Udp,
}

/// The server's answer to one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The pod that answered.
    pub pod: String,
    /// Its node.
    pub node: String,
    /// The source address that it saw.
    pub source: IpAddr,
    /// Whether that is the client's own.
    pub sees_client: bool,
}

/// An open socket. No method has a timeout.
#[derive(Debug)]
pub enum Session {
    /// An established connection.
    Tcp(TcpStream),
    /// A connected socket.
    Udp(UdpSocket),
}

impl Session {
    /// Connects from a host.
    pub async fn open(host: &Host, server: SocketAddr, protocol: Protocol) -> Result<Self> {
        Self::connect_socket(host.netns().run(|| socket(server, protocol))?, server, protocol).await
    }

    /// Connects from the namespace of the calling thread.
    pub async fn connect(server: SocketAddr, protocol: Protocol) -> Result<Self> {
        Self::connect_socket(socket(server, protocol)?, server, protocol).await
    }

    /// Like [`Session::connect`], from one of the namespace's addresses. The kernel picks the port, because such
    /// clients are too many to take ports in turn.
    pub async fn connect_from(source: IpAddr, server: SocketAddr, protocol: Protocol) -> Result<Self> {
        let socket = socket(server, protocol)?;
        socket.bind(&SocketAddr::new(source, 0).into())?;
        Self::connect_bound(socket, server, protocol).await
    }

    async fn connect_socket(socket: Socket, server: SocketAddr, protocol: Protocol) -> Result<Self> {
        let any = match server {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let port = u16::try_from(FIRST_PORT + OPENED.fetch_add(1, Ordering::Relaxed) % PORTS)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::new(any, port).into())?;
        Self::connect_bound(socket, server, protocol).await
    }

    async fn connect_bound(socket: Socket, server: SocketAddr, protocol: Protocol) -> Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(match protocol {
            Protocol::Tcp => Self::Tcp(TcpSocket::from_std_stream(socket.into()).connect(server).await?),
            Protocol::Udp => {
                socket.connect(&server.into())?;
                Self::Udp(UdpSocket::from_std(socket.into())?)
            }
        })
    }

    /// Sends one request, which over UDP has this many bytes, and waits for an answer.
    pub async fn exchange(&mut self, bytes: usize) -> Result<Answer> {
        let (pod, node, source, own) = match self {
            Self::Tcp(stream) => {
                let served = request(stream).await?;
                (served.pod, served.node, served.client, stream.local_addr()?)
            }
            Self::Udp(socket) => {
                socket.send(&vec![b'x'; bytes]).await?;
                let mut reply = Vec::with_capacity(2048);
                socket.recv_buf(&mut reply).await?;
                let trailer = reply.get(bytes + 1..).context("the echo is too short")?;
                let mut words = str::from_utf8(trailer)?.split(' ').map(str::to_owned);
                let mut word = || words.next().context("the echo is incomplete");
                (word()?, word()?, word()?.parse()?, socket.local_addr()?)
            }
        };
        let source = source.ip().to_canonical();
        Ok(Answer {
            pod,
            node,
            source,
            sees_client: source == own.ip(),
        })
    }
}

fn socket(server: SocketAddr, protocol: Protocol) -> Result<Socket> {
    let kind = match protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };
    Ok(Socket::new(Domain::for_address(server), kind, None)?)
}

/// Makes one HTTP request. The response ends with a line of JSON.
pub(super) async fn request(stream: &mut TcpStream) -> io::Result<Served> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").await?;
    let mut response = Vec::with_capacity(512);
    while !response.ends_with(b"}\n") {
        if stream.read_buf(&mut response).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    let response = String::from_utf8(response).map_err(io::Error::other)?;
    let (_, body) = response.split_once("\r\n\r\n").ok_or(ErrorKind::InvalidData)?;
    Ok(serde_json::from_str(body)?)
}
