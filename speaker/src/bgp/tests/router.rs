//! A scripted router on loopback, with a parser of its own for IPv4 routes.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;

use ferrolb_core::bgp::config::Peer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::within;

pub(super) const OPEN: u8 = 1;
pub(super) const UPDATE: u8 = 2;
pub(super) const NOTIFICATION: u8 = 3;
pub(super) const KEEPALIVE: u8 = 4;

const ASN: u16 = 64512;

pub(super) struct Router {
    listener: TcpListener,
    pub(super) peer: Peer,
}

/// One connection, and what it has received.
pub(super) struct Link {
    pub(super) stream: TcpStream,
    /// Host routes.
    pub(super) routes: BTreeMap<Ipv4Addr, Route>,
    pub(super) has_end_of_rib: bool,
    pub(super) keepalives: usize,
    pub(super) bytes: usize,
    pub(super) notification: Option<[u8; 2]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) next_hop: [u8; 4],
    pub(super) metric: Option<u32>,
    pub(super) community: Option<u32>,
    pub(super) is_incomplete: bool,
}

pub(super) fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(19 + body.len()).unwrap().to_be_bytes();
    [&[0xff; 16][..], &length, &[kind], body].concat()
}

impl Router {
    pub(super) async fn new(name: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = Peer::new(name, Ipv4Addr::LOCALHOST.into(), ASN.into(), 64513);
        peer.address = listener.local_addr().unwrap();
        Self { listener, peer }
    }

    pub(super) async fn accept(&self) -> Link {
        Link {
            stream: within(self.listener.accept()).await.unwrap().0,
            routes: BTreeMap::new(),
            has_end_of_rib: false,
            keepalives: 0,
            bytes: 0,
            notification: None,
        }
    }

    /// Opens a session for both families. A hold time of 0 disables the timers.
    pub(super) async fn establish(&self, hold_seconds: u8) -> Link {
        let mut link = self.accept().await;
        let [high, low] = ASN.to_be_bytes();
        let fixed = [4, high, low, 0, hold_seconds, 10, 0, 0, 1, 14, 2, 12];
        let capabilities = [1, 4, 0, 1, 0, 1, 1, 4, 0, 2, 0, 1];
        link.send(&message(OPEN, &[fixed, capabilities].concat())).await;
        link.until(|link| link.keepalives > 0).await;
        link
    }
}

impl Link {
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    /// Receives until a condition holds. Panics if the connection ends first.
    pub(super) async fn until(&mut self, is_met: impl Fn(&Self) -> bool) {
        within(async {
            while !is_met(self) {
                self.receive().await.expect("the connection stays open");
            }
        })
        .await;
    }

    /// Receives until the speaker closes the connection, and returns its NOTIFICATION.
    pub(super) async fn ended(&mut self) -> Option<[u8; 2]> {
        within(async { while self.receive().await.is_ok() {} }).await;
        self.notification
    }

    async fn receive(&mut self) -> io::Result<()> {
        let mut header = [0; 19];
        self.stream.read_exact(&mut header).await?;
        let mut body = vec![0; length(&header[16..]) - header.len()];
        self.stream.read_exact(&mut body).await?;
        self.bytes += header.len() + body.len();
        match header[18] {
            UPDATE => self.update(&body),
            NOTIFICATION => self.notification = Some([body[0], body[1]]),
            KEEPALIVE => {
                self.keepalives += 1;
                self.stream.write_all(&message(KEEPALIVE, &[])).await?;
            }
            kind => assert_eq!(kind, OPEN),
        }
        Ok(())
    }

    fn update(&mut self, body: &[u8]) {
        self.has_end_of_rib |= body == [0; 4];
        let (withdrawn, rest) = body[2..].split_at(length(body));
        let (mut attributes, announced) = rest[2..].split_at(length(rest));
        let mut route = Route::default();
        while let [flags, kind, rest @ ..] = attributes {
            let (value, next) = match flags & 0x10 {
                0 => rest[1..].split_at(rest[0].into()),
                _ => rest[2..].split_at(length(rest)),
            };
            let word = value.first_chunk::<4>().copied();
            match *kind {
                1 => route.is_incomplete = value == [2],
                3 => route.next_hop = word.unwrap(),
                4 => route.metric = word.map(u32::from_be_bytes),
                8 => route.community = word.map(u32::from_be_bytes),
                _ => {}
            }
            attributes = next;
        }
        for host in hosts(withdrawn) {
            self.routes.remove(&host);
        }
        self.routes.extend(hosts(announced).map(|host| (host, route)));
    }
}

fn length(bytes: &[u8]) -> usize {
    u16::from_be_bytes([bytes[0], bytes[1]]).into()
}

fn hosts(prefixes: &[u8]) -> impl Iterator<Item = Ipv4Addr> {
    prefixes.chunks(5).map(|prefix| {
        assert_eq!(prefix[0], 32);
        Ipv4Addr::new(prefix[1], prefix[2], prefix[3], prefix[4])
    })
}
